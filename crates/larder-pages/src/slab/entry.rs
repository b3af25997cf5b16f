// SPDX-License-Identifier: Apache-2.0
//! The on-disk encoding of a slab's header and its per-slot entries.
//!
//! Headers and entries are read from disk, so they are untrusted until parsed, and each carries a
//! checksum. An entry's checksum also covers the slab's random number and the slot index, so an
//! entry from another slab or slot is rejected. Headers and entries are 32 bytes long and 32-byte
//! aligned, so they never straddle a sector boundary.
//!
//! Layout, little endian:
//!
//! ```text
//! header: "larderslab" · version u8 · class u8 · slab's random number u64 · zero · CRC-32C u32
//! entry:  content u128 · CRC-32C of the data u32 · length minus one u15 · second-page flag u1 ·
//!         class tag u16 · admission time u32, in Unix seconds · CRC-32C u32
//! ```
//!
//! The class tag and admission time are zero for a file without a class.

use larder_core::{ContentId, crc32c};

use super::{
    class::{ENTRY_BYTES, HEADER_BYTES, SizeClass},
    small_page::SmallPage,
};
use crate::catalogue::class::AdmissionTime;

const MAGIC: &[u8; 10] = b"larderslab";
const VERSION: u8 = 2;
const HEADER: usize = HEADER_BYTES as usize;
const ENTRY: usize = ENTRY_BYTES as usize;

/// The header of a slab file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct SlabHeader {
    pub(crate) class: SizeClass,
    /// A random salt chosen at creation, which binds the entries to this slab.
    pub(crate) random: u64,
}

/// The class and admission time of a small file, in the compact form that fits an entry.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct CompactAdmission {
    /// The 16-bit tag of the class id, which is almost always unique; 0 for no class.
    pub(crate) class: u16,
    pub(crate) admitted: AdmissionTime,
}

/// Describes the page stored in a slot.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct SlotEntry {
    pub(crate) page: SmallPage,
    /// The page's length in bytes.
    pub(crate) length: u32,
    pub(crate) checksum: u32,
    pub(crate) origin: CompactAdmission,
}

impl SlabHeader {
    pub(crate) fn encode(&self) -> [u8; HEADER] {
        let mut bytes = [0; HEADER];
        bytes[..10].copy_from_slice(MAGIC);
        bytes[10] = VERSION;
        bytes[11] = self.class.number();
        bytes[12..20].copy_from_slice(&self.random.to_le_bytes());
        let sum = crc32c(&bytes[..HEADER - 4]);
        bytes[HEADER - 4..].copy_from_slice(&sum.to_le_bytes());
        bytes
    }

    /// Parses a header. Returns `None` unless it is valid and of this version.
    pub(crate) fn parse(bytes: &[u8]) -> Option<Self> {
        let bytes: &[u8; HEADER] = bytes.try_into().ok()?;
        let (body, sum) = bytes.split_last_chunk::<4>()?;
        let ours = body.starts_with(MAGIC)
            && body[10] == VERSION
            && crc32c(body) == u32::from_le_bytes(*sum);
        let random = u64::from_le_bytes(body[12..20].try_into().ok()?);
        ours.then_some(Self { class: SizeClass::from_number(body[11])?, random })
    }
}

impl SlotEntry {
    pub(crate) fn encode(&self, slab: &SlabHeader, slot: u32) -> [u8; ENTRY] {
        let mut bytes = [0; ENTRY];
        bytes[..16].copy_from_slice(&self.page.content.0.to_le_bytes());
        bytes[16..20].copy_from_slice(&self.checksum.to_le_bytes());
        bytes[20..22].copy_from_slice(&PackedLength::of(self).0.to_le_bytes());
        bytes[22..24].copy_from_slice(&self.origin.class.to_le_bytes());
        bytes[24..28].copy_from_slice(&self.origin.admitted.0.to_le_bytes());
        let sum = salted_checksum(&bytes[..ENTRY - 4], slab, slot);
        bytes[ENTRY - 4..].copy_from_slice(&sum.to_le_bytes());
        bytes
    }

    /// Parses an entry. Returns `None` if the slot is empty or the entry is invalid.
    pub(crate) fn parse(bytes: &[u8], slab: &SlabHeader, slot: u32) -> Option<Self> {
        let bytes: &[u8; ENTRY] = bytes.try_into().ok()?;
        let (body, sum) = bytes.split_last_chunk::<4>()?;
        let content = u128::from_le_bytes(*body.first_chunk()?);
        // Check for zero first: most slots of a new slab were never written.
        if content == 0 || salted_checksum(body, slab, slot) != u32::from_le_bytes(*sum) {
            return None;
        }
        let shape = PackedLength(u16::from_le_bytes(*body[20..].first_chunk()?));
        let length = shape.length();
        let is_second = shape.is_second();
        let fits = SizeClass::for_length(u64::from(length)) == Some(slab.class);
        let checksum = u32::from_le_bytes(*body[16..].first_chunk()?);
        let class = u16::from_le_bytes(*body[22..].first_chunk()?);
        let admitted = AdmissionTime(u32::from_le_bytes(*body[24..].first_chunk()?));
        let origin = CompactAdmission { class, admitted };
        let page = SmallPage { content: ContentId(content), is_second };
        fits.then_some(Self { page, length, checksum, origin })
    }
}

/// A page's length minus one in the low 15 bits, and the second-page flag in the high bit.
#[derive(Debug, Clone, Copy)]
pub(super) struct PackedLength(u16);

const SECOND: u16 = 1 << 15;

impl PackedLength {
    pub(super) const NONE: Self = Self(0);

    pub(super) fn of(entry: &SlotEntry) -> Self {
        let length = u16::try_from(entry.length.saturating_sub(1)).ok();
        let length =
            length.filter(|length| *length < SECOND).expect("the length is at most one page");
        Self(length | if entry.page.is_second { SECOND } else { 0 })
    }

    pub(super) fn length(self) -> u32 {
        u32::from(self.0 & !SECOND) + 1
    }

    pub(super) fn is_second(self) -> bool {
        self.0 & SECOND != 0
    }
}

fn salted_checksum(body: &[u8], slab: &SlabHeader, slot: u32) -> u32 {
    // Mix in the salt's checksum instead of appending its bytes, to avoid copying the body.
    let mut salt = [0; 12];
    salt[..8].copy_from_slice(&slab.random.to_le_bytes());
    salt[8..].copy_from_slice(&slot.to_le_bytes());
    crc32c(body) ^ crc32c(&salt).rotate_left(1)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::{prop_assert, prop_assert_eq, proptest};

    use super::*;

    fn header() -> SlabHeader {
        SlabHeader { class: SizeClass::for_length(5000).unwrap(), random: 77 }
    }

    const SAMPLE_ENTRY: SlotEntry = SlotEntry {
        page: SmallPage { content: ContentId(5), is_second: true },
        length: 5000,
        checksum: 9,
        origin: CompactAdmission { class: 77, admitted: AdmissionTime(1_800_000_000) },
    };

    #[test]
    fn entry_parses_only_in_its_own_slab_and_slot() {
        assert_eq!(SlabHeader::parse(&header().encode()), Some(header()));
        let bytes = SAMPLE_ENTRY.encode(&header(), 3);
        assert_eq!(SlotEntry::parse(&bytes, &header(), 3), Some(SAMPLE_ENTRY));
        assert_eq!(SlotEntry::parse(&bytes, &header(), 4), None);
        assert_eq!(SlotEntry::parse(&bytes, &SlabHeader { random: 78, ..header() }, 3), None);
        let short = SlotEntry { length: 100, ..SAMPLE_ENTRY };
        assert_eq!(
            SlotEntry::parse(&short.encode(&header(), 3), &header(), 3),
            None,
            "the length belongs to another size class"
        );
        assert_eq!(SlotEntry::parse(&[0; 32], &header(), 0), None);
    }

    proptest! {
        #[test]
        fn damage_is_refused(at in 0_usize..32, bit in 0_u8..8) {
            let mut bytes = SAMPLE_ENTRY.encode(&header(), 3);
            bytes[at] ^= 1 << bit;
            prop_assert_eq!(SlotEntry::parse(&bytes, &header(), 3), None);
            let mut bytes = header().encode();
            bytes[at] ^= 1 << bit;
            prop_assert_eq!(SlabHeader::parse(&bytes), None);
        }

        #[test]
        fn any_bytes_are_parsed_without_panic(bytes: Vec<u8>, slot: u32) {
            prop_assert!(SlabHeader::parse(&bytes).is_none());
            prop_assert!(SlotEntry::parse(&bytes, &header(), slot).is_none());
        }
    }
}
