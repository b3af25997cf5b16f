// SPDX-License-Identifier: Apache-2.0
//! Tracks which records from earlier runs (process lifetimes) can still be trusted.
//!
//! Records can be stale after a restart for two reasons. The metadata of a changed file reaches the
//! disk up to a second after the change was acknowledged, so a crash can lose the update. Also, a
//! node misses change notifications while it is down.
//!
//! Each record therefore stores the number of the run that wrote it, and each mount has a run
//! number as its *watermark*. Records written in or before the watermark run are *untrusted*: each
//! is revalidated with the backing store when it is next needed.
//!
//! The first change to a mount in each run is recorded on disk before it is acknowledged. After a
//! crash, only the records of changed mounts become untrusted.

use std::{
    collections::BTreeMap,
    sync::atomic::{AtomicU32, Ordering},
};

use heed::{RoTxn, RwTxn};
use larder_core::MountName;
use parking_lot::RwLock;

use crate::database::{LastRun, Tree};

/// The run number of a record that always needs revalidation, regardless of its mount.
pub(crate) const UNTRUSTED_RUN: u32 = 0;
/// The run number assumed for records from releases that did not store one.
pub(crate) const FIRST_RUN: u32 = 1;

const RUN_KEY: &[u8] = b"run";
/// Key prefix for the mounts that were changed in this run.
const CHANGED_PREFIX: &[u8] = b"changed\0";
/// Key prefix for the watermarks of mounts with untrusted records.
const UNTRUSTED_PREFIX: &[u8] = b"doubted\0";
/// The wildcard name that matches every mount.
const ALL_MOUNTS: &[u8] = b"";

/// The number of the current process run, and which earlier runs' records need revalidation.
#[derive(Debug)]
pub(crate) struct RunHistory {
    /// The number of this run.
    pub(crate) run: u32,
    /// The mounts that the previous run changed, if it did not close the store.
    pub(crate) interrupted: Vec<Vec<u8>>,
    /// For each mount, the last run whose records are untrusted.
    untrusted: RwLock<BTreeMap<Vec<u8>, u32>>,
    /// The highest run number in `untrusted`. Records from later runs are trusted without taking
    /// the lock.
    latest: AtomicU32,
}

impl RunHistory {
    /// Starts a new run. `last_run` tells whether the previous one crashed.
    pub(crate) fn begin(
        about: &Tree,
        txn: &mut RwTxn<'_>,
        last_run: LastRun,
    ) -> heed::Result<Self> {
        let last = about.get(txn, RUN_KEY)?.and_then(parse_run);
        let mut untrusted = BTreeMap::new();
        for (name, run) in entries_with_prefix(about, txn, UNTRUSTED_PREFIX)? {
            untrusted.extend(parse_run(&run).map(|run| (name, run)));
        }
        let changed = entries_with_prefix(about, txn, CHANGED_PREFIX)?;
        for (name, _) in &changed {
            about.delete(txn, &[CHANGED_PREFIX, name].concat())?;
        }
        let mut interrupted = Vec::new();
        match (last_run, last) {
            (LastRun::Closed, _) => {}
            (LastRun::Crashed, Some(last)) => {
                interrupted.extend(changed.into_iter().map(|(name, _)| name));
                untrusted.extend(interrupted.iter().map(|name| (name.clone(), last)));
            }
            // The previous run was an older release that did not record which mounts it changed, so
            // distrust the records of all mounts.
            (LastRun::Crashed, None) => drop(untrusted.insert(ALL_MOUNTS.to_vec(), FIRST_RUN)),
        }
        let run = last.unwrap_or(FIRST_RUN).saturating_add(1);
        about.put(txn, RUN_KEY, &run.to_le_bytes())?;
        let latest = AtomicU32::new(untrusted.values().copied().max().unwrap_or(UNTRUSTED_RUN));
        let runs = Self { run, interrupted, untrusted: RwLock::new(untrusted), latest };
        runs.write(about, txn)?;
        Ok(runs)
    }

    /// Persists the watermarks for future runs.
    pub(crate) fn write(&self, about: &Tree, txn: &mut RwTxn<'_>) -> heed::Result<()> {
        for (name, run) in &*self.untrusted.read() {
            about.put(txn, &[UNTRUSTED_PREFIX, name].concat(), &run.to_le_bytes())?;
        }
        Ok(())
    }

    /// Marks the records that earlier runs wrote for `mount` as untrusted.
    pub(crate) fn distrust_mount(&self, mount: &MountName) {
        self.set_watermark(mount.as_str().as_bytes(), self.run - 1);
    }

    /// Marks all records as needing revalidation. Used after a failed write, which may have left
    /// stale records on disk.
    pub(crate) fn distrust_all(&self) {
        self.set_watermark(ALL_MOUNTS, self.run);
    }

    /// Returns whether even the current run's records need revalidation. If so, the shutdown must
    /// not be recorded as clean.
    pub(crate) fn distrusts_all(&self) -> bool {
        self.latest.load(Ordering::Relaxed) >= self.run
    }

    /// Returns whether the record that `run` wrote under `key` needs revalidation.
    pub(crate) fn needs_revalidation(&self, key: &[u8], run: u32) -> bool {
        if run == UNTRUSTED_RUN || run > self.latest.load(Ordering::Relaxed) {
            return run == UNTRUSTED_RUN;
        }
        let mount = key.split(|byte| *byte == 0).next().unwrap_or_default();
        let untrusted = self.untrusted.read();
        [mount, ALL_MOUNTS].iter().any(|name| untrusted.get(*name).is_some_and(|last| run <= *last))
    }

    fn set_watermark(&self, name: &[u8], run: u32) {
        let mut untrusted = self.untrusted.write();
        untrusted.insert(name.to_vec(), run);
        self.latest.fetch_max(run, Ordering::Relaxed);
    }
}

/// Records that files of `mount` are modified in this run.
pub(crate) fn record_mount_change(
    about: &Tree,
    txn: &mut RwTxn<'_>,
    mount: &MountName,
) -> heed::Result<()> {
    about.put(txn, &[CHANGED_PREFIX, mount.as_str().as_bytes()].concat(), &[])
}

/// Returns the entries whose keys start with `prefix`, with the prefix stripped.
fn entries_with_prefix(
    about: &Tree,
    txn: &RoTxn<'_>,
    prefix: &[u8],
) -> heed::Result<Vec<(Vec<u8>, Vec<u8>)>> {
    let found = about.prefix_iter(txn, prefix)?;
    let cut = |(key, value): (&[u8], &[u8])| (key[prefix.len()..].to_vec(), value.to_vec());
    found.map(|entry| entry.map(cut)).collect()
}

fn parse_run(bytes: &[u8]) -> Option<u32> {
    bytes.try_into().ok().map(u32::from_le_bytes)
}
