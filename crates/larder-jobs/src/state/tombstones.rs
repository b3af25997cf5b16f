// SPDX-License-Identifier: Apache-2.0
//! The tombstones of jobs, as a replicated map.
//!
//! Nodes drop their oldest finished jobs. Without a tombstone, a node or a backup that returns with
//! such a job still running would start it again everywhere. A tombstone holds no path.
//!
//! Every node derives the same entry from a job's end, and keeps the entries of the
//! [`TOMBSTONES_MAX`] jobs that began last. An unknown job that is older than all these jobs is not
//! accepted, so a node that returns with such a job finds no majority for a lease.

use std::{path::Path, sync::Arc};

use larder_core::{Clock, Result};
use larder_protocol::wire::job::{Job, StateChange};
use larder_replication::{Entry, ReplicatedMap};
use serde_json::{Map, json};
use xxhash_rust::xxh3::xxh3_64;

/// The name of the map, and of its file in the state directory.
pub(crate) const TOMBSTONES: &str = "job-tombstones";
/// The simulation uses a small limit, so that it reaches it.
const TOMBSTONES_MAX: usize = if cfg!(test) { 16 } else { 10_000 };

/// This node's copy of the tombstones.
#[derive(Debug)]
pub(crate) struct Tombstones(pub(crate) Arc<ReplicatedMap>);

impl Tombstones {
    /// Opens the tombstones in a state directory.
    pub(crate) fn open(state: &Path, clock: &Clock) -> Result<Self> {
        ReplicatedMap::open(TOMBSTONES, state.join(TOMBSTONES), clock.clone()).map(Self)
    }

    /// Returns the key of a job's tombstone. Keys sort by when their jobs began.
    pub(crate) fn key(job: &Job) -> String {
        format!("{:013}-{}", job.began.0, job.id)
    }

    /// Writes the tombstone of a job if `last` has ended it. A job that is resumed outranks it.
    pub(super) fn record(&self, job: &Job, last: &StateChange) {
        let key = Self::key(job);
        let epoch = last.number.cast_signed();
        let is_known = self.0.snapshot().get(&key).is_some_and(|known| known.epoch >= epoch);
        if !last.state.has_ended() || is_known || self.may_have_dropped(job) {
            return;
        }
        let state = json!(last.state);
        let id = xxh3_64(format!("{key} {} {state}", last.number).as_bytes());
        let value = Some(state);
        let entry = Entry { epoch, changed: job.began, id, value, annotations: Map::new() };
        self.0.merge(vec![(key, Arc::new(entry))]);
    }

    /// Returns the end of a job, if its tombstone outdates the state change `last`.
    pub(super) fn end_of(&self, job: &Job, last: &StateChange) -> Option<StateChange> {
        let entry = Arc::clone(self.0.snapshot().get(&Self::key(job))?);
        let number = entry.epoch.cast_unsigned();
        if number < last.number || (number == last.number && last.state.has_ended()) {
            return None;
        }
        // Keep the time of the outdated change, so that the job's real end replaces the change made
        // here.
        let why = last.why.clone().filter(|_| number == last.number);
        Some(StateChange { number, at: last.at, state: entry.parse()?, ending: None, why })
    }

    /// Returns whether a job is so old that it may have had a tombstone which has been dropped.
    pub(super) fn may_have_dropped(&self, job: &Job) -> bool {
        self.oldest_retained().is_some_and(|oldest| Self::key(job) < oldest)
    }

    /// Drops the tombstones beyond the limit.
    pub(super) fn trim(&self) {
        if let Some(oldest) = self.oldest_retained() {
            self.0.discard(|key, _| *key < *oldest);
        }
    }

    /// Returns the key of the oldest tombstone within the limit, if the limit has been reached.
    fn oldest_retained(&self) -> Option<String> {
        let entries = self.0.snapshot();
        let excess = entries.iter().len().checked_sub(TOMBSTONES_MAX)?;
        entries.iter().nth(excess).map(|(key, _)| key.clone())
    }
}
