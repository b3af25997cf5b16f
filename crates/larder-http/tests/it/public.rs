// SPDX-License-Identifier: Apache-2.0
//! Tests of the unauthenticated routes of the public listener.

use std::time::Duration;

use larder_http::{PublicFrontEnd, Readiness};
use tokio::{net::TcpStream, sync::oneshot};

use crate::{Endpoint, send, test_context};

struct TestServer {
    peer: Endpoint,
    readiness: Readiness,
    stop: oneshot::Sender<()>,
    task: tokio::task::JoinHandle<()>,
}

async fn start() -> TestServer {
    let readiness = Readiness::default();
    let listener = std::net::TcpListener::bind("127.0.0.1:0").expect("a free port");
    let front_end = PublicFrontEnd::with_listener(listener).expect("a usable socket");
    let peer = Endpoint::Tcp(front_end.address());
    let (stop, stopped) = oneshot::channel();
    let run = front_end.run(test_context(&readiness, "/nonexistent".as_ref()), async {
        // Keep serving if the test just drops the sender.
        if stopped.await.is_err() {
            std::future::pending::<()>().await;
        }
    });
    TestServer { peer, readiness, stop, task: tokio::spawn(run) }
}

#[tokio::test]
async fn ready_until_the_process_stops() {
    let running = start().await;
    assert_eq!(send(&running.peer, "GET", "/healthz", "").await.code, 200);
    assert_eq!(send(&running.peer, "GET", "/readyz", "").await.code, 200);
    running.readiness.set_stopping();
    let reply = send(&running.peer, "GET", "/readyz", "").await;
    assert_eq!((reply.code, reply.text().as_str()), (503, "stopping\n"));
    let metrics = send(&running.peer, "GET", "/metrics", "").await.text();
    assert!(metrics.contains("larder_health_problems{check=\"server\",severity=\"error\"} 1"));
    running.stop.send(()).expect("running");
    running.task.await.expect("clean shutdown");
}

#[tokio::test]
async fn metrics_are_open_metrics_text_with_fresh_gauges() {
    let running = start().await;
    send(&running.peer, "GET", "/healthz", "").await;
    let reply = send(&running.peer, "GET", "/metrics", "").await;
    assert!(reply.headers["content-type"].to_str().expect("text").contains("openmetrics"));
    let text = reply.text();
    for line in [
        "larder_pages_resident_bytes 10",
        "larder_memory_used_bytes 4096",
        "larder_build_info{version=\"1.2.3\"} 1",
        "larder_face_requests_total{face=\"http\",operation=\"healthz\",code=\"ok\"} 1",
    ] {
        assert!(text.lines().any(|found| found == line), "{line} is missing in\n{text}");
    }
    assert!(text.ends_with("# EOF\n"));
}

#[tokio::test]
async fn status_reveals_no_file_names_or_secrets() {
    let running = start().await;
    let status = send(&running.peer, "GET", "/api/v1/status", "").await.json();
    assert_eq!(status["version"], "1.2.3");
    assert_eq!(status["mounts"][0]["name"], "lake");
    assert_eq!(status["workers"][0]["resident_bytes"], 10);
    assert_eq!(status["ready"], true);
    let text = status.to_string();
    assert!(!text.contains("secret") && !text.contains("larder.sock"), "{text}");
    assert_eq!(status["workers"][0]["disks"][0]["state"], "faulty", "the disk state is public");
    for uri in ["/v1/cat?path=/lake/a%20b", "/v1/stat?path=/lake/a%20b", "/v1/overview", "/v1/load"]
    {
        let reply = send(&running.peer, "GET", uri, "").await;
        assert_eq!(reply.code, 404, "{uri}");
        assert_eq!(reply.json()["kind"], "NotFound");
    }
    assert_eq!(send(&running.peer, "POST", "/metrics", "").await.code, 405);
}

#[tokio::test]
async fn idle_clients_do_not_block_others() {
    let running = start().await;
    let Endpoint::Tcp(address) = running.peer else { unreachable!("started on TCP") };
    let mut silent = Vec::new();
    for _ in 0..300 {
        silent.push(TcpStream::connect(address).await.expect("connected"));
    }
    let healthy = send(&running.peer, "GET", "/healthz", "");
    let reply = tokio::time::timeout(Duration::from_secs(5), healthy).await;
    assert_eq!(reply.expect("a prompt response").code, 200);
    running.stop.send(()).expect("running");
    running.task.await.expect("clean shutdown");
}
