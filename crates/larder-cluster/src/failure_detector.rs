// SPDX-License-Identifier: Apache-2.0
//! Failure detection for peers with requests in flight. All waiters share one detector per peer,
//! and only one of them probes at a time.

use std::{
    sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering},
    time::Duration,
};

use larder_core::Clock;

/// How long a peer may be silent before it is probed.
pub(crate) const PROBE_DELAY: Duration = Duration::from_millis(50);
/// Timeout of one probe. After `MISSED_PROBES_MAX` consecutive failures the peer counts as dead.
pub(crate) const PROBE_TIMEOUT: Duration = Duration::from_millis(100);
const MISSED_PROBES_MAX: u32 = 3;
/// See [`RoundTrips::stretch`].
const ROUND_TRIPS_PER_PROBE: u32 = 8;
const PEERS_PER_STRETCH: usize = 4;
const STRETCH_MAX: u32 = 16;

/// If a timer fires this late, the local node is overloaded, so a probe timeout is not counted
/// against the peer.
const TIMER_LAG_MAX: Duration = Duration::from_millis(25);

/// Sleeps for `time`. Returns whether this node woke up on schedule.
pub(crate) async fn wait(clock: &Clock, time: Duration) -> bool {
    let began = clock.elapsed();
    clock.sleep(time).await;
    clock.elapsed().saturating_sub(began) <= time + TIMER_LAG_MAX
}

/// The smoothed round-trip time of hellos to all peers, in microseconds.
///
/// If all peers answer slowly, the machine or the network is overloaded, and suspecting them would
/// add to the load. So the timeouts stretch, as in Lifeguard's local health awareness.
#[derive(Debug, Default)]
pub(crate) struct RoundTrips(AtomicU32);

impl RoundTrips {
    pub(crate) fn record(&self, took: Duration) {
        let old = self.0.load(Ordering::Relaxed);
        let new = took.as_micros() as u32;
        self.0.store(old - old / 8 + new / 8, Ordering::Relaxed);
    }

    /// Returns the factor for all timeouts, which lets a probe take several round trips. A few
    /// peers say little about the whole, so their number limits it.
    pub(crate) fn stretch(&self, peers: usize) -> u32 {
        let needed = ROUND_TRIPS_PER_PROBE * self.0.load(Ordering::Relaxed);
        let limit = (peers / PEERS_PER_STRETCH) as u32;
        (1 + limit.min(needed / PROBE_TIMEOUT.as_micros() as u32)).min(STRETCH_MAX)
    }
}

/// The liveness state of one peer.
#[derive(Debug, Default)]
pub(crate) struct FailureDetector {
    /// When data last arrived from the peer, in milliseconds of the monotonic clock.
    heard_ms: AtomicU64,
    missed: AtomicU32,
    is_probing: AtomicBool,
}

/// The exclusive permit to probe a peer, released on drop.
pub(crate) struct ProbePermit<'a>(&'a FailureDetector);

impl FailureDetector {
    /// Records that data arrived from the peer.
    pub(crate) fn record_activity(&self, now: Duration) {
        self.heard_ms.store(in_ms(now), Ordering::Relaxed);
        self.missed.store(0, Ordering::Relaxed);
    }

    /// Returns whether the peer has missed enough probes to count as dead.
    pub(crate) fn is_dead(&self) -> bool {
        self.missed.load(Ordering::Relaxed) >= MISSED_PROBES_MAX
    }

    /// Returns a permit if the peer has been silent for `delay` and no probe is in flight.
    pub(crate) fn try_probe(&self, now: Duration, delay: Duration) -> Option<ProbePermit<'_>> {
        let silent = in_ms(now).saturating_sub(self.heard_ms.load(Ordering::Relaxed));
        let is_due = silent >= in_ms(delay) && !self.is_probing.swap(true, Ordering::AcqRel);
        is_due.then(|| ProbePermit(self))
    }

    /// Records a failed probe. Returns whether the peer now counts as dead.
    pub(crate) fn record_miss(&self) -> bool {
        self.missed.fetch_add(1, Ordering::Relaxed) + 1 >= MISSED_PROBES_MAX
    }
}

impl Drop for ProbePermit<'_> {
    fn drop(&mut self) {
        self.0.is_probing.store(false, Ordering::Release);
    }
}

fn in_ms(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_refused_probe_does_not_release_the_permit() {
        let detector = FailureDetector::default();
        let probe = || detector.try_probe(PROBE_TIMEOUT, PROBE_DELAY);
        let permit = probe().unwrap();
        assert!((0..3).all(|_| probe().is_none()));
        drop(permit);
        assert!(probe().is_some());
    }

    #[test]
    fn timeouts_stretch_only_while_many_peers_are_slow() {
        let trips = RoundTrips::default();
        let stretch_after = |millis| {
            (0..50).for_each(|_| trips.record(Duration::from_millis(millis)));
            [3, 8, 100].map(|peers| trips.stretch(peers))
        };
        assert_eq!(stretch_after(2), [1, 1, 1]);
        assert_eq!(stretch_after(400), [1, 3, STRETCH_MAX]);
        assert_eq!(stretch_after(2), [1, 1, 1]);
    }
}
