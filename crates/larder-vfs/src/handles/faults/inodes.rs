// SPDX-License-Identifier: Apache-2.0
//! Counts the declined pages of each inode, and decides when an open drops its kernel cache.
//!
//! The pages outlive the open file whose requests were declined. A drop spares a later sequential
//! reader from reading them one at a time, but takes the cached rows from all random readers. So it
//! waits until those seem to be done.

use std::{
    collections::HashMap,
    sync::atomic::{AtomicBool, Ordering},
    time::Duration,
};

use parking_lot::Mutex;

/// With this many declined bytes, dropping the kernel's cache is cheaper for a later reader than
/// reading them page by page.
const DECLINED_MAX: u64 = 32 << 20;
/// The time without a declined request before a drop, and so the least time between two drops.
const QUIET_MIN: Duration = Duration::from_secs(5);
/// Maximum number of inodes that are remembered to have declined pages.
const INODES_MAX: usize = 4096;

/// The inodes that have declined pages.
#[derive(Debug, Default)]
pub(crate) struct DeclinedInodes {
    /// Whether any inode has reached [`DECLINED_MAX`]. If not, an open takes no lock.
    has_full: AtomicBool,
    inodes: Mutex<HashMap<u64, DeclinedPages>>,
}

#[derive(Debug, Default)]
struct DeclinedPages {
    bytes: u64,
    last_at: Duration,
}

impl DeclinedInodes {
    /// Records a declined request. If the table is full, the inode with the fewest bytes is
    /// forgotten.
    pub(crate) fn record(&self, number: u64, bytes: u64, now: Duration) {
        let mut inodes = self.inodes.lock();
        if inodes.len() >= INODES_MAX
            && !inodes.contains_key(&number)
            && let Some((&least, _)) = inodes.iter().min_by_key(|(_, pages)| pages.bytes)
        {
            inodes.remove(&least);
        }
        let pages = inodes.entry(number).or_default();
        *pages = DeclinedPages { bytes: pages.bytes + bytes, last_at: now };
        self.has_full.fetch_or(pages.bytes >= DECLINED_MAX, Ordering::Relaxed);
    }

    /// Returns whether an open should drop the inode's kernel cache, and if so forgets the inode.
    pub(crate) fn take(&self, number: u64, now: impl FnOnce() -> Duration) -> bool {
        if !self.has_full.load(Ordering::Relaxed) {
            return false;
        }
        let mut inodes = self.inodes.lock();
        let is_due = inodes.get(&number).is_some_and(|pages| {
            pages.bytes >= DECLINED_MAX && now().saturating_sub(pages.last_at) >= QUIET_MIN
        });
        if is_due {
            inodes.remove(&number);
            let has_full = inodes.values().any(|pages| pages.bytes >= DECLINED_MAX);
            self.has_full.store(has_full, Ordering::Relaxed);
        }
        is_due
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_cache_is_dropped_once_after_a_loader_that_reopens_the_file() {
        for rows_per_open in [1, 12] {
            let inodes = DeclinedInodes::default();
            let mut now = Duration::ZERO;
            inodes.record(8, DECLINED_MAX - 1, now);
            for _ in 0..100 {
                now += Duration::from_secs(1);
                assert!(!inodes.take(7, || now), "the loader keeps its cached rows");
                (0..rows_per_open).for_each(|_| inodes.record(7, 4 << 20, now));
            }
            let opens = [8, 7, 7].map(|number| inodes.take(number, || now + QUIET_MIN));
            assert_eq!(opens, [false, true, false]);
        }
    }

    #[test]
    fn a_full_table_keeps_the_inodes_with_the_most_pages() {
        let inodes = DeclinedInodes::default();
        inodes.record(0, DECLINED_MAX, Duration::ZERO);
        (1..INODES_MAX as u64 + 10).for_each(|number| inodes.record(number, 1, Duration::ZERO));
        assert_eq!(inodes.inodes.lock().len(), INODES_MAX);
        assert!(inodes.take(0, || QUIET_MIN));
    }
}
