// SPDX-License-Identifier: Apache-2.0
//! Error replies of the S3 front end.

use std::{sync::Arc, time::Duration};

use larder_core::ErrorKind;
use larder_s3::{AccessKeys, S3FrontEnd, Settings};

use crate::{
    client::{Connection, Request},
    worker::{self, MockWorker, TestServer},
};

#[tokio::test]
async fn error_kinds_map_to_s3_codes() {
    let server = TestServer::new().await;
    server.worker.put("k", "x");
    for (kind, status, code) in [
        (ErrorKind::NotFound, 404, "NoSuchKey"),
        (ErrorKind::Denied, 403, "AccessDenied"),
        (ErrorKind::Invalid, 400, "InvalidArgument"),
        (ErrorKind::Unsupported, 501, "NotImplemented"),
        (ErrorKind::Stale, 503, "ServiceUnavailable"),
        (ErrorKind::Unavailable, 503, "ServiceUnavailable"),
        (ErrorKind::Corrupt, 500, "InternalError"),
        (ErrorKind::Internal, 500, "InternalError"),
    ] {
        server.worker.fail(kind, None);
        let reply = Request::object("k").send(server.address).await;
        assert_eq!(reply.status_and_code(), (status, code.to_owned()));
        assert_eq!(reply.element("Resource").as_deref(), Some("/lake/k"));
        let id = reply.header("x-amz-request-id").to_owned();
        assert_eq!(reply.element("RequestId"), Some(id));
        let head = Request::head("/lake/k").send(server.address).await;
        assert_eq!((head.status, head.body.len()), (status, 0));
    }
    server.worker.fail(ErrorKind::Exhausted, Some(Duration::from_secs(9)));
    let reply = Request::object("k").send(server.address).await;
    assert_eq!(reply.status_and_code(), (503, "SlowDown".into()));
    assert_eq!(reply.header("retry-after"), "9");
    assert_eq!(server.request_count("GetObject", "SlowDown"), 1);
    assert_eq!(server.request_count("GetObject", "ServiceUnavailable"), 2);
}

#[tokio::test]
async fn unsupported_operations_return_not_implemented() {
    let server = TestServer::new().await;
    server.worker.put("k", "x");
    for (method, path, query) in [
        ("PUT", "/new", ""),
        ("GET", "/lake/k", "acl"),
        ("GET", "/lake/k", "tagging"),
        ("GET", "/lake/k", "attributes"),
        ("GET", "/lake", "versions"),
        ("GET", "/lake", "policy"),
        ("GET", "/lake", "uploads"),
        ("GET", "/lake", "session"),
    ] {
        let mut request = Request::new(method, path);
        if !query.is_empty() {
            request = request.query(query, "");
        }
        let reply = request.send(server.address).await;
        assert_eq!(
            reply.status_and_code(),
            (501, "NotImplemented".into()),
            "{method} {path}?{query}"
        );
    }
    let encrypted = Request::object("k")
        .with("x-amz-server-side-encryption-customer-algorithm", "AES256")
        .send(server.address)
        .await;
    assert_eq!(encrypted.status, 501);
    assert_eq!(server.request_count("Other", "NotImplemented"), 1);
}

#[tokio::test]
async fn mounts_are_read_only_by_default() {
    let server = TestServer::new().await;
    for (method, path, query) in [
        ("PUT", "/lake/k", ""),
        ("DELETE", "/lake/k", ""),
        ("POST", "/lake", "delete"),
        ("PUT", "/lake", "versioning"),
        ("POST", "/lake/k", "uploads"),
        ("PUT", "/lake/k", "tagging"),
    ] {
        let mut request = Request::new(method, path);
        if !query.is_empty() {
            request = request.query(query, "");
        }
        let reply = request.send(server.address).await;
        assert_eq!(
            reply.status_and_code(),
            (403, "AccessDenied".into()),
            "{method} {path}?{query}"
        );
        assert!(
            reply.element("Message").is_some_and(|message| message.contains("--writable lake"))
        );
    }
}

#[tokio::test]
async fn rejected_write_gets_reply_despite_unread_body() {
    let server = TestServer::new().await;
    let mut put = Request::new("PUT", "/lake/k").sign(server.address, &Default::default());
    put.body = vec![7; 8 << 20];
    let reply = put.send_unsigned(server.address).await;
    assert_eq!(reply.status_and_code(), (403, "AccessDenied".into()));
    assert_eq!(reply.header("connection"), "close", "the connection must not be reused");
    let mut form = Request::new("POST", "/lake");
    form = form.with("content-type", "multipart/form-data; boundary=x");
    form.body = vec![b'-'; 1 << 20];
    assert_eq!(
        form.send_unsigned(server.address).await.status_and_code(),
        (403, "AccessDenied".into())
    );
}

#[tokio::test]
async fn invalid_names_are_rejected() {
    let server = TestServer::new().await;
    let long = "k".repeat(2_000);
    let reply = Request::object(&long).send(server.address).await;
    assert_eq!(reply.status_and_code(), (400, "KeyTooLongError".into()));
    assert!(reply.element("Message").is_some());
    let odd = "ü".repeat(1_000);
    let reply = Request::object(&odd).send(server.address).await;
    assert_eq!(reply.status_and_code(), (400, "KeyTooLongError".into()));
    assert_eq!(Request::head(&format!("/lake/{long}")).send(server.address).await.status, 400);
    server.worker.put(&"k".repeat(1_024), "x");
    assert_eq!(Request::object(&"k".repeat(1_024)).send(server.address).await.status, 200);

    let reply = Request::get("/Not%20A%20Bucket").send(server.address).await;
    assert_eq!(reply.status_and_code(), (400, "InvalidBucketName".into()));
    let reply = Request::get("/Not%20A%20Bucket/k").send(server.address).await;
    assert_eq!(reply.status_and_code(), (400, "InvalidBucketName".into()));
    let reply = Request::get("/Not-A-Bucket/k").send(server.address).await;
    assert_eq!(reply.status_and_code(), (400, "InvalidBucketName".into()));
    let reply = Request::get("/lake/%ff%fe").send(server.address).await;
    assert_eq!(reply.status_and_code(), (400, "InvalidURI".into()));
    let reply = Request::get("/lake/a%00b").send(server.address).await;
    assert_eq!(reply.status_and_code(), (400, "InvalidArgument".into()));
    assert_eq!(Request::get("//").send(server.address).await.status, 400);
    let missing = Request::object("no<such>key").send(server.address).await;
    assert_eq!(missing.status_and_code(), (404, "NoSuchKey".into()));
    assert_eq!(missing.element("Key").as_deref(), Some("no&lt;such&gt;key"));
}

#[tokio::test]
async fn large_heads_are_answered() {
    let server = TestServer::new().await;
    server.worker.put("k", "x");
    let request = Request::object("k").with("x-amz-meta-long", &"v".repeat(8_000));
    assert_eq!(request.send(server.address).await.status, 200);
    let request = Request::object("k").with("x-too-long", &"v".repeat(200_000));
    assert_eq!(request.send_unsigned(server.address).await.status, 431);
    let mut connection = Connection::open(server.address).await;
    let reply = connection.exchange(&Request::get("no-slash")).await;
    assert_eq!(reply.status, 400);
}

#[tokio::test]
async fn front_end_needs_a_key_or_anonymous_access() {
    let filesystem = worker::filesystem(Arc::new(MockWorker::default()));
    let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let error =
        S3FrontEnd::with_listener(listener, Settings::default(), AccessKeys::new(), filesystem)
            .unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Invalid);
}
