// SPDX-License-Identifier: Apache-2.0
//! The schedules that are configured on this node, and their failures to start a job.

use std::collections::{BTreeMap, BTreeSet};

use larder_core::{Error, UnixMillis};
use larder_protocol::wire::{job::JobKind, job_health::JobFailure};
use parking_lot::Mutex;

/// The schedules of this node. Bounded by the configuration.
#[derive(Debug, Default)]
pub(crate) struct Schedules(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    /// The schedule names, as recorded in their jobs.
    names: BTreeSet<String>,
    /// Schedules that failed to start a job, keyed by their settings.
    start_failures: BTreeMap<String, JobFailure>,
}

impl Schedules {
    /// Records that jobs with this schedule name will be repeated.
    pub(crate) fn register(&self, name: &str) {
        self.0.lock().names.insert(name.to_owned());
    }

    /// Records that a schedule failed to start its job.
    pub(crate) fn start_failed(&self, key: &str, work: &JobKind, error: &Error, now: UnixMillis) {
        let failures = &mut self.0.lock().start_failures;
        let since = failures.get(key).map_or(now, |failure| failure.since);
        let what = work.to_string();
        let why = error.to_string();
        let failure = JobFailure { id: None, is_scheduled: true, what, why, since };
        failures.insert(key.to_owned(), failure);
    }

    /// Records that a schedule's job was started, on this or another node.
    pub(crate) fn started(&self, key: &str) {
        self.0.lock().start_failures.remove(key);
    }

    /// Returns the names of all schedules.
    pub(crate) fn names(&self) -> BTreeSet<String> {
        self.0.lock().names.clone()
    }

    /// Returns a failure for each schedule that can't start its job.
    pub(crate) fn start_failures(&self) -> Vec<JobFailure> {
        self.0.lock().start_failures.values().cloned().collect()
    }
}
