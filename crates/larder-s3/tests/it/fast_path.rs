// SPDX-License-Identifier: Apache-2.0
//! The fast path and the hyper path must be indistinguishable to clients, even on one connection.

use std::{collections::HashMap, sync::atomic::Ordering, time::Duration};

use larder_core::{Attributes, ErrorKind};
use larder_s3::Settings;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use crate::{
    client::{Connection, Request, Response},
    worker::{Object, TestServer},
};

/// A timeout that only a hang can exceed.
const TIMEOUT: Duration = Duration::from_secs(20);

async fn with_timeout<T>(wait: impl Future<Output = T>) -> T {
    tokio::time::timeout(TIMEOUT, wait).await.expect("timed out")
}

async fn until_waiting(server: &TestServer, count: u64) {
    let clock = server.filesystem.clock();
    with_timeout(async {
        while server.worker.waiting.load(Ordering::SeqCst) != count {
            clock.sleep(Duration::from_millis(2)).await;
        }
    })
    .await;
}

/// Starts a server with test objects, including one with many attributes.
async fn start_server() -> TestServer {
    let server = TestServer::new().await;
    let text = |text: &str| Some(text.to_owned());
    let attributes = Attributes {
        content_type: text("text/plain; charset=utf-8"),
        content_encoding: text("gzip"),
        cache_control: text("no-cache"),
        expires: text("whenever"),
        storage_class: text("STANDARD_IA"),
        version_id: text("v1"),
        user: [("colour", "blue"), ("Shape", "größe"), ("bad", "a\r\nb: c"), ("b ad", "x")]
            .map(|(name, value)| (name.to_owned(), value.to_owned()))
            .to_vec(),
        ..Attributes::default()
    };
    let bytes = vec![7; 200_000].into();
    let etag = "abc".to_owned();
    server.worker.insert("rich", Object { bytes, etag, attributes, parts: Vec::new() });
    server.worker.put("k", "content");
    server.worker.put("empty", "");
    server
}

/// Strips the request id and the date, so that replies to the same request can be compared.
fn normalize(mut reply: Response) -> (u16, HashMap<String, String>, Vec<u8>) {
    let id = reply.headers.remove("x-amz-request-id").expect("each reply has an id");
    assert!(reply.headers.remove("date").is_some(), "each reply has a date");
    let text = String::from_utf8(reply.body.clone());
    let body = text.map_or(reply.body, |text| text.replace(&id, "ID").into_bytes());
    (reply.status, reply.headers, body)
}

#[tokio::test]
async fn fast_and_slow_path_replies_are_identical() {
    let server = start_server().await;
    let ranges =
        ["", "bytes=0-0", "bytes=5-", "bytes=-3", "bytes=200000-", "bytes=5-2", "lines=1-2"];
    for key in ["rich", "k", "empty", "missing"] {
        for range in ranges {
            let mut request = Request::object(key);
            if !range.is_empty() {
                request = request.with("range", range);
            }
            let fast = request.clone().send(server.address).await;
            let conditional = request.with("if-none-match", "\"other\"").send(server.address).await;
            assert_eq!(normalize(fast), normalize(conditional), "{key} {range}");
        }
    }
    let rich = Request::object("rich").send(server.address).await;
    assert_eq!(rich.header("x-amz-meta-shape"), "größe");
    assert_eq!((rich.header("x-amz-missing-meta"), rich.header("b")), ("2", ""));
    for kind in [ErrorKind::Denied, ErrorKind::Exhausted, ErrorKind::Internal] {
        server.worker.fail(kind, None);
        let fast = Request::object("k").send(server.address).await;
        let request = Request::object("k").with("if-none-match", "\"other\"");
        assert_eq!(normalize(fast), normalize(request.send(server.address).await), "{kind:?}");
    }
}

/// Returns one request of each kind, with its expected status.
fn mixed_requests(server: &TestServer) -> Vec<(Request, u16)> {
    let signed = |request: Request| request.sign(server.address, &Default::default());
    vec![
        (signed(Request::object("k")), 200),
        (signed(Request::head("/lake/k")), 200),
        (signed(Request::object("rich").with("range", "bytes=1-100000")), 206),
        (signed(Request::get("/lake").query("list-type", "2")), 200),
        (signed(Request::object("missing")), 404),
        (signed(Request::object("k").with("if-none-match", "\"etag-k-7\"")), 304),
        (signed(Request::object("rich").query("x-id", "GetObject")), 200),
        (signed(Request::object("k")).with("content-length", "0"), 200),
        (signed(Request::head("/lake/k")).with("content-length", "0"), 200),
        (Request::object("k"), 403),
        (Request::object("k").presign(server.address, &Default::default(), "60"), 200),
        (signed(Request::new("DELETE", "/lake/k")), 403),
        (signed(Request::object("empty")), 200),
    ]
}

#[tokio::test]
async fn mixed_requests_share_one_connection() {
    let server = start_server().await;
    let mut connection = Connection::open(server.address).await;
    for round in 0..3 {
        for (request, status) in mixed_requests(&server) {
            let reply = with_timeout(connection.exchange(&request)).await;
            assert_eq!(reply.status, status, "{} {}, round {round}", request.method, request.path);
            assert_eq!((reply.is_truncated, reply.header("connection")), (false, ""));
        }
    }
    assert_eq!(
        (server.request_count("GetObject", "ok"), server.request_count("HeadObject", "ok")),
        (21, 6)
    );
}

#[tokio::test]
async fn mixed_requests_can_be_pipelined() {
    let server = start_server().await;
    let mut connection = Connection::open(server.address).await;
    let requests = mixed_requests(&server);
    let wire: Vec<u8> = requests.iter().flat_map(|(request, _)| request.to_wire("x")).collect();
    connection.stream.get_mut().write_all(&wire).await.unwrap();
    for (request, status) in requests {
        let reply = with_timeout(connection.receive(request.method)).await.expect("a reply");
        assert_eq!(reply.status, status, "{} {}", request.method, request.path);
        assert_eq!(reply.header("connection"), "", "{} {}", request.method, request.path);
    }
}

/// Pipelines all requests, reads replies until the connection closes, and returns their statuses.
async fn statuses(server: &TestServer, requests: &[(Request, u16)]) -> Vec<u16> {
    let mut connection = Connection::open(server.address).await;
    let wire: Vec<u8> = requests.iter().flat_map(|(request, _)| request.to_wire("x")).collect();
    connection.stream.get_mut().write_all(&wire).await.unwrap();
    let mut statuses = Vec::new();
    for (request, _) in requests {
        let Some(reply) = with_timeout(connection.receive(request.method)).await else { break };
        statuses.push(reply.status);
    }
    assert!(
        with_timeout(connection.receive("GET")).await.is_none(),
        "the connection should be closed"
    );
    statuses
}

#[tokio::test]
async fn body_is_never_parsed_as_requests() {
    let server = start_server().await;
    let get = Request::object("k").sign(server.address, &Default::default());
    let body = get.to_wire("x").repeat(200);
    let put = Request { body, ..Request::new("PUT", "/lake/x") };
    for before in mixed_requests(&server) {
        let expected = before.1;
        let requests = [before, (put.clone(), 403), (get.clone(), 200)];
        assert_eq!(statuses(&server, &requests).await, [expected, 403]);
    }
}

#[tokio::test]
async fn pipelined_connection_close_is_honoured() {
    let server = start_server().await;
    let close = Request::object("k").with("connection", "close");
    let close = (close.sign(server.address, &Default::default()), 200);
    for before in mixed_requests(&server) {
        let expected = before.1;
        let requests = [before.clone(), close.clone(), before];
        assert_eq!(statuses(&server, &requests).await, [expected, 200]);
    }
}

#[tokio::test]
async fn slow_client_with_unread_body_gets_entire_reply() {
    let server = start_server().await;
    let length = 24 << 20;
    server.worker.put("big", vec![1; length]);
    let mut connection = Connection::open(server.address).await;
    let request = Request::object("big").with("transfer-encoding", "chunked");
    let mut wire = request.sign(server.address, &Default::default()).to_wire("x");
    wire.extend(b"5\r\nhello\r\n");
    connection.stream.get_mut().write_all(&wire).await.unwrap();
    server.filesystem.clock().sleep(Duration::from_millis(300)).await;
    let reply = with_timeout(connection.receive("GET")).await.expect("a reply");
    assert_eq!(
        (reply.status, reply.body.len(), reply.header("connection")),
        (200, length, "close")
    );
}

#[tokio::test]
async fn fragmented_head_is_reassembled() {
    let server = start_server().await;
    let mut connection = Connection::open(server.address).await;
    let request = Request::object("k").sign(server.address, &Default::default()).to_wire("x");
    for piece in request.chunks(request.len() / 5) {
        connection.stream.get_mut().write_all(piece).await.unwrap();
        server.filesystem.clock().sleep(Duration::from_millis(5)).await;
    }
    assert_eq!(with_timeout(connection.receive("GET")).await.expect("a reply").text(), "content");
}

#[tokio::test]
async fn incomplete_head_times_out() {
    let settings = Settings { idle_timeout_ms: 200, ..Settings::default() };
    let server = TestServer::with(settings).await;
    let mut connection = Connection::open(server.address).await;
    connection.stream.get_mut().write_all(b"GET /lake/k HT").await.unwrap();
    let mut rest = Vec::new();
    let ended = with_timeout(connection.stream.read_to_end(&mut rest)).await;
    assert_eq!(ended.unwrap_or(0), 0);
}

#[tokio::test]
async fn connection_close_is_honoured() {
    let server = start_server().await;
    let mut connection = Connection::open(server.address).await;
    let request = Request::object("k").with("connection", "close");
    let request = request.sign(server.address, &Default::default());
    assert_eq!(connection.exchange(&request).await.text(), "content");
    assert!(with_timeout(connection.receive("GET")).await.is_none());
}

#[tokio::test]
async fn disconnect_cancels_the_read() {
    let server = start_server().await;
    let gate = server.worker.gate.write().await;
    let mut connection = Connection::open(server.address).await;
    let request = Request::object("k").sign(server.address, &Default::default());
    connection.stream.get_mut().write_all(&request.to_wire("x")).await.unwrap();
    until_waiting(&server, 1).await;
    drop(connection);
    until_waiting(&server, 0).await;
    drop(gate);
    assert_eq!(server.worker.requests.load(Ordering::SeqCst), 0);
}

#[tokio::test]
async fn requests_received_during_a_read_are_served_in_order() {
    let server = start_server().await;
    let gate = server.worker.gate.write().await;
    let mut connection = Connection::open(server.address).await;
    let requests = mixed_requests(&server);
    for (request, _) in &requests {
        connection.stream.get_mut().write_all(&request.to_wire("x")).await.unwrap();
        until_waiting(&server, 1).await;
    }
    drop(gate);
    for (request, status) in requests {
        let reply = with_timeout(connection.receive(request.method)).await.expect("a reply");
        assert_eq!(reply.status, status, "{} {}", request.method, request.path);
    }
}

#[tokio::test]
async fn reply_during_shutdown_has_connection_close() {
    let server = start_server().await;
    let address = server.address;
    let memory = std::sync::Arc::clone(&server.worker);
    let gate = memory.gate.write().await;
    let mut connection = Connection::open(address).await;
    let request = Request::object("k").sign(address, &Default::default());
    connection.stream.get_mut().write_all(&request.to_wire("x")).await.unwrap();
    until_waiting(&server, 1).await;
    let stopping = tokio::spawn(server.stop());
    with_timeout(async { while tokio::net::TcpStream::connect(address).await.is_ok() {} }).await;
    drop(gate);
    let reply = with_timeout(connection.receive("GET")).await.expect("a reply");
    assert_eq!((reply.text().as_str(), reply.header("connection")), ("content", "close"));
    with_timeout(stopping).await.unwrap().unwrap();
}

#[tokio::test]
async fn idle_connections_do_not_delay_shutdown() {
    // A lingering close would take two seconds in every attempt.
    let mut best = Duration::MAX;
    for _ in 0..3 {
        best = best.min(time_shutdown_with_idle_connections().await);
    }
    assert!(best < Duration::from_millis(1900), "{best:?}");
}

/// Measures how long shutdown takes while clients hold idle keep-alive connections.
async fn time_shutdown_with_idle_connections() -> Duration {
    let server = start_server().await;
    let mut idle = Vec::new();
    for _ in 0..4 {
        let mut connection = Connection::open(server.address).await;
        for (request, status) in mixed_requests(&server) {
            assert_eq!(connection.exchange(&request).await.status, status);
        }
        idle.push(connection);
    }
    let clock = server.filesystem.clock().clone();
    let start = clock.elapsed();
    with_timeout(server.stop()).await.unwrap();
    let took = clock.elapsed() - start;
    for mut connection in idle {
        assert!(with_timeout(connection.receive("GET")).await.is_none());
    }
    took
}
