// SPDX-License-Identifier: Apache-2.0
//! What was observed during one pass. No I/O.

use std::{collections::BTreeMap, time::Duration};

use larder_control::{BenchLimit, BenchMode, BenchRow};
use larder_core::request::Wait;

use crate::machine::MachineLoad;

/// Sums over the requests of one task, or of all.
#[derive(Debug, Clone, Copy, Default, derive_more::AddAssign)]
pub(super) struct Tally {
    pub(super) bytes: u64,
    pub(super) requests: u64,
    pub(super) latency: Duration,
    /// The time for which the tasks had work.
    pub(super) busy: Duration,
}

/// The result of a pass.
#[derive(Debug, Clone, Default)]
pub(super) struct Measurement {
    pub(super) tally: Tally,
    /// Never zero.
    pub(super) elapsed: Duration,
    pub(super) concurrency: usize,
    /// Whether there was enough data and time to use all of `--readers`.
    pub(super) has_all_readers: bool,
    pub(super) waits: BTreeMap<Wait, Duration>,
    pub(super) load: MachineLoad,
    /// The store's throttling responses.
    pub(super) throttled: u64,
}

impl Measurement {
    pub(super) fn bytes_per_s(&self) -> f64 {
        self.tally.bytes as f64 / self.elapsed.as_secs_f64()
    }

    pub(super) fn requests_per_s(&self) -> f64 {
        self.tally.requests as f64 / self.elapsed.as_secs_f64()
    }

    /// Returns the fraction of the requests' time that a wait took.
    pub(super) fn share(&self, wait: Wait) -> f64 {
        self.seconds_waiting(wait) / self.tally.busy.as_secs_f64().max(f64::EPSILON)
    }

    /// Returns the mean number of requests that were at the store.
    pub(super) fn connections(&self) -> f64 {
        self.seconds_waiting(Wait::Store) / self.elapsed.as_secs_f64()
    }

    pub(super) fn row(&self, mode: BenchMode, limit: BenchLimit) -> BenchRow {
        let Tally { bytes, requests, latency, .. } = self.tally;
        let waits = Wait::ALL.into_iter().filter(|it| self.share(*it) > 0.0);
        BenchRow {
            mode,
            bytes,
            requests,
            seconds: self.elapsed.as_secs_f64(),
            concurrency: self.concurrency,
            latency_ms: (requests > 0).then(|| latency.as_secs_f64() * 1e3 / requests as f64),
            cores_used: self.load.cores_used,
            waits: waits.map(|it| (it.as_str().to_owned(), self.share(it))).collect(),
            limit,
            note: None,
        }
    }

    fn seconds_waiting(&self, wait: Wait) -> f64 {
        self.waits.get(&wait).map_or(0.0, Duration::as_secs_f64)
    }
}

/// Formats a rate in the decimal units that stores and links are specified in.
pub fn throughput(bytes_per_s: f64) -> String {
    match bytes_per_s {
        1e9.. => format!("{:.2} GB/s", bytes_per_s / 1e9),
        1e6.. => format!("{:.1} MB/s", bytes_per_s / 1e6),
        _ => format!("{:.0} kB/s", bytes_per_s / 1e3),
    }
}
