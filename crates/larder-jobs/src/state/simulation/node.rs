// SPDX-License-Identifier: Apache-2.0
//! A simulated node that runs a job under leases. It stands in for the engine: it polls, works,
//! saves and gossips when the engine does, and leaves every decision to the real state.

use std::{sync::Arc, time::Duration};

use larder_core::{Clock, Fence};
use larder_protocol::{
    member::WorkerId,
    wire::job::{JobState, JobUpdate, Voter},
};
use larder_replication::VersionedMap;

use super::work::{ID, Work, new_registry};
use crate::state::{
    lease::{LeaseReport, Poll, Process},
    registry::JobRegistry,
    rounds::FINISHED,
    tracked::TrackedJob,
};

pub(super) const KEYS: u64 = 48;
const POLL_INTERVAL: Duration = Duration::from_secs(1);
const POLL_TIMEOUT: Duration = Duration::from_secs(2);

/// A safeguard that is taken out, to show that the simulation notices.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Sabotage {
    LeaseCheck,
    Tombstones,
    /// A lease is counted from the end of its poll.
    LeaseStart,
}

#[derive(Clone)]
pub(super) enum Message {
    Update(Arc<JobUpdate>),
    Tombstones(Arc<VersionedMap>),
    /// A poll, which its applicant or node and its start identify.
    Poll {
        update: Arc<JobUpdate>,
        from: Voter,
        began: Duration,
        applicant: Option<u64>,
    },
    Report {
        to: Voter,
        began: Duration,
        report: Box<LeaseReport>,
    },
}

/// A node's state directory.
#[derive(Clone, Default)]
pub(super) struct Disk {
    pub(super) job: Option<JobUpdate>,
    tombstones: Arc<VersionedMap>,
    /// The number of the latest state change that was ever saved here. Only the test reads it.
    pub(super) latest: u64,
}

/// A change to the store.
pub(super) struct Request {
    pub(super) key: u64,
    /// The number of the state change that the sender knew.
    pub(super) number: u64,
    /// Held until the store has answered, or the process has ended.
    pub(super) fence: Option<Fence>,
    pub(super) from: Voter,
}

pub(super) struct Node {
    pub(super) me: Process,
    pub(super) registry: JobRegistry,
    pub(super) disk: Disk,
    pub(super) work: Work,
    /// Messages to one node, or to all.
    pub(super) outbox: Vec<(Option<WorkerId>, Message)>,
    /// Until when the poll in progress waits for its last reply, such as its own from a slow disk.
    pub(super) slow_until: Duration,
    nodes: u64,
    sabotage: Option<Sabotage>,
    fence: Option<Fence>,
    /// A request that has been decided on. It leaves with the next step.
    prepared: Option<Request>,
    is_awaiting_store: bool,
    /// The poll in progress, and whether it applies for a lease.
    poll: Option<(Poll, bool)>,
    next_poll: Duration,
}

impl Node {
    pub(super) fn start(
        id: Voter,
        nodes: u64,
        clock: Clock,
        disk: Disk,
        sabotage: Option<Sabotage>,
    ) -> Self {
        let registry = new_registry(&clock);
        merge_tombstones(&registry, &disk.tombstones);
        disk.job.clone().map(|job| registry.merge(job));
        Self {
            me: Process { id, started: clock.since_boot(), clock },
            work: Work::new(id.node, nodes, KEYS),
            registry,
            disk,
            nodes,
            sabotage,
            outbox: Vec::new(),
            slow_until: Duration::ZERO,
            fence: None,
            prepared: None,
            is_awaiting_store: false,
            poll: None,
            next_poll: Duration::ZERO,
        }
    }

    /// Does what is due, and returns the request that leaves for the store.
    pub(super) fn step(&mut self, range_length: u64) -> Option<Request> {
        let is_allowed = |request: &Request| {
            self.sabotage == Some(Sabotage::LeaseCheck)
                || request.fence.as_ref().is_some_and(Fence::is_valid)
        };
        let sent = self.prepared.take().filter(is_allowed);
        self.is_awaiting_store |= sent.is_some();
        if self.fence.take_if(|fence| !fence.is_valid()).is_some() {
            self.work.range = None;
        }
        self.finish_poll();
        self.begin_poll();
        self.registry.with_job_mut(ID, |tracked| {
            if tracked.last_change.state != JobState::Running || self.is_awaiting_store {
            } else if tracked.round(|_, _| false) == FINISHED {
                tracked.set_state(JobState::Done, None, self.me.clock.now());
            } else if self.fence.is_some() {
                self.work.plan(tracked, range_length);
                let number = tracked.last_change.number;
                let fence = self.fence.clone();
                let from = self.me.id;
                self.prepared =
                    self.work.next_key(tracked).map(|key| Request { key, number, fence, from });
            }
        });
        let updates = self.registry.take_unsent().into_iter().filter(|it| it.job.id == ID);
        self.outbox.extend(updates.map(|update| (None, Message::Update(Arc::new(update)))));
        sent
    }

    /// Returns whether a poll has a peer's reply, and has not been evaluated.
    pub(super) fn is_inside_poll(&self) -> bool {
        self.poll
            .as_ref()
            .is_some_and(|(poll, _)| poll.reports.iter().any(|it| it.from != self.me.id))
    }

    /// Handles the store's answer to a request of this process.
    pub(super) fn on_answer(&mut self, request: &Request) {
        self.is_awaiting_store = false;
        if request.fence.as_ref().is_some_and(Fence::is_valid) {
            self.registry.with_job_mut(ID, |tracked| self.work.finish_key(tracked));
        }
    }

    pub(super) fn receive(&mut self, message: Message) {
        match message {
            Message::Update(update) => self.registry.merge_remote(JobUpdate::clone(&update)),
            Message::Tombstones(entries) => merge_tombstones(&self.registry, &entries),
            Message::Poll { update, from, began, applicant } => {
                self.registry.merge_remote(JobUpdate::clone(&update));
                if let Some(report) = self.answer_poll(applicant).map(Box::new) {
                    self.outbox
                        .push((Some(from.node), Message::Report { to: from, began, report }));
                }
            }
            Message::Report { to, began, report } => {
                if let Some((poll, _)) = &mut self.poll
                    && (to, began) == (self.me.id, poll.began)
                {
                    poll.reports.push(*report);
                }
            }
        }
    }

    /// Saves the job and the tombstones, and drops the oldest finished jobs.
    pub(super) fn flush(&mut self) {
        self.registry.sync_tombstones(|_| self.sabotage != Some(Sabotage::Tombstones));
        self.save_job();
        self.disk.tombstones = self.registry.tombstones.0.snapshot();
        if self.registry.evict_old(|_| false).iter().any(|id| id == ID) {
            self.disk.job = None;
        }
    }

    /// Offers everything that this node knows to one other.
    pub(super) fn gossip(&mut self, to: WorkerId) {
        let update = self.registry.with_job(ID, TrackedJob::full_update).map(Arc::new);
        let tombstones = Message::Tombstones(self.registry.tombstones.0.snapshot());
        let messages = update.map(Message::Update).into_iter().chain([tombstones]);
        self.outbox.extend(messages.map(|message| (Some(to), message)));
    }

    fn save_job(&mut self) {
        let take = |it: &mut TrackedJob| std::mem::take(&mut it.is_dirty).then(|| it.full_update());
        if let Some(update) = self.registry.with_job_mut(ID, take).flatten() {
            self.disk.latest = self.disk.latest.max(update.state_change.number);
            self.disk.job = Some(update);
        }
    }

    fn answer_poll(&mut self, applicant: Option<u64>) -> Option<LeaseReport> {
        let report = self.registry.with_job_mut(ID, |it| it.answer_poll(&self.me, applicant))?;
        if report.state.target().has_ended() {
            self.save_job();
        }
        Some(report)
    }

    fn begin_poll(&mut self) {
        let began = self.me.clock.since_boot();
        if self.poll.is_some() || began < self.next_poll {
            return;
        }
        let active = |it: &TrackedJob| {
            (!it.last_change.state.has_ended()).then(|| it.update_with(Vec::new()))
        };
        let Some(update) = self.registry.with_job(ID, active).flatten() else { return };
        let applicant = update.state_change.ending.is_none().then_some(self.me.id.instance);
        let voters = update.job.voters.iter().map(|voter| voter.node).collect();
        let reports = self.answer_poll(applicant).into_iter().collect();
        self.poll = Some((Poll { began, voters, reports }, applicant.is_some()));
        self.next_poll = began + POLL_INTERVAL;
        let update = Arc::new(update);
        let from = self.me.id;
        self.outbox.push((None, Message::Poll { update, from, began, applicant }));
    }

    fn finish_poll(&mut self) {
        let me = &self.me;
        let count = self.nodes as usize;
        if me.clock.since_boot() < self.slow_until {
            return;
        }
        let is_complete = |(poll, _): &mut (Poll, bool)| {
            poll.reports.len() >= count || me.clock.since_boot() >= poll.began + POLL_TIMEOUT
        };
        let Some((mut poll, is_application)) = self.poll.take_if(is_complete) else { return };
        if self.sabotage == Some(Sabotage::LeaseStart) {
            poll.began = me.clock.since_boot();
        }
        self.registry.with_job_mut(ID, |tracked| match is_application {
            true => self.fence = self.fence.take().or(tracked.take_lease(me, &poll).ok()),
            false => drop(tracked.try_end(&poll, me.clock.now())),
        });
    }
}

fn merge_tombstones(registry: &JobRegistry, entries: &VersionedMap) {
    let entries = entries.iter().map(|(key, entry)| (key.clone(), Arc::clone(entry)));
    registry.tombstones.0.merge(entries.collect());
}
