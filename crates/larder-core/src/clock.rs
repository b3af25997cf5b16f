// SPDX-License-Identifier: Apache-2.0
//! An injectable clock: wall-clock time for ages and records, monotonic time for timeouts.
//!
//! `clippy.toml` bans reading the system time anywhere else. Tests use a manual clock, which only
//! moves when advanced, to check freshness and timeouts deterministically.

use std::{
    fmt,
    sync::{
        Arc,
        atomic::{AtomicI64, AtomicU64, Ordering},
    },
    time::{Duration, Instant, SystemTime, UNIX_EPOCH},
};

use rustix::time::{ClockId, clock_gettime};
use serde::{Deserialize, Serialize};
use tokio::sync::Notify;

/// Milliseconds since the Unix epoch; negative for earlier times.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Serialize, Deserialize,
)]
pub struct UnixMillis(pub i64);

impl UnixMillis {
    /// Returns the time elapsed since `earlier`, or zero if `earlier` is later (clocks can step
    /// back).
    #[must_use]
    pub fn since(self, earlier: Self) -> Duration {
        let passed = self.0.saturating_sub(earlier.0);
        Duration::from_millis(passed.try_into().unwrap_or_default())
    }

    /// Converts to a [`SystemTime`].
    #[must_use]
    pub fn to_system_time(self) -> SystemTime {
        let distance = Duration::from_millis(self.0.unsigned_abs());
        if self.0 < 0 { UNIX_EPOCH - distance } else { UNIX_EPOCH + distance }
    }

    /// Converts from a [`SystemTime`].
    #[must_use]
    pub fn from_system_time(time: SystemTime) -> Self {
        let millis = |distance: Duration| i64::try_from(distance.as_millis()).unwrap_or(i64::MAX);
        Self(match time.duration_since(UNIX_EPOCH) {
            Ok(since) => millis(since),
            Err(before) => -millis(before.duration()),
        })
    }
}

/// A source of time. Cheap to clone.
#[derive(Clone)]
pub struct Clock(Arc<TimeSource>);

enum TimeSource {
    System { start: Instant },
    Manual { now_ms: AtomicU64, wall_offset_ms: AtomicI64, moved: Notify },
}

impl Clock {
    /// Returns the system clock.
    #[must_use]
    #[expect(clippy::disallowed_methods, reason = "this is the wrapper that all other code uses")]
    pub fn system() -> Self {
        Self(Arc::new(TimeSource::System { start: Instant::now() }))
    }

    /// Returns a clock that stays at `now` until [`Clock::advance`] is called.
    #[must_use]
    pub fn manual(now: UnixMillis) -> Self {
        Self(Arc::new(TimeSource::Manual {
            now_ms: AtomicU64::new(now.0.cast_unsigned()),
            wall_offset_ms: AtomicI64::new(0),
            moved: Notify::new(),
        }))
    }

    /// Returns the wall-clock time.
    #[must_use]
    #[expect(clippy::disallowed_methods, reason = "this is the wrapper that all other code uses")]
    pub fn now(&self) -> UnixMillis {
        match &*self.0 {
            TimeSource::System { .. } => UnixMillis::from_system_time(SystemTime::now()),
            TimeSource::Manual { now_ms, wall_offset_ms, .. } => UnixMillis(
                now_ms.load(Ordering::SeqCst).cast_signed() + wall_offset_ms.load(Ordering::SeqCst),
            ),
        }
    }

    /// Returns monotonic time since an arbitrary origin, for measurements and deadlines.
    #[must_use]
    pub fn elapsed(&self) -> Duration {
        match &*self.0 {
            TimeSource::System { start } => start.elapsed(),
            TimeSource::Manual { now_ms, .. } => {
                Duration::from_millis(now_ms.load(Ordering::SeqCst))
            }
        }
    }

    /// Returns monotonic time that, unlike [`Clock::elapsed`], includes the time for which the
    /// machine was suspended. Leases are measured with it.
    #[must_use]
    pub fn since_boot(&self) -> Duration {
        match &*self.0 {
            TimeSource::System { .. } => Duration::try_from(clock_gettime(ClockId::Boottime))
                .expect("the time since boot is not negative"),
            TimeSource::Manual { .. } => self.elapsed(),
        }
    }

    /// Sleeps for `duration`. With a manual clock, waits until the clock has been advanced that
    /// far.
    #[expect(clippy::disallowed_methods, reason = "this is the wrapper that all other code uses")]
    pub async fn sleep(&self, duration: Duration) {
        match &*self.0 {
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

    /// Moves a manual clock forward.
    ///
    /// # Panics
    /// If called on the system clock. Only tests use manual clocks.
    pub fn advance(&self, by: Duration) {
        match &*self.0 {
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
        let TimeSource::Manual { wall_offset_ms, .. } = &*self.0 else {
            panic!("only a manual clock can be stepped")
        };
        wall_offset_ms.fetch_add(millis, Ordering::SeqCst);
    }
}

impl fmt::Debug for Clock {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &*self.0 {
            TimeSource::System { .. } => f.write_str("Clock::System"),
            TimeSource::Manual { now_ms, .. } => {
                write!(f, "Clock::Manual({})", now_ms.load(Ordering::SeqCst))
            }
        }
    }
}
