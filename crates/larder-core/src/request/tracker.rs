// SPDX-License-Identifier: Apache-2.0
//! The process's view of its requests: the histograms, the table of waiting requests, and the
//! consumers of finished ones.

use std::{
    collections::BTreeMap,
    fmt,
    sync::{
        OnceLock,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use parking_lot::Mutex;
use prometheus_client::{
    collector::Collector,
    encoding::{DescriptorEncoder, EncodeMetric},
    metrics::{MetricType, counter::Counter},
    registry::Unit,
};

use super::{
    Activity, LatencySeries, Outcome, Phase, RequestInfo, RequestReport, RequestTrace,
    TraceContext, histogram::Histograms,
};

/// Decides which requests are traced, and receives them when they end. It must never block.
pub trait Tracer: Send + Sync {
    /// Returns the span for a request, or `None` if it is not traced.
    fn sample(&self, info: &RequestInfo, parent: Option<TraceContext>) -> Option<RequestTrace>;

    /// Receives a traced request that has just ended.
    fn record(&self, report: RequestReport, outcome: Outcome);
}

type SlowLog = Box<dyn Fn(&RequestReport, Outcome) + Send + Sync>;

/// Collects the timing of all requests.
#[derive(Default, derive_more::Debug)]
#[debug("RequestTracker")]
pub struct RequestTracker {
    pub(super) histograms: Histograms,
    /// The requests that have waited and not ended. The front ends' limits bound their number.
    waiting: Mutex<WaitingTable>,
    slow_threshold_ms: AtomicU64,
    slow_requests: Counter,
    slow_log: OnceLock<SlowLog>,
    tracer: OnceLock<Box<dyn Tracer>>,
}

#[derive(Default)]
struct WaitingTable {
    next_id: u64,
    requests: BTreeMap<u64, WaitingRequest>,
}

/// A request that has had to wait, and has not ended.
#[derive(Clone)]
struct WaitingRequest {
    info: RequestInfo,
    /// The monotonic time at which the request began.
    started: Duration,
    activity: Activity,
}

impl RequestTracker {
    /// Returns the latency histograms that have at least one request.
    pub fn latencies(&self) -> Vec<LatencySeries> {
        self.histograms.series()
    }

    /// Returns the requests in progress that have had to wait, oldest first. Each has a number that
    /// identifies it across calls.
    pub fn waiting(&self) -> Vec<(u64, RequestReport)> {
        let requests = self.waiting.lock().requests.clone();
        let mut reports: Vec<_> = requests
            .into_iter()
            .map(|(id, WaitingRequest { info, started, activity })| {
                (started, id, activity.report(info, started))
            })
            .collect();
        reports.sort_by_key(|(started, ..)| *started);
        reports.into_iter().map(|(_, id, report)| (id, report)).collect()
    }

    /// Returns the threshold of [`RequestReport::is_slow`].
    pub fn slow_threshold(&self) -> Duration {
        Duration::from_millis(self.slow_threshold_ms.load(Ordering::Relaxed))
    }

    /// Sets the threshold for slow requests, also for those in progress. With zero, none is slow.
    pub fn set_slow_threshold(&self, threshold: Duration) {
        let millis = u64::try_from(threshold.as_millis()).unwrap_or(u64::MAX);
        self.slow_threshold_ms.store(millis, Ordering::Relaxed);
    }

    /// Sets the function that is called when a slow request ends. Only the first call has effect.
    pub fn set_slow_log(&self, log: impl Fn(&RequestReport, Outcome) + Send + Sync + 'static) {
        self.slow_log.get_or_init(|| Box::new(log));
    }

    /// Enables tracing. Only the first call has effect.
    pub fn set_tracer(&self, tracer: impl Tracer + 'static) {
        self.tracer.get_or_init(|| Box::new(tracer));
    }

    pub(super) fn tracer(&self) -> Option<&dyn Tracer> {
        self.tracer.get().map(Box::as_ref)
    }

    pub(super) fn insert(&self, info: RequestInfo, started: Duration, activity: Activity) -> u64 {
        let mut table = self.waiting.lock();
        let id = table.next_id;
        table.next_id += 1;
        table.requests.insert(id, WaitingRequest { info, started, activity });
        id
    }

    pub(super) fn remove(&self, id: u64) {
        self.waiting.lock().requests.remove(&id);
    }

    /// Passes a finished request to the slow-request log and the tracer, as far as they apply.
    pub(super) fn publish(&self, report: RequestReport, outcome: Outcome) {
        if report.is_slow(self.slow_threshold()) {
            self.slow_requests.inc();
            self.slow_log.get().into_iter().for_each(|log| log(&report, outcome));
        }
        if let Some(tracer) = self.tracer().filter(|_| report.trace.is_some()) {
            tracer.record(report, outcome);
        }
    }
}

impl Collector for RequestTracker {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let help = "Time from a request's arrival to the end of its reply.";
        let unit = Some(&Unit::Seconds);
        let mut family =
            encoder.encode_descriptor("request_duration", help, unit, MetricType::Histogram)?;
        self.latencies().iter().try_for_each(|series| series.encode(&mut family))?;

        let help = "Requests in progress, by what they are waiting for.";
        let mut family =
            encoder.encode_descriptor("requests_waiting", help, None, MetricType::Gauge)?;
        let waiting = self.waiting();
        for phase in Phase::ALL {
            let count: i64 = waiting.iter().map(|(_, it)| i64::from(it.phase() == phase)).sum();
            family.encode_family(&[("on", phase.as_str())])?.encode_gauge(&count)?;
        }

        let help = "Requests that ended after exceeding the slow-request threshold.";
        let counter =
            encoder.encode_descriptor("slow_requests", help, None, MetricType::Counter)?;
        self.slow_requests.encode(counter)
    }
}
