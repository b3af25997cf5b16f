// SPDX-License-Identifier: Apache-2.0
//! A watchdog that detects a hung local disk.
//!
//! A disk can hang without returning an error, and requests to this node would then wait forever.
//! While that lasts, the node stops sending and acknowledging heartbeats, so that its peers route
//! around it.

use std::{
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use larder_core::Clock;
use larder_protocol::wire::peer::PeerService;

/// Interval between probes.
const PROBE_INTERVAL: Duration = Duration::from_millis(250);
/// The disk counts as hung if no probe has finished for this long. This is well above the latency
/// of a disk or machine that is merely busy.
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);

/// Detects a hung disk. Holds the time of the last completed disk probe in milliseconds, or 0
/// before the first.
#[derive(Debug, Default)]
pub(crate) struct DiskWatchdog(AtomicU64);

impl DiskWatchdog {
    pub(crate) fn is_healthy(&self, now: Duration) -> bool {
        let last = self.0.load(Ordering::Relaxed);
        last == 0 || in_ms(now).saturating_sub(last) < in_ms(PROBE_TIMEOUT)
    }

    /// Probes the disk forever. Must run on the runtime that handles requests.
    pub(crate) async fn run(&self, peer_service: &Arc<dyn PeerService>, clock: &Clock) {
        loop {
            peer_service.probe_metadata();
            self.0.store(in_ms(clock.elapsed()).max(1), Ordering::Relaxed);
            clock.tick(PROBE_INTERVAL).await;
        }
    }
}

fn in_ms(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}
