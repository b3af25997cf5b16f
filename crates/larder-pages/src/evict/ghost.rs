// SPDX-License-Identifier: Apache-2.0
//! The ghost table: fingerprints and read counts of recently evicted entries.
//!
//! The table is eight-way set-associative and replaces the oldest entry in a bucket. A slot takes
//! 8 bytes. A fingerprint collision only makes a section inherit another's read count and stay
//! cached slightly too long.
//!
//! The table doubles in size, up to a limit, when the cache has more entries than the table has
//! slots, as happens with many small files.

use super::frequency::Frequency;

const WAYS: usize = 8;
/// Maximum number of entries (32 MiB).
const ENTRIES_MAX: usize = 1 << 22;

/// The history of an evicted section.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct EvictionHistory {
    pub(super) count: Frequency,
    /// Eviction time on the lane's logical clock. The clock wraps around, which at worst makes an
    /// entry look older or newer than it is.
    pub(super) evicted_at: u16,
    /// Whether the section was evicted from the window.
    pub(super) from_window: bool,
}

#[derive(Debug, Clone, Copy, Default)]
struct GhostEntry {
    fingerprint: u32,
    evicted_at: u16,
    /// The read count; zero marks an unused entry.
    reads: u8,
    /// Low seven bits: the count's epoch. High bit: `FROM_WINDOW`.
    epoch: u8,
}

const FROM_WINDOW: u8 = 1 << 7;

#[derive(Debug)]
pub(super) struct GhostTable {
    table: Box<[GhostEntry]>,
}

impl GhostTable {
    /// Creates a table for at least `entries` sections.
    pub(super) fn new(entries: usize) -> Self {
        let entries = entries.next_power_of_two().max(WAYS);
        Self { table: vec![GhostEntry::default(); entries].into() }
    }

    pub(super) fn insert(&mut self, hash: u64, history: EvictionHistory) {
        let bucket = self.bucket(hash);
        let oldest = bucket.iter_mut().max_by_key(|old| match old.reads {
            0 => u16::MAX,
            _ => history.evicted_at.wrapping_sub(old.evicted_at),
        });
        if let Some(oldest) = oldest {
            *oldest = GhostEntry::new(fingerprint(hash), history);
        }
    }

    /// Doubles the table if it has fewer slots than `resident`, the number of cached entries.
    pub(super) fn grow_for(&mut self, resident: usize) {
        let entries = self.table.len();
        if resident <= entries || entries * 2 > ENTRIES_MAX {
            return;
        }
        let grown = vec![GhostEntry::default(); entries * 2].into();
        let old = std::mem::replace(&mut self.table, grown);
        for (nth, bucket) in old.as_chunks::<WAYS>().0.iter().enumerate() {
            for entry in bucket.iter().filter(|entry| entry.reads != 0) {
                // Each old bucket splits in two. One more bit of the fingerprint selects the
                // entry's new bucket.
                let half = entry.fingerprint as usize / (entries / WAYS) % 2;
                let start = (nth + half * (entries / WAYS)) * WAYS;
                let free = self.table[start..start + WAYS].iter_mut().find(|new| new.reads == 0);
                if let Some(free) = free {
                    *free = *entry;
                }
            }
        }
    }

    /// Removes and returns the history of a section.
    pub(super) fn take(&mut self, hash: u64) -> Option<EvictionHistory> {
        let found = self
            .bucket(hash)
            .iter_mut()
            .find(|old| old.reads != 0 && old.fingerprint == fingerprint(hash))?;
        Some(std::mem::take(found).history())
    }

    fn bucket(&mut self, hash: u64) -> &mut [GhostEntry] {
        let buckets = self.table.len() / WAYS;
        let start = (fingerprint(hash) as usize & (buckets - 1)) * WAYS;
        &mut self.table[start..start + WAYS]
    }
}

impl GhostEntry {
    fn new(fingerprint: u32, history: EvictionHistory) -> Self {
        let EvictionHistory { count, evicted_at, from_window } = history;
        let from_window = if from_window { FROM_WINDOW } else { 0 };
        let reads = count.reads.max(1);
        Self { fingerprint, evicted_at, reads, epoch: count.epoch & !FROM_WINDOW | from_window }
    }

    fn history(self) -> EvictionHistory {
        let count = Frequency { reads: self.reads, epoch: self.epoch & !FROM_WINDOW };
        let from_window = self.epoch & FROM_WINDOW != 0;
        EvictionHistory { count, evicted_at: self.evicted_at, from_window }
    }
}

fn fingerprint(hash: u64) -> u32 {
    (hash >> 32) as u32
}

#[cfg(test)]
mod tests {
    use larder_core::Random;

    use super::{ENTRIES_MAX, EvictionHistory, Frequency, GhostTable, WAYS};

    fn hash(name: u64) -> u64 {
        Random::seeded(name).next()
    }

    fn memory(name: u64) -> EvictionHistory {
        let count = Frequency { reads: name as u8 | 1, epoch: name as u8 % 128 };
        EvictionHistory { count, evicted_at: name as u16, from_window: name.is_multiple_of(3) }
    }

    #[test]
    fn history_is_returned_intact_and_only_once() {
        let mut ghost = GhostTable::new(4096);
        for name in 0..400 {
            ghost.insert(hash(name), memory(name));
        }
        let known = (0..400).filter(|name| ghost.take(hash(*name)) == Some(memory(*name)));
        assert_eq!(known.count(), 400);
        assert_eq!(ghost.take(hash(7)), None);
    }

    #[test]
    fn oldest_entry_is_replaced() {
        let mut ghost = GhostTable::new(WAYS);
        let name = |nth: u64| nth << 32;
        let count = WAYS as u64 + 1;
        for nth in 1..=count {
            let evicted_at = u16::MAX.wrapping_add(nth as u16);
            ghost.insert(name(nth), EvictionHistory { evicted_at, ..memory(nth) });
        }
        assert_eq!(
            ghost.take(name(1)),
            None,
            "the oldest entry should be replaced despite clock wraparound"
        );
        assert!((2..=count).all(|nth| ghost.take(name(nth)).is_some()));
    }

    #[test]
    fn growing_preserves_entries() {
        let mut ghost = GhostTable::new(1024);
        for name in 0..256 {
            ghost.insert(hash(name), memory(name));
        }
        ghost.grow_for(1025);
        ghost.grow_for(1025);
        assert_eq!(ghost.table.len(), 2048, "the table should grow only as needed");
        let kept = (0..256).filter(|name| ghost.take(hash(*name)) == Some(memory(*name)));
        assert!(kept.count() > 250);
        (0..20).for_each(|_| ghost.grow_for(usize::MAX));
        assert_eq!(ghost.table.len(), ENTRIES_MAX);
    }
}
