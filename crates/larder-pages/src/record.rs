// SPDX-License-Identifier: Apache-2.0
//! Segment records: which pages of a segment are cached, in which directory, and their checksums.
//!
//! Records are read from a database that this crate does not own, so they are untrusted until
//! parsed. Each carries a version and a checksum that covers both the record and its key.
//!
//! Layout, little-endian: version u8 · directory u128 · content length u64 · page set 64 bytes ·
//! class u64 · admission time u32, in Unix seconds · one CRC-32C u32 per page in the set, in order
//! · CRC-32C u32 of all preceding bytes and the key.

use std::ops::Range;

use larder_core::{ContentId, SegmentIndex, crc32c};

use crate::{
    ContentClass, IndexKey,
    catalogue::class::{AdmissionInfo, AdmissionTime},
    page_set::PageSet,
};

const VERSION: u8 = 3;
const HEAD: usize = 1 + 16 + 8 + PageSet::ENCODED;
const ORIGIN: usize = 8 + 4;

/// The identity of a cache directory, independent of its path.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) struct DirectoryId(pub(crate) u128);

/// The persistent description of one segment's resident pages.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct SegmentRecord {
    pub(crate) directory: DirectoryId,
    /// The length of the entire content.
    pub(crate) length: u64,
    pub(crate) origin: AdmissionInfo,
    pages: PageSet,
    /// One checksum per member of `pages`, in order.
    checksums: Vec<u32>,
}

impl SegmentRecord {
    pub(crate) fn new(directory: DirectoryId, length: u64) -> Self {
        let origin = AdmissionInfo::default();
        Self { directory, length, origin, pages: PageSet::default(), checksums: Vec::new() }
    }

    pub(crate) fn pages(&self) -> PageSet {
        self.pages
    }

    /// Returns the checksum of `page`, if the record lists that page.
    pub(crate) fn checksum(&self, page: u32) -> Option<u32> {
        let claimed = self.pages.contains(page);
        claimed.then(|| self.checksums[self.pages.rank(page)])
    }

    /// Returns the checksums of a run of pages, all of which must be in the record.
    pub(crate) fn checksums(&self, run: Range<u32>) -> &[u32] {
        let from = self.pages.rank(run.start);
        &self.checksums[from..from + run.len()]
    }

    /// Adds `page`, or updates its checksum.
    pub(crate) fn insert(&mut self, page: u32, checksum: u32) {
        let rank = self.pages.rank(page);
        if self.pages.contains(page) {
            self.checksums[rank] = checksum;
        } else {
            self.pages.insert(page);
            self.checksums.insert(rank, checksum);
        }
    }

    /// Returns a copy that lists only the pages also in `kept`.
    pub(crate) fn retain(&self, kept: &PageSet) -> Self {
        let mut record = Self { origin: self.origin, ..Self::new(self.directory, self.length) };
        for page in self.pages.and(kept).iter() {
            record.pages.insert(page);
            record.checksums.push(self.checksums[self.pages.rank(page)]);
        }
        record
    }

    /// Returns the record's size in memory.
    pub(crate) fn weight(&self) -> u64 {
        (size_of::<Self>() + self.checksums.capacity() * 4) as u64
    }

    pub(crate) fn encode(&self, key: &IndexKey) -> Vec<u8> {
        let mut bytes = Vec::with_capacity(HEAD + ORIGIN + self.checksums.len() * 4 + 20);
        bytes.push(VERSION);
        bytes.extend_from_slice(&self.directory.0.to_le_bytes());
        bytes.extend_from_slice(&self.length.to_le_bytes());
        bytes.extend_from_slice(&self.pages.to_bytes());
        bytes.extend_from_slice(&self.origin.class.0.to_le_bytes());
        bytes.extend_from_slice(&self.origin.admitted.0.to_le_bytes());
        for checksum in &self.checksums {
            bytes.extend_from_slice(&checksum.to_le_bytes());
        }
        let sum = checksum_with_key(&bytes, key);
        bytes.extend_from_slice(&sum.to_le_bytes());
        bytes
    }

    /// Parses a record. Returns `None` unless `bytes` is a valid record of this version for `key`.
    pub(crate) fn parse(key: &IndexKey, bytes: &[u8]) -> Option<Self> {
        let (body, sum) = bytes.split_last_chunk::<4>()?;
        let (head, rest) = body.split_at_checked(HEAD)?;
        if checksum_with_key(body, key) != u32::from_le_bytes(*sum) {
            return None;
        }
        if head[0] != VERSION {
            return None;
        }
        let (origin, sums) = rest.split_first_chunk::<ORIGIN>()?;
        let (class, admitted) = origin.split_at(8);
        let class = ContentClass(u64::from_le_bytes(class.try_into().ok()?));
        let admitted = AdmissionTime(u32::from_le_bytes(admitted.try_into().ok()?));
        let origin = AdmissionInfo { class, admitted };
        let (directory, rest) = head[1..].split_first_chunk::<16>()?;
        let (length, pages) = rest.split_first_chunk::<8>()?;
        let length = u64::from_le_bytes(*length);
        let pages = PageSet::from_bytes(pages.first_chunk()?);
        let possible = PageSet::possible(key.segment, length);
        let fits = length <= larder_core::page::FILE_LENGTH_MAX
            && pages.within(possible) == pages
            && sums.len() == pages.count() as usize * 4;
        let checksums = sums.as_chunks::<4>().0.iter().map(|sum| u32::from_le_bytes(*sum));
        let directory = DirectoryId(u128::from_le_bytes(*directory));
        fits.then(|| Self { directory, length, origin, pages, checksums: checksums.collect() })
    }
}

fn checksum_with_key(body: &[u8], key: &IndexKey) -> u32 {
    // Mix in the key's checksum instead of appending its bytes, to avoid copying the body.
    crc32c(body) ^ crc32c(&key.to_bytes()).rotate_left(1)
}

/// Segment index reserved for directory markers. No content has this many segments.
pub(crate) const MARKER_SEGMENT: SegmentIndex = SegmentIndex(u32::MAX);

/// Returns the index key of a directory's marker. The marker is present if the index holds that
/// directory's records.
pub(crate) fn marker_key(id: DirectoryId) -> IndexKey {
    IndexKey { content: ContentId(id.0), segment: MARKER_SEGMENT }
}

#[cfg(test)]
mod tests {
    use larder_core::{ContentId, SegmentIndex};
    use proptest::prelude::{any, prop_assert, prop_assert_eq, proptest};

    use super::*;

    const KEY: IndexKey = IndexKey { content: ContentId(7), segment: SegmentIndex(1) };

    fn record() -> SegmentRecord {
        let mut record = SegmentRecord::new(DirectoryId(3), 1 << 30);
        record.origin =
            AdmissionInfo { class: ContentClass(77), admitted: AdmissionTime(1_800_000_000) };
        for page in [9, 0, 255, 64] {
            record.insert(page, page * 11);
        }
        record
    }

    #[test]
    fn record_parses_only_under_its_own_key() {
        let bytes = record().encode(&KEY);
        assert_eq!(SegmentRecord::parse(&KEY, &bytes), Some(record()));
        assert_eq!(record().checksum(64), Some(64 * 11));
        assert_eq!(record().checksum(65), None);
        assert_eq!(record().checksums(64..65), [64 * 11]);
        let other = IndexKey { segment: SegmentIndex(2), ..KEY };
        assert_eq!(SegmentRecord::parse(&other, &bytes), None);
    }

    #[test]
    fn pages_past_the_end_are_rejected() {
        let mut record = SegmentRecord::new(DirectoryId(3), 1);
        record.insert(1, 0);
        let key = IndexKey { segment: SegmentIndex(0), ..KEY };
        assert_eq!(SegmentRecord::parse(&key, &record.encode(&key)), None);
    }

    #[test]
    fn retaining_drops_the_others() {
        let kept = record().retain(&[0, 64, 5].into_iter().collect());
        assert_eq!(kept.pages().iter().collect::<Vec<_>>(), [0, 64]);
        assert_eq!(kept.checksum(64), Some(64 * 11));
    }

    proptest! {
        #[test]
        fn a_damaged_record_is_refused(at in 0_usize..117, bit in 0_u8..8) {
            let mut bytes = record().encode(&KEY);
            prop_assert_eq!(bytes.len(), 121);
            bytes[at] ^= 1 << bit;
            prop_assert_eq!(SegmentRecord::parse(&KEY, &bytes), None);
        }

        #[test]
        fn any_bytes_are_parsed_without_panic(bytes: Vec<u8>, segment in any::<u32>()) {
            let key = IndexKey { segment: SegmentIndex(segment), ..KEY };
            prop_assert!(SegmentRecord::parse(&key, &bytes).is_none());
        }
    }
}
