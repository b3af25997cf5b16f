// SPDX-License-Identifier: Apache-2.0
//! Times requests, and checks what reaches the log and a collector on the loopback interface.

use std::{
    convert::Infallible,
    io,
    sync::{
        Arc,
        mpsc::{Receiver, Sender, channel},
    },
    time::Duration,
};

use bytes::Bytes;
use http::{HeaderMap, Request, Response, request::Parts};
use http_body_util::{BodyExt, BodyStream, Full, StreamBody};
use hyper::{
    body::Incoming,
    server::conn::{http1, http2},
    service::service_fn,
};
use hyper_util::rt::{TokioExecutor, TokioIo};
use larder_core::{
    Clock, UnixMillis,
    request::{
        Ending, FrontEnd, RequestClass, RequestInfo, RequestTimer, RequestTracker, TraceContext,
        Wait, WaitGuard, note_path, wait,
    },
};
use serde_json::Value;
use tokio::{net::TcpListener, sync::mpsc, task::yield_now, time::timeout};
use tracing::subscriber::DefaultGuard;

use crate::{environment::TraceSettings, exporter::ExportTask, slow_log};

/// Bounds a wait that ends at once unless the test fails.
const PATIENCE: Duration = Duration::from_secs(60);
/// The length of what precedes a gRPC message: a compression flag and its length.
const GRPC_PREFIX: usize = 5;
const PARENT: TraceContext = TraceContext {
    trace_id: u128::from_be_bytes(*b"id of the trace!"),
    span_id: u64::from_be_bytes(*b"a parent"),
    is_sampled: true,
};

/// Starts a read of `/lake/KEY` that waits for the store.
fn start_read(tracker: &Arc<RequestTracker>, key: &str) -> WaitingRead {
    let front_end = FrontEnd::S3;
    let class = RequestClass::Read;
    let info = RequestInfo { front_end, class, operation: "GetObject", requester: None };
    let mut timer = RequestTimer::start(tracker, info, || Some(PARENT));
    timer.activity();
    let waiting = timer.enter(|| {
        note_path("lake", &[key]);
        wait(Wait::Store)
    });
    WaitingRead { timer, waiting }
}

/// A read that waits for the store.
struct WaitingRead {
    waiting: WaitGuard,
    timer: RequestTimer,
}

fn finish(WaitingRead { timer, waiting }: WaitingRead) {
    drop(waiting);
    timer.finish(Ending::Failed);
}

/// Lets other tasks run, and advances the clock, until `poll` returns something.
async fn until<T>(clock: &Clock, mut poll: impl FnMut() -> Option<T>) -> T {
    let waiting = async {
        loop {
            yield_now().await;
            if let Some(found) = poll() {
                return found;
            }
            clock.advance(Duration::from_secs(1));
        }
    };
    timeout(PATIENCE, waiting).await.unwrap()
}

#[derive(Clone)]
struct LogLines(Sender<Value>);

impl io::Write for LogLines {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        let _ = self.0.send(serde_json::from_slice(line)?);
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Captures this thread's slow-request log, selected by the target that users' filters name.
fn capture_log() -> (DefaultGuard, Receiver<Value>) {
    let (sender, lines) = channel();
    let subscriber = tracing_subscriber::fmt().json().flatten_event(true);
    let subscriber = subscriber.with_env_filter("larder::telemetry::slow_log=warn");
    let subscriber = subscriber.with_writer(move || LogLines(sender.clone()));
    (tracing::subscriber::set_default(subscriber.finish()), lines)
}

#[tokio::test]
async fn a_slow_request_is_logged_whenever_its_age_has_doubled_and_at_its_end() {
    let (_guard, lines) = capture_log();
    let clock = Clock::manual(UnixMillis(0));
    let tracker = Arc::<RequestTracker>::default();
    let _task = slow_log::spawn(&tracker, &clock);
    tracker.set_slow_threshold(Duration::from_secs(3_600));
    finish(start_read(&tracker, "fast"));
    tracker.set_slow_threshold(Duration::from_millis(1));
    let read = start_read(&tracker, "slow");
    let mut age = 0;
    for _ in 0..3 {
        let line = until(&clock, || lines.try_recv().ok()).await;
        let fields = ["message", "path", "waiting_on"].map(|name| &line[name]);
        assert_eq!(fields, ["slow request is still waiting", "/lake/slow", "store"]);
        assert!(line["elapsed_ms"].as_u64().unwrap() >= 2 * age, "{line} after {age} ms");
        age = line["elapsed_ms"].as_u64().unwrap();
    }
    finish(read);
    let line = lines.try_iter().last().unwrap();
    let fields = ["message", "face", "operation", "outcome"].map(|name| &line[name]);
    assert_eq!(fields, ["slow request", "s3", "GetObject", "error"]);
}

/// A collector that answers every export alike.
struct MockCollector {
    settings: TraceSettings,
    exports: mpsc::UnboundedReceiver<(Parts, Bytes)>,
}

impl MockCollector {
    /// `status` is an HTTP status, or a gRPC status if it is below 100.
    async fn start(protocol: &'static str, status: u16) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let endpoint = format!("http://{}", listener.local_addr().unwrap());
        let (sender, exports) = mpsc::unbounded_channel();
        let service = service_fn(move |request: Request<Incoming>| {
            let sender = sender.clone();
            async move {
                let (head, body) = request.into_parts();
                let _ = sender.send((head, body.collect().await.unwrap().to_bytes()));
                let trailer = ("grpc-status".try_into().unwrap(), status.into());
                let trailers = (status < 100).then(|| Ok(HeaderMap::from_iter([trailer])));
                let reply = if status < 100 { vec![0; GRPC_PREFIX] } else { Vec::new() };
                let body =
                    Full::new(Bytes::from(reply)).with_trailers(std::future::ready(trailers));
                // Without a known length, hyper does not end the stream before the trailers.
                let body = StreamBody::new(BodyStream::new(body));
                let response = Response::builder().status(if status < 100 { 200 } else { status });
                Ok::<_, Infallible>(response.body(body).unwrap())
            }
        });
        tokio::spawn(async move {
            loop {
                let io = TokioIo::new(listener.accept().await.unwrap().0);
                let service = service.clone();
                let _ = match protocol {
                    "grpc" => {
                        http2::Builder::new(TokioExecutor::new())
                            .serve_connection(io, service)
                            .await
                    }
                    _ => http1::Builder::new().serve_connection(io, service).await,
                };
            }
        });
        let variable = |name: &str| match name {
            "OTEL_EXPORTER_OTLP_ENDPOINT" => Some(endpoint.clone()),
            "OTEL_EXPORTER_OTLP_PROTOCOL" => Some(protocol.to_owned()),
            "OTEL_EXPORTER_OTLP_HEADERS" => Some("x-token=se%2541cret".to_owned()),
            "OTEL_EXPORTER_OTLP_TIMEOUT" => Some(PATIENCE.as_millis().to_string()),
            "OTEL_BSP_MAX_EXPORT_BATCH_SIZE" => Some("2".to_owned()),
            "OTEL_BSP_MAX_QUEUE_SIZE" => Some("3".to_owned()),
            _ => None,
        };
        Self { settings: TraceSettings::read(&variable, "node-1").0.unwrap(), exports }
    }
}

/// Returns the fields with the number `tag` in a protobuf message.
fn fields(mut message: &[u8], tag: u64) -> Vec<&[u8]> {
    let varint = |rest: &mut &[u8]| prost::encoding::decode_varint(rest).unwrap();
    let mut found = Vec::new();
    while !message.is_empty() {
        let key = varint(&mut message);
        let length = match key & 7 {
            0 => message.iter().position(|byte| *byte < 0x80).unwrap() + 1,
            1 => 8,
            5 => 4,
            _ => varint(&mut message) as usize,
        };
        let value = message.split_off(..length).unwrap();
        found.extend((key >> 3 == tag).then_some(value));
    }
    found
}

/// Returns the fields at a path of numbers.
fn nested<'a>(message: &'a [u8], tags: &[u64]) -> Vec<&'a [u8]> {
    let descend =
        |all: Vec<&'a [u8]>, tag: &u64| all.into_iter().flat_map(|it| fields(it, *tag)).collect();
    tags.iter().fold(vec![message], descend)
}

/// Returns the text attributes of an export's spans that are paths.
fn paths(export: &[u8]) -> Vec<&str> {
    let values = nested(export, &[1, 2, 2, 9, 2, 1]).into_iter();
    values.map(|it| str::from_utf8(it).unwrap()).filter(|it| it.starts_with('/')).collect()
}

#[tokio::test]
async fn a_full_batch_is_exported_over_http_and_grpc() {
    let grpc_method = "/opentelemetry.proto.collector.trace.v1.TraceService/Export";
    for (protocol, status, path, content_type) in [
        ("http/protobuf", 200, "/v1/traces", "application/x-protobuf"),
        ("grpc", 0, grpc_method, "application/grpc"),
    ] {
        let MockCollector { settings, mut exports } = MockCollector::start(protocol, status).await;
        let tracker = Arc::<RequestTracker>::default();
        let clock = Clock::manual(UnixMillis(0));
        let _task = ExportTask::spawn(&tracker, settings, &clock).unwrap();
        ["a", "b"].into_iter().for_each(|key| finish(start_read(&tracker, key)));
        let (head, mut body) = timeout(PATIENCE, exports.recv()).await.unwrap().unwrap();
        assert_eq!((head.method.as_str(), head.uri.path()), ("POST", path));
        assert_eq!(
            ["content-type", "x-token"].map(|it| &head.headers[it]),
            [content_type, "se%41cret"]
        );
        if protocol == "grpc" {
            body = body.slice(GRPC_PREFIX..);
        }
        assert!(nested(&body, &[1, 1, 1, 2, 1]).contains(&&b"node-1"[..]));
        assert_eq!(paths(&body), ["/lake/a", "/lake/b"]);
        let [store, request, _, _] = nested(&body, &[1, 2, 2])[..] else { panic!("not 4 spans") };
        let [trace, parent, name] = [1, 4, 5].map(|tag| fields(request, tag).concat());
        assert_eq!(
            [&trace[..], &parent, &name],
            [&b"id of the trace!"[..], b"a parent", b"s3 GetObject"]
        );
        assert_eq!(nested(request, &[15, 3]), [[2]], "the status is an error");
        assert_eq!(
            (fields(store, 5).concat(), fields(store, 4)),
            ("store".into(), fields(request, 2))
        );
    }
}

#[tokio::test]
async fn a_full_queue_drops_traces_and_a_partial_batch_leaves_after_the_delay() {
    let MockCollector { settings, mut exports } = MockCollector::start("grpc", 0).await;
    let tracker = Arc::<RequestTracker>::default();
    let clock = Clock::manual(UnixMillis(0));
    let _task = ExportTask::spawn(&tracker, settings, &clock).unwrap();
    ["a", "b", "c", "dropped"].into_iter().for_each(|key| finish(start_read(&tracker, key)));
    for expected in [&["/lake/a", "/lake/b"][..], &["/lake/c"]] {
        let (_, body) = until(&clock, || exports.try_recv().ok()).await;
        assert_eq!(paths(&body[GRPC_PREFIX..]), expected);
    }
}

#[tokio::test]
async fn a_batch_is_retried_three_times_and_only_after_a_transient_failure() {
    for (status, attempts) in [(503, 4), (400, 1)] {
        let MockCollector { settings, mut exports } =
            MockCollector::start("http/protobuf", status).await;
        let tracker = Arc::<RequestTracker>::default();
        let clock = Clock::manual(UnixMillis(0));
        let _task = ExportTask::spawn(&tracker, settings, &clock).unwrap();
        ["a", "b", "c"].into_iter().for_each(|key| finish(start_read(&tracker, key)));
        for attempt in 0..=attempts {
            let (_, body) = until(&clock, || exports.try_recv().ok()).await;
            assert_eq!(paths(&body)[0], if attempt < attempts { "/lake/a" } else { "/lake/c" });
        }
    }
}
