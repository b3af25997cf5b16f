// SPDX-License-Identifier: Apache-2.0
//! Tracks which pages of a local file were verified recently, to avoid verifying them again.
//!
//! A verification is trusted for [`TRUSTED_FOR`]. It is discarded earlier if the file is modified
//! or one of its pages is found to have left the page cache, because data reread from disk may be
//! corrupt.
//!
//! The records are keyed by inode, so they outlast the descriptor. A file that is opened again for
//! each read is sent without being mapped or verified again.

use std::{
    collections::BTreeMap, fs::Metadata, os::unix::fs::MetadataExt, sync::Arc, time::Duration,
};

use larder_core::{ByteRange, Clock, MemoryBudget, UnixMillis, page};
use parking_lot::Mutex;
use quick_cache::sync::Cache;

const TRUSTED_FOR: Duration = Duration::from_secs(60);
/// A file's change time must be at least this old to guarantee, on any file system, that a new
/// write would alter it.
const SETTLED: Duration = Duration::from_secs(1);
/// The records use at most 1/`SHARE` of the memory budget, at about `COST` bytes each.
const SHARE: u64 = 32;
const COST: u64 = 512;

/// The records of recently read files, by device and inode number.
#[derive(Debug)]
pub(crate) struct VerifiedFiles(Cache<(u64, u64), Arc<VerifiedPages>>);

/// The recently verified pages of a cache file in which each page has the same offset as in the
/// original file.
#[derive(Debug, Default)]
pub(crate) struct VerifiedPages {
    state: Mutex<VerifiedState>,
    /// The change time of the file when it was last read in full.
    read_whole: Mutex<Option<(i64, i64)>>,
}

#[derive(Debug, Default)]
struct VerifiedState {
    changed: (i64, i64),
    since: Duration,
    /// A bit for each page, by region.
    good: BTreeMap<u32, u128>,
}

impl VerifiedFiles {
    pub(crate) fn new(budget: &MemoryBudget) -> Self {
        Self(Cache::new(usize::try_from(budget.total() / SHARE / COST).unwrap_or(usize::MAX)))
    }

    pub(crate) fn of(&self, file: &Metadata) -> Arc<VerifiedPages> {
        let key = (file.dev(), file.ino());
        self.0.get(&key).unwrap_or_else(|| {
            let pages = Arc::<VerifiedPages>::default();
            self.0.insert(key, Arc::clone(&pages));
            pages
        })
    }
}

impl VerifiedPages {
    /// Records a read of the entire file, and returns whether there was one before.
    pub(crate) fn record_whole_read(&self, file: &Metadata) -> bool {
        // The inode number may have passed to another file.
        let changed = (file.ctime(), file.ctime_nsec());
        self.read_whole.lock().replace(changed) == Some(changed)
    }

    /// Returns whether the given pages, which must lie in one mapped region, are intact. Calls
    /// `verify` unless they were verified recently.
    pub(crate) fn verify_cached(
        &self,
        pages: ByteRange,
        file: &Metadata,
        clock: &Clock,
        verify: impl FnOnce() -> bool,
    ) -> bool {
        let pages = page::pages_of(pages);
        let changed = (file.ctime(), file.ctime_nsec());
        let now = clock.elapsed();
        let region = pages.start / u128::BITS;
        let bits = pages.fold(0, |bits, page| bits | 1 << (page % u128::BITS));
        let mut state = self.state.lock();
        if state.changed != changed || now > state.since + TRUSTED_FOR {
            *state = VerifiedState { changed, since: now, good: BTreeMap::new() };
        }
        if state.good.get(&region).is_some_and(|good| good & bits == bits) {
            return true;
        }
        drop(state);
        let (seconds, nanos) = changed;
        let age = clock.now().since(UnixMillis(seconds * 1_000 + nanos / 1_000_000));
        let is_good = verify();
        let mut state = self.state.lock();
        if is_good && age > SETTLED && state.changed == changed {
            *state.good.entry(region).or_default() |= bits;
        }
        is_good
    }

    pub(crate) fn invalidate(&self) {
        *self.state.lock() = VerifiedState::default();
    }
}
