// SPDX-License-Identifier: Apache-2.0
//! Reads and changes a staged file, and keeps its map and its log in step with the disk.

use std::{mem::take, ops::Range, os::unix::fs::FileExt, sync::Arc};

use larder_core::{FileStatus, Result, Version};
use rustix::fs::{FallocateFlags, SeekFrom, fallocate, seek};

use super::{
    log::{self, LoggedHoles},
    map::{BLOCK_SIZE, RangeMap},
    range_set::{ALL, RangeSet},
    reader::{BaseReader, StoredFile},
};
use crate::staging::StagedFile;

const PUNCH: FallocateFlags = FallocateFlags::PUNCH_HOLE.union(FallocateFlags::KEEP_SIZE);

/// The result of a read from the disk alone.
pub(crate) struct DiskRead {
    pub(crate) count: usize,
    /// The pieces that were not filled in.
    pub(crate) holes: Vec<Range<u64>>,
    /// Reads those pieces, if there are any.
    reader: Option<BaseReader>,
}

/// Reading.
impl StagedFile {
    /// Reads at `offset`. Returns fewer bytes than requested only at the end of the file. Blocks,
    /// and may wait for the store.
    ///
    /// Fails if the disk or the store fails, or with `Stale` if the file was purged, or the version
    /// that has the bytes is gone.
    pub fn read(&self, into: &mut [u8], offset: u64) -> Result<usize> {
        self.read_until(into, offset, None)
    }

    /// Like [`Self::read`], for a task whose polls may block on a disk.
    pub async fn read_async(&self, into: &mut [u8], offset: u64) -> Result<usize> {
        let DiskRead { count, holes, reader } = self.read_disk(into, offset)?;
        if let Some(reader) = reader {
            for hole in holes {
                reader.read(piece_of(into, offset, &hole), hole.start, None).await?;
            }
        }
        Ok(count)
    }

    /// Like [`Self::read`]. With `until`, nothing is read ahead beyond that position.
    pub(crate) fn read_until(
        &self,
        into: &mut [u8],
        offset: u64,
        until: Option<u64>,
    ) -> Result<usize> {
        let DiskRead { count, holes, reader } = self.read_disk(into, offset)?;
        if let Some(reader) = reader {
            for hole in holes {
                reader.read_blocking(piece_of(into, offset, &hole), hole.start, until)?;
            }
        }
        Ok(count)
    }

    /// Reads the bytes at `offset` that are on the disk. Blocks.
    pub(crate) fn read_disk(&self, into: &mut [u8], offset: u64) -> Result<DiskRead> {
        loop {
            // A hole that is filled during the read still counts as one.
            let map = self.ranges.lock();
            let punches = map.punches;
            let range = offset..offset.saturating_add(into.len() as u64);
            let holes = RangeSet::from_iter(map.holes.within(&range));
            let reader = (!holes.is_empty()).then(|| map.reader()).transpose()?;
            map.check_not_dropped(&range)?;
            drop(map);
            let count = self.read_raw(into, offset)?;
            if self.ranges.lock().punches == punches {
                let holes = Vec::from_iter(holes.within(&(offset..offset + count as u64)));
                return Ok(DiskRead { count, holes, reader });
            }
        }
    }

    /// Returns the stored version from which some of `range` must be read.
    pub fn base_for(&self, range: &Range<u64>) -> Option<Arc<StoredFile>> {
        let map = self.ranges.lock();
        map.reader.as_ref().filter(|_| map.holes.overlaps(range)).map(|it| Arc::clone(&it.file))
    }

    /// Like [`Self::base_for`], if none of `range` is on the disk.
    pub fn base_for_all(&self, range: &Range<u64>) -> Option<Arc<StoredFile>> {
        let map = self.ranges.lock();
        map.reader.as_ref().filter(|_| map.holes.contains(range)).map(|it| Arc::clone(&it.file))
    }

    /// Returns whether `range` can be read without a request to the store.
    pub(crate) async fn is_at_hand(&self, range: &Range<u64>) -> bool {
        let (holes, reader) = {
            let map = self.ranges.lock();
            (Vec::from_iter(map.holes.within(range)), map.reader.clone())
        };
        for hole in holes {
            let Some(reader) = &reader else { return false };
            if !reader.is_cached(hole).await {
                return false;
            }
        }
        true
    }
}

/// Questions.
impl StagedFile {
    /// Returns the ranges that only the base has.
    pub(crate) fn holes(&self) -> Vec<Range<u64>> {
        self.ranges.lock().holes.within(&ALL).collect()
    }

    pub(crate) fn has_holes(&self) -> bool {
        !self.ranges.lock().holes.is_empty()
    }

    /// Returns the base, if the file has holes.
    pub(crate) fn needed_base(&self) -> Option<FileStatus> {
        let map = self.ranges.lock();
        map.base.clone().filter(|_| !map.holes.is_empty())
    }

    pub(crate) fn has_base(&self, version: &Version) -> bool {
        self.ranges.lock().has_base(version)
    }

    /// Returns whether `version` has all of `range`.
    pub(crate) fn is_in(&self, version: &Version, range: &Range<u64>) -> bool {
        self.ranges.lock().is_in(version, range)
    }

    pub(crate) fn has_dropped_parts(&self) -> bool {
        !self.ranges.lock().dropped.is_empty()
    }

    /// Fails like a full disk if any of `range` was dropped.
    pub(crate) fn check_not_dropped(&self, range: &Range<u64>) -> Result<()> {
        self.ranges.lock().check_not_dropped(range)
    }

    /// Returns whether the file has left the staging directory, and ends with this process.
    pub(crate) fn is_volatile(&self) -> bool {
        self.ranges.lock().is_volatile
    }
}

/// Changes of the content.
impl StagedFile {
    /// Returns whether `range` can be written. Otherwise [`Self::take_wanted`] has its blocks.
    pub(crate) fn require(&self, range: &Range<u64>) -> bool {
        self.ranges.lock().require(range)
    }

    /// Writes all of `bytes` at `offset`, where the file has no hole.
    pub(crate) fn write(&self, bytes: &[u8], offset: u64) -> Result<()> {
        self.record_change(&(offset..offset + bytes.len() as u64));
        self.file.write_all_at(bytes, offset).map_err(|error| self.failed(error))
    }

    /// Records that `range` is about to change.
    pub(crate) fn record_change(&self, range: &Range<u64>) {
        self.ranges.lock().record_change(range);
    }

    /// Truncates the file, or extends it with zeros.
    pub(crate) fn set_length(&self, length: u64) -> Result<()> {
        let mut map = self.ranges.lock();
        self.file.set_len(length).map_err(|error| self.failed(error))?;
        self.discard(&mut map, &(length..u64::MAX));
        Ok(())
    }

    /// Applies fallocate(2).
    pub(crate) fn allocate(
        &self,
        range: &Range<u64>,
        flags: FallocateFlags,
    ) -> rustix::io::Result<()> {
        let mut map = self.ranges.lock();
        let zeroes = flags.intersects(FallocateFlags::PUNCH_HOLE | FallocateFlags::ZERO_RANGE);
        let allocated = fallocate(&self.file, flags, range.start, range.end - range.start);
        match allocated {
            Ok(()) if zeroes => self.discard(&mut map, range),
            // Some of the bytes may be zeros by now.
            Err(_) if zeroes => map.record_change(range),
            _ => {}
        }
        allocated
    }

    fn discard(&self, map: &mut RangeMap, range: &Range<u64>) {
        if map.holes.overlaps(range) && log::append_filled(&self.path, range).is_err() {
            self.make_volatile(map);
        }
        map.record_discard(range);
    }
}

/// Moving bytes between the disk and the store, which changes no content.
impl StagedFile {
    /// Reads the log that a previous process has left. [`Self::open_base`] must follow.
    pub(crate) fn load_holes(self) -> Result<Self> {
        let LoggedHoles { base, holes } = log::read(&self.path).map_err(|it| self.failed(it))?;
        if !holes.is_empty() {
            let length = self.file.metadata().map_err(|error| self.failed(error))?.len();
            let mut map = self.ranges.lock();
            *map = RangeMap { base, stored: holes.clone(), holes, ..RangeMap::default() };
            // That process may have ended in the middle of a truncation.
            self.discard(&mut map, &(length..u64::MAX));
        }
        Ok(self)
    }

    /// Makes the version of `reader` the base, and turns `ranges` into holes for its bytes. It must
    /// also have all other bytes that the file shares with its present base.
    pub(crate) fn refer_to(&self, reader: BaseReader, ranges: &[Range<u64>]) -> Result<()> {
        let base = reader.file.handle.status().clone();
        let mut map = self.ranges.lock();
        let holes = RangeSet::from_iter(map.holes.within(&ALL).chain(ranges.iter().cloned()));
        if !map.is_volatile {
            log::write(&self.path, &base, &holes).map_err(|error| self.failed(error))?;
        }
        map.stored.extend(ranges.iter().cloned());
        map.holes = holes;
        map.sending = None;
        map.base = Some(base);
        map.reader = Some(reader);
        ranges.iter().for_each(|it| _ = self.punch(&mut map, it));
        Ok(())
    }

    /// Forgets the base of a file without holes.
    pub(crate) fn forget_base(&self) {
        let mut map = self.ranges.lock();
        if map.holes.is_empty() {
            (map.base, map.reader, map.stored, map.sending) = Default::default();
        }
    }

    /// Records that an upload sends the `length` bytes that the file has now.
    pub(crate) fn begin_upload(&self, length: u64) {
        self.ranges.lock().begin_upload(length);
    }

    /// Makes `version`, which that upload has created, the base.
    pub(crate) fn finish_upload(
        &self,
        version: &FileStatus,
        open: impl FnOnce(&FileStatus) -> Option<BaseReader>,
    ) {
        let mut map = self.ranges.lock();
        map.finish_upload();
        self.set_base(&mut map, version, open);
    }

    /// Makes `version` the base. It must have all bytes that the file shares with its present base.
    pub(crate) fn replace_base(
        &self,
        version: &FileStatus,
        open: impl FnOnce(&FileStatus) -> Option<BaseReader>,
    ) {
        self.set_base(&mut self.ranges.lock(), version, open);
    }

    fn set_base(
        &self,
        map: &mut RangeMap,
        version: &FileStatus,
        open: impl FnOnce(&FileStatus) -> Option<BaseReader>,
    ) {
        if map.holes.end() > version.length {
            return;
        }
        map.stored.remove(&(version.length..u64::MAX));
        map.base = Some(version.clone());
        map.reader = None;
        if map.holes.is_empty() {
            return;
        }
        map.reader = open(version);
        // With the old log, the next process fails to read the holes.
        if !map.is_volatile
            && let Err(error) = log::write(&self.path, version, &map.holes)
        {
            let path = self.path.display();
            tracing::warn!(%path, %error, "failed to update the ranges of a written file");
        }
    }

    /// Opens the base anew, if the file has holes.
    pub(crate) fn open_base(&self, open: impl FnOnce(&FileStatus) -> Option<BaseReader>) {
        let mut map = self.ranges.lock();
        if let Some(reader) = map.base.as_ref().filter(|_| !map.holes.is_empty()).and_then(open) {
            map.reader = Some(reader);
        }
    }

    /// Returns the blocks for which writes are waiting, and forgets them.
    pub(crate) fn take_wanted(&self) -> Vec<Range<u64>> {
        take(&mut self.ranges.lock().wanted).within(&ALL).collect()
    }

    /// Downloads the holes in `range`, block by block. `commit` is given each block, and the step
    /// that writes it. Blocks.
    pub(crate) fn fill(
        &self,
        mut range: Range<u64>,
        commit: impl Fn(&Range<u64>, &dyn Fn() -> Result<()>) -> Result<()>,
    ) -> Result<()> {
        loop {
            let map = self.ranges.lock();
            let Some(hole) = map.holes.within(&range).next() else { return Ok(()) };
            let reader = map.reader()?;
            let punches = map.punches;
            drop(map);
            let block = hole.start..hole.end.min((hole.start + 1).next_multiple_of(BLOCK_SIZE));
            let mut bytes = vec![0; (block.end - block.start) as usize];
            reader.read_blocking(&mut bytes, block.start, None)?;
            commit(&block, &|| self.fill_block(&block, &bytes, punches))?;
            if !self.ranges.lock().holes.overlaps(&block) {
                range.start = block.end;
            }
        }
    }

    /// Writes the `bytes` of a hole, unless the holes have changed since they were read.
    fn fill_block(&self, block: &Range<u64>, bytes: &[u8], punches: u64) -> Result<()> {
        let mut map = self.ranges.lock();
        if map.punches != punches || !map.holes.contains(block) {
            return Ok(());
        }
        let written = self.file.write_all_at(bytes, block.start);
        let logged = written.and_then(|()| log::append_filled(&self.path, block));
        logged.map_err(|error| self.failed(error))?;
        map.holes.remove(block);
        Ok(())
    }

    /// Frees the disk space of the bytes that `base` has too. Returns whether there were any.
    pub(crate) fn release_unchanged(
        &self,
        base: &FileStatus,
        open: impl FnOnce(&FileStatus) -> Option<BaseReader>,
    ) -> bool {
        let mut map = self.ranges.lock();
        let mut unchanged = map.stored.clone();
        map.holes.within(&ALL).for_each(|it| unchanged.remove(&it));
        // Zeros that take no space would only have to be downloaded when they are overwritten.
        let freed = Vec::from_iter(unchanged.within(&ALL).filter_map(|it| self.allocated_in(it)));
        if freed.is_empty() || !map.has_base(&base.version) || !self.can_punch() {
            return false;
        }
        let Some(reader) = open(base) else { return false };
        map.reader = Some(reader);
        map.holes.extend(freed.iter().cloned());
        if !map.is_volatile && log::write(&self.path, base, &map.holes).is_err() {
            self.make_volatile(&mut map);
        }
        freed.iter().all(|it| self.punch(&mut map, it))
    }

    /// Frees the disk space of `parts`, which the running upload has. Returns whether it could.
    pub(crate) fn drop_parts(&self, parts: &[Range<u64>]) -> bool {
        let mut map = self.ranges.lock();
        self.make_volatile(&mut map);
        parts.iter().all(|part| {
            map.record_drop(part.clone());
            self.punch(&mut map, part)
        })
    }

    /// Returns whether the disk can free a range of a file.
    pub(crate) fn can_punch(&self) -> bool {
        self.file.metadata().is_ok_and(|it| fallocate(&self.file, PUNCH, it.len(), 1).is_ok())
    }

    fn punch(&self, map: &mut RangeMap, range: &Range<u64>) -> bool {
        map.punches += 1;
        fallocate(&self.file, PUNCH, range.start, range.end - range.start).is_ok()
    }

    /// Returns `range` from its first to its last byte that takes disk space.
    fn allocated_in(&self, range: Range<u64>) -> Option<Range<u64>> {
        let data_from = |at| seek(&self.file, SeekFrom::Data(at)).ok().filter(|it| *it < range.end);
        let start = data_from(range.start)?;
        let mut end = start;
        while let Some(data) = data_from(end) {
            let hole = seek(&self.file, SeekFrom::Hole(data)).ok().filter(|it| *it > data);
            end = hole.map_or(range.end, |it| it.min(range.end));
        }
        Some(start..end)
    }

    /// Unlinks the file, so that no later process takes holes that no log has for data.
    fn make_volatile(&self, map: &mut RangeMap) {
        map.is_volatile = true;
        self.remove();
    }
}

/// Returns the part of `buffer`, which begins at `offset` of a file, that holds `range`.
fn piece_of<'a>(buffer: &'a mut [u8], offset: u64, range: &Range<u64>) -> &'a mut [u8] {
    &mut buffer[(range.start - offset) as usize..(range.end - offset) as usize]
}

#[cfg(test)]
mod tests {
    use std::{fs::File, path::Path};

    use larder_core::UnixMillis;

    use super::*;

    /// Opens the data file `path` as a new process does.
    fn reopen(path: &Path) -> StagedFile {
        let file = File::options().read(true).write(true).open(path).expect("the file exists");
        StagedFile::new(file, path.to_owned()).load_holes().expect("the log is readable")
    }

    /// Returns a file of 30 bytes that only its base has.
    fn hollow_file(directory: &Path) -> StagedFile {
        let path = directory.join("data");
        File::create(&path).and_then(|it| it.set_len(30)).expect("the disk has room");
        let base = FileStatus {
            length: 30,
            version: Version::new("base"),
            modified: UnixMillis(0),
            attributes: None,
            execute_bits: 0,
        };
        log::write(&path, &base, &std::iter::once(0..30).collect()).expect("the disk has room");
        reopen(&path)
    }

    #[test]
    fn a_filled_block_is_no_hole_even_after_a_restart() {
        let directory = tempfile::tempdir().expect("a temporary directory can be created");
        let staged = hollow_file(directory.path());
        staged.fill_block(&(10..20), &[1; 10], 0).expect("the disk has room");
        assert_eq!(staged.holes(), [0..10, 20..30]);
        assert_eq!(reopen(&staged.path).holes(), staged.holes());
    }

    #[test]
    fn bytes_that_were_cut_off_do_not_return_from_the_base() {
        let directory = tempfile::tempdir().expect("a temporary directory can be created");
        let staged = hollow_file(directory.path());
        staged.set_length(10).and_then(|()| staged.set_length(30)).expect("the disk has room");
        for file in [reopen(&staged.path), staged] {
            let mut tail = [1; 20];
            assert_eq!(file.read(&mut tail, 10).ok(), Some(20));
            assert_eq!(tail, [0; 20]);
            let is_in_base = |range| file.is_in(&Version::new("base"), &range);
            assert!(is_in_base(0..10) && !is_in_base(10..11));
        }
    }
}
