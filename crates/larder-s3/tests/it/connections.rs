// SPDX-License-Identifier: Apache-2.0
//! Connection handling: failures, slow clients, limits and shutdown.

use std::time::Duration;

use larder_s3::Settings;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use crate::{
    client::{Connection, Request},
    worker::TestServer,
};

/// A timeout that only a hang can exceed.
const TIMEOUT: Duration = Duration::from_secs(8);

async fn with_timeout<T>(wait: impl Future<Output = T>) -> T {
    tokio::time::timeout(TIMEOUT, wait).await.expect("timed out")
}

#[tokio::test]
async fn read_failure_mid_body_closes_the_connection() {
    let server = TestServer::new().await;
    server.worker.put("k", vec![1; 1_000_000]);
    server.worker.fail_bodies_after(300_000);
    let reply = with_timeout(Request::object("k").send(server.address)).await;
    assert_eq!((reply.status, reply.header("content-length")), (200, "1000000"));
    assert!(reply.is_truncated && reply.body.len() <= 300_000, "{} bytes", reply.body.len());
}

#[tokio::test]
async fn stalled_client_is_disconnected() {
    let settings = Settings { write_stall_ms: 200, connections_max: 1, ..Settings::default() };
    let server = TestServer::with(settings).await;
    server.worker.put("big", vec![1; 64 << 20]);
    server.worker.put("k", "x");
    let mut stuck = Connection::open(server.address).await;
    let request = Request::object("big").sign(server.address, &Default::default());
    stuck.stream.get_mut().write_all(&request.to_wire("x")).await.unwrap();
    // The limit is one connection, so this reply arrives only after the stalled client is
    // disconnected.
    let reply = with_timeout(Request::object("k").send(server.address)).await;
    assert_eq!(reply.status, 200);
}

#[tokio::test]
async fn slow_client_receives_entire_resident_object() {
    let server = TestServer::new().await;
    let bytes: Vec<u8> = (0..9_000_001_u32).map(|at| (at.wrapping_mul(at) >> 11) as u8).collect();
    server.worker.put_resident("k", bytes.clone());
    let mut connection = Connection::open(server.address).await;
    let mut is_read_again = false;
    for (range, expected) in [
        ("bytes=0-", &bytes[..]),
        ("bytes=0-", &bytes[..]),
        ("bytes=70000-5000000", &bytes[70_000..=5_000_000]),
    ] {
        let request = Request::object("k").with("range", range);
        let request = request.sign(server.address, &Default::default());
        connection.stream.get_mut().write_all(&request.to_wire("x")).await.unwrap();
        let mut reply = Vec::new();
        let mut step = vec![0; 300_000];
        let head = with_timeout(async {
            loop {
                // Read slowly, so that the socket buffer is full most of the time.
                server.filesystem.clock().sleep(Duration::from_millis(2)).await;
                let count = connection.stream.read(&mut step).await.unwrap();
                assert!(count > 0, "the connection closed early");
                reply.extend_from_slice(&step[..count]);
                let held = server.filesystem.budget().used();
                assert!(
                    !is_read_again || held <= 1 << 16,
                    "{held} bytes buffered for a slow client"
                );
                let end = reply.windows(4).position(|end| end == b"\r\n\r\n");
                let begin = end.map(|end| end + 4);
                if let Some(begin) = begin.filter(|begin| reply.len() >= begin + expected.len()) {
                    break begin;
                }
            }
        })
        .await;
        assert!(reply[head..] == *expected, "{range}");
        is_read_again = true;
    }
}

#[tokio::test]
async fn idle_connections_time_out_and_free_capacity() {
    let settings = Settings { idle_timeout_ms: 200, connections_max: 1, ..Settings::default() };
    let server = TestServer::with(settings).await;
    server.worker.put("k", "x");
    let mut idle = Connection::open(server.address).await;
    assert_eq!(idle.exchange(&Request::get("/")).await.status, 403);
    assert_eq!(with_timeout(Request::object("k").send(server.address)).await.status, 200);
    let mut rest = Vec::new();
    assert_eq!(with_timeout(idle.stream.read_to_end(&mut rest)).await.unwrap_or(0), 0);
}

#[tokio::test]
async fn replies_are_not_delayed_by_nagle() {
    let server = TestServer::new().await;
    let sizes = [0, 1, 100, 1_460, 4_096, 65_536, 65_537, 300_000];
    let mut connection = Connection::open(server.address).await;
    for size in sizes {
        server.worker.put("k", vec![1; size]);
        let request = Request::object("k").sign(server.address, &Default::default());
        let mut waits = Vec::new();
        for _ in 0..5 {
            let clock = server.filesystem.clock();
            let start = clock.elapsed();
            assert_eq!(connection.exchange(&request).await.body.len(), size);
            waits.push(clock.elapsed() - start);
        }
        let best = waits.iter().min().unwrap();
        assert!(*best < Duration::from_millis(35), "{size} bytes: {waits:?}");
    }
}

#[tokio::test]
async fn pipelined_requests_are_answered_in_order() {
    let server = TestServer::new().await;
    server.worker.put("a", "first");
    server.worker.put("b", "second");
    let mut connection = Connection::open(server.address).await;
    let mut wire = Vec::new();
    for key in ["a", "b"] {
        let request = Request::object(key).sign(server.address, &Default::default());
        wire.extend(request.to_wire("x"));
    }
    connection.stream.get_mut().write_all(&wire).await.unwrap();
    for expected in ["first", "second"] {
        let reply = with_timeout(connection.receive("GET")).await.expect("a reply");
        assert_eq!(reply.text(), expected);
    }
}

#[tokio::test]
async fn shutdown_lets_replies_finish() {
    let server = TestServer::new().await;
    server.worker.put("big", vec![1; 32 << 20]);
    let address = server.address;
    let mut busy = Connection::open(address).await;
    let request = Request::object("big").sign(address, &Default::default());
    busy.stream.get_mut().write_all(&request.to_wire("x")).await.unwrap();
    // The reply has begun when its first byte is here.
    let mut first = [0; 1];
    assert_eq!(busy.stream.read(&mut first).await.unwrap(), 1);
    let idle = Connection::open(address).await;
    let stopping = tokio::spawn(server.stop());
    let mut rest = Vec::new();
    with_timeout(busy.stream.read_to_end(&mut rest)).await.unwrap();
    assert!(rest.len() > 32 << 20);
    drop((busy, idle));
    with_timeout(stopping).await.unwrap().unwrap();
    assert!(tokio::net::TcpStream::connect(address).await.is_err());
}

#[tokio::test]
async fn only_idle_connections_are_evicted_at_the_limit() {
    let settings = Settings { connections_max: 4, ..Settings::default() };
    let server = TestServer::with(settings).await;
    server.worker.put("k", "x");
    // The `te` header makes hyper take over the second connection from its first request.
    let kinds = [Request::get("/"), Request::get("/").with("te", "trailers")];
    let mut idle = Vec::new();
    for request in &kinds {
        let mut connection = Connection::open(server.address).await;
        assert_eq!(connection.exchange(request).await.status, 403);
        idle.push(connection);
    }
    let gate = server.worker.gate.write().await;
    let mut busy = Vec::new();
    for kind in &kinds {
        let mut request = Request::object("k");
        request.headers.clone_from(&kind.headers);
        let request = request.sign(server.address, &Default::default());
        let mut connection = Connection::open(server.address).await;
        connection.stream.get_mut().write_all(&request.to_wire("x")).await.unwrap();
        busy.push(connection);
    }
    let mut new = Vec::new();
    for _ in &kinds {
        let mut connection = Connection::open(server.address).await;
        assert_eq!(with_timeout(connection.exchange(&Request::get("/"))).await.status, 403);
        new.push(connection);
    }
    for mut connection in idle {
        let mut rest = Vec::new();
        assert_eq!(with_timeout(connection.stream.read_to_end(&mut rest)).await.unwrap_or(0), 0);
    }
    drop(gate);
    for mut connection in busy {
        assert_eq!(with_timeout(connection.receive("GET")).await.expect("a reply").text(), "x");
    }
}
