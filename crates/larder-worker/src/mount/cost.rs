// SPDX-License-Identifier: Apache-2.0
//! Estimates the cost of a store request, expressed as an equivalent number of bytes. By default
//! this is the amount of data that could be transferred during the time to first byte, based on
//! past requests. If the store's prices are known, it is the amount that can be transferred for the
//! price of one request.
//!
//! Estimates are exponential moving averages with a weight of 1/8, starting from the values of a
//! typical object store.

use std::time::Duration;

use larder_protocol::mounts::Prices;
use parking_lot::Mutex;

/// The estimate before the first measurement.
const INITIAL_ESTIMATE: CostEstimate = CostEstimate { wait_s: 0.03, bytes_per_s: 100e6 };
/// Weight of a new sample in the moving average.
const WEIGHT: f64 = 0.125;
/// Minimum size of a throughput sample; socket buffers distort smaller ones.
const SAMPLE_BYTES_MIN: u64 = 1 << 20;
/// Upper limit on a request's cost in bytes, since extra bytes also take bandwidth from others.
const REQUEST_BYTES_MAX: u64 = 1 << 20;
/// Upper limit on a latency sample. Longer latencies are caused by queueing on this node, so they
/// do not predict the next request's latency.
const WAIT_MAX: Duration = Duration::from_secs(1);

#[derive(Debug, Clone, Copy)]
struct CostEstimate {
    wait_s: f64,
    bytes_per_s: f64,
}

/// Latency and throughput estimates for one store.
#[derive(Debug)]
pub(crate) struct StoreCost(Mutex<CostEstimate>);

impl StoreCost {
    pub(crate) fn new() -> Self {
        Self(Mutex::new(INITIAL_ESTIMATE))
    }

    /// Records a request's time to first byte.
    pub(crate) fn record_latency(&self, wait: Duration) {
        let mut estimate = self.0.lock();
        estimate.wait_s += (wait.min(WAIT_MAX).as_secs_f64() - estimate.wait_s) * WEIGHT;
    }

    /// Records that `bytes` of a body arrived in `time`, without the reader pausing.
    fn record_throughput(&self, bytes: u64, time: Duration) {
        if time.is_zero() {
            return;
        }
        #[expect(clippy::cast_precision_loss, reason = "a sample is far below 2^52 bytes")]
        let rate = bytes as f64 / time.as_secs_f64();
        let mut estimate = self.0.lock();
        estimate.bytes_per_s += (rate - estimate.bytes_per_s) * WEIGHT;
    }

    /// Returns the number of bytes that could be transferred during one time to first byte.
    pub(crate) fn bandwidth_delay_product(&self) -> u64 {
        let estimate = *self.0.lock();
        saturating_u64(estimate.wait_s * estimate.bytes_per_s)
    }

    /// Returns the number of bytes that cost as much as one more request.
    pub(crate) fn request_bytes(&self, prices: Option<&Prices>) -> u64 {
        let bytes = match prices {
            Some(prices) if prices.per_gib > 0.0 => {
                saturating_u64(prices.cost(1.0, 0.0) / prices.cost(0.0, 1.0))
            }
            Some(prices) if prices.per_million_requests > 0.0 => u64::MAX,
            _ => self.bandwidth_delay_product(),
        };
        bytes.min(REQUEST_BYTES_MAX)
    }
}

#[expect(clippy::cast_possible_truncation, clippy::cast_sign_loss, reason = "saturates")]
fn saturating_u64(bytes: f64) -> u64 {
    bytes as u64
}

/// Measures the throughput of a body while its reader keeps up.
#[derive(Debug, Default)]
pub(crate) struct ThroughputMeter {
    sample: Option<Sample>,
}

/// A throughput sample that is being collected.
#[derive(Debug, Clone, Copy)]
struct Sample {
    /// When the sample began.
    since: Duration,
    /// The bytes received so far.
    bytes: u64,
}

impl ThroughputMeter {
    /// Discards the current sample, because the reader paused or the body failed.
    pub(crate) fn pause(&mut self) {
        self.sample = None;
    }

    /// Records `bytes` received at `now`, and updates `cost` when a sample is complete.
    pub(crate) fn record(&mut self, bytes: u64, now: Duration, cost: &StoreCost) {
        // Skip the first chunk: its transfer began before the sample did.
        let Some(Sample { since, bytes: before }) = self.sample else {
            self.sample = Some(Sample { since: now, bytes: 0 });
            return;
        };
        let total = before + bytes;
        if total < SAMPLE_BYTES_MIN {
            self.sample = Some(Sample { since, bytes: total });
            return;
        }
        cost.record_throughput(total, now.saturating_sub(since));
        self.sample = Some(Sample { since: now, bytes: 0 });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn request_cost_is_the_bandwidth_delay_product() {
        let cost = StoreCost::new();
        assert_eq!(cost.request_bytes(None), REQUEST_BYTES_MAX, "a typical store has high latency");
        for _ in 0..100 {
            cost.record_latency(Duration::from_micros(200));
            let mut meter = ThroughputMeter::default();
            for ms in 0..20 {
                meter.record(1 << 20, Duration::from_millis(ms), &cost);
            }
            meter.pause();
            meter.record(1 << 20, Duration::from_secs(9), &cost);
        }
        let near = cost.request_bytes(None);
        assert!((200_000..230_000).contains(&near), "{near}: 0.2 ms at 1 MiB/ms");
        let free = Prices::default();
        assert_eq!(cost.request_bytes(Some(&free)), near, "zero prices are ignored");
    }

    #[test]
    fn prices_override_measurements() {
        let worth = |per_million_requests, per_gib| {
            let prices = Prices { per_million_requests, per_gib, ..Prices::default() };
            StoreCost::new().request_bytes(Some(&prices))
        };
        assert_eq!(worth(0.4, 0.0), REQUEST_BYTES_MAX, "only requests are billed");
        assert_eq!(worth(0.0, 0.09), 0, "only bytes are billed");
        assert!((4_700..4_800).contains(&worth(0.4, 0.09)), "less than a page");
        assert!(
            (530_000..540_000).contains(&worth(5.0, 0.01)),
            "a request costs as much as many pages"
        );
    }
}
