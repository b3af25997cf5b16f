// SPDX-License-Identifier: Apache-2.0
//! What one node served during a time span: bytes, errors and latencies.
//!
//! An [`ActivityMeter`] turns the counters of this process into differences, so a restart, which
//! resets the counters, leaves no trace in them. Each difference carries the time that it covers,
//! which distinguishes an idle node from one that was not running.

use std::{collections::BTreeMap, time::Duration};

use larder_client::message::MountReport;
use larder_core::{
    Metrics,
    metric::{STORE_OPERATIONS, StoreOutcomeLabels},
    request::{FrontEnd, LatencySeries, Outcome, RequestClass},
};
use serde::{Deserialize, Serialize};

use crate::latency::LatencyHistogram;

/// The outcomes of a store request that are failures, as opposed to answers such as "not found".
const STORE_FAILURES: [&str; 4] = ["unavailable", "exhausted", "corrupt", "internal"];

/// Counts by name. A missing name counts as 0.
pub(crate) type Counts = BTreeMap<String, u64>;

/// Activity that can be summed over time spans and nodes.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct NodeActivity {
    /// How long the node was recording, in milliseconds.
    pub(crate) millis: u64,
    /// Bytes by source, as in the metric `larder_read_bytes_total`.
    pub(crate) bytes: Counts,
    /// Failed requests by front end, failed requests to a `store`, and `denied` requests.
    pub(crate) errors: Counts,
    /// The latency of all requests, by front end.
    pub(crate) latency: BTreeMap<String, LatencyHistogram>,
    /// The latency of clients' successful reads, by outcome.
    pub(crate) read_latency: BTreeMap<String, LatencyHistogram>,
}

/// Remembers the counters at the last sample.
#[derive(Debug)]
pub(crate) struct ActivityMeter {
    sampled: Duration,
    mounts: BTreeMap<String, [u64; 4]>,
    latencies: BTreeMap<(FrontEnd, RequestClass, Outcome), Vec<u64>>,
}

impl NodeActivity {
    pub(crate) fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    pub(crate) fn add(&mut self, more: &Self) {
        self.millis = self.millis.saturating_add(more.millis);
        for (sums, more) in [(&mut self.bytes, &more.bytes), (&mut self.errors, &more.errors)] {
            more.iter().for_each(|(name, it)| increase(sums, name, *it));
        }
        for (sums, more) in
            [(&mut self.latency, &more.latency), (&mut self.read_latency, &more.read_latency)]
        {
            more.iter().for_each(|(name, it)| sums.entry(name.clone()).or_default().add(it));
        }
    }

    pub(crate) fn count_denials(&mut self, denials: u64) {
        increase(&mut self.errors, "denied", denials);
    }
}

impl ActivityMeter {
    /// Creates a meter that starts at `elapsed` on the monotonic clock.
    pub(crate) fn new(elapsed: Duration) -> Self {
        Self { sampled: elapsed, mounts: BTreeMap::new(), latencies: BTreeMap::new() }
    }

    /// Returns the activity since the last sample.
    pub(crate) fn sample(
        &mut self,
        elapsed: Duration,
        metrics: &Metrics,
        mounts: &[MountReport],
    ) -> NodeActivity {
        let millis = elapsed.as_millis().saturating_sub(self.sampled.as_millis());
        self.sampled = elapsed;
        let mut activity = NodeActivity {
            millis: u64::try_from(millis).unwrap_or(u64::MAX),
            ..NodeActivity::default()
        };
        for mount in mounts {
            self.sample_mount(metrics, mount, &mut activity);
        }
        for series in metrics.requests.latencies() {
            self.sample_latency(&series, &mut activity);
        }
        activity
    }

    fn sample_mount(
        &mut self,
        metrics: &Metrics,
        mount: &MountReport,
        activity: &mut NodeActivity,
    ) {
        let name = mount.record.name.to_string();
        let failures = store_failures(metrics, &name);
        let now = [mount.cache_read_bytes, mount.streamed_read_bytes, mount.loaded_bytes, failures];
        let before = self.mounts.insert(name, now).unwrap_or_default();
        let [cache, store, load, failures] =
            std::array::from_fn(|at| now[at].saturating_sub(before[at]));
        for (source, bytes) in [("cache", cache), ("store", store), ("load", load)] {
            increase(&mut activity.bytes, source, bytes);
        }
        increase(&mut activity.errors, "store", failures);
    }

    fn sample_latency(&mut self, series: &LatencySeries, activity: &mut NodeActivity) {
        let LatencySeries { front_end, class, outcome, counts, .. } = *series;
        let before =
            self.latencies.insert((front_end, class, outcome), counts.to_vec()).unwrap_or_default();
        let before = before.into_iter().chain(std::iter::repeat(0));
        let added = counts.iter().zip(before).map(|(now, before)| now.saturating_sub(before));
        let histogram = LatencyHistogram::of(added);
        if histogram.requests() == 0 {
            return;
        }
        activity.latency.entry(front_end.as_str().to_owned()).or_default().add(&histogram);
        let is_client_read = class == RequestClass::Read && front_end != FrontEnd::Peer;
        match outcome {
            Outcome::Error => {
                increase(&mut activity.errors, front_end.as_str(), histogram.requests());
            }
            Outcome::Hit | Outcome::Peer | Outcome::Store if is_client_read => {
                let reads = activity.read_latency.entry(outcome.as_str().to_owned());
                reads.or_default().add(&histogram);
            }
            _ => {}
        }
    }
}

fn increase(counts: &mut Counts, name: &str, by: u64) {
    if by > 0 {
        let count = counts.entry(name.to_owned()).or_default();
        *count = count.saturating_add(by);
    }
}

fn store_failures(metrics: &Metrics, mount: &str) -> u64 {
    let count = |operation, outcome| {
        let labels = StoreOutcomeLabels { mount: mount.to_owned(), operation, outcome };
        metrics.store_requests.get(&labels).map_or(0, |it| it.get())
    };
    let all = STORE_OPERATIONS.iter().flat_map(|it| STORE_FAILURES.map(|kind| count(*it, kind)));
    all.sum()
}
