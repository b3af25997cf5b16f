// SPDX-License-Identifier: Apache-2.0
//! The metadata sweep: removes unneeded entries, so that the metadata store does not grow with
//! every name ever requested.
//!
//! The sweep is driven by writes instead of a timer, so an idle metadata store costs nothing. For
//! each write, [`SCANS_PER_WRITE`] entries are scanned, using a cursor that wraps around. Whatever
//! its size, the metadata store is therefore scanned completely before it grows by a quarter.

use std::sync::atomic::{AtomicU64, Ordering};

use larder_core::{Path, Result};
use larder_meta::{MetaStore, MetadataEntry, SweepCursor};
use parking_lot::{Mutex, MutexGuard};

/// Number of entries scanned for each entry written.
const SCANS_PER_WRITE: u64 = 4;
/// Number of writes between two sweeps.
const WRITES_PER_SWEEP: u64 = 1_024;
/// Number of entries scanned per batch. Each batch finishes before the next starts.
const BATCH_SIZE: u64 = 1_024;
/// Maximum number of entries scanned per sweep, so that its deletions do not delay the metadata
/// writes of read requests. A larger backlog builds up only while the page index loads slowly at
/// startup, and the excess is skipped.
const SCAN_MAX: u64 = 1 << 16;

/// Progress of the metadata sweep.
#[derive(Debug, Default)]
pub(crate) struct MetadataSweep {
    /// Number of writes since the last sweep.
    writes: AtomicU64,
    /// The scan position; locked while a sweep runs.
    cursor: Mutex<SweepCursor>,
}

impl MetadataSweep {
    /// Counts a write and returns whether a sweep is due.
    pub(super) fn is_due(&self) -> bool {
        (self.writes.fetch_add(1, Ordering::Relaxed) + 1).is_multiple_of(WRITES_PER_SWEEP)
    }

    /// Locks the cursor, or returns `None` if a sweep is already running. In that case the running
    /// sweep or the next one scans the entries that are due.
    pub(super) fn try_lock(&self) -> Option<MutexGuard<'_, SweepCursor>> {
        self.cursor.try_lock()
    }

    /// Scans a number of entries proportional to the writes since the last sweep. The last argument
    /// of `should_retain` is whether the metadata store is at least half full.
    pub(super) fn run(
        &self,
        cursor: &mut SweepCursor,
        meta: &MetaStore,
        should_retain: impl Fn(&Path, &MetadataEntry, bool) -> bool,
    ) -> Result<()> {
        let entries = (self.writes.swap(0, Ordering::Relaxed) * SCANS_PER_WRITE).min(SCAN_MAX);
        for _ in 0..entries.div_ceil(BATCH_SIZE) {
            let crowded = meta.is_half_full();
            let wanted = |path: &Path, known: &MetadataEntry| should_retain(path, known, crowded);
            meta.sweep(cursor, BATCH_SIZE as usize, wanted)?;
        }
        Ok(())
    }
}
