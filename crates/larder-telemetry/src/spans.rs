// SPDX-License-Identifier: Apache-2.0
//! Converts finished requests to spans: a server span for each request, and a child span for each
//! of its waits.

use std::time::SystemTime;

use larder_core::{
    Random,
    request::{Outcome, Phase, RequestReport, Requester, WaitInterval},
};
use opentelemetry::{
    InstrumentationScope, KeyValue,
    trace::{SpanContext, SpanId, SpanKind, Status, TraceFlags, TraceId, TraceState},
};
use opentelemetry_sdk::trace::{SpanData, SpanEvents, SpanLinks};

/// A traced request that has ended.
pub(crate) struct FinishedRequest {
    pub(crate) report: RequestReport,
    pub(crate) outcome: Outcome,
    /// The time of its arrival.
    pub(crate) started: SystemTime,
}

/// Returns the spans of `requests`.
pub(crate) fn convert(requests: &[FinishedRequest], random: &Random) -> Vec<SpanData> {
    let mut spans = Vec::new();
    for request in requests {
        let Some(span) = request_span(request) else { continue };
        spans.extend(request.report.intervals.iter().map(|wait| wait_span(&span, wait, random)));
        spans.push(span);
    }
    spans
}

fn request_span(request: &FinishedRequest) -> Option<SpanData> {
    let FinishedRequest { report, outcome, started } = request;
    let trace = report.trace?;
    let scope = InstrumentationScope::builder("larder").with_version(env!("CARGO_PKG_VERSION"));
    Some(SpanData {
        span_context: context(trace.context.trace_id.into(), trace.context.span_id),
        parent_span_id: trace.parent_id.map_or(SpanId::INVALID, SpanId::from),
        parent_span_is_remote: trace.parent_id.is_some(),
        span_kind: SpanKind::Server,
        name: format!("{} {}", report.info.front_end.as_str(), report.info.operation).into(),
        start_time: *started,
        end_time: *started + report.elapsed,
        attributes: attributes(report, *outcome),
        dropped_attributes_count: 0,
        events: SpanEvents::default(),
        links: SpanLinks::default(),
        status: if *outcome == Outcome::Error { Status::error("") } else { Status::Unset },
        instrumentation_scope: scope.build(),
    })
}

fn attributes(report: &RequestReport, outcome: Outcome) -> Vec<KeyValue> {
    let text = |key: &'static str, value: &str| KeyValue::new(key, value.to_owned());
    let info = report.info;
    let mut attributes = vec![
        text("larder.face", info.front_end.as_str()),
        text("larder.class", info.class.as_str()),
        text("larder.outcome", outcome.as_str()),
        KeyValue::new("larder.bytes", i64::try_from(report.bytes).unwrap_or(i64::MAX)),
    ];
    attributes.extend((!report.path.is_empty()).then(|| text("larder.path", &report.path)));
    attributes.extend(report.peer.as_deref().map(|peer| text("larder.peer", peer)));
    attributes.extend(info.requester.map(|requester| match requester {
        Requester::Address(address) => text("client.address", &address.to_string()),
        Requester::Process(id) => KeyValue::new("larder.client_pid", i64::from(id)),
    }));
    for phase in Phase::ALL.into_iter().filter(|phase| !report.time_in(*phase).is_zero()) {
        let millis = report.time_in(phase).as_secs_f64() * 1e3;
        attributes.push(KeyValue::new(format!("larder.{}_ms", phase.as_str()), millis));
    }
    attributes
}

fn wait_span(parent: &SpanData, wait: &WaitInterval, random: &Random) -> SpanData {
    let started = parent.start_time + wait.offset;
    SpanData {
        span_context: context(parent.span_context.trace_id(), random.next().max(1)),
        parent_span_id: parent.span_context.span_id(),
        parent_span_is_remote: false,
        span_kind: SpanKind::Internal,
        name: wait.wait.phase().as_str().into(),
        start_time: started,
        end_time: started + wait.duration,
        attributes: vec![KeyValue::new("larder.wait", wait.wait.as_str())],
        dropped_attributes_count: 0,
        events: SpanEvents::default(),
        links: SpanLinks::default(),
        status: Status::Unset,
        instrumentation_scope: parent.instrumentation_scope.clone(),
    }
}

fn context(trace_id: TraceId, span_id: u64) -> SpanContext {
    SpanContext::new(trace_id, span_id.into(), TraceFlags::SAMPLED, false, TraceState::NONE)
}
