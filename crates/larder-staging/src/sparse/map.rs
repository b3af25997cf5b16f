// SPDX-License-Identifier: Apache-2.0
//! The table that says where each range of a staged file is. This module does no I/O.
//!
//! | a range is | on the disk | in the base | a read | a change |
//! |---|---|---|---|---|
//! | changed | yes | no | from the disk | at once |
//! | unchanged | yes | yes | from the disk | at once |
//! | a hole | no | yes | through the cache | after the download of its blocks |
//! | dropped | no | no: only an unfinished upload has it | fails | fails |
//!
//! Zeros that extend the file count as changed, and the disk's own file system keeps them sparse.

use std::{io, mem::take, ops::Range};

use larder_core::{Error, FileStatus, Result, Version};

use super::{
    range_set::{ALL, RangeSet},
    reader::BaseReader,
};

/// Changes are recorded, and holes filled, in blocks of this size. That bounds the table.
pub(super) const BLOCK_SIZE: u64 = 1 << 20;

/// Where each range of a staged file is.
#[derive(Debug, Default)]
pub(crate) struct RangeMap {
    pub(super) base: Option<FileStatus>,
    /// Reads the base. It is `None` without holes, and if the base could not be opened.
    pub(super) reader: Option<BaseReader>,
    /// The bytes that the base has too.
    pub(super) stored: RangeSet,
    /// The part of `stored` that the disk lacks.
    pub(super) holes: RangeSet,
    /// The bytes that only an unfinished upload has.
    pub(super) dropped: RangeSet,
    /// The bytes that have not changed since the last upload began, until that has succeeded.
    pub(super) sending: Option<RangeSet>,
    /// The blocks with holes for which a write is waiting.
    pub(super) wanted: RangeSet,
    /// How often bytes have left the disk. A read that overlaps that is repeated.
    pub(super) punches: u64,
    /// Whether the file was unlinked, because no log describes its holes.
    pub(super) is_volatile: bool,
}

impl RangeMap {
    /// Returns whether `version` has all of `range`.
    pub(super) fn is_in(&self, version: &Version, range: &Range<u64>) -> bool {
        self.has_base(version) && self.stored.contains(range)
    }

    pub(super) fn has_base(&self, version: &Version) -> bool {
        self.base.as_ref().is_some_and(|it| it.version == *version)
    }

    /// Returns the reader of the holes.
    pub(super) fn reader(&self) -> Result<BaseReader> {
        let missing = || Error::unavailable("cannot open the stored version of an edited file");
        self.reader.clone().ok_or_else(missing)
    }

    /// Fails like a full disk if any of `range` was dropped.
    pub(super) fn check_not_dropped(&self, range: &Range<u64>) -> Result<()> {
        if !self.dropped.overlaps(range) {
            return Ok(());
        }
        let message = "this part of a file that exceeds the state disk can't be used again until \
                       the file is synced or closed; free space on that disk";
        let cause = io::Error::from(io::ErrorKind::StorageFull);
        Err(Error::unavailable(message).with_source(cause).permanent())
    }

    /// Returns whether `range` has no hole. Otherwise its blocks become wanted.
    pub(super) fn require(&mut self, range: &Range<u64>) -> bool {
        let has_hole = self.holes.overlaps(range);
        if has_hole {
            self.wanted.insert(blocks_of(range));
        }
        !has_hole
    }

    /// Records that `range`, which is on the disk, is about to change.
    pub(super) fn record_change(&mut self, range: &Range<u64>) {
        let blocks = blocks_of(range);
        if self.stored.overlaps(range) {
            self.stored.remove(&blocks);
            self.stored.extend(self.holes.within(&blocks));
        }
        if let Some(sending) = self.sending.as_mut().filter(|it| it.overlaps(range)) {
            sending.remove(&blocks);
            sending.extend(self.holes.within(&blocks).chain(self.dropped.within(&blocks)));
        }
    }

    /// Records that the disk has all that the file has in `range`, which was cut off or zeroed.
    pub(super) fn record_discard(&mut self, range: &Range<u64>) {
        let sets = [&mut self.stored, &mut self.holes].into_iter().chain(&mut self.sending);
        sets.for_each(|it| it.remove(range));
    }

    /// Records that only the running upload has `part` from now on. Its holes count too, because a
    /// change to them would have the whole part sent again.
    pub(super) fn record_drop(&mut self, part: Range<u64>) {
        self.stored.remove(&part);
        self.holes.remove(&part);
        self.dropped.insert(part);
    }

    /// Records that an upload sends the `length` bytes that the file has now.
    pub(super) fn begin_upload(&mut self, length: u64) {
        self.sending = Some(std::iter::once(0..length).collect());
    }

    /// Records that this upload has succeeded. Its version must become the base next.
    pub(super) fn finish_upload(&mut self) {
        if let Some(sent) = self.sending.take() {
            self.stored = sent;
            self.holes.extend(take(&mut self.dropped).within(&ALL));
        }
    }
}

fn blocks_of(range: &Range<u64>) -> Range<u64> {
    let end = range.end.checked_next_multiple_of(BLOCK_SIZE).unwrap_or(u64::MAX);
    range.start - range.start % BLOCK_SIZE..end
}

#[cfg(test)]
mod tests {
    use super::*;

    fn block(index: u64) -> Range<u64> {
        index * BLOCK_SIZE..(index + 1) * BLOCK_SIZE
    }

    fn blocks_in(set: &RangeSet) -> Vec<u64> {
        Vec::from_iter((0..5).filter(|it| set.contains(&block(*it))))
    }

    #[test]
    fn a_write_during_an_upload_is_not_part_of_its_version() {
        let mut map = RangeMap { stored: (0..3).map(block).collect(), ..RangeMap::default() };
        map.record_change(&(7..8));
        map.record_change(&block(3));
        map.begin_upload(4 * BLOCK_SIZE);
        map.record_change(&block(1));
        assert_eq!(blocks_in(&map.stored), [2]);
        map.finish_upload();
        assert_eq!(blocks_in(&map.stored), [0, 2, 3]);
    }

    #[test]
    fn a_change_beside_a_hole_leaves_the_hole_in_the_base() {
        let hole = 100..BLOCK_SIZE;
        let mut map = RangeMap { stored: (0..1).map(block).collect(), ..RangeMap::default() };
        map.holes.insert(hole.clone());
        map.begin_upload(BLOCK_SIZE);
        assert!(map.require(&(0..100)) && map.wanted.is_empty());
        map.record_change(&(0..100));
        assert_eq!(map.stored, map.holes);
        map.finish_upload();
        assert_eq!(map.stored, map.holes);
        assert!(!map.require(&(99..101)) && map.wanted.contains(&block(0)));
    }

    #[test]
    fn a_dropped_part_can_be_read_again_once_its_upload_has_succeeded() {
        let mut map = RangeMap::default();
        map.record_drop(block(1));
        map.begin_upload(3 * BLOCK_SIZE);
        assert!(map.check_not_dropped(&block(1)).is_err());
        map.finish_upload();
        assert!(map.check_not_dropped(&ALL).is_ok());
        assert_eq!(blocks_in(&map.holes), [1]);
    }
}
