// SPDX-License-Identifier: Apache-2.0
//! Estimates how much CPU time is spent under the locks that all reads or fills pass through.
//!
//! That time is serial: a lock that is held for a second each second limits the node, however many
//! cores it has. A hold counts with its elapsed time, or with the thread's CPU time if that is less
//! because the holder was preempted. Reading the CPU time is a system call that takes longer than
//! most holds, so it lies outside the elapsed time, and only some of the short holds are timed.

use std::{
    cell::Cell,
    ops::{Deref, DerefMut},
    sync::{LazyLock, atomic::AtomicU64},
    time::Duration,
};

use prometheus_client::{
    metrics::{counter::Counter, family::Family},
    registry::{Registry, Unit},
};
use rustix::time::{ClockId, clock_gettime};

/// One in this many short holds is timed. The number is prime, so that no repeating pattern hides a
/// hold.
const SAMPLE_INTERVAL: u32 = 127;
/// The holds of cache files are few and long.
const FILE_SAMPLE_INTERVAL: u32 = 7;
const LOCKS: usize = TimedLock::CacheFile as usize + 1;

type Labels = [(&'static str, &'static str); 1];

static HELD_SECONDS: LazyLock<Family<Labels, Counter<f64, AtomicU64>>> =
    LazyLock::new(Family::default);

thread_local! {
    /// The holds of each lock since this thread last timed one.
    static UNTIMED: [Cell<u32>; LOCKS] = const { [const { Cell::new(0) }; LOCKS] };
}

/// A lock whose holds are timed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TimedLock {
    /// The page store's catalogue, with its eviction policy.
    Catalogue,
    /// The queue of pages that wait for the disk.
    FillQueue,
    /// The table of fetches in flight.
    FetchTable,
    /// The ranges that were fetched and not read yet.
    UnreadRanges,
    /// The locks of all cache files together, each of which is held while it is written.
    CacheFile,
}

/// A lock's guard, which records the time of its hold when it is dropped.
#[derive(Debug)]
pub struct TimedGuard<G> {
    guard: G,
    lock: TimedLock,
    began: Option<HoldStart>,
}

#[derive(Debug, Clone, Copy)]
struct HoldStart {
    cpu: Duration,
    monotonic: Duration,
}

impl TimedLock {
    /// Wraps the `guard` of this lock, which has just been taken.
    #[inline]
    pub fn time<G>(self, guard: G) -> TimedGuard<G> {
        let is_due = UNTIMED.with(|untimed| {
            let holds = &untimed[self as usize];
            holds.set((holds.get() + 1) % self.interval());
            holds.get() == 0
        });
        let start =
            || HoldStart { cpu: read(ClockId::ThreadCPUTime), monotonic: read(ClockId::Monotonic) };
        TimedGuard { guard, lock: self, began: is_due.then(start) }
    }

    pub(crate) fn register(registry: &mut Registry) {
        let help = "Estimated CPU time spent under the locks of the data path, by lock";
        registry.register_with_unit("mutex_held", help, Unit::Seconds, HELD_SECONDS.clone());
    }

    #[inline]
    fn interval(self) -> u32 {
        if self == Self::CacheFile { FILE_SAMPLE_INTERVAL } else { SAMPLE_INTERVAL }
    }

    fn record(self, began: HoldStart) {
        let elapsed = read(ClockId::Monotonic).saturating_sub(began.monotonic);
        let cpu = read(ClockId::ThreadCPUTime).saturating_sub(began.cpu);
        let held = elapsed.min(cpu) * self.interval();
        let name = match self {
            Self::Catalogue => "catalogue",
            Self::FillQueue => "fill_queue",
            Self::FetchTable => "fetch_table",
            Self::UnreadRanges => "unread_ranges",
            Self::CacheFile => "cache_file",
        };
        HELD_SECONDS.get_or_create(&[("lock", name)]).inc_by(held.as_secs_f64());
    }
}

impl<G: Deref> Deref for TimedGuard<G> {
    type Target = G::Target;

    fn deref(&self) -> &G::Target {
        &self.guard
    }
}

impl<G: DerefMut> DerefMut for TimedGuard<G> {
    fn deref_mut(&mut self) -> &mut G::Target {
        &mut self.guard
    }
}

impl<G> Drop for TimedGuard<G> {
    fn drop(&mut self) {
        if let Some(began) = self.began {
            self.lock.record(began);
        }
    }
}

fn read(clock: ClockId) -> Duration {
    Duration::try_from(clock_gettime(clock)).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_samples_stand_for_all_holds() {
        let hold = Duration::from_micros(100);
        for _ in 0..2 * SAMPLE_INTERVAL {
            let _held = TimedLock::FetchTable.time(());
            let began = read(ClockId::ThreadCPUTime);
            while read(ClockId::ThreadCPUTime) < began + hold {}
        }
        let seconds = HELD_SECONDS.get_or_create(&[("lock", "fetch_table")]).get();
        assert!(seconds >= (2 * SAMPLE_INTERVAL * hold).as_secs_f64(), "{seconds}");
    }
}
