// SPDX-License-Identifier: Apache-2.0
//! Slab scanning for the scrubber: lists a slab's files and reads them in batches with direct I/O.

use std::{io, ops::Range};

use larder_core::crc32c;

use super::{file, resident::SlabFile, small_page::SmallPage};
use crate::{
    catalogue::Catalogue, disks::backing, evict::LaneIndex, page_set::BLOCK, state::SharedState,
};

/// Maximum gap, in bytes, between two small files that are read with the same call.
const GAP_MAX: u64 = 64 << 10;

/// A snapshot of the location of a small file's page in a slab.
#[derive(Debug, Clone, Copy)]
pub(crate) struct SlotLocation {
    pub(crate) page: SmallPage,
    pub(crate) length: u64,
    checksum: u32,
    /// The page's offset in the slab file.
    offset: u64,
}

/// A scan of one slab. It keeps the slab referenced until dropped, even if the slab is removed.
pub(crate) struct SlabScan<'a> {
    shared: &'a SharedState,
    pub(crate) file: SlabFile,
    pub(crate) files: Vec<SlotLocation>,
}

impl Catalogue {
    fn begin_scan(
        &mut self,
        directory: LaneIndex,
        from: u32,
    ) -> Option<(SlabFile, Vec<SlotLocation>)> {
        let at = self.slab_table.next_in_directory(directory, from)?;
        let slab = self.slab_table.slab_mut(at);
        slab.references += 1;
        let class = slab.class();
        let listed = (0..).zip(&slab.files).filter(|(_, small)| small.is_listed());
        let locations = listed.map(|(slot, small)| {
            let entry = small.entry();
            let page = entry.page;
            let length = u64::from(entry.length);
            let offset = class.slot_offset(slot);
            SlotLocation { page, length, checksum: entry.checksum, offset }
        });
        let locations = locations.collect();
        Some((self.slab_file(at), locations))
    }
}

impl<'a> SlabScan<'a> {
    /// Starts scanning the directory's first slab at or after `from`.
    pub(crate) fn begin(shared: &'a SharedState, directory: LaneIndex, from: u32) -> Option<Self> {
        let (file, files) = shared.catalogue().begin_scan(directory, from)?;
        Some(Self { shared, file, files })
    }

    /// Groups the files into runs of at most `bytes`, each read with one call.
    pub(crate) fn runs(&self, bytes: u64) -> Vec<Range<usize>> {
        let mut runs: Vec<Range<usize>> = Vec::new();
        for (nth, location) in self.files.iter().enumerate() {
            let end = location.offset + location.length;
            let joins = runs.last().is_some_and(|run| {
                let first = &self.files[run.start];
                let last = &self.files[run.end - 1];
                end.next_multiple_of(BLOCK) - first.offset / BLOCK * BLOCK <= bytes
                    && location.offset - (last.offset + last.length) <= GAP_MAX
            });
            match runs.last_mut().filter(|_| joins) {
                Some(run) => run.end = nth + 1,
                None => runs.push(nth..nth + 1),
            }
        }
        runs
    }

    /// Reads a run, bypassing the page cache. Returns the bytes read and the files that fail their
    /// checksum, which may include files that were just removed.
    pub(crate) fn read(
        &self,
        run: Range<usize>,
        buffer: &mut [u8],
    ) -> io::Result<(u64, Vec<SlotLocation>)> {
        let files = &self.files[run];
        let (Some(first), Some(last)) = (files.first(), files.last()) else {
            return Ok((0, Vec::new()));
        };
        let start = first.offset / BLOCK * BLOCK;
        let end = (last.offset + last.length).next_multiple_of(BLOCK);
        let path = file::path(self.shared.root(self.file.directory), self.file.name);
        let got = backing::read_direct(&path, start, &mut buffer[..(end - start) as usize])?;
        let is_bad = |location: &&SlotLocation| {
            let at = (location.offset - start) as usize;
            let bytes = buffer[..got].get(at..at + location.length as usize);
            bytes.map(crc32c) != Some(location.checksum)
        };
        Ok((got as u64, files.iter().filter(is_bad).copied().collect()))
    }

    /// Drops a file's data from the kernel's page cache.
    pub(crate) fn drop_page_cache(&self, location: &SlotLocation) {
        let path = file::path(self.shared.root(self.file.directory), self.file.name);
        let range = location.offset..location.offset + location.length;
        backing::drop_page_cache(&path, std::slice::from_ref(&range));
    }
}

impl Drop for SlabScan<'_> {
    fn drop(&mut self) {
        self.shared.catalogue().release_slab(self.file.at);
    }
}
