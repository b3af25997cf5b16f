// SPDX-License-Identifier: Apache-2.0
//! Stores that are missing optional capabilities.

use futures::{StreamExt, stream};
use http::{HeaderMap, Method, StatusCode};
use larder_core::{ErrorKind, RangeSpec};
use larder_ufs::{
    Condition,
    environment::Environment,
    mount::{self, MountedStore, PassthroughRequest},
};

use crate::{
    hostile::{TAGGED, collect, config, key},
    server::{Reply, Server},
    stores::{lake, store_context},
};

fn open(server: &Server) -> MountedStore {
    let environment = Environment::default();
    mount::open_in(&environment, &config(server), &lake(), store_context()).expect("a store")
}

#[tokio::test]
async fn rejected_checksum_mode_header_is_dropped() {
    // The error that Backblaze B2 returns.
    let refused = "<Error><Code>InvalidArgument</Code><Message>Unsupported header \
                   'x-amz-checksum-mode' received for this API call.</Message></Error>";
    let server = Server::with_responder(move |head| match head.contains("x-amz-checksum-mode") {
        true if head.starts_with("HEAD") => Reply::new("400 Bad Request", "", ""),
        true => Reply::new("400 Bad Request", "", refused),
        false if head.starts_with("HEAD") => Reply::new("200 OK", TAGGED, ""),
        false => Reply::new("200 OK", TAGGED, "bytes"),
    })
    .await;
    for begins_with_status in [true, false] {
        let store = open(&server).foreground();
        let before = server.heads().len();
        if begins_with_status {
            store.stat(&key("k")).await.expect("a status");
        }
        for _ in 0..2 {
            let read = store.read(&key("k"), RangeSpec::All, &Condition::None).await;
            assert_eq!(collect(read).await.expect("read"), b"bytes");
        }
        let requests = server.heads().len() - before - usize::from(begins_with_status);
        assert_eq!(requests, 3, "only one request should be rejected");
    }
}

/// Uploads five bytes with a trailing checksum, as SDKs do, and returns the store's status code.
async fn put(store: &MountedStore) -> Result<StatusCode, ErrorKind> {
    let mut headers = HeaderMap::new();
    headers.insert("x-amz-sdk-checksum-algorithm", "CRC32".parse().expect("a value"));
    let value = Box::new(|| Some("NhCmhg==".to_owned()));
    let request = PassthroughRequest {
        signer: None,
        name: Some("k".to_owned()),
        method: Method::PUT,
        query: Vec::new(),
        headers,
        length: 5,
        body: stream::iter([Ok("hello".into())]).boxed(),
        trailer: Some(larder_core::body::Trailer {
            name: "x-amz-checksum-crc32".to_owned(),
            value,
        }),
    };
    store.forward(request).await.map(|reply| reply.status).map_err(|error| error.kind())
}

#[tokio::test]
async fn only_a_matching_error_disables_trailers() {
    for (code, is_detected) in [("AccessDenied", false), ("XAmzContentSHA256Mismatch", true)] {
        let document = format!("<Error><Code>{code}</Code></Error>");
        let server = Server::with_responder(move |head| match head.contains("x-amz-trailer") {
            true => Reply::new("400 Bad Request", "", &document),
            false => Reply::new("200 OK", TAGGED, ""),
        })
        .await;
        let store = open(&server);
        let first =
            if is_detected { Err(ErrorKind::Unavailable) } else { Ok(StatusCode::BAD_REQUEST) };
        assert_eq!(put(&store).await, first, "{code}");
        let second = if is_detected { StatusCode::OK } else { StatusCode::BAD_REQUEST };
        assert_eq!(put(&store).await, Ok(second), "{code}");
        let last = server.heads().pop().expect("a request");
        let is_named = last.contains("x-amz-sdk-checksum-algorithm");
        assert_eq!(
            is_named, !is_detected,
            "the algorithm header must be sent only with a checksum"
        );
    }
}
