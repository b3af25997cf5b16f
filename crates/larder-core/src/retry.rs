// SPDX-License-Identifier: Apache-2.0
//! Retry policies: which errors are retried, how often, and after which delays.
//!
//! Each caller declares its own [`RetryPolicy`] constant, and applies it in one of three ways:
//!
//! - [`RetryPolicy::retry`] runs the whole loop.
//! - [`Backoff`] counts the attempts of a loop that has work of its own between them.
//! - [`RetryPolicy::delay`] and [`RetryPolicy::base_delay`] are stateless, for callers that keep
//!   the count themselves.
//!
//! Whether an operation is safe to repeat is the caller's decision.

use std::time::Duration;

use crate::{Clock, Error, ErrorKind, Random, Result};

/// A backoff schedule with its limits.
///
/// By default a policy retries [transient](Error::is_transient) errors, has no jitter and no
/// deadline, and ignores [`Error::retry_after`].
#[derive(Debug, Clone, Copy)]
#[must_use]
pub struct RetryPolicy {
    schedule: Schedule,
    is_retryable: fn(&Error) -> bool,
    retries_max: Option<u32>,
    total_max: Duration,
    retry_after_max: Duration,
    has_jitter: bool,
}

#[derive(Debug, Clone, Copy)]
enum Schedule {
    Exponential { first: Duration, max: Duration },
    Fixed(&'static [Duration]),
}

/// The retry state of one operation.
#[derive(Debug)]
pub struct Backoff<'a> {
    policy: &'a RetryPolicy,
    retries: u32,
    first_failure: Option<Duration>,
}

impl RetryPolicy {
    /// The policy for a write that the store throttles.
    ///
    /// The store layer can't retry a write, because the first attempt consumes the body. This
    /// policy is for callers that can produce the body again. Only `Exhausted` is retried. After
    /// any other error the store may already have applied the write, and a repeated conditional
    /// write would then fail its own precondition.
    pub const THROTTLED_WRITE: Self = Self::exponential(Duration::from_millis(100), Duration::MAX)
        .only_if(|error| error.kind() == ErrorKind::Exhausted)
        .with_retries_max(7)
        .with_total_max(Duration::from_secs(10))
        .with_retry_after_max(Duration::MAX)
        .with_full_jitter();

    /// Creates a policy whose delay doubles from `first` up to `max`, with unlimited retries.
    pub const fn exponential(first: Duration, max: Duration) -> Self {
        Self::new(Schedule::Exponential { first, max })
    }

    /// Creates a policy that retries once after each of `delays`.
    ///
    /// # Panics
    /// If `delays` is empty.
    pub const fn fixed(delays: &'static [Duration]) -> Self {
        assert!(!delays.is_empty(), "a schedule needs at least one delay");
        Self::new(Schedule::Fixed(delays)).with_retries_max(delays.len() as u32)
    }

    const fn new(schedule: Schedule) -> Self {
        Self {
            schedule,
            is_retryable: Error::is_transient,
            retries_max: None,
            total_max: Duration::MAX,
            retry_after_max: Duration::ZERO,
            has_jitter: false,
        }
    }

    /// Retries exactly the errors that `is_retryable` accepts.
    pub const fn only_if(self, is_retryable: fn(&Error) -> bool) -> Self {
        Self { is_retryable, ..self }
    }

    /// Limits the number of attempts after the first.
    pub const fn with_retries_max(self, retries_max: u32) -> Self {
        Self { retries_max: Some(retries_max), ..self }
    }

    /// Gives up, without waiting, if a retry would start after more than `total_max`.
    pub const fn with_total_max(self, total_max: Duration) -> Self {
        Self { total_max, ..self }
    }

    /// Waits at least as long as [`Error::retry_after`] requests, up to `retry_after_max`.
    pub const fn with_retry_after_max(self, retry_after_max: Duration) -> Self {
        Self { retry_after_max, ..self }
    }

    /// Replaces each delay by a random shorter one, so that callers that failed together do not
    /// retry together. If the error requests a wait ([`Error::retry_after`]) that the policy
    /// honours, the random delay is added to that wait.
    pub const fn with_full_jitter(self) -> Self {
        Self { has_jitter: true, ..self }
    }

    /// Calls `attempt` until it succeeds or the policy gives up.
    ///
    /// # Errors
    /// The error of the last attempt.
    pub async fn retry<T, F>(&self, clock: &Clock, mut attempt: impl FnMut() -> F) -> Result<T>
    where
        F: Future<Output = Result<T>>,
    {
        let mut backoff = self.backoff();
        loop {
            let error = match attempt().await {
                Ok(value) => return Ok(value),
                Err(error) => error,
            };
            if !backoff.wait(&error, clock).await {
                return Err(error);
            }
        }
    }

    /// Returns a `Backoff` that tracks the retries of one operation. The deadline is measured from
    /// the operation's first failure.
    pub fn backoff(&self) -> Backoff<'_> {
        Backoff { policy: self, retries: 0, first_failure: None }
    }

    /// Returns the delay after `error`, or `None` to give up. The operation has been retried
    /// `retries` times and has used `spent` of its total time.
    pub fn delay(
        &self,
        error: &Error,
        retries: u32,
        spent: Duration,
        random: &Random,
    ) -> Option<Duration> {
        if !self.allows(error, retries) {
            return None;
        }
        let base = self.base_delay(retries);
        let requested = error.retry_after().unwrap_or_default().min(self.retry_after_max);
        let delay = if self.has_jitter {
            let bound = u64::try_from(base.as_micros()).unwrap_or(u64::MAX).max(1);
            requested.saturating_add(Duration::from_micros(random.below(bound)))
        } else {
            requested.max(base)
        };
        (spent.saturating_add(delay) <= self.total_max).then_some(delay)
    }

    /// Returns whether `error` may be retried after `retries` retries, disregarding the deadline.
    pub fn allows(&self, error: &Error, retries: u32) -> bool {
        (self.is_retryable)(error) && self.retries_max.is_none_or(|max| retries < max)
    }

    /// Returns the scheduled delay after `retries` retries, without jitter or limits.
    pub fn base_delay(&self, retries: u32) -> Duration {
        match self.schedule {
            Schedule::Exponential { first, max } => {
                first.saturating_mul(2_u32.saturating_pow(retries)).min(max)
            }
            Schedule::Fixed(delays) => delays[(retries as usize).min(delays.len() - 1)],
        }
    }
}

impl Backoff<'_> {
    /// Sleeps and returns `true` if the operation should be retried after `error`.
    pub async fn wait(&mut self, error: &Error, clock: &Clock) -> bool {
        let Some(delay) = self.next_delay(error, clock.elapsed()) else { return false };
        clock.sleep(delay).await;
        true
    }

    /// Counts a failed attempt. Returns the delay before the next one, or `None` to give up.
    pub fn next_delay(&mut self, error: &Error, now: Duration) -> Option<Duration> {
        let spent = now.saturating_sub(*self.first_failure.get_or_insert(now));
        let delay = self.policy.delay(error, self.retries, spent, &Random::new())?;
        self.retries = self.retries.saturating_add(1);
        Some(delay)
    }
}

#[cfg(test)]
mod tests {
    use std::{
        cell::Cell,
        future::ready,
        pin::pin,
        task::{Context, Poll, Waker},
    };

    use super::*;
    use crate::UnixMillis;

    const SECOND: Duration = Duration::from_secs(1);
    const FIXED: RetryPolicy = RetryPolicy::fixed(&[SECOND, Duration::from_secs(5)]);

    /// Returns the delays in seconds, if every attempt fails immediately with `error`.
    fn delays(policy: RetryPolicy, error: &Error) -> Vec<u64> {
        let mut backoff = policy.backoff();
        let mut now = 100 * SECOND;
        let mut delays = Vec::new();
        while let Some(delay) = backoff.next_delay(error, now) {
            now += delay;
            delays.push(delay.as_secs());
        }
        delays
    }

    #[test]
    fn schedules_end_at_their_limits() {
        let policy = RetryPolicy::exponential(SECOND, 6 * SECOND);
        let down = Error::unavailable("");
        assert_eq!(delays(policy.with_retries_max(5), &down), [1, 2, 4, 6, 6]);
        assert_eq!(delays(policy.with_total_max(13 * SECOND), &down), [1, 2, 4, 6]);
        assert_eq!(delays(policy.with_total_max(12 * SECOND), &down), [1, 2, 4]);
        assert_eq!(policy.base_delay(u32::MAX), 6 * SECOND);
        assert_eq!(delays(FIXED, &down), [1, 5]);
        assert!(delays(FIXED, &Error::denied("")).is_empty());
        assert!(delays(RetryPolicy::THROTTLED_WRITE, &down).is_empty());
    }

    #[test]
    fn retry_after_is_a_capped_lower_bound() {
        let error = Error::exhausted("").with_retry_after(60 * SECOND);
        assert_eq!(delays(FIXED, &error), [1, 5]);
        assert_eq!(delays(FIXED.with_retry_after_max(3 * SECOND), &error), [3, 5]);
        assert!(delays(RetryPolicy::THROTTLED_WRITE, &error).is_empty(), "beyond the deadline");
    }

    #[test]
    fn jitter_spreads_over_the_delay_after_the_requested_wait() {
        let policy = FIXED.with_full_jitter().with_retry_after_max(Duration::MAX);
        let error = Error::exhausted("").with_retry_after(10 * SECOND);
        let random = Random::seeded(1);
        let delay = |_| policy.delay(&error, 1, Duration::ZERO, &random).unwrap().as_secs();
        let seconds: std::collections::BTreeSet<_> = (0..200).map(delay).collect();
        assert_eq!(Vec::from_iter(seconds), [10, 11, 12, 13, 14]);
    }

    #[test]
    fn retry_sleeps_between_attempts_and_returns_the_last_error() {
        let clock = Clock::manual(UnixMillis(0));
        let attempts = Cell::new(0);
        let attempt = || {
            attempts.set(attempts.get() + 1);
            ready(Err::<(), _>(Error::unavailable(attempts.get().to_string())))
        };
        let mut retry = pin!(FIXED.retry(&clock, attempt));
        let mut poll = || retry.as_mut().poll(&mut Context::from_waker(Waker::noop()));
        for expected in [1, 2, 2, 2, 2, 2] {
            assert!(poll().is_pending());
            assert_eq!(attempts.get(), expected);
            clock.advance(SECOND);
        }
        assert!(matches!(poll(), Poll::Ready(Err(error)) if error.message() == "3"));
    }
}
