// SPDX-License-Identifier: Apache-2.0
//! Runs this node's share of a per-file job: claims and processes one range after another.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use larder_core::{Cause, Error, Payer, Result, RetryPolicy, WithCause, WithPayer};
use larder_protocol::{
    member::WorkerId,
    wire::job::{Job, JobError, JobState, KeyRange, Upload, Voter},
};
use tokio::{
    sync::{Mutex, OwnedMutexGuard},
    task::{JoinError, JoinSet},
};

use crate::{
    engine::{
        lease::JobLease,
        permits::Permits,
        plan::{ListedRanges, plan},
        replication::PUSH_GAP,
        scheduler::Scheduler,
    },
    kinds::kind::FileWork,
    location::directory::Entry,
    state::{
        range_table::{Coverage, RangeId, range_id, turn_of},
        rounds::FINISHED,
        tracked::TrackedJob,
    },
    task::handle::JobHandle,
};

/// Number of ranges that a node processes concurrently, so that the last files of one range do not
/// delay the next range.
const RANGES: usize = 4;
/// How often to check for membership changes.
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// The least time that a node leaves to the one before it, to claim a range or to end the job.
const TURN_MIN: Duration = Duration::from_millis(400);
/// Retries of the whole job after consecutive store errors.
const JOB_RETRIES: RetryPolicy =
    RetryPolicy::exponential(Duration::from_secs(1), Duration::MAX).with_retries_max(8);

/// The result of one of a job's subtasks.
enum SubtaskResult {
    Planning(Result<()>),
    KeyRange(RangeId, Result<()>),
}

/// What the job should do next on this node.
struct NextAction {
    state: JobState,
    /// The current round, or `None` if all are done.
    round: Option<u8>,
    /// Whether all keys of the round have been listed.
    is_listed: bool,
    range: Option<KeyRange>,
    /// The number of nodes that may claim `range` first. It is 0 while many ranges are pending.
    turn: usize,
    /// Why the job must stop, if it must.
    blocker: Option<JobError>,
}

impl NextAction {
    fn of(
        tracked: &TrackedJob,
        runner: &JobRunner,
        nodes: &[WorkerId],
        mine: &BTreeSet<RangeId>,
    ) -> Self {
        let work = &runner.work;
        let me = runner.scheduler.id;
        let round = tracked.round(|round, first| work.needs_round(round, first));
        let range = tracked.table.next_for(round, me, nodes, |at| mine.contains(at));
        let is_plenty = tracked.table.pending(round).count() > 2 * RANGES * nodes.len();
        Self {
            state: tracked.last_change.target(),
            round: (round != FINISHED).then_some(round),
            is_listed: tracked.table.coverage(round, false) == Coverage::End,
            turn: range.filter(|_| !is_plenty).map_or(0, |it| turn_of(it, me, nodes)),
            range: range.cloned(),
            blocker: work.round_blocker(round, &tracked.table),
        }
    }
}

/// Staggers work stealing, so that idle nodes do not claim the same range at once. Holds the range
/// that this node is waiting to steal, and when the wait started.
#[derive(Default)]
struct StealTimer(Option<(RangeId, Duration)>);

impl StealTimer {
    fn may_claim(&mut self, next: &NextAction, is_idle: bool, nodes: usize, now: Duration) -> bool {
        let before = self.0.take();
        let Some(range) = next.range.as_ref().filter(|_| next.turn > 0) else {
            return true;
        };
        let since = before.filter(|(at, _)| *at == range_id(range)).map_or(now, |(_, since)| since);
        self.0 = Some((range_id(range), since));
        is_idle && now >= since + wait_for_turn(next.turn, nodes)
    }
}

/// Returns how long a node waits for `turn` nodes before it. Each needs a push to hear that it is
/// due, and another to be heard.
fn wait_for_turn(turn: usize, nodes: usize) -> Duration {
    TURN_MIN.max(PUSH_GAP * 2 * nodes as u32) * turn as u32
}

/// Runs one job on this node.
pub(crate) struct JobRunner {
    pub(crate) scheduler: Arc<Scheduler>,
    pub(crate) job: Job,
    pub(crate) handle: JobHandle,
    pub(crate) work: Box<dyn FileWork>,
    /// `None` if the job is harmless.
    pub(crate) lease: Option<JobLease>,
    /// The peers that were reachable at the start.
    pub(crate) peers: Vec<Voter>,
}

impl JobRunner {
    /// Processes ranges until the job is over, or until this node's lease has expired. In that
    /// case the supervisor starts a new run, as it does after a restart.
    pub(crate) async fn run(self) {
        // After a stall, the job arrives in an old push, whose ranges may have been claimed since.
        let Self { scheduler, job, lease, .. } = &self;
        if lease.is_none() && scheduler.clock().now().since(job.began) > TURN_MIN {
            scheduler.exchange_state(std::slice::from_ref(&job.id), &[job.node]).await;
        }
        let run = Arc::new(self);
        let Some(lease) = &run.lease else { return Self::process_ranges(&run).await };
        tokio::select! {
            () = Self::process_ranges(&run) => {}
            () = lease.keep_renewed() => {}
        }
    }

    async fn process_ranges(run: &Arc<Self>) {
        let scheduler = &run.scheduler;
        let id = run.job.id.as_str();
        let listed = Arc::<ListedRanges>::default();
        let permits = Arc::new(Permits::new());
        let mut mine = BTreeSet::new();
        let mut is_planning = false;
        let mut errors = 0;
        let mut tasks = JoinSet::new();
        let mut steal_timer = StealTimer::default();
        // Held by the range of an ordered job that still has files to start.
        let starting = Arc::new(Mutex::new(()));
        let mut changes = scheduler.registry.changes();
        loop {
            changes.borrow_and_update();
            let nodes = scheduler.candidate_nodes(&run.job);
            let next = run.next_action(&nodes, &mine, &mut steal_timer).await;
            let Some((next, may_take)) = next else { return };
            let NextAction { state, round, is_listed, range, blocker, .. } = next;
            // Moves that started at the same time have not seen each other.
            let cycle = scheduler.check_no_cycle(&run.job).await.err();
            let blocker = blocker.or(cycle.map(|error| JobError::new("", &error)));
            match state {
                JobState::Stopped | JobState::Done => {
                    run.end_subtasks(tasks, mine).await;
                    return run.abort_own_uploads(&nodes).await;
                }
                _ if run.has_lost_lease() => return run.end_subtasks(tasks, mine).await,
                JobState::Running if blocker.is_some() => return scheduler.end(id, blocker),
                JobState::Running if round.is_none() && tasks.is_empty() => {
                    return run.end_in_turn(&nodes).await;
                }
                JobState::Running if run.handle.is_in_window(run.work.task().window) => {
                    if let Some(round) = round
                        && !is_planning
                        && !is_listed
                        && scheduler.is_planner(&run.job, &nodes)
                    {
                        is_planning = true;
                        tasks.spawn(run.billed(Arc::clone(run).plan(round, Arc::clone(&listed))));
                    }
                    if let Some(next) = range.filter(|_| may_take && mine.len() < RANGES)
                        && let Ok(turn) = Arc::clone(&starting).try_lock_owned()
                    {
                        let turn = run.work.task().is_ordered.then_some(turn);
                        let at = range_id(&next);
                        mine.insert(at.clone());
                        let files = listed.take(&at);
                        let permits = Arc::clone(&permits);
                        tasks.spawn(Arc::clone(run).range_subtask(next, files, permits, turn));
                        continue;
                    }
                }
                JobState::Running | JobState::Paused => {}
            }
            let ended = tokio::select! {
                _ = changes.changed() => continue,
                () = scheduler.clock().sleep(POLL_INTERVAL) => continue,
                Some(ended) = tasks.join_next() => ended,
            };
            errors = match record_end(ended, &mut is_planning, &mut mine) {
                Err(error) if !run.has_lost_lease() => run.wait_or_stop(error, errors).await,
                _ => 0,
            };
        }
    }

    /// Processes one range under the job's lease.
    async fn range_subtask(
        self: Arc<Self>,
        range: KeyRange,
        files: Option<Vec<Entry>>,
        permits: Arc<Permits>,
        turn: Option<OwnedMutexGuard<()>>,
    ) -> SubtaskResult {
        let at = range_id(&range);
        let work = self.process_range(range, files, &permits, turn);
        let work = Box::pin(self.billed(work));
        SubtaskResult::KeyRange(at, self.under_lease(work).await)
    }

    /// Attributes the store requests of `work` to this job, and to the team that it loads for.
    fn billed<F: Future>(&self, work: F) -> WithCause<WithPayer<F>> {
        Cause::Job.scope(Payer::scope_if(self.job.options.share.as_deref().map(Payer::new), work))
    }

    /// Returns the next action, and whether its range may be claimed. Before a steal, this asks the
    /// nodes with an earlier turn, because a stalled peer can delay the push of their claim.
    async fn next_action(
        &self,
        nodes: &[WorkerId],
        mine: &BTreeSet<RangeId>,
        timer: &mut StealTimer,
    ) -> Option<(NextAction, bool)> {
        let Self { scheduler, job, .. } = self;
        let now = self.scheduler.clock().elapsed();
        let find = |tracked: &TrackedJob| NextAction::of(tracked, self, nodes, mine);
        let mut next = scheduler.registry.with_job(&job.id, find)?;
        let mut may_claim = timer.may_claim(&next, mine.is_empty(), nodes.len(), now);
        let is_working =
            next.state == JobState::Running && self.handle.is_in_window(self.work.task().window);
        if let Some(range) =
            next.range.as_ref().filter(|_| is_working && may_claim && next.turn > 0)
        {
            let mut earlier = nodes.to_vec();
            earlier.retain(|node| turn_of(range, *node, nodes) < next.turn);
            scheduler.exchange_state(std::slice::from_ref(&job.id), &earlier).await;
            next = scheduler.registry.with_job(&job.id, find)?;
            may_claim = timer.may_claim(&next, mine.is_empty(), nodes.len(), now);
        }
        Some((next, may_claim))
    }

    /// Marks a finished job as done. The nodes wait by rank, so usually only one broadcasts this.
    async fn end_in_turn(&self, nodes: &[WorkerId]) {
        let scheduler = &self.scheduler;
        let id = self.job.id.as_str();
        let turn = nodes.iter().position(|node| *node == scheduler.id).unwrap_or(0);
        let over = scheduler.wait_until(id, TrackedJob::is_over);
        if scheduler.clock().timeout(wait_for_turn(turn, nodes.len()), over).await.is_none() {
            scheduler.end(id, None);
        }
    }

    async fn plan(self: Arc<Self>, round: u8, listed: Arc<ListedRanges>) -> SubtaskResult {
        let planning = plan(&self.scheduler.registry, &self.job.id, round, &*self.work, &listed);
        SubtaskResult::Planning(self.under_lease(planning).await)
    }

    async fn under_lease<T>(&self, work: impl Future<Output = T>) -> T {
        match &self.lease {
            Some(lease) => lease.guard(work).await,
            None => work.await,
        }
    }

    /// Cancels the subtasks. The subtasks of the ranges in `mine` end by themselves if they had a
    /// lease.
    async fn end_subtasks(&self, mut tasks: JoinSet<SubtaskResult>, mut mine: BTreeSet<RangeId>) {
        while self.has_lost_lease()
            && !mine.is_empty()
            && let Some(ended) = tasks.join_next().await
        {
            // The job is over, or a new run takes up the range.
            let _ = record_end(ended, &mut false, &mut mine);
        }
        tasks.shutdown().await;
    }

    fn has_lost_lease(&self) -> bool {
        self.lease.as_ref().is_some_and(JobLease::has_expired)
    }

    /// Handles an error: backs off if it is transient, otherwise leaves the job to other nodes or
    /// stops it. Returns the number of consecutive errors.
    async fn wait_or_stop(&self, error: Error, errors: u32) -> u32 {
        let scheduler = &self.scheduler;
        let id = self.job.id.as_str();
        if JOB_RETRIES.allows(&error, errors) && self.has_begun() {
            tracing::warn!(id, %error, "store unavailable; retrying the job with backoff");
            scheduler.registry.update(id, |it| it.retrying = Some(error.to_string()));
            let over = scheduler.wait_until(id, TrackedJob::is_over);
            scheduler.clock().timeout(JOB_RETRIES.base_delay(errors), over).await;
        } else if self.job.node != scheduler.id
            && scheduler.candidate_nodes(&self.job).contains(&self.job.node)
        {
            tracing::warn!(id, %error, "job failed on this node; leaving it to the other nodes");
            scheduler.registry.update(id, |tracked| tracked.release_ranges(scheduler.id));
            scheduler.wait_until(id, TrackedJob::is_over).await;
        } else {
            scheduler.end(id, Some(JobError::new("", &error)));
        }
        errors + 1
    }

    /// Returns whether any keys have been listed. If the first listing fails, the user should get
    /// the error immediately.
    fn has_begun(&self) -> bool {
        self.scheduler
            .registry
            .with_job(&self.job.id, |tracked| tracked.table.all().next().is_some())
            == Some(true)
    }

    /// Aborts the uploads of a finished job, except those owned by other live nodes.
    async fn abort_own_uploads(&self, nodes: &[WorkerId]) {
        let is_mine = |range: &&KeyRange| {
            range.by.is_none_or(|by| by == self.scheduler.id || !nodes.contains(&by))
        };
        let uploads = |tracked: &TrackedJob| {
            let mine = tracked.table.all().filter(is_mine);
            mine.flat_map(|range| range.uploads.clone()).collect()
        };
        self.abort_uploads(
            self.scheduler.registry.with_job(&self.job.id, uploads).unwrap_or_default(),
        )
        .await;
    }

    pub(crate) async fn abort_uploads(&self, uploads: Vec<Upload>) {
        let Some(to) = &self.work.task().to else { return };
        let open = uploads.into_iter().filter(|upload| upload.copy.is_none());
        futures::future::join_all(open.map(|upload| to.abort_upload(upload))).await;
    }
}

/// Records that a subtask has ended, and returns its result.
fn record_end(
    ended: std::result::Result<SubtaskResult, JoinError>,
    is_planning: &mut bool,
    mine: &mut BTreeSet<RangeId>,
) -> Result<()> {
    match ended {
        Ok(SubtaskResult::Planning(result)) => {
            *is_planning = false;
            result
        }
        Ok(SubtaskResult::KeyRange(at, result)) => {
            mine.remove(&at);
            result
        }
        Err(error) => Err(Error::from_join(error)),
    }
}
