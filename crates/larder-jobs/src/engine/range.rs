// SPDX-License-Identifier: Apache-2.0
//! Processes one range of a job: many files concurrently, with a progress update twice a second.

use std::{
    collections::{HashMap, HashSet},
    mem::take,
    pin::pin,
    sync::Arc,
    time::Duration,
};

use futures::{StreamExt, TryStreamExt};
use larder_core::{Error, Fence, Result, fence};
use larder_protocol::wire::job::{JobCounters, JobError, JobKind, KeyRange};
use tokio::sync::{OwnedMutexGuard, OwnedSemaphorePermit};

use crate::{
    engine::{permits::Permits, run::JobRunner, steps::RunningSteps},
    location::metadata::written_at,
    location::{directory::Entry, merge::MergedEntry},
    select::filter::Selection,
    state::{
        ledger::{BATCH_MAX, VersionDigest, version_digest},
        range_table::{Coverage, range_id},
        rounds::{COPY_DEFERRED, FIRST, REMOVE_SOURCES},
        tracked::TrackedJob,
    },
    task::{
        step::{Step, StepOutcome},
        uploads::UploadTracker,
    },
};

/// Interval between progress updates for a range.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(500);
/// Loads wait for a node that stalls for this long, so no other node caches its part.
const STALL_MAX: Duration = Duration::from_secs(3);

/// Results that are not yet persisted.
#[derive(Default)]
struct PendingRecords {
    /// Lines for the per-file report.
    lines: Vec<u8>,
    /// Entries for the ledger.
    same: Vec<(String, VersionDigest)>,
}

/// Consecutive entries of the ledger, read at once.
struct LedgerBatch {
    /// The entries that have not been used yet, by key.
    digests: HashMap<String, VersionDigest>,
    /// The last key that the batch covers.
    coverage: Coverage,
}

/// How the step for one item begins.
enum StepStart {
    First,
    /// An earlier attempt at the range may have done the step.
    Repeated,
    /// The step fails without running.
    Rejected(JobError),
}

impl StepStart {
    fn new(rejection: Option<JobError>, is_retaken: bool) -> Self {
        match rejection {
            Some(fault) => Self::Rejected(fault),
            None if is_retaken => Self::Repeated,
            None => Self::First,
        }
    }
}

impl JobRunner {
    /// Processes all files in a range, unless another node takes it over. The failure of a single
    /// file is only counted. An error is returned if the range as a whole fails, for example if it
    /// cannot be listed. `turn` is released once all files have started.
    pub(crate) async fn process_range(
        self: &Arc<Self>,
        mut range: KeyRange,
        files: Option<Vec<Entry>>,
        permits: &Permits,
        mut turn: Option<OwnedMutexGuard<()>>,
    ) -> Result<()> {
        let evicted = self.scheduler.evicted_pages();
        let is_retaken = self.claim(&mut range);
        if !self.publish_progress(&mut range) {
            return Ok(());
        }
        self.save_attempt(&range).await;
        let uploads = UploadTracker::new(self.handle.clone(), range_id(&range));
        let mut present = HashSet::new();
        let failed = self.failed_before(range.round);
        let items = self.work.task().items(&range, files);
        let mut items = pin!(items.and_then(|item| self.admit(item, permits)));
        let mut steps = RunningSteps::default();
        let mut pending = self.omitted_records(&range);
        let mut is_listed = false;
        let mut removals = range.removes_max;
        let mut batch = None;
        let mut progress_timer = pin!(self.scheduler.clock().sleep(PROGRESS_INTERVAL));
        while fence::check().is_ok() && !(is_listed && steps.is_empty()) {
            tokio::select! {
                biased;
                () = &mut progress_timer => {
                    range.counters.moving_bytes = steps.moving_bytes();
                    if !self.checkpoint(&mut range, take(&mut pending)).await {
                        return Ok(());
                    }
                    progress_timer.set(self.scheduler.clock().sleep(PROGRESS_INTERVAL));
                }
                Some(done) = steps.join_next() => {
                    let done = done?;
                    self.work.check_fatal()?;
                    permits.record(&done.counters);
                    self.count(done, &mut range, &mut pending);
                }
                item = items.next(), if !is_listed => {
                    let Some((mut item, permit)) = item.transpose()? else {
                        is_listed = true;
                        drop(turn.take());
                        continue;
                    };
                    if self.is_taken(&range) {
                        return Ok(());
                    }
                    present.extend(item.from.as_ref().map(|it| it.key.clone()));
                    item.ledger_digest = self.ledger_digest(&item, &range, &mut batch).await;
                    item.has_failed = self.has_failed(&item, &failed);
                    let rejection = self.count_removal(&item, &mut removals);
                    let start = StepStart::new(rejection, is_retaken);
                    let length = self.progress_length(&item, range.round);
                    let step = Arc::clone(self).run_step(item, range.round, uploads.clone(), start);
                    steps.spawn(length, async move {
                        let _permit = permit;
                        step.await
                    });
                }
            }
        }
        if fence::check().is_err() {
            return self.wind_down(range, steps, pending).await;
        }
        self.persist(pending).await;
        self.finish(range, is_retaken, present, &uploads, evicted).await;
        Ok(())
    }

    /// Saves and publishes a range's progress. Returns `false` if another node has taken it over.
    async fn checkpoint(&self, range: &mut KeyRange, pending: PendingRecords) -> bool {
        self.record_loss(range, STALL_MAX);
        self.persist(pending).await;
        self.publish_progress(range)
    }

    async fn run_step(
        self: Arc<Self>,
        item: MergedEntry,
        round: u8,
        uploads: UploadTracker,
        start: StepStart,
    ) -> StepOutcome {
        let step = Step { item: &item, round, uploads: &uploads };
        match start {
            StepStart::First => self.step(step).await,
            StepStart::Repeated => self.repeat_step(step).await,
            StepStart::Rejected(fault) => StepOutcome::failed(fault),
        }
    }

    fn record_loss(&self, range: &mut KeyRange, grace: Duration) {
        let left = self.scheduler.serving_peers(grace);
        range.counters.ranges_after_loss |=
            u64::from(self.peers.iter().any(|it| !left.contains(it)));
    }

    /// After a crash, the counts depend on knowing of this attempt. A failure is logged.
    async fn save_attempt(&self, range: &KeyRange) {
        if self.lease.is_some() && range.round == FIRST {
            _ = self.scheduler.store.write_changed(&self.scheduler.registry).await;
        }
    }

    /// Starts a range over on this node, and returns whether an earlier attempt has worked on it.
    fn claim(&self, range: &mut KeyRange) -> bool {
        let fetched_bytes =
            if self.job.options.is_dry_run { 0 } else { range.counters.fetched_bytes };
        range.counters = JobCounters { fetched_bytes, ..JobCounters::default() };
        range.by.replace(self.scheduler.id).is_some() || range.turn > 0
    }

    /// Like [`Self::step`], but counts a copy that an earlier attempt has made as this job's.
    async fn repeat_step(&self, step: Step<'_>) -> StepOutcome {
        let mut done = self.step(step).await;
        // Listings have whole seconds.
        let is_recent = |it: &Entry| written_at(&it.status).0 / 1_000 >= self.job.began.0 / 1_000;
        if matches!(self.job.work, JobKind::Copy(_)) && step.item.to.as_ref().is_some_and(is_recent)
        {
            done.counters.files += take(&mut done.counters.same_files);
            done.counters.bytes += take(&mut done.counters.same_bytes);
        }
        done
    }

    /// Counts a step's outcome. A failure after the end of the lease says nothing about the file.
    fn count(&self, done: StepOutcome, range: &mut KeyRange, pending: &mut PendingRecords) {
        if done.counters.failed_files == 0 || fence::check().is_ok() {
            range.counters.add(&done.counters);
            self.gather(done, pending);
        }
    }

    /// Leaves a range unfinished because the lease has ended. Changes that had already left are
    /// still counted, so that a stopped job reports what it has done.
    async fn wind_down(
        &self,
        mut range: KeyRange,
        mut steps: RunningSteps,
        mut pending: PendingRecords,
    ) -> Result<()> {
        // An expiry alone does not wake the requests that wait for their turn.
        if let Some(fence) = Fence::current() {
            fence.revoke();
        }
        let counting = async {
            while let Some(Ok(done)) = steps.join_next().await {
                self.count(done, &mut range, &mut pending);
            }
        };
        self.scheduler.clock().timeout(fence::REQUEST_DEADLINE, counting).await;
        self.persist(pending).await;
        range.counters.moving_bytes = 0;
        self.publish_progress(&mut range);
        Ok(())
    }

    /// Publishes a range as done. `present` holds its source keys, and `evicted` is the node's
    /// eviction count when the range was started.
    async fn finish(
        &self,
        mut range: KeyRange,
        is_retaken: bool,
        present: HashSet<String>,
        uploads: &UploadTracker,
        evicted: u64,
    ) {
        // What an earlier attempt has removed is no longer listed.
        if is_retaken && range.round == FIRST && matches!(self.job.work, JobKind::Remove { .. }) {
            let met = range.counters.files_done() + range.counters.deferred_files;
            range.counters.files += range.files.saturating_sub(met);
            if range.counters.failed_files == 0 {
                range.counters.bytes = range.bytes;
            }
        }
        self.prune_ledger(&range, present).await;
        range.counters.pattern_hits = self.work.task().filter.hits();
        range.counters.evicted_pages = self.scheduler.evicted_pages().saturating_sub(evicted);
        let clock = self.scheduler.clock();
        let has_restarted = is_retaken && clock.now().since(self.job.began) > clock.elapsed();
        range.counters.ranges_after_loss |= u64::from(has_restarted);
        self.record_loss(&mut range, Duration::ZERO);
        self.abort_uploads(uploads.all()).await;
        (range.is_done, range.counters.moving_bytes) = (true, 0);
        self.publish_progress(&mut range);
    }

    /// Processes one key as the job's kind defines, unless the key is excluded or failed in an
    /// earlier round.
    async fn step(&self, step: Step<'_>) -> StepOutcome {
        let Step { item, round, .. } = step;
        let task = self.work.task();
        match (&item.from, &item.to) {
            (Some(_), _) if item.has_failed => StepOutcome::default(),
            // The last round of a move lists links, and applies the filters to their targets.
            (Some(file), _) if round != REMOVE_SOURCES && !task.includes(file) => {
                task.exclude(file, round)
            }
            (Some(file), _) => self.work.process(file, step).await,
            (None, Some(extra)) => self.work.process_extra(extra, round).await,
            (None, None) => StepOutcome::default(),
        }
    }

    /// Waits until a file may start: permits are available and the job is running.
    async fn admit(
        &self,
        item: MergedEntry,
        permits: &Permits,
    ) -> Result<(MergedEntry, OwnedSemaphorePermit)> {
        let permit = permits.acquire(self.source_length(&item)).await;
        self.handle.wait_until_running(self.work.task().window).await;
        Ok((item, permit))
    }

    /// Returns the length of a key's source file, or `None` if it has not been looked up.
    fn source_length(&self, item: &MergedEntry) -> Option<u64> {
        let length = item.from.as_ref().map_or(0, |from| from.status.length);
        (!self.work.task().skips_lookups).then_some(length)
    }

    /// Returns the most bytes that a key adds to the job's progress in a round.
    fn progress_length(&self, item: &MergedEntry, round: u8) -> u64 {
        match round {
            FIRST | COPY_DEFERRED => self.source_length(item).unwrap_or(u64::MAX),
            _ => 0,
        }
    }

    /// Counts a destination-only file against the number of files that the range may remove.
    /// Returns a failure if that limit has been reached.
    fn count_removal(&self, item: &MergedEntry, left: &mut Option<u64>) -> Option<JobError> {
        let (Some(left), None, Some(extra), Some(to)) =
            (left, &item.from, &item.to, &self.work.task().to)
        else {
            return None;
        };
        if self.work.task().select(extra) != Selection::Selected
            || self.work.task().is_recent(to, &extra.status)
            || extra.is_marker()
        {
            return None;
        }
        if *left == 0 {
            let error =
                Error::stale("files disappeared from the source during the job; run it again");
            return Some(JobError::new(to.name(&extra.key), &error));
        }
        *left -= 1;
        None
    }

    /// Returns the recorded failures of earlier rounds.
    fn failed_before(&self, round: u8) -> Vec<JobError> {
        let faults = |known: &TrackedJob| {
            (FIRST..round).flat_map(|it| known.table.totals(it).counters.errors).collect()
        };
        self.scheduler.registry.with_job(&self.job.id, faults).unwrap_or_default()
    }

    /// Returns whether a file is in `failed`, or is a link that was skipped or leads to a failed
    /// file.
    fn has_failed(&self, item: &MergedEntry, failed: &[JobError]) -> bool {
        let Some(from) = item.from.as_ref().filter(|_| !failed.is_empty()) else { return false };
        let source = &self.work.task().from;
        let name = self.work.task().from.name(&from.key);
        failed.iter().any(|fault| match fault.path.strip_prefix(&name) {
            Some(rest) => rest.is_empty() || (from.status.is_link() && rest.starts_with('/')),
            None => from.status.is_link() && source.is_skipped_by(&from.key, fault),
        })
    }

    /// Returns the report lines of the names in a range that the store could not list.
    fn omitted_records(&self, range: &KeyRange) -> PendingRecords {
        let mut pending = PendingRecords::default();
        for fault in &range.omitted {
            self.gather(StepOutcome::failed(fault.clone()), &mut pending);
        }
        pending
    }

    fn gather(&self, done: StepOutcome, pending: &mut PendingRecords) {
        pending.same.extend(done.ledger_entry);
        if let Some(line) = done.line.filter(|_| self.job.names_files) {
            serde_json::to_writer(&mut pending.lines, &line).expect("plain values");
            pending.lines.push(b'\n');
        }
    }

    async fn persist(&self, PendingRecords { lines, same }: PendingRecords) {
        self.handle.append_report(lines).await;
        let Some(pair) = self.work.task().ledger_pair.filter(|_| !same.is_empty()) else { return };
        let scheduler = Arc::clone(&self.scheduler);
        // Ignore a panic, which was already logged. Without these ledger entries, the next run only
        // has to compare more files.
        let _ = tokio::task::spawn_blocking(move || scheduler.ledger.record(pair, &same)).await;
    }

    /// Prunes the ledger for a finished range. `present` holds all source keys in the range.
    async fn prune_ledger(&self, range: &KeyRange, present: HashSet<String>) {
        let task = self.work.task();
        let saw_all = range.round == 0 && task.file_list.is_none();
        let pair = task.ledger_pair.filter(|_| saw_all && !task.options.is_dry_run);
        let Some(pair) = pair else { return };
        let scheduler = Arc::clone(&self.scheduler);
        let after = range.after.clone();
        let end = range.end.clone();
        let prune = move || scheduler.ledger.prune(pair, &after, end.as_deref(), &present);
        // Ignore a panic, which was already logged. The next run prunes the ledger instead.
        let _ = tokio::task::spawn_blocking(prune).await;
    }

    /// Returns the ledger's digest for a file. Keys must be requested in order.
    async fn ledger_digest(
        &self,
        item: &MergedEntry,
        range: &KeyRange,
        batch: &mut Option<LedgerBatch>,
    ) -> Option<VersionDigest> {
        let is_needed =
            range.round == REMOVE_SOURCES || (range.round == FIRST && item.to.is_some());
        let key = &item.from.as_ref().filter(|_| is_needed)?.key;
        let upload = range.uploads.iter().find(|upload| upload.key == *key);
        if let Some(copied) = upload.and_then(|it| version_digest(&it.version, it.copy.as_ref()?)) {
            return Some(copied);
        }
        let is_behind = |reach: &Coverage| matches!(reach, Coverage::Key(last) if key > last);
        if batch.as_ref().is_none_or(|batch| is_behind(&batch.coverage)) {
            let scheduler = Arc::clone(&self.scheduler);
            let pair = self.work.task().ledger_pair?;
            let first = key.clone();
            let end = range.end.clone();
            let read = move || scheduler.ledger.read_batch(pair, &first, end.as_deref());
            let known = tokio::task::spawn_blocking(read).await.unwrap_or_default();
            let last = known.keys().max().filter(|_| known.len() == BATCH_MAX).cloned();
            let coverage = last.map_or(Coverage::End, Coverage::Key);
            *batch = Some(LedgerBatch { digests: known, coverage });
        }
        batch.as_mut()?.digests.remove(key)
    }

    fn is_taken(&self, range: &KeyRange) -> bool {
        self.scheduler.registry.with_job(&self.job.id, |known| known.is_taken(range)) != Some(false)
    }

    /// Publishes a range's progress. Returns `false` if another node has taken it over.
    fn publish_progress(&self, range: &mut KeyRange) -> bool {
        if self.work.task().skips_lookups {
            // The size of a file is known only as far as it has been processed.
            range.bytes = range.counters.bytes + range.counters.moving_bytes;
        }
        let error =
            self.job.places.keys().find_map(|it| self.scheduler.filesystem.admin().store_error(it));
        let publish = |known: &mut TrackedJob| {
            known.retrying = error;
            known.advance(range)
        };
        self.scheduler.registry.update(&self.job.id, publish) == Some(true)
    }
}
