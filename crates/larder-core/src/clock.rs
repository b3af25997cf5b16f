// SPDX-License-Identifier: Apache-2.0
//! An injectable clock: wall-clock time for ages and records, monotonic time for timeouts.
//!
//! `clippy.toml` bans reading the system time anywhere else. Tests use a manual clock, which only
//! moves when advanced, to check freshness and timeouts deterministically.

use std::{
    fmt,
    pin::Pin,
    sync::{
        Arc,
        atomic::{AtomicI64, AtomicU64, Ordering},
    },
    task::{Context, Poll},
    time::{Duration, Instant, SystemTime, UNIX_EPOCH},
};

use rustix::time::{ClockId, clock_gettime};
use serde::{Deserialize, Serialize};
use tokio::sync::Notify;

use crate::{Error, Result};

/// Milliseconds since the Unix epoch; negative for earlier times.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Serialize, Deserialize,
)]
pub struct UnixMillis(pub i64);

impl UnixMillis {
    /// Returns the time elapsed since `earlier`, or zero if `earlier` is later (clocks can step
    /// back).
    pub fn since(self, earlier: Self) -> Duration {
        let passed = self.0.saturating_sub(earlier.0);
        Duration::from_millis(passed.try_into().unwrap_or_default())
    }

    /// Converts to a [`SystemTime`].
    pub fn to_system_time(self) -> SystemTime {
        let distance = Duration::from_millis(self.0.unsigned_abs());
        if self.0 < 0 { UNIX_EPOCH - distance } else { UNIX_EPOCH + distance }
    }

    /// Converts from a [`SystemTime`].
    pub fn from_system_time(time: SystemTime) -> Self {
        let millis = |distance: Duration| i64::try_from(distance.as_millis()).unwrap_or(i64::MAX);
        Self(match time.duration_since(UNIX_EPOCH) {
            Ok(since) => millis(since),
            Err(before) => -millis(before.duration()),
        })
    }
}

/// Orders the events of one process: nanoseconds since the Unix epoch on the
/// [steady](Clock::steady) clock. The default is earlier than any event.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
pub struct Timestamp(pub i64);

impl Timestamp {
    /// Rounds down to milliseconds.
    pub fn millis(self) -> UnixMillis {
        UnixMillis(self.0.div_euclid(NANOS_PER_MILLI))
    }

    /// Returns the time elapsed since `earlier`, or zero if `earlier` is later.
    pub fn since(self, earlier: Self) -> Duration {
        Duration::from_nanos(self.0.saturating_sub(earlier.0).try_into().unwrap_or_default())
    }

    /// Returns the time `age` before this one, but not before the epoch.
    #[must_use]
    pub fn before(self, age: Duration) -> Self {
        Self(self.0.saturating_sub(nanos(age)).max(0))
    }
}

const NANOS_PER_MILLI: i64 = 1_000_000;

fn nanos(duration: Duration) -> i64 {
    i64::try_from(duration.as_nanos()).unwrap_or(i64::MAX)
}

/// A source of time. Cheap to clone.
#[derive(Clone)]
pub struct Clock(Arc<ClockState>);

struct ClockState {
    source: TimeSource,
    /// The most that the wall clock has been ahead of the monotonic one, in nanoseconds.
    offset: AtomicI64,
    /// The last timestamp that was issued.
    issued: AtomicI64,
}

enum TimeSource {
    System { start: Instant },
    Manual { now_ms: AtomicU64, wall_offset_ms: AtomicI64, moved: Notify },
}

impl Clock {
    /// Returns the system clock.
    #[must_use]
    #[expect(clippy::disallowed_methods, reason = "this is the wrapper that all other code uses")]
    pub fn system() -> Self {
        Self::new(TimeSource::System { start: Instant::now() })
    }

    /// Returns a clock that stays at `now` until [`Clock::advance`] is called.
    pub fn manual(now: UnixMillis) -> Self {
        Self::new(TimeSource::Manual {
            now_ms: AtomicU64::new(now.0.cast_unsigned()),
            wall_offset_ms: AtomicI64::new(0),
            moved: Notify::new(),
        })
    }

    fn new(source: TimeSource) -> Self {
        let offset = AtomicI64::new(i64::MIN);
        let issued = AtomicI64::new(0);
        Self(Arc::new(ClockState { source, offset, issued }))
    }

    /// Returns the wall-clock time.
    #[must_use]
    #[expect(clippy::disallowed_methods, reason = "this is the wrapper that all other code uses")]
    pub fn now(&self) -> UnixMillis {
        match &self.0.source {
            TimeSource::System { .. } => UnixMillis::from_system_time(SystemTime::now()),
            TimeSource::Manual { now_ms, wall_offset_ms, .. } => UnixMillis(
                now_ms.load(Ordering::SeqCst).cast_signed() + wall_offset_ms.load(Ordering::SeqCst),
            ),
        }
    }

    /// Returns the wall-clock time as if it had never been set back, for the age of cached data.
    pub fn steady(&self) -> UnixMillis {
        Timestamp(self.steady_nanos()).millis()
    }

    /// Returns the steady time. Each result is later than all before it.
    pub fn timestamp(&self) -> Timestamp {
        let now = self.steady_nanos();
        let next = |last: i64| last.saturating_add(1).max(now);
        Timestamp(next(self.0.issued.update(Ordering::SeqCst, Ordering::SeqCst, next)))
    }

    fn steady_nanos(&self) -> i64 {
        let wall = self.now().0.saturating_mul(NANOS_PER_MILLI);
        let elapsed = nanos(self.elapsed());
        let offset = wall - elapsed;
        let highest = self.0.offset.load(Ordering::Relaxed);
        if offset > highest {
            self.0.offset.fetch_max(offset, Ordering::Relaxed);
        }
        offset.max(highest) + elapsed
    }

    /// Returns monotonic time since an arbitrary origin, for measurements and deadlines.
    pub fn elapsed(&self) -> Duration {
        match &self.0.source {
            TimeSource::System { start } => start.elapsed(),
            TimeSource::Manual { now_ms, .. } => {
                Duration::from_millis(now_ms.load(Ordering::SeqCst))
            }
        }
    }

    /// Returns monotonic time that, unlike [`Clock::elapsed`], includes the time for which the
    /// machine was suspended. Leases are measured with it.
    pub fn since_boot(&self) -> Duration {
        match &self.0.source {
            TimeSource::System { .. } => Duration::try_from(clock_gettime(ClockId::Boottime))
                .expect("the time since boot is not negative"),
            TimeSource::Manual { .. } => self.elapsed(),
        }
    }

    /// Sleeps for `duration`. With a manual clock, waits until the clock has been advanced that
    /// far.
    #[expect(clippy::disallowed_methods, reason = "this is the wrapper that all other code uses")]
    pub async fn sleep(&self, duration: Duration) {
        match &self.0.source {
            TimeSource::System { .. } => tokio::time::sleep(duration).await,
            TimeSource::Manual { now_ms, moved, .. } => {
                let until = self.elapsed() + duration;
                loop {
                    let moved = moved.notified();
                    if Duration::from_millis(now_ms.load(Ordering::SeqCst)) >= until {
                        return;
                    }
                    moved.await;
                }
            }
        }
    }

    /// Returns the output of `work`, or drops it and returns `None` after `limit`.
    pub fn timeout<F: Future>(
        &self,
        limit: Duration,
        work: F,
    ) -> impl Future<Output = Option<F::Output>> {
        Timeout { work, expiry: self.sleep(limit) }
    }

    /// Like [`Clock::timeout`], for `work` that can fail. A timeout is an `Unavailable` error.
    pub async fn within<T>(
        &self,
        limit: Duration,
        work: impl Future<Output = Result<T>>,
    ) -> Result<T> {
        self.timeout(limit, work)
            .await
            .unwrap_or_else(|| Err(Error::unavailable("request timed out")))
    }

    /// Sleeps until the next multiple of `interval` since the clock was created. Periodic tasks
    /// that use this wake up together, which costs an idle process far less.
    pub async fn tick(&self, interval: Duration) {
        let passed = self.elapsed().as_nanos() % interval.as_nanos().max(1);
        self.sleep(interval.saturating_sub(Duration::from_nanos(passed as u64))).await;
    }

    /// Moves a manual clock forward.
    ///
    /// # Panics
    /// If called on the system clock. Only tests use manual clocks.
    pub fn advance(&self, by: Duration) {
        match &self.0.source {
            TimeSource::System { .. } => panic!("only a manual clock can be advanced"),
            TimeSource::Manual { now_ms, moved, .. } => {
                let by = u64::try_from(by.as_millis())
                    .expect("the step fits in 64 bits of milliseconds");
                now_ms.fetch_add(by, Ordering::SeqCst);
                moved.notify_waiters();
            }
        }
    }

    /// Sets the wall time of a manual clock forward or back. Its monotonic time does not move.
    ///
    /// # Panics
    /// If called on the system clock.
    pub fn step_wall(&self, millis: i64) {
        let TimeSource::Manual { wall_offset_ms, .. } = &self.0.source else {
            panic!("only a manual clock can be stepped")
        };
        wall_offset_ms.fetch_add(millis, Ordering::SeqCst);
    }
}

impl fmt::Debug for Clock {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.0.source {
            TimeSource::System { .. } => f.write_str("Clock::System"),
            TimeSource::Manual { now_ms, .. } => {
                write!(f, "Clock::Manual({})", now_ms.load(Ordering::SeqCst))
            }
        }
    }
}

pin_project_lite::pin_project! {
    /// An `async fn` would hold `work` twice, and these futures are nested deeply.
    struct Timeout<F, S> { #[pin] work: F, #[pin] expiry: S }
}

impl<F: Future, S: Future> Future for Timeout<F, S> {
    type Output = Option<F::Output>;

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let this = self.project();
        match this.work.poll(context) {
            Poll::Pending => this.expiry.poll(context).map(|_| None),
            done => done.map(Some),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn steady_time_follows_only_forward_steps() {
        let clock = Clock::manual(UnixMillis(5_000));
        assert!(clock.timestamp() < clock.timestamp());
        clock.step_wall(-3_000);
        clock.advance(Duration::from_secs(1));
        assert_eq!((clock.now().0, clock.steady().0), (3_000, 6_000));
        clock.step_wall(7_000);
        assert_eq!(clock.timestamp().millis(), UnixMillis(10_000));
    }
}
