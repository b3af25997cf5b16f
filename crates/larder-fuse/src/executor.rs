// SPDX-License-Identifier: Apache-2.0
//! Runs FUSE operations: chooses the thread, enforces timeouts and records the result.
//!
//! The threads that receive kernel requests must never wait for a store, or a few cold reads would
//! stall the whole mount. But a cache hit should stay on its thread, because a thread switch costs
//! more than the read itself.
//!
//! So each operation is a future that is first polled once on the receiving thread. If it needs no
//! store, it completes there and the reply is sent immediately. A pending read moves to the
//! runtime's blocking pool, because later polls read from disk; each mount has a limit on such
//! reads. Any other pending operation becomes a runtime task.
//!
//! A program cannot exit while it has a FUSE request outstanding, so a killed program gets an
//! immediate reply. Its reads, lookups and opens are cancelled. A mutation is cancelled only if it
//! has not started yet ([`Cancellation`]). Once started, it runs to completion, because the store
//! may apply it anyway.
//!
//! Every result is counted and timed here. An error is also logged if its errno alone does not
//! explain it.

use std::{
    future::Future,
    panic::{AssertUnwindSafe, catch_unwind},
    pin::{Pin, pin},
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    task::{Context, Poll, Waker},
    time::Duration,
};

use larder_client::Filesystem;
use larder_coordination::Blocking;
use larder_core::{
    Error, ErrorKind, Result, TaskKind,
    background::InFlightCounter,
    request::{RequestTimer, Wait},
};
use larder_staging::Cancellation;
use larder_vfs::{Refusal, Request, Vfs, with_cancellation};
use parking_lot::Mutex;
use tokio::sync::SetOnce;
use tokio::{
    runtime,
    sync::{OwnedSemaphorePermit, Semaphore},
};

use crate::{
    counters::{OK, OperationCounters},
    errno::{ErrnoCode, ErrorLogging, interrupted, to_errno},
    timing, uninterruptible_wait_max,
};

/// Maximum log lines per second. Suppressed lines are counted in the next logged one.
const LINES_PER_SECOND: u64 = 10;
const HUNG: &str = "the change may still take effect, but this kernel would panic if the program \
                    waited longer; raise kernel.hung_task_timeout_secs";

/// Timeout for lookups and listings. It is short so that `ls` fails promptly on an unresponsive
/// store.
pub(crate) const METADATA_TIMEOUT: Duration = Duration::from_secs(10);

/// The name of a FUSE operation, as used in metrics and logs.
#[derive(Debug, Clone, Copy)]
pub(crate) struct FuseOperation(pub(crate) &'static str);

impl FuseOperation {
    pub(crate) fn by(self, request: Request) -> FuseCall {
        FuseCall { operation: self, request }
    }
}

/// A FUSE operation together with the program that is waiting for it.
#[derive(Debug, Clone, Copy)]
pub(crate) struct FuseCall {
    pub(crate) operation: FuseOperation,
    request: Request,
}

/// A FUSE operation in progress.
struct TimedCall {
    operation: FuseOperation,
    timer: RequestTimer,
}

/// Runs FUSE operations and delivers their results.
#[derive(Debug)]
pub(crate) struct Executor {
    filesystem: Arc<Filesystem>,
    vfs: Arc<Vfs>,
    runtime: runtime::Handle,
    timeout: Duration,
    counters: OperationCounters,
    log_limiter: LogRateLimiter,
    /// The mutations that are waiting.
    mutations: Mutex<InFlightCounter>,
    /// How long a program may wait for a mutation.
    wait_max: Option<Duration>,
    /// Set if the requests that wait for a lock must be answered before a handover.
    pub(crate) is_draining: SetOnce<()>,
}

impl Executor {
    pub(crate) fn new(
        vfs: Arc<Vfs>,
        filesystem: Arc<Filesystem>,
        runtime: runtime::Handle,
        timeout: Duration,
    ) -> Self {
        let (counters, log_limiter, mutations, is_draining) = Default::default();
        let wait_max = uninterruptible_wait_max();
        let timeout = timeout.min(wait_max.unwrap_or(timeout));
        filesystem.local().limit_wait(timeout / 2);
        Self {
            filesystem,
            vfs,
            runtime,
            timeout,
            wait_max,
            counters,
            log_limiter,
            mutations,
            is_draining,
        }
    }

    /// Returns whether any mutation is in progress.
    pub(crate) fn is_mutating(&self) -> bool {
        !self.mutations.lock().is_idle()
    }

    /// Returns a check whether any of the mutations that are in progress now still is.
    pub(crate) fn watch_mutations(&self) -> impl Fn() -> bool + use<> {
        let earlier = std::mem::take(&mut *self.mutations.lock());
        move || !earlier.is_idle()
    }

    /// Runs `work` and passes its result to `reply`. The timeout is the lower of `limit` and the
    /// operation timeout. `work` may be cancelled at any await point.
    pub(crate) fn run<T: Send + 'static>(
        self: &Arc<Self>,
        call: FuseCall,
        limit: Duration,
        work: impl Future<Output = Result<T>> + Send + 'static,
        reply: impl FnOnce(Result<T, ErrnoCode>) + Send + 'static,
    ) {
        let request = call.request;
        let mut call = self.start(call);
        let work = self.with_timeout(request, self.timeout.min(limit), work);
        match self.poll_once(&mut call, work) {
            FirstPoll::Done(result) => self.deliver(call, result, reply),
            FirstPoll::Pending(work) => {
                let executor = Arc::clone(self);
                TaskKind::Request.spawn_on(&self.runtime, async move {
                    let result = call.timer.run(pin!(work)).await;
                    executor.deliver(call, result, reply);
                });
            }
        }
    }

    /// Runs a mutation that returns no handle to the program, and passes its result to `reply`.
    ///
    /// Each store request has a timeout, but the mutation as a whole has none: after a timeout, the
    /// caller would not know whether the change was applied. Only where the kernel would panic
    /// does the program get `EIO` in time, while the mutation goes on.
    pub(crate) fn run_mutation<T: Send + 'static>(
        self: &Arc<Self>,
        call: FuseCall,
        work: impl Future<Output = Result<T>> + Send + 'static,
        reply: impl FnOnce(Result<T, ErrnoCode>) + Send + 'static,
    ) {
        self.run_committing(call, None, work, reply);
    }

    /// As [`Executor::run_mutation`]. An early reply is `success` once the work has committed.
    pub(crate) fn run_committing<T: Send + 'static>(
        self: &Arc<Self>,
        call: FuseCall,
        success: Option<T>,
        work: impl Future<Output = Result<T>> + Send + 'static,
        reply: impl FnOnce(Result<T, ErrnoCode>) + Send + 'static,
    ) {
        let request = call.request;
        let mut call = self.start(call);
        let cancellation = Cancellation::default();
        let work = Box::pin(with_cancellation(cancellation.clone(), work));
        let vfs = Arc::clone(&self.vfs);
        let reply = move |result| {
            reply(result);
            vfs.answered(request);
        };
        let mut work = match self.poll_once(&mut call, work) {
            FirstPoll::Done(result) => return self.deliver(call, result, reply),
            FirstPoll::Pending(work) => work,
        };
        let executor = Arc::clone(self);
        let in_progress = self.mutations.lock().enter();
        TaskKind::Request.spawn_on(&self.runtime, async move {
            let _in_progress = in_progress;
            let clock = executor.filesystem.clock();
            let deadline = executor.wait_max.map(|it| clock.elapsed() + it);
            let error = loop {
                let left = deadline.unwrap_or_default().saturating_sub(clock.elapsed());
                let result = tokio::select! {
                    biased;
                    result = call.timer.run(Pin::new(&mut work)) => Ok(result),
                    () = request.killed(clock) => Err(interrupted()),
                    () = clock.sleep(left), if deadline.is_some() => Err(Error::unavailable(HUNG)),
                };
                match result {
                    Ok(result) => return executor.deliver(call, result, reply),
                    Err(error) if cancellation.try_cancel() => break error,
                    Err(_) => {}
                }
            };
            let success = success.filter(|_| cancellation.is_committed());
            reply(success.ok_or_else(|| executor.errno_of(call.operation, &error)));
            drop(call.timer);
            // The program already has its reply. Still await the work, so that its result is
            // counted and any error is logged.
            let _ = executor.finish(call.operation, work.await);
            executor.vfs.answered(request);
        });
    }

    /// Runs a request for a lock. It may wait for as long as programs like, so it is not timed, and
    /// a blocking one ends at any signal.
    pub(crate) fn run_lock<T: Send + 'static>(
        self: &Arc<Self>,
        FuseCall { operation, request }: FuseCall,
        blocking: Blocking,
        work: impl Future<Output = Result<T>> + Send + 'static,
        reply: impl FnOnce(Result<T, ErrnoCode>) + Send + 'static,
    ) {
        let executor = Arc::clone(self);
        let mut call = Box::pin(async move {
            let clock = executor.filesystem.clock();
            let waits = blocking == Blocking::Wait;
            let result = tokio::select! {
                biased;
                result = work => result,
                () = request.signalled(clock), if waits => Err(interrupted()),
                () = request.killed(clock), if !waits => Err(interrupted()),
                _ = executor.is_draining.wait() => Err(Refusal::NoLocks.error("Larder restarts")),
            };
            reply(executor.finish(operation, result));
        });
        let _entered = self.runtime.enter();
        if call.as_mut().poll(&mut Context::from_waker(Waker::noop())).is_pending() {
            TaskKind::Request.spawn_on(&self.runtime, call);
        }
    }

    /// Runs `work`, which reads or writes a local file, on the current thread.
    pub(crate) fn run_on_disk<T>(
        &self,
        call: FuseCall,
        work: impl FnOnce() -> Result<T>,
        reply: impl FnOnce(Result<T, ErrnoCode>),
    ) {
        let mut call = self.start(call);
        let waiting = call.timer.activity().wait(Wait::Disk);
        let result = work();
        drop(waiting);
        self.deliver(call, result, reply);
    }

    /// Runs a read while holding one of `permits`, and passes its result to `reply`. The read does
    /// not start until a permit is free, and moves to the blocking pool if it has to wait. Cached
    /// data is served without a permit.
    pub(crate) fn run_read<T: Send + 'static>(
        self: &Arc<Self>,
        call: FuseCall,
        permits: Arc<Semaphore>,
        paths: ReadPaths<
            impl Future<Output = Option<T>> + Send + 'static,
            impl Future<Output = Result<T>> + Send + 'static,
        >,
        reply: impl FnOnce(Result<T, ErrnoCode>) + Send + 'static,
    ) {
        let request = call.request;
        let mut call = self.start(call);
        let ReadPaths { resident, full: work } = paths;
        if let Ok(permit) = Arc::clone(&permits).try_acquire_owned() {
            let work = self.with_timeout(request, self.timeout, work);
            return match self.poll_once(&mut call, work) {
                FirstPoll::Done(result) => self.deliver(call, result, reply),
                FirstPoll::Pending(work) => self.finish_blocking(permit, call, work, reply),
            };
        }
        let resident = Box::pin(async { Ok(resident.await) });
        if let FirstPoll::Done(Ok(Some(read))) = self.poll_once(&mut call, resident) {
            return self.deliver(call, Ok(read), reply);
        }
        let queued = call.timer.activity().wait(Wait::Threads);
        let executor = Arc::clone(self);
        let deadline = self.filesystem.clock().elapsed() + self.timeout;
        TaskKind::Request.spawn_on(&self.runtime, async move {
            let free =
                async { Ok(permits.acquire_owned().await.expect("the semaphore is never closed")) };
            let permit = executor.with_timeout(request, executor.timeout, free).await;
            drop(queued);
            match permit {
                Ok(permit) => {
                    let remaining = deadline.saturating_sub(executor.filesystem.clock().elapsed());
                    let work = executor.with_timeout(request, remaining, work);
                    executor.finish_blocking(permit, call, work, reply);
                }
                Err(error) => executor.deliver(call, Err(error), reply),
            }
        });
    }

    /// Counts a finished operation, logs its error if necessary, and maps the error to an errno.
    pub(crate) fn finish<T>(
        &self,
        operation: FuseOperation,
        result: Result<T>,
    ) -> Result<T, ErrnoCode> {
        let result = result.map_err(|error| self.errno_of(operation, &error));
        self.count(operation, result.as_ref().map_or_else(|code| code.name, |_| OK));
        result
    }

    fn errno_of(&self, operation: FuseOperation, error: &Error) -> ErrnoCode {
        let (code, logging) = to_errno(error);
        if logging == ErrorLogging::Log {
            self.log_limiter.warn(self.filesystem.clock().elapsed(), operation, error);
        } else if error.kind() == ErrorKind::Stale {
            tracing::debug!(operation = operation.0, %error, "FUSE operation found a stale file");
        }
        code
    }

    pub(crate) fn count(&self, operation: FuseOperation, code: &str) {
        self.counters.count(self.filesystem.metrics(), operation.0, code);
    }

    fn start(&self, FuseCall { operation, request }: FuseCall) -> TimedCall {
        let info = timing::request_info(operation, request);
        let timer = RequestTimer::start(&self.filesystem.metrics().requests, info, || None);
        TimedCall { operation, timer }
    }

    /// Passes the result of `call` to `reply`, and records it.
    fn deliver<T>(
        &self,
        call: TimedCall,
        result: Result<T>,
        reply: impl FnOnce(Result<T, ErrnoCode>),
    ) {
        let result = self.finish(call.operation, result);
        let ending = timing::ending_of(&result);
        reply(result);
        call.timer.finish(ending);
    }

    /// Polls `work` once on the current thread.
    fn poll_once<T>(&self, call: &mut TimedCall, mut work: Work<T>) -> FirstPoll<T> {
        let entered = self.runtime.enter();
        // A panic in one operation must not kill the thread that serves all the others.
        let poll = || work.as_mut().poll(&mut Context::from_waker(Waker::noop()));
        let first = catch_unwind(AssertUnwindSafe(|| call.timer.poll(poll)));
        drop(entered);
        match first {
            Ok(Poll::Ready(result)) => FirstPoll::Done(result),
            Ok(Poll::Pending) => FirstPoll::Pending(work),
            Err(_panic) => FirstPoll::Done(Err(Error::internal(
                "the operation panicked; this is a bug in Larder",
            ))),
        }
    }

    /// Completes a pending read on the blocking pool.
    fn finish_blocking<T: Send + 'static>(
        self: &Arc<Self>,
        permit: OwnedSemaphorePermit,
        mut call: TimedCall,
        work: Work<T>,
        reply: impl FnOnce(Result<T, ErrnoCode>) + Send + 'static,
    ) {
        let executor = Arc::clone(self);
        let queued = call.timer.activity().wait(Wait::Threads);
        self.runtime.spawn_blocking(TaskKind::Request.track_blocking(move || {
            drop(queued);
            let result = executor.runtime.block_on(call.timer.run(pin!(work)));
            executor.deliver(call, result, reply);
            drop(permit);
        }));
    }

    /// Wraps `work` so that it fails when the `remaining` time elapses or the program is killed.
    fn with_timeout<T: Send + 'static>(
        &self,
        request: Request,
        remaining: Duration,
        work: impl Future<Output = Result<T>> + Send + 'static,
    ) -> Work<T> {
        let clock = self.filesystem.clock().clone();
        Box::pin(async move {
            tokio::select! {
                biased;
                result = work => result,
                () = clock.sleep(remaining) => {
                    Err(Error::unavailable("timed out waiting for the store"))
                }
                () = request.killed(&clock) => Err(interrupted()),
            }
        })
    }
}

/// The two ways to serve one read: from the cache only, or with a fetch from the store.
pub(crate) struct ReadPaths<R, A> {
    /// Fast path: returns cached data. Polled only once.
    pub(crate) resident: R,
    /// Full path: fetches from the store if necessary.
    pub(crate) full: A,
}

type Work<T> = Pin<Box<dyn Future<Output = Result<T>> + Send>>;

/// The result of polling an operation once.
enum FirstPoll<T> {
    Done(Result<T>),
    Pending(Work<T>),
}

/// Rate-limits warnings, so that a store outage does not flood the log.
#[derive(Debug, Default)]
struct LogRateLimiter {
    second: AtomicU64,
    lines: AtomicU64,
}

impl LogRateLimiter {
    fn warn(&self, now: Duration, operation: FuseOperation, error: &Error) {
        let mut suppressed = 0;
        if self.second.swap(now.as_secs(), Ordering::Relaxed) != now.as_secs() {
            suppressed = self.lines.swap(0, Ordering::Relaxed).saturating_sub(LINES_PER_SECOND);
        }
        if self.lines.fetch_add(1, Ordering::Relaxed) < LINES_PER_SECOND {
            tracing::warn!(operation = operation.0, %error, suppressed, "FUSE operation failed");
        }
    }
}
