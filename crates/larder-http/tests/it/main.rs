// SPDX-License-Identifier: Apache-2.0
//! Integration tests of the HTTP front end, over real sockets and with a mock worker that serves
//! one in-memory file.

mod control;
#[path = "../../../larder-client/tests/it/null_worker.rs"]
mod null_worker;
mod public;
mod worker;

use std::{
    path::{Path, PathBuf},
    sync::Arc,
};

use http_body_util::{BodyExt, Full};
use hyper::body::Bytes;
use hyper_util::rt::TokioIo;
use larder_client::{Filesystem, FilesystemParts, MountRecord};
use larder_control::FrontEndAddress;
use larder_core::{Clock, MemoryBudget, Metrics, MountName};
use larder_http::{HttpContext, Readiness};
use larder_jobs::{Jobs, StoreContext};
use larder_protocol::wire::service::Services;
use larder_staging::StagingBacklog;
use tokio::net::{TcpStream, UnixStream};
use worker::MockWorker;

fn test_context(readiness: &Readiness, directory: &Path) -> HttpContext {
    let record = MountRecord {
        name: MountName::new("lake").expect("valid name"),
        uri: "s3://lake".into(),
        endpoint: None,
        freshness: Default::default(),
        bucket: None,
        is_freshness_chosen: false,
        kind: larder_core::StoreKind::Objects,
        store_decides: None,
        is_shared: false,
        is_writable: false,
        stale_if_error: None,
        is_requester_paid: false,
        prices: None,
    };
    let worker = Arc::new(MockWorker(record.clone()));
    let filesystem = Filesystem::new(FilesystemParts {
        mounts: vec![record],
        worker: Services { admin: Arc::clone(&worker) as _, ..null_worker::services(&worker) },
        rights: Arc::default(),
        budget: MemoryBudget::new(8 << 20),
        clock: Clock::system(),
        metrics: Arc::new(Metrics::new()),
    });
    let control =
        FrontEndAddress { face: "control".into(), address: "/x/larder.sock".into(), root: None };
    let s3 =
        FrontEndAddress { face: "s3".into(), address: "http://127.0.0.1:9710".into(), root: None };
    let waiting = Arc::new(StagingBacklog::new("/x/staging".into(), "/x/uploads".into()));
    let clock = Clock::system();
    let metrics = Arc::new(Metrics::new());
    let jobs = Jobs::open(larder_jobs::JobsConfig {
        id: Default::default(),
        directory: directory.join("jobs"),
        filesystem: Arc::clone(&filesystem),
        seams: StoreContext::new(clock, metrics, MemoryBudget::new(8 << 20)),
    });
    let jobs = jobs.expect("empty job store opens");
    let readiness = readiness.clone();
    let front_ends = vec![s3, control];
    let key_store = larder_client::rights::ReplicatedKeyStore::open(
        directory.join("register"),
        String::new(),
        &larder_replication::Replicator::new(Clock::system(), larder_core::Random::new()),
    );
    HttpContext {
        admin: larder_http::AdminSlot::default(),
        snapshots: None,
        feeds: larder_notifications::Feeds::new(Arc::clone(&filesystem), Vec::new()),
        observer: larder_overview::StatsRecorder::new(&filesystem, directory.join("history")),
        key_store: key_store.expect("empty key store opens"),
        filesystem,
        waiting,
        jobs,
        readiness,
        front_ends,
        version: "1.2.3",
    }
}

/// The server address that a request is sent to.
enum Endpoint {
    Tcp(std::net::SocketAddr),
    Unix(PathBuf),
}

/// A response: status code, headers, and the body or the error that interrupted it.
struct Reply {
    code: u16,
    headers: http::HeaderMap,
    body: Result<Bytes, hyper::Error>,
}

impl Reply {
    fn text(&self) -> String {
        String::from_utf8(self.body.as_ref().expect("complete body").to_vec()).expect("text")
    }

    fn json(&self) -> serde_json::Value {
        serde_json::from_str(&self.text()).expect("JSON")
    }
}

async fn send(peer: &Endpoint, method: &str, uri: &str, body: &'static str) -> Reply {
    match peer {
        Endpoint::Tcp(address) => {
            let stream = TcpStream::connect(address).await.expect("connected");
            send_on(TokioIo::new(stream), method, uri, body).await
        }
        Endpoint::Unix(path) => {
            let stream = UnixStream::connect(path).await.expect("connected");
            send_on(TokioIo::new(stream), method, uri, body).await
        }
    }
}

async fn send_on(
    io: impl hyper::rt::Read + hyper::rt::Write + Unpin + Send + 'static,
    method: &str,
    uri: &str,
    body: &'static str,
) -> Reply {
    let (mut sender, connection) =
        hyper::client::conn::http1::handshake(io).await.expect("connected");
    tokio::spawn(connection);
    let request = http::Request::builder()
        .method(method)
        .uri(uri)
        .header("host", "x")
        .header("content-type", "application/json")
        .body(Full::new(Bytes::from_static(body.as_bytes())))
        .expect("valid request");
    let response = sender.send_request(request).await.expect("a response");
    let (head, body) = response.into_parts();
    let body = body.collect().await.map(|whole| whole.to_bytes());
    Reply { code: head.status.as_u16(), headers: head.headers, body }
}
