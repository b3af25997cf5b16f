// SPDX-License-Identifier: Apache-2.0
//! Encodes finished requests as OTLP: a server span for each request, and a child span for each of
//! its waits. The messages have the field numbers of `opentelemetry/proto`, version 1, and only the
//! fields that Larder uses.

use std::{collections::BTreeMap, time::Duration};

use larder_core::{
    Random,
    request::{Outcome, Phase, RequestReport, Requester, WaitInterval},
};
use prost::{Message, Oneof};

const KIND_INTERNAL: i32 = 1;
const KIND_SERVER: i32 = 2;
const STATUS_ERROR: i32 = 2;

/// A traced request that has ended.
pub(crate) struct FinishedRequest {
    pub(crate) report: RequestReport,
    pub(crate) outcome: Outcome,
    /// The time of its arrival, since the Unix epoch.
    pub(crate) started: Duration,
}

/// Returns the body of an export request.
pub(crate) fn encode(
    resource: &BTreeMap<String, String>,
    requests: &[FinishedRequest],
    random: &Random,
) -> Vec<u8> {
    let attributes = resource.iter().map(|(key, value)| text(key, value)).collect();
    let scope = Scope { name: "larder".to_owned(), version: env!("CARGO_PKG_VERSION").to_owned() };
    let mut spans = Vec::new();
    for request in requests {
        let Some(span) = request_span(request) else { continue };
        let waits = request.report.intervals.iter();
        spans.extend(waits.map(|wait| wait_span(request, &span, wait, random)));
        spans.push(span);
    }
    let scope_spans = vec![ScopeSpans { scope: Some(scope), spans }];
    let resource = Some(Resource { attributes });
    ExportRequest { resource_spans: vec![ResourceSpans { resource, scope_spans }] }.encode_to_vec()
}

fn request_span(FinishedRequest { report, outcome, started }: &FinishedRequest) -> Option<Span> {
    let trace = report.trace?;
    let info = report.info;
    let mut attributes = vec![
        text("larder.face", info.front_end.as_str()),
        text("larder.class", info.class.as_str()),
        text("larder.outcome", outcome.as_str()),
        attribute("larder.bytes", Value::Integer(report.bytes.try_into().unwrap_or(i64::MAX))),
    ];
    attributes.extend((!report.path.is_empty()).then(|| text("larder.path", &report.path)));
    attributes.extend(report.peer.as_deref().map(|peer| text("larder.peer", peer)));
    attributes.extend(info.requester.map(|requester| match requester {
        Requester::Address(address) => text("client.address", &address.to_string()),
        Requester::Process(id) => attribute("larder.client_pid", Value::Integer(id.into())),
    }));
    for phase in Phase::ALL.into_iter().filter(|phase| !report.time_in(*phase).is_zero()) {
        let millis = Value::Double(report.time_in(phase).as_secs_f64() * 1e3);
        attributes.push(attribute(&format!("larder.{}_ms", phase.as_str()), millis));
    }
    Some(Span {
        trace_id: trace.context.trace_id.to_be_bytes().into(),
        span_id: trace.context.span_id.to_be_bytes().into(),
        parent_span_id: trace.parent_id.map(|id| id.to_be_bytes().into()).unwrap_or_default(),
        name: format!("{} {}", info.front_end.as_str(), info.operation),
        kind: KIND_SERVER,
        start_time_unix_nano: nanos(*started),
        end_time_unix_nano: nanos(*started + report.elapsed),
        attributes,
        status: (*outcome == Outcome::Error).then_some(Status { code: STATUS_ERROR }),
    })
}

fn wait_span(
    request: &FinishedRequest,
    parent: &Span,
    wait: &WaitInterval,
    random: &Random,
) -> Span {
    let started = request.started + wait.offset;
    Span {
        trace_id: parent.trace_id.clone(),
        span_id: random.next().max(1).to_be_bytes().into(),
        parent_span_id: parent.span_id.clone(),
        name: wait.wait.phase().as_str().to_owned(),
        kind: KIND_INTERNAL,
        start_time_unix_nano: nanos(started),
        end_time_unix_nano: nanos(started + wait.duration),
        attributes: vec![text("larder.wait", wait.wait.as_str())],
        status: None,
    }
}

fn nanos(time: Duration) -> u64 {
    u64::try_from(time.as_nanos()).unwrap_or(u64::MAX)
}

fn text(key: &str, value: &str) -> KeyValue {
    attribute(key, Value::Text(value.to_owned()))
}

fn attribute(key: &str, value: Value) -> KeyValue {
    KeyValue { key: key.to_owned(), value: Some(AnyValue { value: Some(value) }) }
}

#[derive(Message)]
struct ExportRequest {
    #[prost(message, repeated, tag = "1")]
    resource_spans: Vec<ResourceSpans>,
}

#[derive(Message)]
struct ResourceSpans {
    #[prost(message, optional, tag = "1")]
    resource: Option<Resource>,
    #[prost(message, repeated, tag = "2")]
    scope_spans: Vec<ScopeSpans>,
}

#[derive(Message)]
struct Resource {
    #[prost(message, repeated, tag = "1")]
    attributes: Vec<KeyValue>,
}

#[derive(Message)]
struct ScopeSpans {
    #[prost(message, optional, tag = "1")]
    scope: Option<Scope>,
    #[prost(message, repeated, tag = "2")]
    spans: Vec<Span>,
}

#[derive(Message)]
struct Scope {
    #[prost(string, tag = "1")]
    name: String,
    #[prost(string, tag = "2")]
    version: String,
}

#[derive(Message)]
struct Span {
    #[prost(bytes = "vec", tag = "1")]
    trace_id: Vec<u8>,
    #[prost(bytes = "vec", tag = "2")]
    span_id: Vec<u8>,
    #[prost(bytes = "vec", tag = "4")]
    parent_span_id: Vec<u8>,
    #[prost(string, tag = "5")]
    name: String,
    #[prost(int32, tag = "6")]
    kind: i32,
    #[prost(fixed64, tag = "7")]
    start_time_unix_nano: u64,
    #[prost(fixed64, tag = "8")]
    end_time_unix_nano: u64,
    #[prost(message, repeated, tag = "9")]
    attributes: Vec<KeyValue>,
    #[prost(message, optional, tag = "15")]
    status: Option<Status>,
}

#[derive(Message)]
struct Status {
    #[prost(int32, tag = "3")]
    code: i32,
}

#[derive(Message)]
struct KeyValue {
    #[prost(string, tag = "1")]
    key: String,
    #[prost(message, optional, tag = "2")]
    value: Option<AnyValue>,
}

#[derive(Message)]
struct AnyValue {
    #[prost(oneof = "Value", tags = "1, 3, 4")]
    value: Option<Value>,
}

#[derive(Oneof)]
enum Value {
    #[prost(string, tag = "1")]
    Text(String),
    #[prost(int64, tag = "3")]
    Integer(i64),
    #[prost(double, tag = "4")]
    Double(f64),
}
