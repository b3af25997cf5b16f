// SPDX-License-Identifier: Apache-2.0
//! The leases under which nodes change stores for a job. This is the protocol without its I/O;
//! `engine::lease` sends the messages, and the simulation drives it through faults.
//!
//! A job has a fixed set of *voters*. A node polls for [`LeaseReport`]s:
//!
//! - **To work**, it needs a majority of the voters to report that the job is not over. It then
//!   holds a lease for [`LEASE_DURATION`] from when it asked, and the voters remember the grant.
//! - **To end the job**, it asks all nodes, and needs a majority of the voters to have the coming
//!   end on disk. No new lease can then be granted, and every live one is known to one of them. The
//!   job ends when the holders have reported that they are idle, or their grants have expired.
//!
//! Grants are kept in memory. A voter that has restarted counts towards an end only once the grants
//! of its previous process have expired. Nodes compare no clocks.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use larder_core::{Clock, Fence, UnixMillis, WeakFence, fence::REQUEST_DEADLINE};
use larder_protocol::{
    member::WorkerId,
    wire::job::{StateChange, Voter},
};
use serde::{Deserialize, Serialize};

use crate::state::tracked::TrackedJob;

/// How long a lease is valid after it was requested.
pub(crate) const LEASE_DURATION: Duration = Duration::from_secs(5);
/// How long after a grant a change of its holder may still take effect.
pub(crate) const GRANT_DURATION: Duration = LEASE_DURATION.saturating_add(REQUEST_DEADLINE);
/// How long work that does not return, such as a call to a hung disk, can delay a job's end. It is
/// the longest timeout of a request to a store.
const DRAIN_MAX: Duration = Duration::from_secs(300);

/// This process, as it takes part in the protocol.
#[derive(Debug, Clone)]
pub(crate) struct Process {
    pub(crate) id: Voter,
    pub(crate) clock: Clock,
    /// When the process started, on [`Clock::since_boot`].
    pub(crate) started: Duration,
}

/// The leases of one job that this process has granted or held.
#[derive(Debug, Clone, Default)]
pub(crate) struct Leases {
    /// When the last grant to each process expires, by its instance.
    grants: BTreeMap<u64, Duration>,
    /// This process's leases, of which only the last can be valid.
    held: Vec<WeakFence>,
    /// Whether this process is running the job, or is cleaning up after it.
    pub(crate) is_running: bool,
    /// When this process was first found busy after the job was over.
    busy_since: Option<Duration>,
}

/// A process's answer to a poll.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct LeaseReport {
    pub(crate) from: Voter,
    /// The job's state there. If the job is over, this is on disk.
    pub(crate) state: StateChange,
    /// Whether the job is over there, and all its requests have been answered.
    pub(crate) is_idle: bool,
    /// The instances whose grants have not expired.
    grants: Vec<u64>,
    /// Whether all grants of the node's earlier processes have expired.
    has_all_grants: bool,
}

/// The result of one poll.
#[derive(Debug)]
pub(crate) struct Poll {
    /// When the poll began, on [`Clock::since_boot`].
    pub(crate) began: Duration,
    /// The job's voters that are still members.
    pub(crate) voters: BTreeSet<WorkerId>,
    pub(crate) reports: Vec<LeaseReport>,
}

/// Why a poll has not succeeded.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Obstacle {
    /// The job is in a state that makes the poll pointless.
    State,
    /// There is no majority without these voters.
    NoMajority(Vec<WorkerId>),
    /// This node still has requests in flight.
    Busy(WorkerId),
    /// A process that does not answer may hold a lease.
    LiveLease,
}

impl Leases {
    /// Ends this process's lease at once.
    pub(super) fn revoke(&mut self) {
        self.fences().for_each(|fence| fence.revoke());
        self.busy_since = None;
    }

    fn fences(&self) -> impl Iterator<Item = Fence> {
        self.held.iter().filter_map(WeakFence::upgrade)
    }

    fn is_drained(&mut self, now: Duration) -> bool {
        let is_busy = self.is_running || self.fences().next().is_some();
        !is_busy || now >= *self.busy_since.get_or_insert(now) + DRAIN_MAX
    }
}

impl TrackedJob {
    /// Answers a poll. If the job is not over, this grants a lease to the instance `applicant`.
    pub(crate) fn answer_poll(&mut self, me: &Process, applicant: Option<u64>) -> LeaseReport {
        let now = me.clock.since_boot();
        let is_over = self.is_over();
        let grants = &mut self.leases.grants;
        grants.retain(|_, expiry| now < *expiry);
        grants.extend(applicant.filter(|_| !is_over).map(|it| (it, now + GRANT_DURATION)));
        LeaseReport {
            from: me.id,
            state: self.last_change.clone(),
            grants: grants.keys().copied().collect(),
            has_all_grants: self.job.voters.contains(&me.id) || now >= me.started + GRANT_DURATION,
            is_idle: is_over && self.leases.is_drained(now),
        }
    }

    /// Takes a lease, or renews the valid one, after a poll in which this process applied for it.
    pub(crate) fn take_lease(&mut self, me: &Process, poll: &Poll) -> Result<Fence, Obstacle> {
        self.merge_reports(poll);
        if self.is_over() {
            return Err(Obstacle::State);
        }
        poll.check_majority(|report| !report.state.target().has_ended())?;
        let expiry = poll.began + LEASE_DURATION;
        if let Some(fence) = self.leases.fences().find(Fence::is_valid) {
            fence.extend(expiry);
            return Ok(fence);
        }
        let fence = Fence::new(me.clock.clone(), expiry);
        self.leases.held.retain(|held| held.upgrade().is_some());
        self.leases.held.push(fence.downgrade());
        Ok(fence)
    }

    /// Ends a job that is ending, if the poll shows that none of its leases can be live.
    pub(crate) fn try_end(&mut self, poll: &Poll, now: UnixMillis) -> Result<(), Obstacle> {
        self.merge_reports(poll);
        let number = self.last_change.number;
        let reports = &poll.reports;
        let has_end = |it: &LeaseReport| it.state.number == number && it.state.target().has_ended();
        if self.last_change.ending.is_none() {
            return Err(Obstacle::State);
        }
        poll.check_majority(has_end)?;
        if let Some(busy) = reports.iter().find(|it| !(has_end(it) && it.is_idle)) {
            return Err(Obstacle::Busy(busy.from.node));
        }
        let is_idle = |holder: &u64| reports.iter().any(|it| it.from.instance == *holder);
        let is_clear = |it: &LeaseReport| it.has_all_grants && it.grants.iter().all(is_idle);
        poll.check_majority(is_clear).map_err(|_| Obstacle::LiveLease)?;
        self.end(now);
        Ok(())
    }

    fn merge_reports(&mut self, poll: &Poll) {
        for report in &poll.reports {
            self.merge_state(report.state.clone());
        }
    }
}

impl Poll {
    fn check_majority(&self, agrees: impl Fn(&LeaseReport) -> bool) -> Result<(), Obstacle> {
        // If several processes share a node ID, all of them must agree.
        let has_agreed = |node| {
            let mut reports = self.reports.iter().filter(|it| it.from.node == node).peekable();
            reports.peek().is_some() && reports.all(&agrees)
        };
        let missing: Vec<_> = self.voters.iter().copied().filter(|it| !has_agreed(*it)).collect();
        match missing.len() * 2 < self.voters.len() {
            true => Ok(()),
            false => Err(Obstacle::NoMajority(missing)),
        }
    }
}
