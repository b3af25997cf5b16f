// SPDX-License-Identifier: Apache-2.0
//! Chooses when to have the kernel forget inodes, and which.
//!
//! The kernel forgets inodes only under its own memory pressure, regardless of this process's
//! memory. So when the table exceeds its size limit, it asks the kernel to prune old inodes, some
//! shards at a time. Recent ones stay, because `find` lists 100,000 names before it uses them. A
//! kernel before Linux 6.18 can only be made to drop all of them.

use std::sync::atomic::Ordering;

use super::{InodeTable, SHARDS};

/// The inodes that are pruned at once. The kernel discards the attributes in a reply if it has
/// evicted any inode since the request, so a walk needs prunes to be rare.
const PRUNE_BATCH: usize = 4_096;

/// Tracks which shard to prune next, and when.
#[derive(Debug, Default)]
pub(super) struct PruneCursor {
    shard: usize,
    /// Lookups left until the next prune. Prunes are spaced so that at most 32 inodes are examined
    /// per lookup on average, even if few can be freed.
    allowance: usize,
    /// The number of insertions when all inodes were last pruned.
    emptied_at: u32,
}

impl InodeTable {
    /// Returns the inode numbers to prune now, if the table is over its limit. Call this once per
    /// recorded lookup.
    pub(crate) fn prune_candidates(&self) -> Option<Vec<u64>> {
        if self.count.load(Ordering::Relaxed) <= self.count_max {
            return None;
        }
        // If the lock is taken, another thread is already selecting candidates, so skip pruning.
        let mut cursor = self.prune_cursor.try_lock()?;
        if let Some(left) = cursor.allowance.checked_sub(1) {
            cursor.allowance = left;
            return None;
        }
        let now = self.insertions.load(Ordering::Relaxed);
        let age_min = self.count_max / 16 * 15;
        let mut numbers = Vec::new();
        let mut examined = 0;
        for _ in 0..SHARDS {
            let shard = self.shards[cursor.shard].lock();
            let old =
                shard.iter().filter(|(_, it)| now.wrapping_sub(it.inserted) as usize >= age_min);
            numbers.extend(old.map(|(number, _)| *number));
            examined += shard.len();
            cursor.shard = (cursor.shard + 1) % SHARDS;
            cursor.allowance = examined / 32;
            if numbers.len() >= PRUNE_BATCH {
                break;
            }
        }
        Some(numbers)
    }

    /// Returns whether to prune all inodes now. That is due once for each quarter of the limit that
    /// is inserted, so inodes that are in use do not cause it again and again.
    pub(crate) fn is_due_for_emptying(&self) -> bool {
        if self.count.load(Ordering::Relaxed) <= self.count_max {
            return false;
        }
        let mut cursor = self.prune_cursor.lock();
        let now = self.insertions.load(Ordering::Relaxed);
        let is_due = now.wrapping_sub(cursor.emptied_at) as usize > self.count_max / 4;
        if is_due {
            cursor.emptied_at = now;
        }
        is_due
    }
}
