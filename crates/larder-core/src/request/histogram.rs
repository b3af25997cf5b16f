// SPDX-License-Identifier: Apache-2.0
//! Latency histograms for each front end, class and outcome.
//!
//! The metrics library's histogram takes a lock for each observation, and its families hash the
//! labels. These counters are indexed directly, and are sharded by thread so that threads rarely
//! write to the same cache line.

use std::{
    array, fmt,
    sync::{
        OnceLock,
        atomic::{AtomicU64, AtomicUsize, Ordering},
    },
    time::Duration,
};

use prometheus_client::encoding::{MetricEncoder, NoLabelSet};

use super::{FrontEnd, Outcome, RequestClass};

/// The inclusive upper bounds of the buckets. A last bucket holds everything above them.
pub const BUCKET_BOUNDS: [Duration; 21] = [
    Duration::from_micros(10),
    Duration::from_micros(25),
    Duration::from_micros(50),
    Duration::from_micros(100),
    Duration::from_micros(250),
    Duration::from_micros(500),
    Duration::from_millis(1),
    Duration::from_micros(2500),
    Duration::from_millis(5),
    Duration::from_millis(10),
    Duration::from_millis(25),
    Duration::from_millis(50),
    Duration::from_millis(100),
    Duration::from_millis(250),
    Duration::from_millis(500),
    Duration::from_secs(1),
    Duration::from_millis(2500),
    Duration::from_secs(5),
    Duration::from_secs(10),
    Duration::from_secs(30),
    Duration::from_secs(60),
];
const BUCKETS: usize = BUCKET_BOUNDS.len() + 1;
const SERIES: usize = FrontEnd::ALL.len() * RequestClass::ALL.len() * Outcome::ALL.len();
/// The number of copies of the counters. Each takes 18 KiB once a thread uses it.
const SHARDS: usize = 32;
/// The unit of the sums. A counter then holds 58,000 years, which is enough for the requests of
/// thousands of concurrent clients.
const SUM_UNIT_NANOS: u32 = 100;

/// The latencies of one kind of request since the process started.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LatencySeries {
    /// The front end that received the requests.
    pub front_end: FrontEnd,
    /// The class of their operations.
    pub class: RequestClass,
    /// How they were served.
    pub outcome: Outcome,
    /// The number of requests in each bucket of [`BUCKET_BOUNDS`], and above. Not cumulative.
    pub counts: [u64; BUCKETS],
    /// The total duration of the requests.
    pub sum: Duration,
}

#[derive(Debug, Default)]
pub(super) struct Histograms {
    shards: [OnceLock<Box<[Counters]>>; SHARDS],
}

#[derive(Debug, Default)]
struct Counters {
    counts: [AtomicU64; BUCKETS],
    sum: AtomicU64,
}

impl Histograms {
    pub(super) fn record(
        &self,
        front_end: FrontEnd,
        class: RequestClass,
        outcome: Outcome,
        duration: Duration,
    ) {
        static NEXT_SHARD: AtomicUsize = AtomicUsize::new(0);
        thread_local! {
            static SHARD: usize = NEXT_SHARD.fetch_add(1, Ordering::Relaxed) % SHARDS;
        }
        let shard = self.shards[SHARD.with(|shard| *shard)]
            .get_or_init(|| (0..SERIES).map(|_| Counters::default()).collect());
        let counters = &shard[index(front_end, class, outcome)];
        let bucket = BUCKET_BOUNDS.iter().take_while(|bound| **bound < duration).count();
        counters.counts[bucket].fetch_add(1, Ordering::Relaxed);
        let nanos = u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX);
        counters.sum.fetch_add(nanos / u64::from(SUM_UNIT_NANOS), Ordering::Relaxed);
    }

    /// Returns the series that have at least one request.
    pub(super) fn series(&self) -> Vec<LatencySeries> {
        let mut all = Vec::new();
        for front_end in FrontEnd::ALL {
            for class in RequestClass::ALL {
                all.extend(Outcome::ALL.map(|outcome| self.sum_shards(front_end, class, outcome)));
            }
        }
        all.retain(|series| series.counts != [0; BUCKETS]);
        all
    }

    fn sum_shards(
        &self,
        front_end: FrontEnd,
        class: RequestClass,
        outcome: Outcome,
    ) -> LatencySeries {
        let series = index(front_end, class, outcome);
        let total = |counter: &dyn Fn(&Counters) -> &AtomicU64| -> u64 {
            let shards = self.shards.iter().filter_map(OnceLock::get);
            shards.map(|shard| counter(&shard[series]).load(Ordering::Relaxed)).sum()
        };
        let counts = array::from_fn(|bucket| total(&|counters| &counters.counts[bucket]));
        let sum = Duration::from_nanos(total(&|counters| &counters.sum)) * SUM_UNIT_NANOS;
        LatencySeries { front_end, class, outcome, counts, sum }
    }
}

impl LatencySeries {
    /// Writes the series as one member of a histogram family.
    pub(super) fn encode(&self, family: &mut MetricEncoder<'_>) -> fmt::Result {
        let labels = [
            ("face", self.front_end.as_str()),
            ("class", self.class.as_str()),
            ("outcome", self.outcome.as_str()),
        ];
        let bounds = BUCKET_BOUNDS.iter().map(Duration::as_secs_f64).chain([f64::INFINITY]);
        let buckets: Vec<_> = bounds.zip(self.counts).collect();
        let sum = self.sum.as_secs_f64();
        let count = self.counts.iter().sum();
        family.encode_family(&labels)?.encode_histogram::<NoLabelSet>(sum, count, &buckets, None)
    }
}

fn index(front_end: FrontEnd, class: RequestClass, outcome: Outcome) -> usize {
    let operation = front_end as usize * RequestClass::ALL.len() + class as usize;
    operation * Outcome::ALL.len() + outcome as usize
}
