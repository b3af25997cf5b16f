// SPDX-License-Identifier: Apache-2.0
//! A thread pool for short file system calls.
//!
//! Opening and reading a file that is in the page cache takes less time than waking a thread. While
//! calls are that short, the pool uses at most one thread per core, and each thread takes the next
//! call without sleeping. A call gets an additional thread if calls are slower on average, or if it
//! has been queued for [`QUEUE_WAIT_MAX`].
//!
//! Threads start one after the other, each only if calls are still queued when the previous one
//! runs. On a busy machine every call looks slow, and a thread for each would mostly find its call
//! taken. Hundreds would pile up, and each holds up to a MiB of the allocator's memory. So the pool
//! also has a limit, which it exceeds only while none of its calls returns.

use std::{collections::VecDeque, sync::Arc, thread::available_parallelism, time::Duration};

use larder_core::{Clock, Error, Result};
use parking_lot::{Mutex, MutexGuard};
use tokio::{sync::oneshot, task::spawn_blocking};

/// If the average call takes longer than this, each call gets its own thread.
const SHORT_CALL_MAX: Duration = Duration::from_micros(100);
/// How long a call waits before another thread is started, in case the existing ones are blocked.
const QUEUE_WAIT_MAX: Duration = Duration::from_millis(2);
/// The limit of threads is this many for each core, within [`THREADS_MIN`] and [`THREADS_MAX`].
const THREADS_PER_CORE: usize = 16;
const THREADS_MIN: usize = 32;
const THREADS_MAX: usize = 128;
/// If no call has returned for this long, all threads count as blocked.
const STALL_MIN: Duration = Duration::from_millis(100);
/// Each call contributes `1 / WEIGHT` to the moving average.
const WEIGHT: u32 = 16;
/// The upper limit on one call duration in the moving average, so that a descheduled thread does
/// not skew it.
const SAMPLE_MAX: Duration = Duration::from_millis(1);

type Call = Box<dyn FnOnce() + Send>;

/// The threads of one store, and its queue of calls.
#[derive(Debug)]
pub(super) struct ThreadPool {
    clock: Clock,
    /// The number of threads that the machine can run in parallel.
    parallelism: usize,
    state: Mutex<PoolState>,
}

#[derive(derive_more::Debug, Default)]
#[debug("{} calls queued for {threads} threads", waiting.len())]
struct PoolState {
    waiting: VecDeque<Call>,
    threads: usize,
    /// Whether one of the threads has yet to look at the queue.
    is_starting: bool,
    /// Whether a call has waited for [`QUEUE_WAIT_MAX`] since the queue was last empty.
    is_overdue: bool,
    /// The moving average of call durations.
    average: Duration,
    /// When a call last returned, or the idle pool got one.
    last_progress: Duration,
}

impl ThreadPool {
    pub(super) fn new(clock: Clock) -> Arc<Self> {
        let parallelism = available_parallelism().map_or(1, usize::from);
        Arc::new(Self { clock, parallelism, state: Mutex::default() })
    }

    /// Runs `work` on a pool thread. Dropping the future does not cancel work that has already
    /// started.
    pub(super) async fn run<T: Send + 'static>(
        self: Arc<Self>,
        work: impl FnOnce() -> Result<T> + Send + 'static,
    ) -> Result<T> {
        let (sender, mut receiver) = oneshot::channel();
        let call = Box::new(move || {
            // Skip cancelled calls, so that they cannot block a thread that was started for another
            // call.
            if !sender.is_closed() {
                drop(sender.send(work()));
            }
        });
        self.enqueue(call);
        let mut patience = QUEUE_WAIT_MAX;
        let done = loop {
            tokio::select! {
                biased;
                done = &mut receiver => break done,
                () = self.clock.sleep(patience) => self.add_thread_if_queued(),
            }
            patience = STALL_MIN;
        };
        done.unwrap_or_else(|_| Err(Error::internal("a file system call was aborted")))
    }

    fn enqueue(self: &Arc<Self>, call: Call) {
        let mut state = self.state.lock();
        if state.threads == 0 {
            state.last_progress = self.clock.elapsed();
        }
        state.waiting.push_back(call);
        self.add_thread_if_needed(state);
    }

    /// Adds a thread if calls are still queued after a timeout, since all threads may be blocked.
    fn add_thread_if_queued(self: &Arc<Self>) {
        let mut state = self.state.lock();
        state.is_overdue = !state.waiting.is_empty();
        self.add_thread_if_needed(state);
    }

    fn add_thread_if_needed(self: &Arc<Self>, mut state: MutexGuard<'_, PoolState>) {
        let is_short_of_threads =
            state.threads < self.parallelism || state.average > SHORT_CALL_MAX || state.is_overdue;
        if state.is_starting || state.waiting.is_empty() || !is_short_of_threads {
            return;
        }
        let limit = (self.parallelism * THREADS_PER_CORE).clamp(THREADS_MIN, THREADS_MAX);
        if state.threads >= limit && self.clock.elapsed() < state.last_progress + STALL_MIN {
            return;
        }
        state.threads += 1;
        state.is_starting = true;
        drop(state);
        let thread = PoolThread { thread_pool: Arc::clone(self), counted: true, is_starting: true };
        spawn_blocking(move || thread.work());
    }
}

/// One thread of a pool.
struct PoolThread {
    thread_pool: Arc<ThreadPool>,
    counted: bool,
    is_starting: bool,
}

impl PoolThread {
    fn work(mut self) {
        let mut took = None;
        while let Some(call) = self.next_call(took) {
            let started = self.thread_pool.clock.elapsed();
            call();
            took = Some(self.thread_pool.clock.elapsed().saturating_sub(started));
        }
    }

    /// Takes the next queued call. If the queue is empty, the thread is deregistered under the same
    /// lock, so that a new call never waits for a thread that is exiting.
    fn next_call(&mut self, took: Option<Duration>) -> Option<Call> {
        let mut state = self.thread_pool.state.lock();
        if let Some(took) = took {
            state.last_progress = self.thread_pool.clock.elapsed();
            state.average = (state.average * (WEIGHT - 1) + took.min(SAMPLE_MAX)) / WEIGHT;
        }
        let next = state.waiting.pop_front();
        if next.is_none() {
            state.threads -= 1;
            self.counted = false;
        }
        state.is_overdue &= !state.waiting.is_empty();
        if std::mem::take(&mut self.is_starting) {
            state.is_starting = false;
            self.thread_pool.add_thread_if_needed(state);
        }
        next
    }
}

impl Drop for PoolThread {
    fn drop(&mut self) {
        // A panicking call terminates its thread, and a runtime that shuts down never starts it.
        if self.counted {
            let mut state = self.thread_pool.state.lock();
            state.threads -= 1;
            state.is_starting &= !self.is_starting;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::{Barrier, mpsc};

    use futures::FutureExt;
    use larder_core::{ErrorKind, UnixMillis};

    use super::*;

    fn thread_pool(parallelism: usize) -> Arc<ThreadPool> {
        Arc::new(ThreadPool { clock: Clock::system(), parallelism, state: Mutex::default() })
    }

    /// Creates a pool with a frozen clock, so that a queued call never triggers an extra thread.
    fn frozen_pool(parallelism: usize) -> Arc<ThreadPool> {
        let clock = Clock::manual(UnixMillis(0));
        Arc::new(ThreadPool { clock, parallelism, state: Mutex::default() })
    }

    #[tokio::test]
    async fn blocked_thread_delays_other_calls_only_briefly() {
        let thread_pool = thread_pool(1);
        let (release, held) = mpsc::channel::<()>();
        let stuck = tokio::spawn(Arc::clone(&thread_pool).run(move || Ok(held.recv().is_ok())));
        while thread_pool.state.lock().threads == 0 {
            tokio::task::yield_now().await;
        }
        for nth in 0..3 {
            assert_eq!(Arc::clone(&thread_pool).run(move || Ok(nth)).await.unwrap(), nth);
        }
        assert!(!stuck.is_finished());
        release.send(()).unwrap();
        assert!(stuck.await.unwrap().unwrap());
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn long_calls_have_a_thread_each() {
        let thread_pool = frozen_pool(1);
        thread_pool.state.lock().average = SHORT_CALL_MAX * 2;
        // No call can finish until all of them are running.
        let all = Arc::new(Barrier::new(8));
        let calls = (0..8).map(|_| {
            let all = Arc::clone(&all);
            tokio::spawn(Arc::clone(&thread_pool).run(move || Ok(all.wait().is_leader())))
        });
        let calls: Vec<_> = calls.collect();
        let mut leaders = 0;
        for call in calls {
            leaders += u32::from(call.await.unwrap().unwrap());
        }
        assert_eq!(leaders, 1);
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn threads_exceed_their_limit_only_if_no_call_returns() {
        let thread_pool = frozen_pool(1);
        thread_pool.state.lock().average = SHORT_CALL_MAX * 2;
        let all = Arc::new(Barrier::new(THREADS_MIN + 8));
        let calls = Vec::from_iter((0..THREADS_MIN + 8).map(|_| {
            let all = Arc::clone(&all);
            tokio::spawn(Arc::clone(&thread_pool).run(move || Ok(all.wait())))
        }));
        let is_settled = |it: &PoolState| {
            !it.is_starting
                && it.threads >= THREADS_MIN
                && it.threads + it.waiting.len() == calls.len()
        };
        while !is_settled(&thread_pool.state.lock()) && !calls[0].is_finished() {
            tokio::task::yield_now().await;
        }
        assert_eq!(thread_pool.state.lock().threads, THREADS_MIN);
        thread_pool.clock.advance(STALL_MIN);
        for call in calls {
            call.await.unwrap().unwrap();
        }
    }

    #[test]
    fn threads_do_not_pile_up_while_none_gets_to_run() {
        let mut builder = tokio::runtime::Builder::new_current_thread();
        builder.enable_all().max_blocking_threads(1).build().unwrap().block_on(async {
            let (release, held) = mpsc::channel::<()>();
            spawn_blocking(move || held.recv());
            let thread_pool = frozen_pool(2);
            thread_pool.state.lock().average = SHORT_CALL_MAX * 2;
            let calls = (0..100).map(|nth| Arc::clone(&thread_pool).run(move || Ok(nth)));
            let mut calls = Vec::from_iter(calls.map(Box::pin));
            assert!(calls.iter_mut().all(|call| call.now_or_never().is_none()));
            thread_pool.add_thread_if_queued();
            assert_eq!(thread_pool.state.lock().threads, 1);
            release.send(()).unwrap();
            for (nth, call) in calls.into_iter().enumerate() {
                assert_eq!(call.await.unwrap(), nth);
            }
        });
    }

    #[tokio::test]
    async fn cancelled_call_is_skipped() {
        let thread_pool = thread_pool(1);
        let (release, held) = mpsc::channel::<()>();
        let stuck = tokio::spawn(Arc::clone(&thread_pool).run(move || Ok(held.recv().is_ok())));
        while thread_pool.state.lock().threads == 0 || !thread_pool.state.lock().waiting.is_empty()
        {
            tokio::task::yield_now().await;
        }
        let cancelled = Arc::clone(&thread_pool)
            .run(|| -> Result<()> { panic!("a cancelled call must not run") });
        assert!(cancelled.now_or_never().is_none());
        assert_eq!(thread_pool.state.lock().waiting.len(), 1);
        assert_eq!(Arc::clone(&thread_pool).run(|| Ok(7)).await.unwrap(), 7);
        release.send(()).unwrap();
        assert!(stuck.await.unwrap().unwrap());
    }

    #[tokio::test]
    async fn panicking_call_fails_without_affecting_others() {
        let thread_pool = thread_pool(1);
        let lost = Arc::clone(&thread_pool).run::<()>(|| panic!("deliberate panic")).await;
        assert_eq!(lost.unwrap_err().kind(), ErrorKind::Internal);
        assert_eq!(Arc::clone(&thread_pool).run(|| Ok(7)).await.unwrap(), 7);
        while thread_pool.state.lock().threads > 0 {
            tokio::task::yield_now().await;
        }
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn no_call_is_lost() {
        let thread_pool = frozen_pool(2);
        let callers = (0..8).map(|_| {
            let thread_pool = Arc::clone(&thread_pool);
            tokio::spawn(async move {
                let mut sum = 0;
                for nth in 0..500_u64 {
                    sum += Arc::clone(&thread_pool).run(move || Ok(nth)).await.unwrap();
                }
                sum
            })
        });
        let callers: Vec<_> = callers.collect();
        for caller in callers {
            assert_eq!(caller.await.unwrap(), 499 * 500 / 2);
        }
        assert!(thread_pool.state.lock().waiting.is_empty());
    }
}
