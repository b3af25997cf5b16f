// SPDX-License-Identifier: Apache-2.0
//! The data of the dashboard's graphs: rates and percentiles over time, merged from the activity
//! of one or more nodes. The HTTP front end's `openapi.json` documents each field.

use std::collections::BTreeMap;

use larder_core::UnixMillis;
use serde::{Deserialize, Serialize};

use crate::{
    activity::{Counts, NodeActivity},
    history::timeline_steps,
    latency::{LatencyHistogram, Percentiles},
};

/// A step with less recorded time is a gap, because a few requests would make its rates spike.
const RECORDED_MILLIS_MIN: u64 = 1_000;

/// One node's activity in each step during which it was running, by the step's start time.
pub(crate) type ActivitySteps = BTreeMap<i64, NodeActivity>;

type Rates = BTreeMap<String, f64>;

#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct Timeline {
    step_seconds: i64,
    total: ActivitySummary,
    points: Vec<TimelinePoint>,
}

/// Totals and percentiles of a whole period.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct ActivitySummary {
    bytes: Counts,
    errors: Counts,
    latency: BTreeMap<String, Percentiles>,
    read_latency: BTreeMap<String, Percentiles>,
}

#[derive(Debug, Default, Serialize, Deserialize)]
struct TimelinePoint {
    at: UnixMillis,
    /// The number of nodes that were recording. With 0, the point is a gap.
    nodes: usize,
    bytes_per_second: Rates,
    requests_per_second: Rates,
    errors_per_second: Rates,
    latency: BTreeMap<String, Percentiles>,
    read_latency: BTreeMap<String, Percentiles>,
}

impl Timeline {
    /// Merges the activity of `nodes` in the `seconds` before `now`.
    pub(crate) fn of(now: i64, seconds: i64, nodes: &[&ActivitySteps]) -> Self {
        let (from, step) = timeline_steps(now, seconds);
        let points = (from..=now).step_by(step as usize).map(|at| {
            let running: Vec<_> = nodes.iter().filter_map(|it| it.get(&at)).collect();
            TimelinePoint::of(at, step, &running)
        });
        let total = ActivitySummary::of(nodes.iter().flat_map(|it| it.values()));
        Self { step_seconds: step, total, points: points.collect() }
    }
}

impl ActivitySummary {
    pub(crate) fn of<'a>(all: impl Iterator<Item = &'a NodeActivity>) -> Self {
        let mut sum = NodeActivity::default();
        all.for_each(|it| sum.add(it));
        let latency = percentiles(&sum.latency);
        let read_latency = percentiles(&sum.read_latency);
        Self { latency, read_latency, bytes: sum.bytes, errors: sum.errors }
    }
}

impl TimelinePoint {
    fn of(at: i64, step: i64, nodes: &[&NodeActivity]) -> Self {
        let gap = Self { at: UnixMillis(at * 1_000), ..Self::default() };
        // Rates refer to the time during which any node was recording, so a step that has just
        // begun, or that includes the startup, does not dip.
        let longest = nodes.iter().map(|it| it.millis).max().unwrap_or(0);
        let recorded = longest.min(step.unsigned_abs() * 1_000);
        if recorded < RECORDED_MILLIS_MIN {
            return gap;
        }
        let ActivitySummary { latency, read_latency, .. } =
            ActivitySummary::of(nodes.iter().copied());
        let mut point = Self { nodes: nodes.len(), latency, read_latency, ..gap };
        for node in nodes {
            // A sample that was delayed covers more than its step.
            let seconds = node.millis.max(recorded) as f64 / 1e3;
            let add = |rates: &mut Rates, name: &str, count: u64| {
                *rates.entry(name.to_owned()).or_default() += count as f64 / seconds;
            };
            node.bytes.iter().for_each(|(name, it)| add(&mut point.bytes_per_second, name, *it));
            node.errors.iter().for_each(|(name, it)| add(&mut point.errors_per_second, name, *it));
            for (name, histogram) in &node.latency {
                add(&mut point.requests_per_second, name, histogram.requests());
            }
        }
        point
    }
}

fn percentiles(all: &BTreeMap<String, LatencyHistogram>) -> BTreeMap<String, Percentiles> {
    all.iter().filter_map(|(name, it)| Some((name.clone(), it.percentiles()?))).collect()
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn timeline(nodes: &[Value]) -> Value {
        let parse = |it: &Value| serde_json::from_str(&it.to_string()).expect("valid steps");
        let nodes: Vec<ActivitySteps> = nodes.iter().map(parse).collect();
        json!(Timeline::of(1_042, 40, &nodes.iter().collect::<Vec<_>>()))
    }

    #[test]
    fn percentiles_come_from_merged_buckets() {
        let step = |latency| json!({"millis": 10_000, "latency": {"s3": latency}});
        let fast = json!({"1000": step(json!({"1000": 990})), "1010": step(json!({"1000": 990}))});
        let slow = json!({"1000": step(json!({"10000000": 10}))});
        let merged = timeline(&[fast, slow]);
        for latency in [&merged["points"][0]["latency"], &merged["total"]["latency"]] {
            let p90 = latency["s3"]["p90"].as_f64().expect("a number");
            assert!((0.0005..=0.001).contains(&p90), "the slow node has 1 % of requests: {p90}");
        }
        assert_eq!(merged["total"]["latency"]["s3"]["requests"], 1_990);
    }

    #[test]
    fn downtime_is_a_gap_and_a_partial_or_late_step_keeps_its_rate() {
        let step = |millis: u64| json!({"millis": millis, "bytes": {"cache": millis}});
        let idle = json!({"millis": 10_000});
        let one = json!({"1000": step(10_000), "1020": idle, "1030": step(10_000),
            "1040": step(2_000)});
        let other = json!({"1010": step(5), "1030": step(30_000), "1040": step(2_000)});
        let merged = timeline(&[one, other]);
        let points = merged["points"].as_array().expect("a list").iter();
        let found: Vec<_> =
            points.map(|it| json!([it["nodes"], it["bytes_per_second"]["cache"]])).collect();
        let expected = json!([[1, 1e3], [0, null], [1, null], [2, 2e3], [2, 2e3]]);
        assert_eq!(json!(found), expected);
    }
}
