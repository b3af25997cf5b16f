// SPDX-License-Identifier: Apache-2.0
//! Tests the S3 adapter against malformed, truncated, late and redirected responses.

use std::{sync::Arc, time::Duration};

use bytes::BytesMut;
use futures::StreamExt;
use larder_core::{ByteRange, Error, ErrorKind, Key, RangeSpec, Result, UnixMillis, Version};
use larder_ufs::{
    Condition, ListRequest, ReadOutcome, UnderStorage,
    environment::Environment,
    mount::{self, StoreConfig},
};

use crate::{
    server::{AfterReply, Reply, Server},
    stores::{lake, store_context},
};

pub(crate) const TAGGED: &str = "ETag: \"v1\"\r\n";
/// The ETag of an empty object. A marker with any other ETag is verified with a listing.
pub(crate) const EMPTY: &str = "ETag: \"d41d8cd98f00b204e9800998ecf8427e\"\r\n";

pub(crate) fn key(name: &str) -> Key {
    Key::new(name).expect("a legal key")
}

pub(crate) fn config(server: &Server) -> StoreConfig {
    let mut config = StoreConfig::new("s3://lake");
    config.s3.endpoint = Some(server.address().to_owned());
    config.s3.anonymous = true;
    config.s3.read_timeout_ms = Some(80);
    config
}

fn open(server: &Server) -> Arc<dyn UnderStorage> {
    let environment = Environment::default();
    mount::open_in(&environment, &config(server), &lake(), store_context())
        .expect("a store")
        .foreground()
}

pub(crate) async fn collect(outcome: Result<ReadOutcome>) -> Result<Vec<u8>> {
    let ReadOutcome::Content(mut content) = outcome? else {
        return Err(Error::internal("the outcome has no content"));
    };
    let mut bytes = BytesMut::new();
    while let Some(chunk) = content.body.next().await {
        bytes.extend_from_slice(&chunk?);
    }
    Ok(bytes.to_vec())
}

/// Reads `span` from a server that sends `reply`, and returns the bytes or the error kind.
async fn read(reply: Reply, span: RangeSpec) -> Result<Vec<u8>, ErrorKind> {
    let server = Server::start(vec![reply]).await;
    let read = async {
        let store = open(&server);
        collect(store.read(&key("k"), span, &Condition::None).await).await
    };
    let bounded = tokio::time::timeout(Duration::from_secs(9), read).await;
    bounded.expect("the read does not hang").map_err(|error| error.kind())
}

fn range(start: u64, end: u64) -> RangeSpec {
    RangeSpec::Range(ByteRange::new(start, end))
}

#[tokio::test]
async fn cut_and_overlong_bodies_are_errors() {
    let head = "HTTP/1.1 200 OK\r\nETag: \"v1\"\r\nContent-Length: 10\r\n\r\n01234";
    for then in [AfterReply::Close, AfterReply::Stall] {
        let read = read(Reply::raw(head, then), RangeSpec::All).await;
        assert_eq!(read, Err(ErrorKind::Unavailable), "{then:?}");
    }
    let partial = "HTTP/1.1 206 Partial Content\r\nETag: \"v1\"\r\n\
        Content-Range: bytes 2-5/10\r\nTransfer-Encoding: chunked\r\n\r\n";
    for (body, expected) in [
        ("4\r\n2345\r\n0\r\n\r\n", Ok(b"2345".to_vec())),
        ("3\r\n234\r\n0\r\n\r\n", Err(ErrorKind::Unavailable)),
        ("5\r\n23456\r\n0\r\n\r\n", Err(ErrorKind::Unavailable)),
        ("4\r\n2345\r\nxx", Err(ErrorKind::Unavailable)),
    ] {
        let reply = Reply::raw(&format!("{partial}{body}"), AfterReply::Close);
        assert_eq!(read(reply, range(2, 6)).await, expected, "{body}");
    }
}

#[tokio::test]
async fn trickling_body_times_out() {
    let head = "HTTP/1.1 200 OK\r\nETag: \"v1\"\r\nContent-Length: 100000\r\n\r\n";
    let read = read(Reply::raw(head, AfterReply::Trickle), RangeSpec::All).await;
    assert_eq!(read, Err(ErrorKind::Unavailable));
}

#[tokio::test]
async fn a_length_that_contradicts_the_range_is_refused() {
    for reported in [3, 5] {
        let text = format!(
            "HTTP/1.1 206 Partial Content\r\n{TAGGED}Content-Range: bytes 2-5/10\r\n\
             Content-Length: {reported}\r\n\r\n23456"
        );
        let server = Server::start(vec![Reply::raw(&text, AfterReply::Close)]).await;
        let outcome = open(&server).read(&key("k"), range(2, 6), &Condition::None).await;
        assert!(
            outcome.is_err(),
            "should be rejected from the headers, before the body is read: {reported}"
        );
    }
}

#[tokio::test]
async fn ignored_range_at_large_offset_fails() {
    let head = format!("HTTP/1.1 200 OK\r\n{TAGGED}Content-Length: 20000000\r\n\r\n");
    let far = range(9 << 20, (9 << 20) + 4);
    assert_eq!(read(Reply::raw(&head, AfterReply::Stall), far).await, Err(ErrorKind::Unavailable));
}

#[tokio::test]
async fn mismatched_content_range_is_rejected() {
    for reported in ["bytes 3-6/10", "bytes 2-4/10", "bytes */10", "bytes 2-5/*", "", "2-5/10"] {
        let headers = format!("{TAGGED}Content-Range: {reported}\r\n");
        let reply = Reply::new("206 Partial Content", &headers, "2345");
        assert_eq!(read(reply, range(2, 6)).await, Err(ErrorKind::Unavailable), "{reported}");
    }
}

#[tokio::test]
async fn full_response_is_trimmed_to_the_range() {
    let reply = || Reply::new("200 OK", TAGGED, "0123456789");
    assert_eq!(read(reply(), range(2, 6)).await, Ok(b"2345".to_vec()));
    assert_eq!(read(reply(), RangeSpec::Last(3)).await, Ok(b"789".to_vec()));
    assert_eq!(read(reply(), RangeSpec::From(9)).await, Ok(b"9".to_vec()));
    let server = Server::start(vec![reply()]).await;
    let outcome = open(&server).read(&key("k"), RangeSpec::From(10), &Condition::None).await;
    assert!(matches!(outcome, Ok(ReadOutcome::OutOfRange(status)) if status.length == 10));
}

#[tokio::test]
async fn conditions_hold_where_the_store_ignores_them() {
    let server = Server::start(vec![Reply::new("200 OK", TAGGED, "0123456789")]).await;
    let store = open(&server);
    let match_old = Condition::Match(Version::new("v0"));
    let error = store.read(&key("k"), RangeSpec::All, &match_old).await.err().expect("stale");
    assert_eq!(error.kind(), ErrorKind::Stale);
    let same = Condition::NoneMatch(Version::new("v1"));
    let outcome = store.read(&key("k"), RangeSpec::All, &same).await;
    assert!(matches!(outcome, Ok(ReadOutcome::Unchanged { .. })));
    let weak = Condition::Match(Version::new("W/\"v0\""));
    assert!(store.read(&key("k"), RangeSpec::All, &weak).await.is_err());
    let heads = server.heads();
    assert!(heads[0].contains("if-match: \"v0\""), "{}", heads[0]);
    assert!(heads[1].contains("if-none-match: \"v1\""), "{}", heads[1]);
    assert!(!heads[2].contains("if-match"), "a weak tag never matches: {}", heads[2]);
}

/// If a store omits the modification time from 304 responses, revalidation switches to HEAD. Only
/// that time reveals that an object was rewritten with the same bytes but different attributes.
#[tokio::test]
async fn not_modified_without_date_switches_to_head() {
    let dated = "ETag: \"v1\"\r\nLast-Modified: Thu, 01 Jan 1970 00:00:09 GMT\r\n";
    let server = Server::start(vec![
        Reply::new("304 Not Modified", TAGGED, ""),
        Reply::new("200 OK", dated, ""),
        Reply::new("200 OK", &dated.replace("v1", "v2"), ""),
        Reply::new("200 OK", &dated.replace("v1", "v2"), "new"),
    ])
    .await;
    let store = open(&server);
    let same = Condition::NoneMatch(Version::new("v1"));
    for date in [None, Some(UnixMillis(9_000))] {
        let outcome = store.read(&key("k"), RangeSpec::All, &same).await;
        assert!(matches!(outcome, Ok(ReadOutcome::Unchanged { modified }) if modified == date));
    }
    let outcome = store.read(&key("k"), RangeSpec::All, &same).await;
    assert!(matches!(outcome, Ok(ReadOutcome::Content(content)) if content.status.length == 3));
    let methods = server.heads().into_iter().map(|head| head.split(' ').next().unwrap().to_owned());
    assert_eq!(methods.collect::<Vec<_>>(), ["GET", "HEAD", "HEAD", "GET"]);
}

/// A 404 for HEAD does not say whether the object or the bucket is missing. A file counts as
/// deleted only if its bucket exists.
#[tokio::test]
async fn a_file_whose_bucket_is_gone_is_not_deleted() {
    let missing = |body| Reply::new("404 Not Found", "", body);
    let gone = "<Error><Code>NoSuchBucket</Code></Error>";
    assert_eq!(read(missing(gone), RangeSpec::All).await, Err(ErrorKind::Unavailable));
    assert_eq!(read(missing(""), RangeSpec::All).await, Err(ErrorKind::Unavailable));
    let found = Reply::new("200 OK", "", "");
    let server = Server::start(vec![missing(""), found, missing("")]).await;
    let store = open(&server);
    for _ in 0..2 {
        assert_eq!(store.stat(&key("k")).await.expect_err("404").kind(), ErrorKind::NotFound);
    }
    let about_file =
        server.heads().into_iter().map(|head| head.contains("/k ")).collect::<Vec<_>>();
    assert_eq!(about_file, [true, false, true]);
}

#[tokio::test]
async fn a_bucket_that_was_reported_gone_no_longer_counts_as_seen() {
    let missing = |body| Reply::new("404 Not Found", "", body);
    let found = Reply::new("200 OK", "", "");
    let gone = "<Error><Code>NoSuchBucket</Code></Error>";
    let replies = vec![missing(""), found, missing(gone), missing(""), missing("")];
    let server = Server::start(replies).await;
    let store = open(&server);
    let key = key("k");
    assert_eq!(store.stat(&key).await.expect_err("404").kind(), ErrorKind::NotFound);
    assert!(store.read(&key, RangeSpec::All, &Condition::None).await.is_err());
    assert_eq!(store.stat(&key).await.expect_err("404").kind(), ErrorKind::Unavailable);
}

#[tokio::test]
async fn malformed_response_heads_are_rejected() {
    let huge = format!("HTTP/1.1 200 OK\r\nETag: \"{}\"\r\n\r\n", "x".repeat(1 << 20));
    for (reply, kind) in [
        (Reply::raw("SSH-2.0-OpenSSH\r\n\r\n", AfterReply::Close), ErrorKind::Unavailable),
        (Reply::raw("", AfterReply::Close), ErrorKind::Unavailable),
        (Reply::raw("", AfterReply::Stall), ErrorKind::Unavailable),
        (Reply::raw(&huge, AfterReply::Close), ErrorKind::Unavailable),
        (Reply::new("200 OK", "", "untagged"), ErrorKind::Unsupported),
        (Reply::new("204 No Content", TAGGED, ""), ErrorKind::Unavailable),
        (Reply::new("304 Not Modified", TAGGED, ""), ErrorKind::Invalid),
        (Reply::new("404 Not Found", "", "<html>lost"), ErrorKind::Unavailable),
    ] {
        let reported = format!("{reply:.80?}");
        let found = read(reply, RangeSpec::All).await;
        assert_eq!(found, Err(kind), "{reported:.80}");
    }
}

/// A store that decompresses `Content-Encoding: gzip` objects for clients that do not accept gzip,
/// and compresses other objects for clients that do. Either way it sends no length.
async fn transcoding_store() -> Server {
    let packed = "Content-Encoding: gzip\r\n";
    Server::with_responder(move |head| {
        let accepts = head.contains("accept-encoding: gzip\r\n");
        let is_packed = head.contains("/packed");
        if head.contains("if-none-match") {
            return Reply::new("304 Not Modified", TAGGED, "");
        }
        if accepts != is_packed {
            let chunked = "HTTP/1.1 200 OK\r\nETag: \"v1\"\r\nTransfer-Encoding: chunked\r\n\r\n";
            let body = if head.starts_with("HEAD") { "" } else { "5\r\nwrong\r\n0\r\n\r\n" };
            return Reply::raw(&format!("{chunked}{body}"), AfterReply::Close);
        }
        let headers = format!("{TAGGED}{}", if is_packed { packed } else { "" });
        if head.starts_with("HEAD") {
            let text = format!("HTTP/1.1 200 OK\r\nContent-Length: 10\r\n{headers}\r\n");
            return Reply::raw(&text, AfterReply::Next);
        }
        if head.contains("range: bytes=2-5") {
            let headers = format!("{headers}Content-Range: bytes 2-5/10\r\n");
            return Reply::new("206 Partial Content", &headers, "2345");
        }
        Reply::new("200 OK", &headers, "0123456789")
    })
    .await
}

#[tokio::test]
async fn gzip_objects_are_read_without_transcoding() {
    let server = transcoding_store().await;
    let store = open(&server);
    let whole = store.read(&key("packed"), RangeSpec::All, &Condition::None).await;
    assert_eq!(collect(whole).await.expect("the stored bytes"), b"0123456789");
    assert_eq!(server.heads().len(), 2, "the first read should take two requests");
    let status = store.stat(&key("packed")).await.expect("a status");
    let encoding = status.attributes.and_then(|attributes| attributes.content_encoding);
    assert_eq!((status.length, encoding.as_deref()), (10, Some("gzip")));
    let part = store.read(&key("packed"), range(2, 6), &Condition::Match(Version::new("v1"))).await;
    assert_eq!(collect(part).await.expect("a part"), b"2345");
    let same = Condition::NoneMatch(Version::new("v1"));
    let outcome = store.read(&key("packed"), RangeSpec::All, &same).await;
    assert!(matches!(outcome, Ok(ReadOutcome::Unchanged { .. })));
    assert_eq!(server.heads().len(), 5, "later reads should take one request each");

    // A stat of another gzip object takes one request, as long as no uncompressed object has been
    // seen in this store.
    store.stat(&key("packed-too")).await.expect("a status");
    assert_eq!(server.heads().len(), 6);
    store.stat(&key("plain")).await.expect("a status");
    assert_eq!(server.heads().len(), 8);
    for name in ["plain", "plain-too", "packed"] {
        store.stat(&key(name)).await.expect("a status");
    }
    assert_eq!(server.heads().len(), 11);
}

#[tokio::test]
async fn gzip_is_accepted_outside_of_the_signature() {
    let server = transcoding_store().await;
    let mut config = config(&server);
    config.s3.anonymous = false;
    let keys = [("AWS_ACCESS_KEY_ID", "test"), ("AWS_SECRET_ACCESS_KEY", "test-secret")];
    let store = mount::open_in(&Environment::fixed(keys), &config, &lake(), store_context());
    store.expect("a store").foreground().stat(&key("packed")).await.expect("a status");
    let head = server.heads().pop().expect("a request");
    let signed = head.lines().find(|line| line.contains("SignedHeaders=")).expect("signed");
    assert!(head.contains("accept-encoding: gzip") && !signed.contains("accept-encoding"));
}

#[tokio::test]
async fn object_without_length_is_unsupported() {
    let text =
        "HTTP/1.1 200 OK\r\nETag: \"v1\"\r\nTransfer-Encoding: chunked\r\n\r\n1\r\nx\r\n0\r\n\r\n";
    let reply = Reply::raw(text, AfterReply::Next);
    assert_eq!(read(reply, RangeSpec::All).await, Err(ErrorKind::Unsupported));
}

#[tokio::test]
async fn redirects_are_explained_and_not_followed() {
    for status in ["301 Moved Permanently", "307 Temporary Redirect"] {
        let elsewhere = Server::start(vec![Reply::new("200 OK", TAGGED, "stolen")]).await;
        let headers =
            format!("Location: {}/k\r\nx-amz-bucket-region: eu-west-1\r\n", elsewhere.address());
        let server = Server::start(vec![Reply::new(status, &headers, "")]).await;
        let outcome = open(&server).read(&key("k"), RangeSpec::All, &Condition::None).await;
        let error = outcome.err().expect("not followed");
        assert_eq!(error.kind(), ErrorKind::Invalid);
        assert!(error.message().contains("eu-west-1"), "{error}");
        assert_eq!((server.heads().len(), elsewhere.heads().len()), (1, 0));
    }
}

#[tokio::test]
async fn garbage_listings_are_errors() {
    let looping = "<ListBucketResult><IsTruncated>true</IsTruncated>\
        <NextContinuationToken>t</NextContinuationToken></ListBucketResult>";
    for body in ["", "<html>", "{\"json\": 1}", "<Error/>", "<ListBucketResult>", looping] {
        let server = Server::start(vec![Reply::new("200 OK", "", body)]).await;
        let request = ListRequest {
            start: larder_ufs::ListStart::Token("t".to_owned()),
            max: 10,
            ..ListRequest::default()
        };
        let error = open(&server).list(&request).await.expect_err("not a listing");
        assert_eq!(error.kind(), ErrorKind::Unavailable, "{body}");
    }
}

#[tokio::test]
async fn raw_keys_are_not_normalized() {
    // The probes find one object, and none under its aliases.
    const LISTING: &str = "<ListBucketResult><IsTruncated>true</IsTruncated>\
                           <Contents><Key>witness</Key></Contents></ListBucketResult>";
    let server = Server::with_responder(|head| match head {
        _ if head.starts_with("GET") => Reply::new("200 OK", "", LISTING),
        _ if head.contains("witness") && !head.contains(" /lake/witness ") => {
            Reply::new("404 Not Found", "", "")
        }
        _ => Reply::new("200 OK", EMPTY, ""),
    })
    .await;
    let store = open(&server);
    let cases = [
        ("a//b", "HEAD /lake/a//b HTTP/1.1"),
        ("/a", "HEAD /lake//a HTTP/1.1"),
        ("a/", "HEAD /lake/a/ HTTP/1.1"),
        ("k/../e", "HEAD /lake/k/../e HTTP/1.1"),
        ("..", "HEAD /lake/.. HTTP/1.1"),
        ("a+b %25 ü?#", "HEAD /lake/a%2Bb%20%2525%20%C3%BC%3F%23 HTTP/1.1"),
    ];
    for (name, _) in cases {
        store.stat(&key(name)).await.expect("a status");
    }
    let mut lines: Vec<_> =
        server.heads().iter().map(|head| head.lines().next().unwrap_or("").to_owned()).collect();
    lines.retain(|line| line.starts_with("HEAD") && !line.contains("witness"));
    let expected: Vec<_> = cases.iter().map(|(_, line)| (*line).to_owned()).collect();
    assert_eq!(lines, expected);
}

#[tokio::test]
async fn every_attempt_is_counted() {
    let slow = "<Error><Code>SlowDown</Code></Error>";
    let server = Server::start(vec![
        Reply::new("503 Slow Down", "", slow),
        Reply::raw("", AfterReply::Close),
        Reply::new("200 OK", TAGGED, "0123456789"),
    ])
    .await;
    let seams = store_context();
    let metrics = Arc::clone(&seams.metrics);
    let store = mount::open_in(&Environment::default(), &config(&server), &lake(), seams);
    let outcome = store
        .expect("a store")
        .foreground()
        .read(&key("k"), RangeSpec::All, &Condition::None)
        .await;
    assert_eq!(collect(outcome).await.expect("the third attempt succeeds"), b"0123456789");
    assert_eq!(server.heads().len(), 3);
    let count = |outcome| {
        let mount = "lake".to_owned();
        let labels = larder_core::metric::StoreOutcomeLabels { mount, operation: "read", outcome };
        metrics.store_requests.get_or_create(&labels).get()
    };
    assert_eq!((count("ok"), count("exhausted"), count("unavailable")), (1, 1, 1));
    let labels = larder_core::metric::StoreLabels { mount: "lake".to_owned(), operation: "read" };
    assert_eq!(metrics.store_read_bytes.get_or_create(&labels).get(), 10);
}

#[tokio::test]
async fn unsatisfiable_range_returns_metadata() {
    let server = Server::start(vec![
        Reply::new("416 Range Not Satisfiable", "Content-Range: bytes */5\r\n", "<Error/>"),
        Reply::raw(
            "HTTP/1.1 200 OK\r\nETag: \"v1\"\r\nContent-Length: 5\r\n\r\n",
            AfterReply::Next,
        ),
    ])
    .await;
    let outcome = open(&server).read(&key("k"), RangeSpec::From(7), &Condition::None).await;
    assert!(matches!(outcome, Ok(ReadOutcome::OutOfRange(status)) if status.length == 5));
}

#[tokio::test]
async fn parts_are_returned_if_the_store_reports_them() {
    let head = |status: &str, more: &str| {
        let text =
            format!("HTTP/1.1 {status}\r\nETag: \"v1-2\"\r\nContent-Length: 5\r\n{more}\r\n");
        Reply::raw(&text, AfterReply::Next)
    };
    let reported = "Content-Range: bytes 5-9/10\r\nx-amz-mp-parts-count: 2\r\n";
    let server = Server::start(vec![
        head("206 Partial Content", reported),
        head("200 OK", ""),
        head("416 Range Not Satisfiable", ""),
    ])
    .await;
    let store = open(&server);
    let (status, part) =
        store.part(&key("k"), 2).await.expect("the store reports parts").expect("told");
    assert_eq!((status.length, part.range, part.count), (10, ByteRange::new(5, 10), Some(2)));
    assert!(store.part(&key("k"), 2).await.expect("ignored").is_none());
    let error = store.part(&key("k"), 3).await.expect_err("no such part");
    assert_eq!(error.kind(), ErrorKind::Invalid);
    assert!(server.heads()[0].starts_with("HEAD /lake/k?partNumber=2 "));
}
