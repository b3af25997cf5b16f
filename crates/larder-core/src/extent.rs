// SPDX-License-Identifier: Apache-2.0
//! Extents: the location of cached data on local disk, which the page store returns to readers.

use std::{
    any::Any,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
};

use crate::{ByteRange, OpenFile, PAGE_SIZE};

/// A run of cached pages of one file version, stored contiguously in one local file, with a
/// checksum for each page.
///
/// The reader reads `range.length()` bytes at `offset` in `file`, verifies each page against its
/// checksum, and only then uses the requested part. The pages stay valid as long as the extent is
/// alive, even if they are evicted in the meantime.
#[derive(Clone, derive_more::Debug)]
#[debug("Extent({offset:?}, {range:?})")]
pub struct Extent {
    /// The local file that contains the pages.
    pub file: Arc<OpenFile>,
    /// The offset of the first page in `file`.
    pub offset: u64,
    /// The byte range within the file version. Starts at a page boundary, and ends at a page
    /// boundary or at the end of the file.
    pub range: ByteRange,
    /// CRC-32C of each page, in order.
    pub checksums: Box<[u32]>,
    /// A guard that keeps the pages in place until the last reader drops it.
    pub hold: Option<Arc<dyn Any + Send + Sync>>,
    /// Lets a reader that has dropped `hold` check whether the pages are still in place. `None` if
    /// no such check is available.
    pub validity: Option<GenerationStamp>,
}

/// Generation counters that let readers detect changes to a disk's cached data. Cached files are
/// hashed into groups, and a group's counter is incremented before any of its data is moved or
/// removed.
#[derive(Debug)]
pub struct Generations(Box<[AtomicU64]>);

/// A snapshot of one group's generation counter, used to detect later changes.
#[derive(Debug, Clone)]
pub struct GenerationStamp {
    generations: Arc<Generations>,
    group: usize,
    generation: u64,
}

impl Generations {
    /// Creates counters for `groups` groups (at least one).
    #[must_use]
    pub fn new(groups: usize) -> Self {
        Self((0..groups.max(1)).map(|_| AtomicU64::new(0)).collect())
    }

    /// Returns the current generation of the group that `hash` maps to.
    #[must_use]
    pub fn current(self: &Arc<Self>, hash: u64) -> GenerationStamp {
        let group = self.group(hash);
        let generation = self.0[group].load(Ordering::SeqCst);
        GenerationStamp { generations: Arc::clone(self), group, generation }
    }

    /// Invalidates all stamps of the group that `hash` maps to. Must be called before its data
    /// changes.
    pub fn invalidate(&self, hash: u64) {
        self.0[self.group(hash)].fetch_add(1, Ordering::SeqCst);
    }

    /// Invalidates the stamps of all groups.
    pub fn invalidate_all(&self) {
        for generation in &self.0 {
            generation.fetch_add(1, Ordering::SeqCst);
        }
    }

    fn group(&self, hash: u64) -> usize {
        (hash % self.0.len() as u64) as usize
    }
}

impl GenerationStamp {
    /// Returns whether the group is unchanged since the stamp was taken. Call it *after* reading:
    /// `true` means that the data did not move during the read.
    #[must_use]
    pub fn is_current(&self) -> bool {
        self.generations.0[self.group].load(Ordering::SeqCst) == self.generation
    }
}

impl Extent {
    /// Returns whether `range` starts at a page boundary and has exactly one checksum per page.
    pub fn is_consistent(&self) -> bool {
        self.range.start.is_multiple_of(PAGE_SIZE)
            && self.range.length().div_ceil(PAGE_SIZE) == self.checksums.len() as u64
    }
}

/// The mode bit (the sticky bit) that marks a backing file as handed out for direct access. Such a
/// file must never be hole-punched. The bit has no other meaning on regular files, and persists
/// across restarts.
pub const NO_PUNCH_BIT: u32 = 0o1000;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stamps_are_invalidated_per_group_or_all_at_once() {
        let generations = Arc::new(Generations::new(8));
        let first = generations.current(3);
        let second = generations.current(4);
        generations.invalidate(3 + 8);
        assert!(!first.is_current(), "its group was invalidated");
        assert!(second.is_current());
        assert!(generations.current(3).is_current(), "a new stamp is current");
        generations.invalidate_all();
        assert!(!second.is_current());
    }
}
