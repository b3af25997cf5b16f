// SPDX-License-Identifier: Apache-2.0
//! In-memory state of all jobs on this node. One lock guards it, held only for lookups and small
//! updates.

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    time::Duration,
};

use larder_core::{Error, MountName, Result, UnixMillis};
use larder_protocol::{
    member::WorkerId,
    wire::job::{Job, JobReport, JobState, JobUpdate, StateChange},
};
use parking_lot::Mutex;
use tokio::sync::watch;

use crate::state::{
    rate::RateEstimator, schedules::Schedules, tombstones::Tombstones, tracked::TrackedJob,
};

/// Maximum number of finished jobs to retain.
const ENDED_MAX: usize = 200;
/// Maximum number of finished jobs to retain per schedule, so that a schedule cannot evict other
/// jobs.
const SCHEDULED_MAX: usize = 10;
/// Maximum number of purged job ids to remember.
const PURGED_MAX: usize = 1_024;

/// All jobs known to this node, by id.
#[derive(Debug)]
pub(crate) struct JobRegistry {
    jobs: Mutex<BTreeMap<String, TrackedJob>>,
    /// Ids of recently purged jobs. Peers that have not run the purge yet still gossip about these
    /// jobs. Lock order: take this after `jobs`.
    purged: Mutex<VecDeque<String>>,
    /// Incremented on every change.
    changes: watch::Sender<u64>,
    /// The schedules that are configured on this node.
    pub(crate) schedules: Schedules,
    /// Lock order: used after `jobs` is taken.
    pub(crate) tombstones: Tombstones,
}

impl JobRegistry {
    pub(crate) fn new(tombstones: Tombstones) -> Self {
        Self {
            jobs: Mutex::default(),
            purged: Mutex::default(),
            changes: watch::Sender::new(0),
            schedules: Schedules::default(),
            tombstones,
        }
    }

    /// Permanently drops a purged job. Returns `false` if the job has not finished.
    pub(crate) fn remove_purged(&self, id: &str) -> bool {
        let mut jobs = self.jobs.lock();
        if jobs.get(id).is_some_and(|tracked| !tracked.last_change.state.has_ended()) {
            return false;
        }
        jobs.remove(id);
        let mut purged = self.purged.lock();
        purged.truncate(PURGED_MAX - 1);
        purged.push_front(id.to_owned());
        true
    }

    /// Returns a receiver that is notified of every change.
    pub(crate) fn changes(&self) -> watch::Receiver<u64> {
        self.changes.subscribe()
    }

    /// Merges an update for a job, without passing it on. Returns whether it changed anything.
    pub(crate) fn merge(&self, mut update: JobUpdate) -> bool {
        if let Some(end) = self.tombstones.end_of(&update.job, &update.state_change) {
            update.state_change = end;
        }
        let mut jobs = self.jobs.lock();
        let is_new = match jobs.get_mut(&update.job.id) {
            Some(tracked) => tracked.merge(update),
            None if update.state_change.state.has_ended()
                && self.purged.lock().contains(&update.job.id) =>
            {
                false
            }
            None => {
                jobs.insert(update.job.id.clone(), TrackedJob::new(update));
                true
            }
        };
        drop(jobs);
        if is_new {
            self.changes.send_modify(|count| *count += 1);
        }
        is_new
    }

    /// Adds a job that starts on this node, and queues it for the peers.
    pub(crate) fn add(&self, update: JobUpdate) {
        let id = update.job.id.clone();
        self.merge(update);
        self.update(&id, |tracked| tracked.is_state_unsent = true);
    }

    /// Merges an update from a peer, unless its job is unknown and older than all tombstones.
    pub(crate) fn merge_remote(&self, update: JobUpdate) {
        let is_known = self.jobs.lock().contains_key(&update.job.id);
        if is_known || !self.tombstones.may_have_dropped(&update.job) {
            self.merge(update);
        }
    }

    /// Writes a tombstone for each job that has ended and `needs_one`, and ends the jobs whose
    /// tombstones have come from other nodes.
    pub(crate) fn sync_tombstones(&self, needs_one: impl Fn(&Job) -> bool) {
        let mut has_changed = false;
        for tracked in self.jobs.lock().values_mut().filter(|tracked| needs_one(&tracked.job)) {
            match self.tombstones.end_of(&tracked.job, &tracked.last_change) {
                Some(end) => has_changed |= tracked.merge_state(end),
                None => self.tombstones.record(&tracked.job, &tracked.last_change),
            }
        }
        self.tombstones.trim();
        if has_changed {
            self.changes.send_modify(|count| *count += 1);
        }
    }

    /// Takes the updates not yet sent to peers.
    pub(crate) fn take_unsent(&self) -> Vec<JobUpdate> {
        let mut jobs = self.jobs.lock();
        let tracked = jobs.values_mut().filter(|tracked| tracked.has_unsent());
        tracked.map(TrackedJob::take_unsent).collect()
    }

    /// Calls the closure with each job's state, and collects its results.
    pub(crate) fn filter_map<T>(&self, read: impl Fn(&TrackedJob) -> Option<T>) -> Vec<T> {
        self.jobs.lock().values().filter_map(read).collect()
    }

    /// Calls the closure with a job's state. Returns `None` for an unknown job.
    pub(crate) fn with_job<T>(&self, id: &str, read: impl FnOnce(&TrackedJob) -> T) -> Option<T> {
        self.jobs.lock().get(id).map(read)
    }

    /// Modifies what no subscriber waits for.
    pub(crate) fn with_job_mut<T>(
        &self,
        id: &str,
        change: impl FnOnce(&mut TrackedJob) -> T,
    ) -> Option<T> {
        self.jobs.lock().get_mut(id).map(change)
    }

    /// Modifies a job's state and notifies subscribers.
    pub(crate) fn update<T>(
        &self,
        id: &str,
        change: impl FnOnce(&mut TrackedJob) -> T,
    ) -> Option<T> {
        let changed = self.with_job_mut(id, change);
        self.changes.send_modify(|count| *count += 1);
        changed
    }

    /// Resolves an id prefix to the one job id that starts with it.
    pub(crate) fn find(&self, prefix: &str) -> Result<String> {
        let jobs = self.jobs.lock();
        let mut found = jobs.keys().filter(|id| !prefix.is_empty() && id.starts_with(prefix));
        match (found.next(), found.next()) {
            (Some(id), None) => Ok(id.clone()),
            (Some(_), Some(_)) => Err(Error::invalid(format!(
                "job id prefix {prefix} is ambiguous; see `larder jobs`"
            ))),
            (None, _) => Err(Error::not_found(format!(
                "job {prefix} not found; run `larder jobs` to list all jobs"
            ))),
        }
    }

    /// Returns the ids of all unfinished jobs.
    pub(crate) fn active_ids(&self) -> Vec<String> {
        let jobs = self.jobs.lock();
        let open = jobs.iter().filter(|(_, tracked)| !tracked.last_change.state.has_ended());
        open.map(|(id, _)| id.clone()).collect()
    }

    /// Returns the report of each job, oldest first.
    pub(crate) fn reports(&self, report: impl Fn(&TrackedJob) -> JobReport) -> Vec<JobReport> {
        let mut reports: Vec<JobReport> = self.jobs.lock().values().map(report).collect();
        reports.sort_by(|one, other| {
            (one.job.began, &one.job.id).cmp(&(other.job.began, &other.job.id))
        });
        reports
    }

    /// Samples the progress of each job for its rate estimate.
    pub(crate) fn sample_progress(&self, now: Duration) {
        for tracked in self.jobs.lock().values_mut() {
            match tracked.last_change.state {
                JobState::Running => {
                    tracked.rate_estimator.record(now, &tracked.table.totals(0).counters)
                }
                _ => tracked.rate_estimator = RateEstimator::default(),
            }
        }
    }

    /// Returns, for each mount, the nodes running jobs on it.
    pub(crate) fn active_nodes(&self) -> BTreeMap<MountName, BTreeSet<WorkerId>> {
        let mut nodes = BTreeMap::<_, BTreeSet<_>>::new();
        for tracked in
            self.jobs.lock().values().filter(|it| it.last_change.state == JobState::Running)
        {
            for mount in tracked.job.places.keys() {
                let open = tracked.table.all().filter(|range| !range.is_done);
                nodes.entry(mount.clone()).or_default().extend(open.filter_map(|it| it.by));
            }
        }
        nodes
    }

    /// Returns when a schedule started its last job, and whether all its jobs have finished.
    pub(crate) fn last_run(&self, schedule: &str) -> (Option<UnixMillis>, bool) {
        let jobs = self.jobs.lock();
        let mut own = jobs.values().filter(|it| it.job.schedule.as_deref() == Some(schedule));
        (own.clone().map(|it| it.job.began).max(), own.all(|it| it.last_change.state.has_ended()))
    }

    /// Returns the jobs that have finished since the last call.
    pub(crate) fn newly_ended(&self, report: impl Fn(&TrackedJob) -> JobReport) -> Vec<JobReport> {
        let mut ended = Vec::new();
        for tracked in self.jobs.lock().values_mut() {
            let StateChange { number, state, .. } = tracked.last_change;
            // Log the job again only if it was resumed and has ended again, which takes at least
            // two more state changes.
            if state.has_ended() && tracked.logged_end.is_none_or(|logged| number > logged + 1) {
                tracked.logged_end = Some(number);
                ended.push(report(tracked));
            }
        }
        ended
    }

    /// Takes the full state of every job with unpersisted changes.
    pub(crate) fn take_dirty(&self) -> Vec<JobUpdate> {
        let mut jobs = self.jobs.lock();
        let dirty = jobs.values_mut().filter(|tracked| tracked.is_dirty);
        dirty
            .map(|tracked| {
                tracked.is_dirty = false;
                tracked.full_update()
            })
            .collect()
    }

    /// Drops the oldest finished jobs beyond the retention limits and returns their ids. Jobs
    /// that are `is_frequent` are counted separately, so that they cannot evict the others.
    pub(crate) fn evict_old(&self, is_frequent: impl Fn(&Job) -> bool) -> Vec<String> {
        let mut jobs = self.jobs.lock();
        let ended = jobs.iter().filter(|(_, tracked)| tracked.last_change.state.has_ended());
        let mut ended: Vec<&TrackedJob> = ended.map(|(_, tracked)| tracked).collect();
        ended.sort_by_key(|tracked| std::cmp::Reverse(tracked.last_change.at));
        let mut counts = BTreeMap::new();
        let mut old = Vec::new();
        for TrackedJob { job, .. } in ended {
            let count = counts.entry((&job.schedule, is_frequent(job))).or_insert(0);
            *count += 1;
            if *count > job.schedule.as_ref().map_or(ENDED_MAX, |_| SCHEDULED_MAX) {
                old.push(job.id.clone());
            }
        }
        jobs.retain(|id, _| !old.contains(id));
        old
    }
}
