// SPDX-License-Identifier: Apache-2.0
//! Drives a fetch: bytes from the store go to the readers as they arrive, and complete pages go to
//! the page store in the background.
//!
//! A reader never waits for the disk: pages that the page store cannot accept are not cached.
//! Background jobs and read-ahead are different, because their purpose is to fill the cache. A
//! fetch without readers therefore slows down when the page store falls behind.
//!
//! An interrupted response body is resumed a limited number of times, at the same offset and
//! version. A request that gets no response is not retried here, because the store's retry layer
//! has already retried it.
//!
//! A fetch leases memory before it reads bytes, but only once the response has started. Otherwise,
//! fetches queued for a store permit (a slot in the store's concurrency limit) would hold memory
//! that running fetches need. A fetch that is waiting for slow readers releases its permit if
//! another request needs it.

use std::{
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use bytes::Bytes;
use futures::FutureExt as _;
use larder_core::{
    Attributes, ByteRange, Error, ErrorKind, FileStatus, Path, RangeSpec, Result, RetryPolicy,
    StoreKind, TaskKind, Timestamp,
    background::{standby, standby_if},
    request::{self, Wait},
};
use larder_meta::PathState;
use larder_pages::{NewPage, PutOutcome, PutRejection};
use larder_protocol::wire::batch::BatchScope;
use larder_ufs::{
    priority::Urgency,
    under_storage::{Condition, ReadOutcome},
};
use tokio::runtime::Handle;

use super::{
    body::{BodySender, FetchBody},
    fetch::{Fetch, FetchDemand, ReceivedChunk},
    fetcher::{FetchTask, Fetcher},
    intake::{ChunkIntake, PageAssembler},
    peers::PeerRead,
    unread::Prediction,
};
use crate::{
    mount::{FileVersion, StreamTracker, ThroughputMeter},
    rules::CacheDecision,
};

/// Retry policy for resuming an interrupted body. The retry count is reset whenever a page is
/// completed.
const RESUMES: RetryPolicy = RetryPolicy::exponential(Duration::from_millis(100), Duration::MAX)
    .with_retries_max(3)
    .only_if(|error| is_resumable(error.kind()));
/// How long a job waits for a stalled disk before it continues without caching its pages.
const DISK_WAIT_MAX: Duration = Duration::from_secs(30);
/// How long read-ahead waits for a stalled disk. The wait is shorter, because read-ahead holds a
/// store permit that a reader could use.
const READ_AHEAD_DISK_WAIT_MAX: Duration = Duration::from_secs(3);
/// How often a fetch that is paused for memory checks whether memory is still low.
const MEMORY_POLL_INTERVAL: Duration = Duration::from_millis(50);
/// How often a fetch that is waiting for its readers checks whether other requests need its store
/// permit.
const PERMIT_POLL_INTERVAL: Duration = Duration::from_secs(1);

impl Fetcher {
    pub(super) fn spawn_fetch(
        self: &Arc<Self>,
        file: FileVersion,
        fetch: Arc<Fetch>,
        prediction: Prediction,
        body: Option<FetchBody>,
    ) {
        let this = Arc::clone(self);
        // Register the stream before spawning the task, so that it already counts when the next
        // read decides whether to fetch in parallel.
        let length = fetch.stop() - fetch.start;
        let streams = fetch.selector.source().streams(&file.mount);
        streams.record_file(fetch.content.length, self.clock.elapsed());
        let stream = StreamTracker::new(streams, length);
        let guard = FetchGuard { fetcher: Arc::clone(&this), fetch: Arc::clone(&fetch) };
        let has_body = body.is_some();
        let waits = fetch.waits.clone();
        let generation = file.mount.history.generation.load(Ordering::SeqCst);
        let task = self.new_task(file, fetch, prediction);
        let mut driving = waits.run(async move {
            let result = this.pump(&task, generation, body, stream).await;
            if let Err(error) = &result
                && error.kind() == ErrorKind::Stale
            {
                this.invalidator.invalidate_version(&task.file);
            }
            task.fetch.finish(result);
            // Only readers and the page store have work left, and queued pages count by themselves.
            standby(task.fetch.wait_drained()).await;
            if let Some(_admitted) = task.fence.admit() {
                this.metadata.trace_fetched(&task.file, task.fetch.content.length, generation);
            }
            drop(guard);
        });
        // The first bytes usually arrive with the headers. Poll once, so the reader finds them
        // ready.
        if has_body && TaskKind::Fetch.track(&mut driving).now_or_never().is_some() {
            return;
        }
        TaskKind::Fetch.spawn(BatchScope::inherit(driving));
    }

    /// Transfers bytes until the fetch is complete, no reader wants more, or the store fails.
    async fn pump(
        self: &Arc<Self>,
        task: &FetchTask,
        generation: u64,
        mut body: Option<FetchBody>,
        mut stream: StreamTracker,
    ) -> Result<()> {
        let FetchTask { file, fetch, .. } = task;
        let mut position = fetch.start;
        let mut resumes = 0;
        let mut intake = ChunkIntake::new(&self.budget);
        let mut pages = PageAssembler::new(position, fetch.content.length);
        let mut meter = ThroughputMeter::default();
        let mut disk_responsive = true;
        loop {
            if disk_responsive && fetch.can_wait_for_disk() && self.is_disk_behind(fetch) {
                suspend(&mut meter, &mut stream, &mut intake);
                disk_responsive = self.wait_for_disk(fetch).await;
            }
            let demand = match fetch.demand(self.is_memory_low()) {
                Some(demand) => demand,
                None => {
                    suspend(&mut meter, &mut stream, &mut intake);
                    self.wait_for_demand(task, &mut body).await
                }
            };
            let FetchDemand::UpTo(end) = demand else { return Ok(()) };
            let mut open = match body.take() {
                Some(open) => open,
                None => self.open_body(task, ByteRange::new(position, end), &mut stream).await?,
            };
            let sender = open.sender;
            let end = end.min(open.end);
            let lease = intake.reserve().await;
            match stream.measure(&self.clock, length_of, open.next_chunk(end - position)).await {
                Ok(mut chunk) => {
                    let received = intake.take(&mut chunk, position, lease);
                    open.carry = chunk;
                    body = (received.end() < end).then_some(open);
                    let bytes = received.bytes.len() as u64;
                    let now = self.clock.elapsed();
                    if sender == BodySender::Store {
                        meter.record(bytes, now, &file.mount.cost);
                        let range = ByteRange::new(position, received.end());
                        self.unread.add(fetch.content, range, task.prediction, now);
                    }
                    let received = fetch.publish(received);
                    if position == fetch.start {
                        // Let the reader take the first bytes before they are cached.
                        tokio::task::yield_now().await;
                    }
                    position = received.end();
                    if self.cache_pages(task, generation, &mut pages, received) > 0 {
                        resumes = 0;
                    }
                }
                Err(error) => {
                    meter.pause();
                    stream.pause();
                    match sender {
                        BodySender::Cache => self.fail_over(task, position, &error),
                        BodySender::Relay(relay) => task.avoid_relay(relay, &error),
                        BodySender::Store => {
                            resumes = self.backoff_for_resume(&file.path, error, resumes).await?
                        }
                    }
                }
            }
        }
    }

    /// Backs off before resuming an interrupted body and returns the new resume count.
    ///
    /// Fails if the error is not retryable or the limit is reached.
    async fn backoff_for_resume(&self, path: &Path, error: Error, resumes: u32) -> Result<u32> {
        if !RESUMES.allows(&error, resumes) {
            return Err(error);
        }
        tracing::debug!(%path, %error, "resuming interrupted download");
        let _waiting = request::wait(Wait::Backoff);
        self.clock.sleep(RESUMES.base_delay(resumes)).await;
        Ok(resumes + 1)
    }

    /// Waits until more data is needed or the fetch should stop. Also polls for two conditions that
    /// have no notification: memory becoming available, and other requests needing this fetch's
    /// store permit.
    async fn wait_for_demand(&self, task: &FetchTask, body: &mut Option<FetchBody>) -> FetchDemand {
        let FetchTask { file, fetch, .. } = task;
        let mut next_permit_check = self.clock.elapsed() + PERMIT_POLL_INTERVAL;
        loop {
            let short = self.is_memory_low();
            let _waiting = short.then(|| request::wait(Wait::Memory));
            let delay = next_permit_check.saturating_sub(self.clock.elapsed());
            tokio::select! {
                demand = standby_if(!short, fetch.wait_for_demand(short)) => return demand,
                () = self.clock.sleep(MEMORY_POLL_INTERVAL), if short => {}
                () = self.clock.sleep(delay), if body.is_some() => {
                    next_permit_check += PERMIT_POLL_INTERVAL;
                    if file.mount.storage.has_permit_waiters() {
                        *body = None;
                        fetch.switch_to_windows();
                    }
                }
            }
        }
    }

    fn is_disk_behind(&self, fetch: &Fetch) -> bool {
        match fetch.priority.urgency() {
            Urgency::Bulk => self.pages.is_backlogged(Some(fetch.content.id)),
            Urgency::Foreground => self.pages.is_queue_half_full(fetch.content.id, fetch.host),
        }
    }

    /// Waits for the page store to write the queued pages. Returns `false` on timeout.
    async fn wait_for_disk(&self, fetch: &Fetch) -> bool {
        let _waiting = request::wait(Wait::Disk);
        let wait_max = match fetch.priority.urgency() {
            Urgency::Bulk => DISK_WAIT_MAX,
            Urgency::Foreground => READ_AHEAD_DISK_WAIT_MAX,
        };
        self.clock
            .timeout(wait_max, fetch.wait_for_disk(|| !self.is_disk_behind(fetch)))
            .await
            .is_some()
    }

    /// Requests the remainder of a fetch from the cached source of a copy, a peer or the store.
    async fn open_body(
        self: &Arc<Self>,
        task: &FetchTask,
        range: ByteRange,
        stream: &mut StreamTracker,
    ) -> Result<FetchBody> {
        let FetchTask { file, fetch, .. } = task;
        stream.begin();
        // A purged file must come from the store, because a peer may not have purged it yet.
        let is_purged = self.metadata.is_purged(file);
        if !is_purged && let Some((bytes, end)) = self.copies.read(fetch.content, range).await {
            *stream = StreamTracker::uncounted();
            return Ok(FetchBody::from_cache(bytes, end));
        }
        let read = match is_purged {
            true => PeerRead::Missing { end: range.end },
            false => self.read_from_peers(task, range).await,
        };
        let mount = &file.mount;
        let end = match read {
            PeerRead::Body(body) => {
                stream.count_only_for(&mount.peer_streams);
                return Ok(body);
            }
            PeerRead::Missing { end } => end,
        };
        stream.count_only_for(&mount.streams);
        let range = ByteRange::new(range.start, end);
        let span = RangeSpec::Range(range);
        let position = range.start;
        let condition = Condition::Match(file.version.clone());
        let started = self.clock.elapsed();
        let requested_at = self.clock.timestamp();
        let storage = file.mount.storage.with_priority(&fetch.priority);
        let read = storage.read(&file.path.key, span, &condition).await;
        if read.is_ok() {
            file.mount.record_latency(started, self.clock.elapsed());
        }
        let path = &file.path;
        let read = file.mount.record_result(read).map_err(|error| match error.kind() {
            ErrorKind::NotFound => Error::stale(format!("{path} was deleted")),
            _ => error,
        });
        match read? {
            ReadOutcome::Content(content) if content.status.version != file.version => {
                Err(Error::stale(format!("{path} was overwritten")))
            }
            ReadOutcome::Content(content) if content.status.length != fetch.content.length => {
                Err(Error::stale(format!("the length of {path} has changed")))
            }
            ReadOutcome::Content(content) if content.range.start != position => {
                let got = content.range;
                Err(Error::unavailable(format!(
                    "the store returned range {got} of {path}, which is not the requested range"
                )))
            }
            ReadOutcome::Content(content) => {
                self.cache_status(task, content.status, requested_at);
                Ok(FetchBody { end, ..FetchBody::from_store(content.body, 0) })
            }
            ReadOutcome::Unchanged { .. } | ReadOutcome::OutOfRange(_) => Err(Error::stale(
                format!("{path} has changed: the requested range no longer exists"),
            )),
        }
    }

    /// Caches the metadata from a read response if the file has none, as on a node that fetches for
    /// a peer, or has no attributes, as after a listing. This saves a later request. Empty
    /// attributes of local files are skipped, because querying them is cheaper than caching them.
    fn cache_status(&self, task: &FetchTask, reported: FileStatus, requested_at: Timestamp) {
        let FileVersion { mount, path, .. } = &task.file;
        let Some(known) = self.metadata.cached_metadata(path) else {
            if let Some(_admitted) = task.fence.admit() {
                self.invalidator.remember_version(mount, path, reported, requested_at);
            }
            return;
        };
        let lacks = known
            .state
            .status()
            .is_some_and(|it| it.version == reported.version && it.attributes.is_none());
        let has_some = reported.attributes.as_deref().is_some_and(|reported| {
            mount.record.kind == StoreKind::Objects || *reported != Attributes::default()
        });
        if lacks && has_some {
            let state = PathState::Present(reported);
            self.invalidator.cache_metadata(mount, path, state, requested_at);
        }
    }

    /// Queues the pages that `received` completes for writing, and returns their number.
    fn cache_pages(
        &self,
        task: &FetchTask,
        since: u64,
        pages: &mut PageAssembler,
        mut received: ReceivedChunk,
    ) -> u32 {
        let FetchTask { file, fetch, fence, .. } = task;
        // Look up the cache rules for every chunk, since they can change during a fetch. Save their
        // revision to detect a change between now and the page write below.
        let revisions = self.rules.revision_handle();
        let revision = revisions.get();
        let runtime = Handle::current();
        let treatment = if self.metadata.is_freed(file, since) {
            CacheDecision::Bypass
        } else {
            self.rules.cache_decision(&file.path)
        };
        let path = Arc::new(file.path.clone());
        let mut completed = 0;
        while !received.bytes.is_empty() {
            let Some(page) = pages.add(&mut received) else { break };
            completed += 1;
            let index = page.index;
            let (CacheDecision::Cache(class), Some(queued)) = (treatment, fence.admit()) else {
                fetch.settle(index, PutOutcome::Rejected(PutRejection::Excluded));
                continue;
            };
            let page = NewPage {
                content: fetch.content.id,
                length: fetch.content.length,
                index,
                checksum: page.bytes.checksum(),
                class,
                ownership: fetch.host,
                bytes: page.bytes,
                hold: Some(Box::new(page.leases)),
            };
            let settling = Arc::clone(fetch);
            let path = Arc::clone(&path);
            let rules = Arc::downgrade(&self.rules);
            let revisions = revisions.clone();
            let runtime = runtime.clone();
            self.pages.put(page, move |outcome| {
                drop(queued);
                if outcome != PutOutcome::Cached || revisions.get() == revision {
                    settling.settle(index, outcome);
                    return;
                }
                // Upgrade the weak `rules` reference on another thread. Dropping the last strong
                // reference closes the page store and joins its threads, and this callback may be
                // running on one of them.
                runtime.spawn_blocking(TaskKind::CacheFill.track_blocking(move || {
                    if let Some(rules) = rules.upgrade() {
                        rules.reapply_rules(&path, settling.content.id, revision);
                    }
                    settling.settle(index, outcome);
                }));
            });
        }
        completed
    }
}

/// Removes the fetch from the table on drop. If its task died, its readers get an error.
struct FetchGuard {
    fetcher: Arc<Fetcher>,
    fetch: Arc<Fetch>,
}

impl Drop for FetchGuard {
    fn drop(&mut self) {
        self.fetch.finish_if_open();
        self.fetcher.fetches.remove(&self.fetch);
    }
}

fn length_of(chunk: &Result<Bytes>) -> u64 {
    chunk.as_ref().map_or(0, |chunk| chunk.len() as u64)
}

fn is_resumable(kind: ErrorKind) -> bool {
    matches!(kind, ErrorKind::Unavailable | ErrorKind::Exhausted | ErrorKind::Corrupt)
}

/// Stops the measurements of a fetch that is about to wait, and releases its memory.
fn suspend(meter: &mut ThroughputMeter, stream: &mut StreamTracker, intake: &mut ChunkIntake<'_>) {
    meter.pause();
    stream.pause();
    intake.release();
}
