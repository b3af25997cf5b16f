// SPDX-License-Identifier: Apache-2.0
//! Polls the nodes to take and renew a job's lease, and to end the job. `state::lease` describes
//! the protocol and makes its decisions.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use futures::future::{join, join_all};
use larder_core::{Error, Fence, Result};
use larder_protocol::{
    member::WorkerId,
    wire::job::{Job, JobState, Voter},
};
use larder_replication::{Peer, describe_unconfirmed};
use tokio::sync::OnceCell;

use crate::{
    engine::{replication::Receipt, scheduler::Scheduler},
    state::{
        lease::{GRANT_DURATION, LeaseReport, Obstacle, Poll},
        tracked::TrackedJob,
    },
};

/// Interval between renewals of a lease, and the longest between other polls.
const RENEWAL_INTERVAL: Duration = Duration::from_secs(1);
/// Delay before a poll is first repeated. It doubles with each failure.
const RETRY_DELAY_MIN: Duration = Duration::from_millis(10);
/// The most renewal intervals for which a node leaves ending a job to the nodes before it.
const END_RANK_MAX: u32 = 5;
/// The most voters of a job. Every working node polls each of them once a second.
const VOTERS_MAX: usize = 9;

/// The lease of one run of a job on this node. It is taken when there is work for the node. Once it
/// has expired, the run must be abandoned.
pub(crate) struct JobLease {
    scheduler: Arc<Scheduler>,
    id: String,
    fence: OnceCell<Fence>,
}

impl JobLease {
    pub(crate) fn new(scheduler: &Arc<Scheduler>, id: &str) -> Self {
        Self { scheduler: Arc::clone(scheduler), id: id.to_owned(), fence: OnceCell::new() }
    }

    /// Runs `work` under the lease, after waiting for it if necessary.
    pub(crate) async fn guard<T>(&self, work: impl Future<Output = T>) -> T {
        self.fence.get_or_init(|| self.acquire()).await.clone().scope(work).await
    }

    pub(crate) fn has_expired(&self) -> bool {
        self.fence.get().is_some_and(|fence| !fence.is_valid())
    }

    /// Keeps the lease valid for as long as the voters allow. Never returns.
    pub(crate) async fn keep_renewed(&self) {
        loop {
            let renewal = async {
                if self.fence.get().is_some_and(Fence::is_valid) {
                    // The fence expires if this keeps failing.
                    let _ = self.apply().await;
                }
            };
            join(renewal, self.scheduler.clock().sleep(RENEWAL_INTERVAL)).await;
        }
    }

    async fn acquire(&self) -> Fence {
        let mut delay = RETRY_DELAY_MIN;
        loop {
            match self.apply().await {
                Ok(fence) => {
                    self.scheduler.registry.update(&self.id, |tracked| tracked.waiting = None);
                    return fence;
                }
                Err(obstacle) => self.scheduler.back_off(&self.id, &obstacle, &mut delay).await,
            }
        }
    }

    async fn apply(&self) -> Result<Fence, Obstacle> {
        let me = self.scheduler.process();
        let poll = self.scheduler.poll(&self.id, Some(me.id.instance)).await;
        let take = |tracked: &mut TrackedJob| tracked.take_lease(&me, &poll);
        self.scheduler.registry.update(&self.id, take).unwrap_or(Err(Obstacle::State))
    }
}

impl Scheduler {
    /// Chooses the voters of a new job: all members or, if no majority of them is reachable, those
    /// that are. A large cluster has the reachable ones that follow this node. Any fixed set is
    /// safe, and this one lets a job start in any partition.
    pub(crate) fn choose_voters(&self) -> Vec<Voter> {
        let all = self.current_voters();
        let peers = self.peers();
        let is_away =
            |voter: &Voter| peers.iter().any(|it| it.is_away && it.id == voter.node.to_string());
        let reachable = all.iter().copied().filter(|voter| !is_away(voter)).collect();
        voters_among(all, reachable, self.process().id)
    }

    /// Ends a job that is ending, once none of its leases can be live. Returns at once for any
    /// other job, and when another node has ended or resumed it.
    pub(crate) async fn end_when_fenced(&self, job: &Job) {
        let ending = || self.registry.with_job(&job.id, |it| it.last_change.ending).flatten();
        // The nodes take turns, so that usually only one of them polls.
        let nodes = self.candidate_nodes(job);
        let rank = nodes.iter().take_while(|node| **node != self.id).map(|_| 1).sum::<u32>();
        let turn = RENEWAL_INTERVAL * (rank + u32::from(!self.can_run(job))).min(END_RANK_MAX);
        let polls = async {
            let mut delay = RETRY_DELAY_MIN;
            self.clock().sleep(turn).await;
            if ending() == Some(JobState::Done) {
                // The last results of other nodes belong in the job's report.
                self.exchange_state(std::slice::from_ref(&job.id), &nodes).await;
            }
            loop {
                let poll = self.poll(&job.id, None).await;
                let now = self.clock().now();
                match self.registry.update(&job.id, |tracked| tracked.try_end(&poll, now)) {
                    Some(Err(obstacle)) => self.back_off(&job.id, &obstacle, &mut delay).await,
                    _ => return,
                }
                self.clock().sleep(turn).await;
            }
        };
        tokio::select! {
            biased;
            () = self.wait_until(&job.id, |tracked| tracked.last_change.ending.is_none()) => {}
            () = polls => {}
        }
    }

    /// Answers a poll of this or another node.
    pub(crate) async fn answer_poll(
        &self,
        id: &str,
        applicant: Option<u64>,
    ) -> Result<LeaseReport> {
        let me = self.process();
        let report = self.registry.with_job_mut(id, |tracked| tracked.answer_poll(&me, applicant));
        let report = report.ok_or_else(|| Error::not_found(format!("job {id} not found")))?;
        if report.state.target().has_ended() {
            self.store.write_changed(&self.registry).await?;
        }
        Ok(report)
    }

    /// Sends a job's state to the reachable nodes, and collects their reports. A lease needs only
    /// the voters.
    async fn poll(&self, id: &str, applicant: Option<u64>) -> Poll {
        let began = self.clock().since_boot();
        let mut poll = Poll { began, voters: BTreeSet::new(), reports: Vec::new() };
        let Some(update) = self.registry.with_job(id, |it| it.update_with(Vec::new())) else {
            return poll;
        };
        let receipt = Receipt::Poll { id: id.to_owned(), applicant };
        let mut peers = self.peers();
        let voters = self.remaining_voters(&update.job);
        let voters: Vec<_> = voters.iter().map(WorkerId::to_string).collect();
        peers.retain(|peer| !peer.is_away && (applicant.is_none() || voters.contains(&peer.id)));
        let remote = join_all(peers.iter().map(|it| self.request_receipt(it, &update, &receipt)));
        let (own, receipts) = join(self.answer_poll(id, applicant), remote).await;
        poll.reports.extend(own.ok());
        poll.voters = self.remaining_voters(&update.job);
        for (peer, receipt) in peers.iter().zip(receipts) {
            match receipt {
                Ok(report) => poll.reports.extend(serde_json::from_value(report).ok()),
                Err(error) => {
                    tracing::debug!(id, node = peer.id, %error, "a poll was not answered")
                }
            }
        }
        poll
    }

    /// Returns a job's voters that are still members or, if there are none, the current ones.
    fn remaining_voters(&self, job: &Job) -> BTreeSet<WorkerId> {
        let mut voters = job.voters.clone();
        voters.retain(|voter| self.peers.get().is_some_and(|peers| !peers.has_left(voter.node)));
        if voters.is_empty() {
            voters = self.current_voters();
        }
        voters.iter().map(|voter| voter.node).collect()
    }

    fn peers(&self) -> Vec<Peer> {
        self.replicator.get().map(|it| it.peers()).unwrap_or_default()
    }

    fn current_voters(&self) -> Vec<Voter> {
        self.peers.get().map_or_else(|| vec![self.process().id], |peers| peers.voters())
    }

    /// Waits before the next poll. If polls have been failing for a while, reports why.
    async fn back_off(&self, id: &str, obstacle: &Obstacle, delay: &mut Duration) {
        if *delay * 4 > RENEWAL_INTERVAL
            && let Some(why) = self.describe(obstacle)
            && self.registry.update(id, |it| it.waiting.replace(why.clone())) == Some(None)
        {
            tracing::warn!(id, why, "job is waiting");
        }
        self.clock().sleep(*delay).await;
        *delay = RENEWAL_INTERVAL.min(*delay * 2);
    }

    fn describe(&self, obstacle: &Obstacle) -> Option<String> {
        let peers = self.peers();
        let name = |node: &WorkerId| match peers.iter().find(|it| it.id == node.to_string()) {
            Some(peer) => format!("{} ({node})", peer.address),
            None => format!("node {node}"),
        };
        Some(match obstacle {
            Obstacle::State => return None,
            Obstacle::NoMajority(missing) if missing.contains(&self.id) => {
                "this node can't save the job; check the disk of its state directory".to_owned()
            }
            Obstacle::NoMajority(missing) => {
                let missing: Vec<String> = missing.iter().map(name).collect();
                let unconfirmed = describe_unconfirmed(&missing);
                format!("the job needs a majority of its nodes, and is {unconfirmed}")
            }
            Obstacle::Busy(node) => {
                format!("the job ends when the store has answered the requests of {}", name(node))
            }
            Obstacle::LiveLease => format!(
                "the job ends within {} s, when the lease of an unreachable or restarted node has \
                 expired",
                GRANT_DURATION.as_secs()
            ),
        })
    }
}

fn voters_among(all: Vec<Voter>, mut reachable: Vec<Voter>, me: Voter) -> Vec<Voter> {
    match reachable.len() {
        0 => vec![me],
        count if count * 2 > all.len() && all.len() <= VOTERS_MAX => all,
        _ => {
            reachable.sort_by_key(|voter| voter.node.0.wrapping_sub(me.node.0));
            reachable.into_iter().take(VOTERS_MAX).collect()
        }
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;
    use larder_async_trait::async_trait;
    use larder_client::{Filesystem, FilesystemParts};
    use larder_core::{Clock, MemoryBudget, Metrics, UnixMillis};
    use larder_protocol::wire::{
        job::JobUpdate,
        message::{
            LeafRequest, ListReply, ListRequest, PartReply, PartRequest, ReadReply, ReadRequest,
            RepeatedReads, StatReply, StatRequest, WholeFile, WholeFileRequest,
        },
        service::{MetadataService, ReadService},
    };

    use super::*;
    use crate::{
        Jobs, JobsConfig, StoreContext,
        null_worker::{NullWorker, services, unsupported},
    };

    const JOB: &str = r#"{"job":{"id":"j","work":{"remove":{"path":"/lake/"}},"uid":0,"began":0,
        "node":0},"order":{"number":0,"at":0,"course":"running"},"ranges":[]}"#;

    #[async_trait]
    impl ReadService for NullWorker {
        async fn read(&self, _: ReadRequest) -> Result<ReadReply> {
            unsupported()
        }
        fn record_reads(&self, _: RepeatedReads) {}
        async fn whole_file(&self, _: WholeFileRequest) -> Result<Option<WholeFile>> {
            unsupported()
        }
        async fn record_whole_file_read(&self, _: WholeFileRequest) -> Result<()> {
            unsupported()
        }
    }

    #[async_trait]
    impl MetadataService for NullWorker {
        async fn stat(&self, _: StatRequest) -> Result<StatReply> {
            unsupported()
        }
        async fn stat_leaf(&self, _: LeafRequest) -> Result<Option<StatReply>> {
            unsupported()
        }
        async fn part(&self, _: PartRequest) -> Result<Option<PartReply>> {
            unsupported()
        }
        async fn list(&self, _: ListRequest, _: Option<&str>) -> Result<ListReply> {
            unsupported()
        }
        fn has_page(&self, _: ListRequest, _: &str) -> bool {
            false
        }
    }

    fn open_scheduler(directory: &std::path::Path, clock: &Clock) -> Arc<Scheduler> {
        let budget = MemoryBudget::new(8 << 20);
        let metrics = Arc::new(Metrics::new());
        let seams = StoreContext::new(clock.clone(), Arc::clone(&metrics), budget.clone());
        let filesystem = Filesystem::new(FilesystemParts {
            mounts: Vec::new(),
            worker: services(&Arc::new(NullWorker::default())),
            rights: Arc::default(),
            budget,
            clock: clock.clone(),
            metrics,
        });
        let id = WorkerId(0);
        let directory = directory.join("jobs");
        Jobs::open(JobsConfig { id, directory, filesystem, seams }).unwrap().0
    }

    #[test]
    fn all_members_vote_only_if_a_majority_of_them_is_reachable() {
        let voters = |ids: std::ops::Range<u64>| {
            ids.map(|id| Voter { node: WorkerId(id), instance: 0 }).collect::<Vec<_>>()
        };
        for (all, reachable, expected) in
            [(0..4, 1..4, 0..4), (0..4, 1..3, 1..3), (0..5, 1..3, 1..3), (0..20, 0..20, 1..10)]
        {
            let me = voters(1..2)[0];
            assert_eq!(voters_among(voters(all), voters(reachable), me), voters(expected));
        }
    }

    /// The job's voter is an earlier process, whose grants this one does not know.
    #[tokio::test]
    async fn after_a_restart_a_job_ends_when_the_grants_have_expired_and_says_so_meanwhile() {
        let directory = tempfile::tempdir().unwrap();
        let clock = Clock::manual(UnixMillis(0));
        let scheduler = open_scheduler(directory.path(), &clock);
        let update: JobUpdate = serde_json::from_str(JOB).unwrap();
        let job = update.job.clone();
        scheduler.registry.merge(update);
        scheduler.registry.update("j", |it| it.set_state(JobState::Stopped, None, clock.now()));
        let mut ending = Box::pin(scheduler.end_when_fenced(&job));
        let mut waiting_after = async |time| {
            clock.advance(time);
            // A poll saves the job under this lock, on another thread.
            assert!((&mut ending).now_or_never().is_none());
            tokio::task::yield_now().await;
            drop(scheduler.store.writing.lock().await);
            assert!((&mut ending).now_or_never().is_none());
            scheduler.registry.with_job("j", |it| it.waiting.clone()).unwrap()
        };
        assert_eq!(waiting_after(Duration::ZERO).await, None, "a short wait is not reported");
        for _ in 0..10 {
            waiting_after(RENEWAL_INTERVAL).await;
        }
        let why = waiting_after(RENEWAL_INTERVAL).await.unwrap();
        assert!(why.starts_with("the job ends within 15 s"), "{why}");
        clock.advance(GRANT_DURATION);
        ending.await;
        assert_eq!(
            scheduler.registry.with_job("j", |it| it.last_change.state),
            Some(JobState::Stopped)
        );
    }
}
