// SPDX-License-Identifier: Apache-2.0
//! This node's recent deletions, as opposed to the removals that end moves.
//!
//! A writer that finds its file gone asks for them (`exposed_removals`). A deletion that overlaps
//! a write may take effect after it, so nothing is lost then.
//!
//! Locking: one mutex guards the records, and is held only while they are read or updated.

use std::{
    collections::{HashMap, VecDeque},
    time::Duration,
};

use larder_core::{Clock, FileId};
use parking_lot::Mutex;

/// A writer that asks for an earlier deletion finds none, and fails.
const ENDED_MAX: usize = 10_000;

/// The deletions that are running, and the latest ones that have succeeded.
#[derive(Debug)]
pub(super) struct Deletions {
    records: Mutex<Records>,
    clock: Clock,
}

#[derive(Debug, Default)]
struct Records {
    /// The number of running deletions of each file.
    running: HashMap<FileId, usize>,
    /// With the time of their end, oldest first.
    ended: VecDeque<(Duration, FileId)>,
}

/// A request that deletes files. It counts as running until this is dropped.
pub(super) struct Deletion<'a> {
    deletions: &'a Deletions,
    files: Vec<FileId>,
}

impl Deletions {
    pub(super) fn new(clock: &Clock) -> Self {
        Self { records: Mutex::default(), clock: clock.clone() }
    }

    pub(super) fn begin(&self, files: Vec<FileId>) -> Deletion<'_> {
        let mut records = self.records.lock();
        files.iter().for_each(|file| *records.running.entry(*file).or_default() += 1);
        Deletion { deletions: self, files }
    }

    /// Returns whether a deletion of `file` has been running within the last `age`.
    pub(super) fn overlaps(&self, file: FileId, age: Duration) -> bool {
        let since = self.clock.elapsed().saturating_sub(age);
        let records = self.records.lock();
        let mut recent = records.ended.iter().rev().take_while(|(at, _)| *at >= since);
        records.running.contains_key(&file) || recent.any(|(_, it)| *it == file)
    }
}

impl Deletion<'_> {
    pub(super) fn record_success(self) {
        let mut records = self.deletions.records.lock();
        let now = self.deletions.clock.elapsed();
        records.ended.extend(self.files.iter().map(|file| (now, *file)));
        let excess = records.ended.len().saturating_sub(ENDED_MAX);
        records.ended.drain(..excess);
    }
}

impl Drop for Deletion<'_> {
    fn drop(&mut self) {
        let running = &mut self.deletions.records.lock().running;
        for file in &self.files {
            if let Some(count @ 2..) = running.remove(file) {
                running.insert(*file, count - 1);
            }
        }
    }
}
