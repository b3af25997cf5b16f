// SPDX-License-Identifier: Apache-2.0
//! The fill queue. It has one sub-queue per directory, so a slow or stuck disk delays only its own
//! writes.
//!
//! The queue is bounded by bytes, and a page counts until it has been written. When a disk is
//! stuck, its sub-queue fills up and further pages for that disk are rejected immediately.
//!
//! With several directories, a sub-queue accepts pages only while it is smaller than the unused
//! part of the total byte limit. One directory therefore takes at most half of the memory, and
//! stuck disks always leave some memory for the others.
//!
//! Space beyond [`BASE_BYTES_MAX`] is a reserve for bursts of owned pages. Dropping one of those
//! costs another request to the store, while a dropped replica is still at its owner.
//!
//! Locking: the queue's mutex is last in the lock order. No other lock is taken while it is held.

use std::time::Duration;

use larder_core::{PAGE_SIZE, TaskKind, TimedLock, background::BusyGuard};
use parking_lot::{Condvar, Mutex};

use super::directory_queue::{DequeuedJob, DirectoryQueue, FillBatch, MoreWork};
use crate::{
    IndexKey, NewPage, Ownership, PutOutcome, PutRejection, disks::DIRECTORIES_MAX,
    evict::LaneIndex,
};

/// Maximum bytes written by one job.
const BATCH_BYTES_MAX: u64 = 4 << 20;
/// The part of the queue that replicas may fill, and by which background jobs are paced. In a large
/// queue it is the whole divided by the second number.
const BASE_BYTES_MAX: u64 = 64 << 20;
const BASE_DIVISOR: u64 = 4;

/// The completion callback of `put`. It runs exactly once, even if a thread panics.
pub(crate) struct PutCallback {
    done: Option<Box<dyn FnOnce(PutOutcome) + Send>>,
    _busy: BusyGuard,
}

impl PutCallback {
    pub(crate) fn new(done: impl FnOnce(PutOutcome) + Send + 'static) -> Self {
        Self { done: Some(Box::new(done)), _busy: TaskKind::CacheFill.begin() }
    }

    pub(crate) fn complete(mut self, outcome: PutOutcome) {
        if let Some(done) = self.done.take() {
            done(outcome);
        }
    }
}

impl Drop for PutCallback {
    fn drop(&mut self) {
        if let Some(done) = self.done.take() {
            done(PutOutcome::Rejected(PutRejection::Closed));
        }
    }
}

/// A page waiting to be written, with its callback.
pub(crate) struct QueuedPage {
    pub(crate) page: NewPage,
    pub(crate) done: PutCallback,
}

impl QueuedPage {
    /// Releases the page's memory, then reports the outcome.
    pub(crate) fn complete(self, outcome: PutOutcome) {
        drop(self.page);
        self.done.complete(outcome);
    }
}

/// The result of enqueuing a page.
#[must_use]
pub(crate) enum PushOutcome {
    /// The page was queued.
    Accepted,
    Rejected(QueuedPage, PutRejection),
}

/// A unit of work for a fill thread.
pub(crate) enum FillJob {
    Write(FillBatch),
    /// Write a batch of pages of small files.
    WriteSmall(Vec<QueuedPage>),
    /// Free the slots of removed small files that no longer have readers.
    Sweep,
    /// Recheck a segment that a reader found inconsistent with the catalogue.
    Check(IndexKey),
}

/// What to do with queued pages when the queue closes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum CloseMode {
    Flush,
    Discard,
}

/// What to do if the queue has no job.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum OnIdle {
    Wait,
    Return,
}

#[derive(Default)]
struct QueueState {
    queues: Vec<DirectoryQueue>,
    /// Bytes queued or being written, across all directories.
    bytes: u64,
    /// Set once the segment records are loaded. No jobs are dispatched before then, because jobs
    /// modify the catalogue.
    started: bool,
    /// No new work is accepted.
    closed: bool,
    /// Remaining work is discarded.
    abandoned: bool,
    /// Bytes dispatched since the queue was closed.
    flushed: u64,
    /// Number of running threads.
    threads: usize,
}

impl QueueState {
    fn queue_mut(&mut self, lane: LaneIndex) -> &mut DirectoryQueue {
        &mut self.queues[usize::from(lane.0)]
    }
}

/// The size limits and thread count of the fill queue.
#[derive(Debug, Clone, Copy)]
pub(crate) struct QueueLimits {
    /// Maximum bytes queued or being written.
    pub(crate) bytes_max: u64,
    /// Maximum bytes being written by all threads at once.
    pub(crate) writing_max: u64,
    /// Number of threads per directory.
    pub(crate) threads: usize,
}

/// The work queue of the fill threads.
#[derive(derive_more::Debug)]
#[debug("FillQueue({limits:?})")]
pub(crate) struct FillQueue {
    limits: QueueLimits,
    state: Mutex<QueueState>,
    /// Signals new work, per directory.
    work: [Condvar; DIRECTORIES_MAX],
    stopped: Condvar,
    closing: Condvar,
}

impl FillQueue {
    /// Creates a queue with `queues` sub-queues, one per directory.
    pub(crate) fn new(limits: QueueLimits, queues: usize) -> Self {
        let queues = std::iter::repeat_with(DirectoryQueue::default).take(queues).collect();
        Self {
            limits,
            state: Mutex::new(QueueState { queues, ..QueueState::default() }),
            work: std::array::from_fn(|_| Condvar::new()),
            stopped: Condvar::new(),
            closing: Condvar::new(),
        }
    }

    /// Adds the sub-queue for a new directory. If the existing sub-queues use over half of the
    /// memory limit, their disks may be stuck, so their queued pages are removed and returned to
    /// free queue space for the new directory.
    pub(crate) fn add_directory(&self, lane: LaneIndex) -> Vec<QueuedPage> {
        let mut state = self.state.lock();
        if usize::from(lane.0) == state.queues.len() {
            state.queues.push(DirectoryQueue::default());
        }
        if state.bytes <= self.limits.bytes_max / 2 {
            return Vec::new();
        }
        let discarded = state.queues.iter_mut().flat_map(DirectoryQueue::take_all).collect();
        state.bytes = state.queues.iter().map(|queue| queue.bytes).sum();
        discarded
    }

    /// Returns the number of fill threads per directory.
    pub(crate) fn threads_per_directory(&self) -> usize {
        self.limits.threads
    }

    /// Enqueues a page for a directory, or returns it with the reason for rejecting it.
    pub(crate) fn push(&self, lane: LaneIndex, queued: QueuedPage) -> PushOutcome {
        let bytes = queued.page.bytes.length();
        let mut state = TimedLock::FillQueue.time(self.state.lock());
        if state.closed {
            return PushOutcome::Rejected(queued, PutRejection::Closed);
        }
        let limit = self.bytes_max_for(&state, queued.page.ownership);
        if state.queue_mut(lane).bytes + bytes > limit {
            return PushOutcome::Rejected(queued, PutRejection::QueueFull);
        }
        state.bytes += bytes;
        let more = state.queue_mut(lane).push(queued);
        // Waking a thread is a system call, which takes far longer than the rest.
        drop(state);
        self.wake(lane, more);
        PushOutcome::Accepted
    }

    /// Schedules a consistency check of a segment. The request is dropped if too many are queued;
    /// the next reader that finds the inconsistency requests it again.
    pub(crate) fn check(&self, lane: LaneIndex, key: IndexKey) {
        let mut state = self.state.lock();
        if !state.closed {
            let more = state.queue_mut(lane).check(key);
            self.wake(lane, more);
        }
    }

    /// Schedules a job that frees the slab slots of removed small files that no longer have
    /// readers.
    pub(crate) fn sweep(&self, lane: LaneIndex) {
        self.state.lock().queue_mut(lane).sweep();
        self.wake(lane, MoreWork::Yes);
    }

    /// Starts dispatching jobs. Called once the records are loaded.
    pub(crate) fn start(&self) {
        self.state.lock().started = true;
        self.wake_all();
    }

    /// Registers a thread that `close` must wait for.
    pub(crate) fn register_thread(&self) {
        self.state.lock().threads += 1;
    }

    /// Records that a registered thread has exited.
    pub(crate) fn unregister_thread(&self) {
        self.state.lock().threads -= 1;
        self.stopped.notify_all();
    }

    /// Returns the directory's next job, or `None` if the thread should exit. Call
    /// [`FillQueue::finished`] with the returned byte count after running the job.
    pub(crate) fn next(&self, lane: LaneIndex, on_idle: OnIdle) -> Option<(FillJob, u64)> {
        let mut state = self.state.lock();
        loop {
            // Writing the reserve to a slow disk would hold up a restart.
            if state.abandoned
                || (state.closed && !state.started)
                || state.flushed >= BASE_BYTES_MAX
            {
                return None;
            }
            if state.started {
                let bytes_max = self.batch_bytes_max(&state);
                if let Some(DequeuedJob { job, bytes, more }) =
                    state.queue_mut(lane).next(bytes_max)
                {
                    state.flushed += if state.closed { bytes } else { 0 };
                    drop(state);
                    self.wake(lane, more);
                    return Some((job, bytes));
                }
            }
            if state.closed || on_idle == OnIdle::Return {
                return None;
            }
            self.work[usize::from(lane.0)].wait(&mut state);
        }
    }

    /// Releases the bytes of a batch that was written or discarded.
    pub(crate) fn finished(&self, lane: LaneIndex, bytes: u64) {
        let mut state = self.state.lock();
        state.bytes -= bytes;
        state.queue_mut(lane).bytes -= bytes;
    }

    /// Sleeps for `duration` on a background thread. Returns `true` early if the queue closes, in
    /// which case the thread should exit.
    pub(crate) fn sleep_or_closed(&self, duration: Duration) -> bool {
        let mut state = self.state.lock();
        self.closing.wait_while_for(&mut state, |state| !state.closed, duration);
        state.closed
    }

    /// Returns whether a directory has pages queued or being written.
    pub(crate) fn is_busy(&self, lane: LaneIndex) -> bool {
        self.state.lock().queue_mut(lane).bytes > 0
    }

    /// Returns whether a directory's queue holds over half of what such pages may fill.
    pub(crate) fn is_half_full(&self, lane: LaneIndex, ownership: Ownership) -> bool {
        let mut state = self.state.lock();
        let half = self.bytes_max_for(&state, ownership) / 2;
        state.queue_mut(lane).bytes > half
    }

    /// Returns, for each directory, whether its queue is backlogged.
    pub(crate) fn backlogged(&self) -> Vec<bool> {
        let state = self.state.lock();
        let half = self.base_bytes_max(&state) / 2;
        state.queues.iter().map(|queue| queue.bytes > half).collect()
    }

    /// Returns whether the queue has stopped accepting work.
    pub(crate) fn is_closed(&self) -> bool {
        self.state.lock().closed
    }

    /// Stops accepting work and waits up to `wait_max` for the threads to exit. Returns whether
    /// they did.
    pub(crate) fn close(&self, mode: CloseMode, wait_max: Duration) -> bool {
        let mut state = self.state.lock();
        state.closed = true;
        state.abandoned |= mode == CloseMode::Discard;
        self.wake_all();
        self.closing.notify_all();
        self.stopped.wait_while_for(&mut state, |state| state.threads > 0, wait_max);
        state.abandoned = true;
        let discarded: Vec<QueuedPage> =
            state.queues.iter_mut().flat_map(DirectoryQueue::take_all).collect();
        let ended = state.threads == 0;
        drop(state);
        self.wake_all();
        for queued in discarded {
            queued.complete(PutOutcome::Rejected(PutRejection::Closed));
        }
        ended
    }

    fn bytes_max_for(&self, state: &QueueState, ownership: Ownership) -> u64 {
        match ownership {
            Ownership::Owned => self.directory_bytes_max(state),
            Ownership::Replica => self.base_bytes_max(state),
        }
    }

    /// Returns the current byte limit for one directory's queue.
    fn directory_bytes_max(&self, state: &QueueState) -> u64 {
        match state.queues.len() {
            1 => self.limits.bytes_max,
            _ => self.limits.bytes_max.saturating_sub(state.bytes),
        }
    }

    /// Returns the same limit without the reserve.
    fn base_bytes_max(&self, state: &QueueState) -> u64 {
        self.directory_bytes_max(state)
            .min(BASE_BYTES_MAX.max(self.limits.bytes_max / BASE_DIVISOR))
    }

    /// Returns the maximum bytes that one job may write.
    fn batch_bytes_max(&self, state: &QueueState) -> u64 {
        let threads = state.queues.len() * self.limits.threads;
        let share = self.limits.writing_max / threads as u64;
        (share / PAGE_SIZE * PAGE_SIZE).clamp(PAGE_SIZE, BATCH_BYTES_MAX)
    }

    fn wake(&self, lane: LaneIndex, more: MoreWork) {
        if more == MoreWork::Yes {
            self.work[usize::from(lane.0)].notify_one();
        }
    }

    fn wake_all(&self) {
        self.work.iter().for_each(|work| _ = work.notify_all());
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use larder_core::{ContentId, PageIndex};

    use super::*;
    use crate::ContentClass;

    #[test]
    fn only_owned_pages_use_the_reserve() {
        let limits = QueueLimits { bytes_max: 3 * BASE_BYTES_MAX, writing_max: 0, threads: 1 };
        let queue = FillQueue::new(limits, 1);
        let lane = LaneIndex(0);
        let bytes = Bytes::from(vec![0; PAGE_SIZE as usize]);
        let is_accepted = |ownership, index| {
            let page = NewPage {
                content: ContentId(1),
                length: 1 << 30,
                index: PageIndex(index),
                bytes: bytes.clone().into(),
                checksum: 0,
                class: ContentClass::NONE,
                ownership,
                hold: None,
            };
            let outcome = queue.push(lane, QueuedPage { page, done: PutCallback::new(drop) });
            matches!(outcome, PushOutcome::Accepted)
        };
        let fill = |ownership| {
            (0..).take_while(|at| is_accepted(ownership, *at)).count() as u64 * PAGE_SIZE
        };
        assert_eq!(fill(Ownership::Replica), BASE_BYTES_MAX);
        assert!(queue.is_half_full(lane, Ownership::Replica), "jobs slow down before the reserve");
        assert_eq!(fill(Ownership::Owned), 2 * BASE_BYTES_MAX);
    }
}
