// SPDX-License-Identifier: Apache-2.0
//! Retries transient store errors with exponential backoff.
//!
//! This is the one retry policy for store requests. `multipart/flow.rs` and `s3/step.rs` apply it
//! to the parts of uploads and to probes.
//!
//! A call is retried only if all of these hold:
//! - It is idempotent. The layer never retries a write, because the first attempt consumes the
//!   body; the S3 adapter retries its single requests, with the same `Retrier`.
//! - Its response body has not started.
//! - It failed with `Unavailable` or `Exhausted`.
//!
//! The backoff uses full jitter, so that callers that failed together do not retry together. A
//! delay is never shorter than the store's `Retry-After`. The number of attempts and the total time
//! are limited. If the next delay would pass the deadline, the error is returned immediately.
//!
//! A throttled call gets more attempts than a call to an unavailable store, because a throttling
//! store is alive and will eventually respond. The deadline of a throttled call starts at its first
//! failure, so that time spent waiting for admission is not counted.
//!
//! The parts and the completion of an upload are retried beyond these limits, to outlast a short
//! outage: if one of them fails, the whole file has to be sent again.

use std::{
    future::Future,
    sync::{
        Arc,
        atomic::{AtomicU32, Ordering},
    },
    time::Duration,
};

use larder_core::{
    Attributes, Clock, Error, ErrorKind, FileStatus, Key, Random, Result, RetryPolicy,
    request::{self, Wait},
};

use super::{Layer, Operation};
use crate::{
    UnderStorage, WritePrecondition,
    priority::{Priority, Urgency},
};

/// How long the parts and the completion of an upload are retried, from their first failure.
pub(crate) const UPLOAD_OUTAGE_MAX: Duration = Duration::from_secs(10);
/// The least delay between the attempts during an outage. Jitter adds as much again at most.
const OUTAGE_DELAY: Duration = Duration::from_millis(500);

/// Limits and backoff parameters for retries.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RetryLimits {
    /// Maximum number of attempts, including the first.
    pub attempts_max: u32,
    /// Deadline for starting a retry, measured from the first attempt.
    pub total_max: Duration,
    /// Maximum number of attempts, including the first, while the store returns `Exhausted`.
    pub throttled_attempts_max: u32,
    /// Deadline for starting a retry after `Exhausted`, measured from the first failure.
    pub throttled_total_max: Duration,
    /// Upper bound of the first backoff delay. It doubles with each attempt.
    pub wait_first: Duration,
    /// Upper bound of any backoff delay.
    pub wait_max: Duration,
}

impl Default for RetryLimits {
    fn default() -> Self {
        Self {
            attempts_max: 5,
            total_max: Duration::from_secs(20),
            throttled_attempts_max: 8,
            throttled_total_max: Duration::from_secs(20),
            wait_first: Duration::from_millis(100),
            wait_max: Duration::from_secs(5),
        }
    }
}

impl RetryLimits {
    /// Returns the limits for background jobs, which can wait out long periods of throttling.
    pub fn bulk() -> Self {
        let throttled_total_max = Duration::from_secs(600);
        Self { throttled_attempts_max: 1000, throttled_total_max, ..Self::default() }
    }

    /// Returns the policy for errors of `kind`.
    fn policy(&self, kind: ErrorKind) -> RetryPolicy {
        let (attempts_max, total_max) = match kind {
            ErrorKind::Exhausted => (self.throttled_attempts_max, self.throttled_total_max),
            _ => (self.attempts_max, self.total_max),
        };
        RetryPolicy::exponential(self.wait_first, self.wait_max)
            .with_retries_max(attempts_max.saturating_sub(1))
            .with_total_max(total_max)
            .with_retry_after_max(Duration::MAX)
            .with_full_jitter()
    }
}

/// A store that retries idempotent calls.
#[derive(derive_more::Debug)]
#[debug("Retried({inner:?})")]
pub struct Retried<S> {
    inner: S,
    retrier: Retrier,
}

/// Decides whether a request may be sent again after this error, if the error is transient.
pub(crate) type Repeat = fn(&Error) -> bool;

/// Applies the retry policy of all requests to a store.
#[derive(Debug)]
pub(crate) struct Retrier {
    limits_source: RetryLimitsSource,
    /// How long after the first failure attempts go on, even if the limits are used up.
    outage_max: Duration,
    clock: Clock,
    random: Arc<Random>,
}

/// Determines the retry limits of a call.
#[derive(Debug)]
enum RetryLimitsSource {
    Fixed(RetryLimits),
    /// The retry limits depend on the current priority. They become stricter when a client starts
    /// waiting for a request that a background job started.
    ByPriority(Priority),
}

impl RetryLimitsSource {
    fn limits(&self) -> RetryLimits {
        match self {
            Self::Fixed(limits) => *limits,
            Self::ByPriority(priority) => match priority.urgency() {
                Urgency::Foreground => RetryLimits::default(),
                Urgency::Bulk => RetryLimits::bulk(),
            },
        }
    }

    /// Completes when a bulk request is raised to foreground priority because a client is waiting
    /// for it. Stays pending otherwise.
    async fn priority_raised(&self) {
        match self {
            Self::ByPriority(priority) if priority.urgency() == Urgency::Bulk => {
                priority.raised().await
            }
            _ => std::future::pending().await,
        }
    }
}

impl<S: UnderStorage> Retried<S> {
    /// Wraps `inner`.
    pub fn new(inner: S, limits: RetryLimits, clock: Clock, random: Arc<Random>) -> Self {
        let limits_source = RetryLimitsSource::Fixed(limits);
        Self {
            inner,
            retrier: Retrier { limits_source, outage_max: Duration::ZERO, clock, random },
        }
    }

    /// Wraps `inner` with limits that follow `priority`. If the priority is raised during a
    /// backoff, the next attempt starts immediately, and further ones follow the foreground limits.
    pub fn with_priority(inner: S, priority: Priority, clock: Clock, random: Arc<Random>) -> Self {
        Self { inner, retrier: Retrier::with_priority(priority, clock, random) }
    }
}

impl Retrier {
    pub(crate) fn with_priority(priority: Priority, clock: Clock, random: Arc<Random>) -> Self {
        let limits_source = RetryLimitsSource::ByPriority(priority);
        Self { limits_source, outage_max: Duration::ZERO, clock, random }
    }

    pub(crate) fn foreground(clock: &Clock) -> Self {
        Self::outlasting(Duration::ZERO, clock)
    }

    /// Returns a foreground retrier that also outlasts an outage of up to `outage_max`.
    pub(crate) fn outlasting(outage_max: Duration, clock: &Clock) -> Self {
        let limits_source = RetryLimitsSource::Fixed(RetryLimits::default());
        Self { limits_source, outage_max, clock: clock.clone(), random: Arc::default() }
    }

    /// Runs `call` until it succeeds, or until the limits or `repeat` forbid another attempt.
    pub(crate) async fn run<T, F>(&self, repeat: Repeat, call: impl Fn() -> F) -> Result<T>
    where
        F: Future<Output = Result<T>>,
    {
        let start = self.clock.elapsed();
        let mut failed_first = None;
        let mut attempts = 1;
        loop {
            let error = match call().await {
                Ok(value) => return Ok(value),
                Err(error) => error,
            };
            let failed_first = *failed_first.get_or_insert_with(|| self.clock.elapsed());
            let wait = self.next_delay(&error, attempts, start, failed_first);
            let Some(wait) = wait.filter(|_| repeat(&error)) else { return Err(error) };
            tracing::debug!(attempts, ?wait, %error, "store request failed; retrying");
            let _waiting = request::wait(Wait::Backoff);
            self.clock.timeout(wait, self.limits_source.priority_raised()).await;
            attempts += 1;
        }
    }

    /// Returns the delay before the next attempt, or `None` to give up.
    fn next_delay(
        &self,
        error: &Error,
        attempts: u32,
        start: Duration,
        failed_first: Duration,
    ) -> Option<Duration> {
        let since = if error.kind() == ErrorKind::Exhausted { failed_first } else { start };
        let spent = self.clock.elapsed().saturating_sub(since);
        let policy = self.limits_source.limits().policy(error.kind());
        policy.delay(error, attempts - 1, spent, &self.random).or_else(|| {
            let outage = self.clock.elapsed().saturating_sub(failed_first);
            let policy = RetryPolicy::exponential(OUTAGE_DELAY, OUTAGE_DELAY)
                .with_total_max(self.outage_max.checked_sub(OUTAGE_DELAY)?)
                .with_retry_after_max(Duration::MAX)
                .with_full_jitter();
            Some(OUTAGE_DELAY + policy.delay(error, 0, outage, &self.random)?)
        })
    }
}

impl<S: UnderStorage> Layer for Retried<S> {
    type Inner = S;

    fn inner(&self) -> &S {
        &self.inner
    }

    async fn once<T: Send>(
        &self,
        _: Operation,
        _key: &str,
        call: impl Future<Output = Result<T>> + Send,
    ) -> Result<T> {
        call.await
    }

    async fn repeatable<T: Send, F: Future<Output = Result<T>> + Send>(
        &self,
        _: Operation,
        _key: &str,
        call: impl Fn() -> F + Send + Sync,
    ) -> Result<T> {
        self.retrier.run(Error::is_transient, call).await
    }

    async fn copy(
        &self,
        from: &Key,
        to: &Key,
        attributes: Option<&Attributes>,
        precondition: WritePrecondition<'_>,
    ) -> Result<FileStatus> {
        let attempts = AtomicU32::new(0);
        let copy = || {
            attempts.fetch_add(1, Ordering::Relaxed);
            self.inner.copy(from, to, attributes, precondition)
        };
        match self.retrier.run(Error::is_transient, copy).await {
            // An earlier attempt may have created the destination and lost its response. Treat the
            // copy as successful if the destination matches the source.
            Err(error) if error.kind() == ErrorKind::AlreadyExists && attempts.into_inner() > 1 => {
                let one = Layer::stat(self, from).await?;
                let other = Layer::stat(self, to).await?;
                let is_copy = (one.length, &one.version) == (other.length, &other.version);
                if is_copy { Ok(other) } else { Err(error) }
            }
            copied => copied,
        }
    }
}
