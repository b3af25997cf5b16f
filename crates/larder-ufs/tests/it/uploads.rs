// SPDX-License-Identifier: Apache-2.0
//! How multipart uploads interact with the store budget.

use std::sync::{
    Arc,
    atomic::{AtomicBool, Ordering},
};

use bytes::Bytes;
use futures::{StreamExt, stream};
use larder_core::{Attributes, metric::MountLabels};
use larder_ufs::{
    NewFile,
    environment::Environment,
    mount::{self, StoreConfig},
};

use crate::{
    hostile::{TAGGED, config, key},
    server::{AfterReply, Reply, Server},
    stores::{lake, store_context},
};

const MIB: u64 = 1 << 20;
/// An object length that needs five parts.
const LENGTH: u64 = 80 * MIB;

/// Simulates a store that accepts multipart uploads.
fn respond(head: &str) -> Reply {
    let line = head.lines().next().unwrap_or_default();
    if line.starts_with("HEAD") {
        let text = format!("HTTP/1.1 200 OK\r\n{TAGGED}Content-Length: {LENGTH}\r\n\r\n");
        Reply::raw(&text, AfterReply::Next)
    } else if line.contains("?uploads") {
        Reply::new("200 OK", "", "<R><UploadId>7</UploadId></R>")
    } else if line.starts_with("POST") {
        Reply::new("200 OK", "", "<CompleteMultipartUploadResult/>")
    } else {
        Reply::new("200 OK", "ETag: \"p\"\r\n", "")
    }
}

fn large_file(attributes: &Attributes) -> NewFile<'_> {
    let chunk = Bytes::from(vec![7; MIB as usize]);
    let body = stream::iter((0..LENGTH / MIB).map(move |_| Ok(chunk.clone()))).boxed();
    NewFile::new(LENGTH, body, attributes)
}

/// Writes a large object and returns the number of throttled requests.
async fn write(config: StoreConfig) -> u64 {
    let context = store_context();
    let metrics = Arc::clone(&context.metrics);
    let opened = mount::open_in(&Environment::default(), &config, &lake(), context);
    let store = opened.expect("a store").foreground();
    let written = store.write(&key("long"), large_file(&Attributes::default())).await;
    assert_eq!(written.expect("written").length, LENGTH);
    metrics.store_throttled.get_or_create(&MountLabels { mount: "lake".into() }).get()
}

fn long_timeout_config(server: &Server) -> StoreConfig {
    let mut config = config(server);
    config.s3.read_timeout_ms = Some(20_000);
    config
}

#[tokio::test]
async fn parts_respect_the_concurrency_limit() {
    let server = Server::with_responder(respond).await;
    let config = StoreConfig { max_concurrent_requests: Some(1), ..long_timeout_config(&server) };
    assert_eq!(write(config).await, 0);
    assert_eq!(server.connections(), 1, "one request at a time");
    let server = Server::with_responder(respond).await;
    write(long_timeout_config(&server)).await;
    assert!(server.connections() > 1, "spare permits should allow parallel parts");
}

#[tokio::test]
async fn throttled_part_is_retried_and_slows_the_budget() {
    let refused = AtomicBool::new(false);
    let server = Server::with_responder(move |head| {
        if head.contains("partNumber=2&") && !refused.swap(true, Ordering::Relaxed) {
            return Reply::new("503 Slow Down", "", "<Error><Code>SlowDown</Code></Error>");
        }
        respond(head)
    })
    .await;
    assert_eq!(write(long_timeout_config(&server)).await, 1);
    let sent = server.heads().iter().filter(|head| head.contains("partNumber=2&")).count();
    assert_eq!(sent, 2);
}

#[tokio::test]
async fn connection_is_not_reused_after_a_refused_completion() {
    let server = Server::with_responder(|head| match head.lines().next() {
        Some(line) if line.starts_with("POST") && line.contains("uploadId=") => {
            Reply::new("412 Precondition Failed", "", "")
        }
        _ => respond(head),
    })
    .await;
    let config = StoreConfig { max_concurrent_requests: Some(1), ..long_timeout_config(&server) };
    let opened = mount::open_in(&Environment::default(), &config, &lake(), store_context());
    let store = opened.expect("a store").foreground();
    assert!(store.write(&key("long"), large_file(&Attributes::default())).await.is_err());
    store.stat(&key("long")).await.expect("the server answers");
    assert!(server.connections() > 1, "MinIO would have closed the first");
}
