// SPDX-License-Identifier: Apache-2.0
//! Differential fuzzing of the fast path and its SigV4 verifier against hyper and s3s.
//!
//! The fast path may decline any request, but hyper and s3s must agree on every request that it
//! accepts. An input is the raw bytes from a client, in which `@NOW`, `@DAY` and `@SIGNATURE` are
//! substituted first. A third target parses the requests of the batch API.

#[cfg(test)]
#[path = "../../../fuzz/corpus.rs"]
mod corpus;

use std::{
    convert::Infallible,
    future::ready,
    sync::{Arc, LazyLock, Mutex, OnceLock},
};

use async_trait::async_trait;
use http::{Extensions, HeaderMap, Method, Request, Response, Uri, request::Parts};
use http_body::Body as _;
use hyper::{body::Incoming, server::conn::http1, service::service_fn};
use hyper_util::rt::TokioIo;
use larder_client::Principal;
use larder_core::{Clock, RangeSpec, UnixMillis, crc32c};
use ring::{
    digest::{SHA256, digest},
    hmac::{self, HMAC_SHA256},
};
use s3s::{
    Body, S3Error, S3ErrorCode, S3Request, S3Response, S3Result,
    access::{S3Access, S3AccessContext},
    route::S3Route,
    service::{S3Service, S3ServiceBuilder},
};
use time::{UtcDateTime, macros::format_description};
use tokio::runtime::{Builder, Runtime};

use crate::{
    address::{BucketNameValidator, Domains},
    batch::{PrefetchBody, ReadBody, parse},
    classify::{Classifier, FastRead, RequestClass},
    keys::AccessKeys,
    operation::Operation,
    query::Query,
    signature::{FastVerifier, RequestParts},
    state::S3Call,
};

const ACCESS_KEY: &str = "key";
const SECRET: &str = "secret";
/// A sentinel request appended to a head. If hyper misses it, the parsers disagree on where the
/// head ends.
const NEXT: &[u8] = b"GET /next HTTP/1.1\r\nhost: next\r\n\r\n";
/// Longer than any signature is valid.
const EIGHT_DAYS_MS: i64 = 8 * 24 * 3_600_000;

/// s3s errors that do not imply a bad signature. Larder rejects invalid bucket names, keys and URIs
/// at a later stage. The reads that it serves accept any region, and have no body whose length
/// could matter.
const HARMLESS: [&str; 5] = [
    "InvalidBucketName",
    "KeyTooLongError",
    "InvalidURI",
    "invalid credential region",
    "x-amz-decoded-content-length",
];

static SETUP: LazyLock<Setup> = LazyLock::new(Setup::new);

/// Checks that the fast path finds the same end of head as hyper, and that hyper and s3s parse
/// every request it accepts identically. Returns whether the input takes the fast path.
pub fn http(input: &[u8]) -> bool {
    let now = Clock::system().now();
    let input = signed(input, now);
    let classifier = Classifier { verifier: &SETUP.verifier, domains: &SETUP.domains, now };
    let class = classifier.classify(&input);
    let length = match &class {
        RequestClass::SlowConnection => return false,
        RequestClass::Partial => {
            assert!(
                parse_with_hyper(&input).is_empty(),
                "the fast path waits although the head is complete"
            );
            return false;
        }
        RequestClass::SlowRequest(length) | RequestClass::Fast(FastRead { length, .. }) => *length,
    };
    assert_eq!(
        classifier.classify(&input[..length]),
        class,
        "trailing bytes change the classification"
    );
    assert_eq!(classifier.classify(&input[..length - 1]), RequestClass::Partial);
    let requests = parse_with_hyper(&[&input[..length], NEXT].concat());
    assert!(requests.iter().all(|(_, is_bodiless)| *is_bodiless), "hyper expects a body");
    assert!(requests.iter().skip(1).all(|(next, _)| next.uri == "/next"));
    let RequestClass::Fast(read) = class else { return false };
    let [(head, _), _] = &requests[..] else {
        panic!("hyper rejects a fast-path request or closes the connection")
    };
    let call = S3Call::parse(&head.method, &head.uri, &head.headers, &SETUP.domains)
        .expect("the head parses");
    assert_eq!((&call.address, call.operation), (&read.address, Some(Operation::GetObject)));
    let range = head.headers.get("range").and_then(|it| RangeSpec::from_header(it.to_str().ok()?));
    assert_eq!(range, read.range.map(|(_, span)| span));
    match parse_with_s3s(head, Depth::Operation) {
        Ok(parsed) => {
            let bucket = read.address.bucket();
            let key = read.address.key();
            assert_eq!(parsed.operation, format!("GetObject {:?}", Some((bucket, key))));
            assert_eq!(parsed.principal, read.principal);
        }
        Err(error) => assert_harmless(&error),
    }
    true
}

/// Returns whether the fast verifier accepts the signature. If it does, checks that:
/// - s3s accepts the signature too
/// - the signature expires
/// - flipping a bit is either detected or leaves the signed content unchanged
pub fn sigv4(template: &[u8]) -> bool {
    let now = Clock::system().now();
    let mut input = signed(template, now);
    let Some(head) = verified(&input, now) else { return false };
    assert_eq!(
        signer(&head, UnixMillis(now.0 + EIGHT_DAYS_MS)),
        None,
        "the signature does not expire"
    );
    let seed = crc32c(template) as usize;
    let at = seed % input.len();
    input[at] ^= 1 << (seed % 7);
    if let Some(changed) = verified(&input, now) {
        let meaning = |it: &Parts| {
            let target = (it.method.clone(), it.uri.path().to_owned());
            (target, it.uri.query().map(str::to_owned), it.headers.get("host").cloned())
        };
        assert_eq!(meaning(&changed), meaning(&head), "a tampered request is accepted");
    }
    true
}

/// Returns the first request if the verifier accepts it.
fn verified(input: &[u8], now: UnixMillis) -> Option<Parts> {
    let (head, _) =
        parse_with_hyper(input).into_iter().next().filter(|(_, is_bodiless)| *is_bodiless)?;
    // Skip SigV2 requests, which the server rejects before either verifier runs.
    let principal =
        signer(&head, now).filter(|_| !Query::parse(head.uri.query()).has("Signature"))?;
    match parse_with_s3s(&head, Depth::Signature) {
        Ok(parsed) => assert_eq!(parsed.principal, principal),
        Err(error) => assert_harmless(&error),
    }
    Some(head)
}

fn assert_harmless(error: &str) {
    assert!(HARMLESS.iter().any(|it| error.contains(it)), "s3s rejects the request: {error}");
}

fn signer(head: &Parts, now: UnixMillis) -> Option<Principal> {
    let method = head.method.as_str();
    let path = head.uri.path();
    let query = head.uri.query();
    let query = query.unwrap_or_default();
    let request = RequestParts { method, path, query, fields: &head.headers, empty: true };
    SETUP.verifier.signer(&request, now)
}

/// Substitutes the time and the signature. This signer does no encoding or validation, so it also
/// signs requests that no SDK would.
fn signed(input: &[u8], now: UnixMillis) -> Vec<u8> {
    let Ok(text) = str::from_utf8(input) else { return input.to_vec() };
    let time = UtcDateTime::from(now.to_system_time());
    let instant = time.format(format_description!("[year][month][day]T[hour][minute][second]Z"));
    let instant = instant.expect("the current date can be formatted");
    let text = text.replace("@NOW", &instant).replace("@DAY", &instant[..8]);
    match signature(&text) {
        Some(signature) => text.replace("@SIGNATURE", &signature).into_bytes(),
        None => text.into_bytes(),
    }
}

fn signature(text: &str) -> Option<String> {
    let mut words = text.split_whitespace();
    let method = words.next()?;
    let target = words.next()?;
    let (path, query) = target.split_once('?').unwrap_or((target, ""));
    let header = |name: &str| {
        let mut fields = text.lines().skip(1).filter_map(|line| line.split_once(':'));
        fields.find(|(it, _)| it.eq_ignore_ascii_case(name)).map(|(_, value)| value.trim())
    };
    let field = |name| {
        let value = text.split_once(name)?.1.split([',', '&', ' ', '\r', '\n']).next()?;
        Some(value.replace("%2F", "/").replace("%3B", ";"))
    };
    let names = field("SignedHeaders=")?;
    let credential = field("Credential=")?;
    let (instant, payload) = match field("X-Amz-Date=") {
        Some(instant) => (instant, "UNSIGNED-PAYLOAD"),
        None => (header("x-amz-date")?.to_owned(), header("x-amz-content-sha256")?),
    };
    let pairs = query.split('&').filter(|it| !it.is_empty() && !it.starts_with("X-Amz-Signature="));
    let mut pairs: Vec<_> = pairs.map(|it| it.split_once('=').unwrap_or((it, ""))).collect();
    pairs.sort_unstable();
    let query: Vec<_> = pairs.iter().map(|(name, value)| format!("{name}={value}")).collect();
    let line = |name| format!("{name}:{}\n", header(name).unwrap_or_default());
    let headers: String = names.split(';').map(line).collect();
    let canonical = [method, path, &query.join("&"), &headers, &names, payload].join("\n");
    let scope = credential.split_once('/')?.1;
    let hash = hex(digest(&SHA256, canonical.as_bytes()).as_ref());
    let text = format!("AWS4-HMAC-SHA256\n{instant}\n{scope}\n{hash}");
    let sign = |key: Vec<u8>, text: &str| {
        hmac::sign(&hmac::Key::new(HMAC_SHA256, &key), text.as_bytes()).as_ref().to_vec()
    };
    Some(hex(&scope.split('/').chain([&*text]).fold(format!("AWS4{SECRET}").into_bytes(), sign)))
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

/// Returns the requests that hyper parses from `received`, and whether each is bodiless.
fn parse_with_hyper(received: &[u8]) -> Vec<(Parts, bool)> {
    let requests = Mutex::new(Vec::new());
    let service = service_fn(|request: Request<Incoming>| {
        let (head, body) = request.into_parts();
        requests.lock().expect("one thread").push((head, body.is_end_stream()));
        ready(Ok::<_, Infallible>(Response::new(String::new())))
    });
    let stream = TokioIo::new(tokio::io::join(received, tokio::io::sink()));
    let connection = http1::Builder::new().half_close(true).serve_connection(stream, service);
    // Ignore parse errors: a request that hyper rejects is omitted from the result.
    let _ = SETUP.runtime.block_on(connection);
    requests.into_inner().expect("one thread")
}

/// How far s3s processes a request.
#[derive(Clone, Copy, PartialEq)]
enum Depth {
    Signature,
    Operation,
}

/// A request as parsed by s3s.
#[derive(Clone)]
struct S3sRequest {
    principal: Principal,
    /// The operation name, bucket and key; empty at [`Depth::Signature`].
    operation: String,
}

/// Returns the request as parsed by s3s, or the error document if s3s rejects it.
fn parse_with_s3s(head: &Parts, depth: Depth) -> Result<S3sRequest, String> {
    let mut head = head.clone();
    let parsed = Arc::new(OnceLock::<S3sRequest>::new());
    head.extensions.insert(depth);
    head.extensions.insert(Arc::clone(&parsed));
    let reply = SETUP.runtime.block_on(SETUP.s3s.call(Request::from_parts(head, Body::empty())));
    let document = reply.expect("s3s returns a reply").into_body().take_bytes().unwrap_or_default();
    parsed.get().cloned().ok_or_else(|| String::from_utf8_lossy(&document).into_owned())
}

/// Records each request that s3s accepts, then rejects it.
struct Recorder;

impl Recorder {
    fn record(extensions: &Extensions, access_key: Option<String>, operation: String) -> S3Error {
        let principal = access_key.map_or(Principal::Anonymous, |it| Principal::Key(it.into()));
        let parsed = extensions
            .get::<Arc<OnceLock<S3sRequest>>>()
            .expect("every request has this extension");
        parsed.get_or_init(|| S3sRequest { principal, operation });
        S3Error::new(S3ErrorCode::NotImplemented)
    }
}

impl s3s::S3 for Recorder {}

#[async_trait]
impl S3Access for Recorder {
    async fn check(&self, context: &mut S3AccessContext<'_>) -> S3Result<()> {
        let access_key = context.credentials().map(|it| it.access_key.clone());
        let operation = format!("{} {:?}", context.s3_op().name(), context.s3_path().as_object());
        Err(Self::record(context.extensions_mut(), access_key, operation))
    }
}

#[async_trait]
impl S3Route for Recorder {
    fn is_match(&self, _: &Method, _: &Uri, _: &HeaderMap, extensions: &mut Extensions) -> bool {
        extensions.get() == Some(&Depth::Signature)
    }

    async fn check_access(&self, _: &mut S3Request<Body>) -> S3Result<()> {
        Ok(())
    }

    async fn call(&self, request: S3Request<Body>) -> S3Result<S3Response<Body>> {
        let access_key = request.credentials.map(|it| it.access_key);
        Err(Self::record(&request.extensions, access_key, String::new()))
    }
}

/// The fast path and s3s, configured with the same key and base domain.
struct Setup {
    runtime: Runtime,
    verifier: FastVerifier,
    domains: Domains,
    s3s: S3Service,
}

impl Setup {
    fn new() -> Self {
        let mut keys = AccessKeys::new();
        let domains = Domains::new(&["s3.test".to_owned()]);
        keys.insert(ACCESS_KEY, SECRET.to_owned()).expect("valid key");
        let mut s3s = S3ServiceBuilder::new(Recorder);
        s3s.set_auth(keys.clone());
        s3s.set_access(Recorder);
        s3s.set_route(Recorder);
        s3s.set_host(domains.clone());
        s3s.set_validation(BucketNameValidator(|it: &str| larder_core::MountName::new(it).is_ok()));
        let runtime = Builder::new_current_thread().build().expect("failed to build the runtime");
        Self { runtime, verifier: FastVerifier::new(keys, true), domains, s3s: s3s.build() }
    }
}

/// Checks that each entry of a batch request means what a plain JSON parser reads in it. Returns
/// whether the input is a valid read.
pub fn batch(input: &[u8]) -> bool {
    let announced = parse::<PrefetchBody>(input);
    let Ok(ReadBody { entries }) = parse(input) else { return false };
    assert_eq!(announced.expect("a read's body is also a prefetch's").entries, entries);
    let json: serde_json::Value = serde_json::from_slice(input).expect("the body is JSON");
    let listed = json["entries"].as_array().expect("the entries are a list");
    assert_eq!(listed.len(), entries.len());
    for (entry, json) in entries.iter().zip(listed) {
        let path = json.as_str().or(json["path"].as_str()).expect("an entry has a path");
        assert_eq!(entry.name(), path.strip_prefix('/').unwrap_or(path));
        assert_eq!(entry.etag.as_deref(), json["etag"].as_str());
        let offset = json["offset"].as_i64().unwrap_or(0);
        let length = json["length"].as_u64();
        let start = offset.clamp(-100, 100).unsigned_abs();
        let start = if offset < 0 { 100 - start } else { start };
        let expected = start..start.saturating_add(length.unwrap_or(100)).min(100);
        let range = entry.span.and_then(|span| span.resolve(100));
        assert!(range.map_or(0..0, |it| it.start..it.end).eq(expected), "in a file of 100 bytes");
    }
    true
}

#[test]
fn the_corpus_passes() {
    corpus::replay("batch", batch);
    corpus::replay("http", http);
    corpus::replay("sigv4", sigv4);
}
