// SPDX-License-Identifier: Apache-2.0
//! Create-only writes, against stores that enforce the precondition and stores that reject it.

use std::sync::{
    Arc,
    atomic::{AtomicBool, Ordering},
};

use bytes::Bytes;
use futures::{StreamExt, stream};
use larder_core::{Attributes, ErrorKind, FileStatus, Result};
use larder_ufs::{NewFile, UnderStorage, WritePrecondition, environment::Environment, mount};

use crate::{
    hostile::{TAGGED, config, key},
    server::{Reply, Server},
    stores::{lake, store_context},
};

const CONDITION: &str = "if-none-match: *\r\n";

fn store(server: &Server) -> Arc<dyn UnderStorage> {
    let opened = mount::open_in(&Environment::default(), &config(server), &lake(), store_context());
    Arc::new(opened.expect("a store").foreground())
}

async fn write(store: &dyn UnderStorage, name: &str, bytes: &'static [u8]) -> Result<FileStatus> {
    let body = stream::iter([Ok(Bytes::from_static(bytes))]).boxed();
    let attributes = Attributes::default();
    let file = NewFile::new(bytes.len() as u64, body, &attributes);
    store.write(&key(name), NewFile { precondition: WritePrecondition::IfAbsent, ..file }).await
}

#[tokio::test]
async fn store_enforces_create_only_writes() {
    let server = Server::with_responder(|head| match head.contains(CONDITION) {
        true => Reply::new("412 Precondition Failed", "", ""),
        false => Reply::new("200 OK", TAGGED, ""),
    })
    .await;
    let store = store(&server);
    let written = write(&*store, "lock", b"mine").await;
    let copied = store.copy(&key("from"), &key("lock"), None, WritePrecondition::IfAbsent).await;
    for refused in [written, copied] {
        assert_eq!(refused.err().map(|error| error.kind()), Some(ErrorKind::AlreadyExists));
    }
}

#[tokio::test]
async fn rejected_precondition_is_dropped() {
    let document = "<Error><Code>NotImplemented</Code><Header>If-None-Match</Header></Error>";
    let server = Server::with_responder(move |head| match head.contains(CONDITION) {
        true => Reply::new("501 Not Implemented", "", document),
        false => Reply::new("200 OK", TAGGED, ""),
    })
    .await;
    let store = store(&server);
    write(&*store, "a", b"some bytes").await.expect("the write is retried");
    write(&*store, "b", b"").await.expect("one request each");
    let conditional_requests =
        server.heads().iter().filter(|head| head.contains(CONDITION)).count();
    assert_eq!(conditional_requests, 2, "the first write, and the probe, which is remembered");
}

#[tokio::test]
async fn unrelated_errors_keep_the_precondition_on_uploads() {
    let document = "<Error><Code>NotImplemented</Code><Message>A header you provided implies \
                    functionality that is not implemented</Message></Error>";
    let probed = AtomicBool::new(false);
    let server = Server::with_responder(move |head| {
        let is_probe =
            head.starts_with("PUT") && head.contains("/probe-") && head.contains(CONDITION);
        let is_copy = head.contains("x-amz-copy-source");
        match head.contains("/odd") || (is_copy && head.contains(CONDITION)) {
            true => Reply::new("501 Not Implemented", "", document),
            false if is_probe && probed.swap(true, Ordering::Relaxed) => {
                Reply::new("412 Precondition Failed", "", "")
            }
            false if is_copy => Reply::new("200 OK", "", "<CopyObjectResult></CopyObjectResult>"),
            false => Reply::new("200 OK", TAGGED, ""),
        }
    })
    .await;
    let store = store(&server);
    write(&*store, "odd", b"bytes")
        .await
        .expect_err("the write fails with or without the precondition");
    store
        .copy(&key("from"), &key("to"), None, WritePrecondition::IfAbsent)
        .await
        .expect("the copy is retried");
    write(&*store, "lock", b"mine").await.expect("the write succeeds");
    let heads = server.heads();
    let is_conditional = |head: &String| head.contains("/lock ") && head.contains(CONDITION);
    assert!(heads.iter().any(is_conditional), "{heads:#?}");
}
