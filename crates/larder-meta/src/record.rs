// SPDX-License-Identifier: Apache-2.0
//! The binary encoding of a metadata entry: compact, versioned and checksummed. Records are
//! untrusted input until parsed.
//!
//! ```text
//! layout 3 | kind | run | checked 8 | (length 8 | modified 8 | version str | attributes?) | crc 4
//! ```
//!
//! `run` identifies the process run that wrote the record. It is a LEB128 number, and is absent in
//! layout 2. The highest bit of `kind` is set for a leaf (a file known to have no keys below it),
//! and the next three are the execute bits. Fixed-width numbers are little-endian. `str` is a
//! LEB128 length followed by that many bytes of UTF-8.
//!
//! The attributes start with a 2-byte mask that says which of the nine headers are set, followed by
//! those headers. Next comes the user metadata, as a count and that many pairs. The pass-through
//! headers follow in the same form, and then one byte that says which attributes are unknown.
//! Records of kind 2, written by older releases, lack these last two parts.
//!
//! The CRC-32C covers the key and all preceding bytes. LMDB pages have no checksums, and a flipped
//! bit in a length or key must cause a cache miss, not a wrong result.

use larder_core::{
    Attributes, FileStatus, MissingAttributes, UnixMillis, Version, checksum::crc32c_of_parts,
};

use crate::{
    MetadataEntry, PathState,
    runs::{FIRST_RUN, UNTRUSTED_RUN},
};

const LAYOUT: u8 = 3;
const LAYOUT_WITHOUT_RUN: u8 = 2;
/// An obsolete layout. Its records count as cache misses, not as corruption.
const LAYOUT_OBSOLETE: u8 = 1;
const ABSENT: u8 = 0;
const PRESENT: u8 = 1;
/// The record kind for an existing file with attributes, as written by older releases that stored
/// fewer headers.
const PRESENT_WITH_LEGACY_ATTRIBUTES: u8 = 2;
const PRESENT_WITH_ATTRIBUTES: u8 = 3;
const LEAF: u8 = 0x80;
const EXECUTE_SHIFT: u8 = 4;
const CHECKSUM_BYTES: usize = 4;

/// Encodes `entry` as the record for `key`, stamped with `run`.
pub(crate) fn encode(key: &[u8], entry: &MetadataEntry, run: u32) -> Vec<u8> {
    let mut out = Vec::with_capacity(96);
    out.push(LAYOUT);
    let kind = match &entry.state {
        PathState::Absent => ABSENT,
        PathState::Present(status) => {
            let is_listed = status.attributes.is_none();
            let kind = if is_listed { PRESENT } else { PRESENT_WITH_ATTRIBUTES };
            kind | (status.execute_bits & 0o7) << EXECUTE_SHIFT
        }
    };
    out.push(if entry.is_leaf { kind | LEAF } else { kind });
    put_number(&mut out, if entry.needs_revalidation { UNTRUSTED_RUN } else { run } as usize);
    out.extend_from_slice(&entry.checked_at.0.to_le_bytes());
    if let PathState::Present(status) = &entry.state {
        out.extend_from_slice(&status.length.to_le_bytes());
        out.extend_from_slice(&status.modified.0.to_le_bytes());
        put_str(&mut out, status.version.as_str());
        if let Some(attributes) = &status.attributes {
            put_attributes(&mut out, attributes);
        }
    }
    let checksum = crc32c_of_parts([key, &out]);
    out.extend_from_slice(&checksum.to_le_bytes());
    out
}

/// Decodes the record stored under `key`. Returns `None` if [`encode`] could not have produced it.
/// `is_untrusted` returns whether the records of a given run need revalidation.
pub(crate) fn decode(
    key: &[u8],
    record: &[u8],
    is_untrusted: impl FnOnce(u32) -> bool,
) -> Option<MetadataEntry> {
    let (body, checksum) = record.split_at_checked(record.len().checked_sub(CHECKSUM_BYTES)?)?;
    if crc32c_of_parts([key, body]).to_le_bytes() != checksum {
        return None;
    }
    let mut rest = RecordReader(body);
    let layout = rest.byte()?;
    let kind = rest.byte()?;
    let run = match layout {
        LAYOUT => u32::try_from(rest.number()?).ok()?,
        LAYOUT_WITHOUT_RUN => FIRST_RUN,
        _ => return None,
    };
    let is_leaf = kind & LEAF != 0;
    let execute_bits = kind >> EXECUTE_SHIFT & 0o7;
    let kind = kind & ((1 << EXECUTE_SHIFT) - 1);
    let checked = UnixMillis(rest.u64()?.cast_signed());
    let fact = match kind {
        ABSENT => PathState::Absent,
        PRESENT | PRESENT_WITH_LEGACY_ATTRIBUTES | PRESENT_WITH_ATTRIBUTES => {
            PathState::Present(FileStatus {
                length: rest.u64()?,
                modified: UnixMillis(rest.u64()?.cast_signed()),
                version: Version::new(rest.str()?),
                attributes: match kind {
                    PRESENT => None,
                    _ => Some(Box::new(rest.attributes(kind == PRESENT_WITH_LEGACY_ATTRIBUTES)?)),
                },
                execute_bits,
            })
        }
        _ => return None,
    };
    rest.0.is_empty().then(|| MetadataEntry {
        state: fact,
        checked_at: checked,
        is_leaf,
        needs_revalidation: is_untrusted(run),
    })
}

/// Returns whether a record that failed to decode is corrupt, rather than in the obsolete layout.
pub(crate) fn is_corrupt(record: &[u8]) -> bool {
    record.first() != Some(&LAYOUT_OBSOLETE)
}

fn put_attributes(out: &mut Vec<u8>, attributes: &Attributes) {
    // Destructure exhaustively, so that adding an attribute causes a compile error here.
    let Attributes {
        tags: _,
        content_type,
        content_encoding,
        content_language,
        content_disposition,
        cache_control,
        expires,
        storage_class,
        version_id,
        website_redirect,
        user,
        passed_on,
        missing,
    } = attributes;
    let headers = [
        content_type,
        content_encoding,
        content_language,
        content_disposition,
        cache_control,
        expires,
        storage_class,
        version_id,
        website_redirect,
    ];
    let set = |(bit, header): (usize, &&Option<String>)| u16::from(header.is_some()) << bit;
    let mask: u16 = headers.iter().enumerate().map(set).sum();
    out.extend_from_slice(&mask.to_le_bytes());
    for header in headers.into_iter().flatten() {
        put_str(out, header);
    }
    for pairs in [user, passed_on] {
        put_number(out, pairs.len());
        for (name, value) in pairs {
            put_str(out, name);
            put_str(out, value);
        }
    }
    out.push(*missing as u8);
}

fn put_str(out: &mut Vec<u8>, text: &str) {
    put_number(out, text.len());
    out.extend_from_slice(text.as_bytes());
}

fn put_number(out: &mut Vec<u8>, mut number: usize) {
    while number >= 0x80 {
        out.push((number & 0x7f) as u8 | 0x80);
        number >>= 7;
    }
    out.push(number as u8);
}

/// A cursor over the unread bytes of a record.
struct RecordReader<'a>(&'a [u8]);

impl<'a> RecordReader<'a> {
    fn take(&mut self, count: usize) -> Option<&'a [u8]> {
        let (taken, rest) = self.0.split_at_checked(count)?;
        self.0 = rest;
        Some(taken)
    }

    fn byte(&mut self) -> Option<u8> {
        self.take(1).map(|bytes| bytes[0])
    }

    fn u64(&mut self) -> Option<u64> {
        Some(u64::from_le_bytes(self.take(8)?.try_into().ok()?))
    }

    fn number(&mut self) -> Option<usize> {
        let mut number = 0;
        for shift in (0..35).step_by(7) {
            let byte = self.byte()?;
            number |= usize::from(byte & 0x7f) << shift;
            if byte & 0x80 == 0 {
                return Some(number);
            }
        }
        None
    }

    fn str(&mut self) -> Option<&'a str> {
        let length = self.number()?;
        std::str::from_utf8(self.take(length)?).ok()
    }

    fn pairs(&mut self) -> Option<Vec<(String, String)>> {
        let mut pairs = Vec::new();
        // Do not preallocate from the count, which is untrusted input.
        for _ in 0..self.number()? {
            pairs.push((self.str()?.to_owned(), self.str()?.to_owned()));
        }
        Some(pairs)
    }

    fn attributes(&mut self, is_legacy: bool) -> Option<Attributes> {
        let mask = u16::from_le_bytes(self.take(2)?.try_into().ok()?);
        let mut bit = 0;
        let mut header = || {
            let set = mask >> bit & 1 == 1;
            bit += 1;
            if set { self.str().map(|text| Some(text.to_owned())) } else { Some(None) }
        };
        let mut attributes = Attributes {
            tags: None,
            content_type: header()?,
            content_encoding: header()?,
            content_language: header()?,
            content_disposition: header()?,
            cache_control: header()?,
            expires: header()?,
            storage_class: header()?,
            version_id: header()?,
            website_redirect: header()?,
            user: self.pairs()?,
            passed_on: Vec::new(),
            missing: MissingAttributes::All,
        };
        if !is_legacy {
            attributes.passed_on = self.pairs()?;
            attributes.missing = match self.byte()? {
                0 => MissingAttributes::Nothing,
                1 => MissingAttributes::Checksums,
                2 => MissingAttributes::All,
                _ => return None,
            };
        }
        Some(attributes)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::{Strategy, any, prop, proptest};

    use super::*;

    const KEY: &[u8] = b"lake\0some/key";

    fn any_entry() -> impl Strategy<Value = MetadataEntry> {
        let text = || prop::option::of(".{0,200}");
        let pairs = || prop::collection::vec((".{0,20}", ".{0,20}"), 0..4);
        let attributes = (
            [text(), text(), text(), text(), text(), text(), text(), text(), text()],
            [pairs(), pairs()],
            prop::sample::select(vec![
                MissingAttributes::Nothing,
                MissingAttributes::Checksums,
                MissingAttributes::All,
            ]),
        );
        let attributes = attributes.prop_map(|(headers, [user, passed_on], missing)| {
            let [a, b, c, d, e, f, g, h, i] = headers;
            Box::new(Attributes {
                tags: None,
                content_type: a,
                content_encoding: b,
                content_language: c,
                content_disposition: d,
                cache_control: e,
                expires: f,
                storage_class: g,
                version_id: h,
                website_redirect: i,
                user,
                passed_on,
                missing,
            })
        });
        let status = (any::<u64>(), ".{0,300}", any::<i64>(), prop::option::of(attributes), 0..8u8);
        let status = status.prop_map(|(length, version, modified, attributes, bits)| FileStatus {
            length,
            version: Version::new(version),
            modified: UnixMillis(modified),
            attributes,
            execute_bits: bits,
        });
        let all = (prop::option::of(status), any::<i64>(), any::<bool>(), any::<bool>());
        all.prop_map(|(status, checked, is_leaf, needs_revalidation)| MetadataEntry {
            state: status.map_or(PathState::Absent, PathState::Present),
            checked_at: UnixMillis(checked),
            is_leaf,
            needs_revalidation,
        })
    }

    proptest! {
        #[test]
        fn records_round_trip(entry in any_entry(), run in 1..=u32::MAX) {
            let is_untrusted = |written| written != run;
            assert_eq!(decode(KEY, &encode(KEY, &entry, run), is_untrusted), Some(entry));
        }

        /// Builds a record in the previous release's layout by removing the run byte.
        #[test]
        fn record_without_a_run_belongs_to_the_first_run(entry in any_entry()) {
            let entry = MetadataEntry { needs_revalidation: false, ..entry };
            let mut record = encode(KEY, &entry, 1);
            record.truncate(record.len() - CHECKSUM_BYTES);
            record[0] = LAYOUT_WITHOUT_RUN;
            record.remove(2);
            let checksum = crc32c_of_parts([KEY, &record]);
            record.extend_from_slice(&checksum.to_le_bytes());
            assert_eq!(decode(KEY, &record, |run| run != FIRST_RUN), Some(entry));
        }

        #[test]
        fn a_flipped_bit_is_a_miss(
            entry in any_entry(),
            at in any::<prop::sample::Index>(),
            bit in 0..8,
        ) {
            let mut bytes = [KEY, &encode(KEY, &entry, 5)].concat();
            let at = at.index(bytes.len());
            bytes[at] ^= 1u8 << bit;
            let (key, record) = bytes.split_at(KEY.len());
            assert_eq!(decode(key, record, |_| false), None);
        }

        /// The checksum is valid, so that the garbage reaches the parser.
        #[test]
        fn garbage_never_panics(
            mut body in prop::collection::vec(any::<u8>(), 0..200),
            kind in 0..5u8,
        ) {
            if body.len() > 2 {
                body[0] = LAYOUT;
                body[1] = kind;
            }
            let checksum = crc32c_of_parts([KEY, &body]);
            body.extend_from_slice(&checksum.to_le_bytes());
            let _ = decode(KEY, &body, |_| false);
        }
    }
}
