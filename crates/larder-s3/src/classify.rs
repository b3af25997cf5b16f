// SPDX-License-Identifier: Apache-2.0
//! Classifies the next request on a connection: either the fast path serves it, or hyper does.
//!
//! The fast path takes a GetObject over HTTP/1.1 with a valid signature (or none, if anonymous
//! access is on), no body, no precondition, no parameters except those of a presigned URL, and at
//! most one `Range`. The check is conservative: any other request, including a malformed or
//! ambiguous one, goes to hyper unchanged and is parsed again there.

use std::mem::MaybeUninit;

use httparse::{Request, Status};
use larder_client::Principal;
use larder_core::{RangeSpec, UnixMillis, request::TraceContext};

use crate::{
    address::{Address, Domains},
    fields::{HeaderFields, RawHeaders},
    headers::ChecksumMode,
    signature::{FastVerifier, NOOP_QUERY, RequestParts, is_presigned},
};

/// Maximum number of headers on the fast path; SDKs send about ten.
const FIELDS_MAX: usize = 32;
/// Headers that affect the connection's protocol or announce a body.
const FRAMING: [&str; 5] = ["transfer-encoding", "expect", "upgrade", "te", "http2-settings"];
/// Headers that can change the reply to GetObject, and so rule out the fast path.
const CONDITIONS: [&str; 8] = [
    "origin",
    "if-match",
    "if-none-match",
    "if-modified-since",
    "if-unmodified-since",
    "if-range",
    "x-amz-server-side-encryption-customer-algorithm",
    "larder-via",
];
/// How to serve the request at the start of the receive buffer.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum RequestClass {
    /// The head is incomplete, or the buffer is empty.
    Partial,
    /// A request for the fast path.
    Fast(FastRead),
    /// A bodiless keep-alive request of this many bytes. hyper serves it and returns the
    /// connection.
    SlowRequest(usize),
    /// A request with a body, or whose framing is uncertain. hyper takes over the connection.
    SlowConnection,
}

/// An authenticated GetObject request that qualifies for the fast path.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct FastRead {
    /// Length of the request head in bytes.
    pub(crate) length: usize,
    /// The path, as sent by the client.
    pub(crate) resource: String,
    pub(crate) address: Address,
    /// The `Range` header, raw and parsed; `None` if it is absent or must be ignored.
    pub(crate) range: Option<(String, RangeSpec)>,
    pub(crate) checksums: ChecksumMode,
    /// The signer, or `Anonymous` for an unsigned request.
    pub(crate) principal: Principal,
}

/// Decides whether a request qualifies for the fast path.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Classifier<'a> {
    pub(crate) verifier: &'a FastVerifier,
    pub(crate) domains: &'a Domains,
    pub(crate) now: UnixMillis,
}

impl Classifier<'_> {
    /// Classifies the first request in `received`, which holds all bytes not yet served.
    pub(crate) fn classify(&self, received: &[u8]) -> RequestClass {
        let mut lines = [MaybeUninit::uninit(); FIELDS_MAX];
        let mut request = Request::new(&mut []);
        let length = match request.parse_with_uninit_headers(received, &mut lines) {
            Ok(Status::Complete(length)) => length,
            Ok(Status::Partial) => return RequestClass::Partial,
            Err(_) => return RequestClass::SlowConnection,
        };
        let (Some(method), Some(target), Some(1)) = (request.method, request.path, request.version)
        else {
            return RequestClass::SlowConnection;
        };
        let fields = RawHeaders(request.headers);
        let framed = FRAMING.iter().any(|name| fields.has(name)) || !is_bodiless(&fields);
        if framed || !is_keep_alive(&fields) {
            return RequestClass::SlowConnection;
        }
        let read = self.parse_fast_read(method, target, &fields);
        read.map_or(RequestClass::SlowRequest(length), |read| {
            RequestClass::Fast(FastRead { length, ..read })
        })
    }

    fn parse_fast_read(
        &self,
        method: &str,
        target: &str,
        fields: &RawHeaders<'_>,
    ) -> Option<FastRead> {
        let (path, query) = target.split_once('?').unwrap_or((target, ""));
        let unconditional = !CONDITIONS.iter().any(|name| fields.has(name));
        let has_no_query = query.is_empty() || query == NOOP_QUERY;
        if method != "GET" || !unconditional || !(has_no_query || is_presigned(query)) {
            return None;
        }
        let range = match fields.count_named("range") {
            0 => None,
            1 => {
                let text = fields.get_unique("range")?;
                RangeSpec::from_header(text).map(|span| (text.to_owned(), span))
            }
            _ => return None,
        };
        let address = Address::parse(path, fields.get_unique("host"), self.domains)?;
        // A key with a final slash may be a mount point.
        if !matches!(address, Address::Object { .. }) || address.key().ends_with('/') {
            return None;
        }
        let request = RequestParts { method, path, query, fields, empty: true };
        let resource = path.to_owned();
        let checksums = ChecksumMode::from_header(fields.get_unique("x-amz-checksum-mode"));
        let principal = if has_no_query && self.verifier.allows_anonymous(&request) {
            Principal::Anonymous
        } else {
            self.verifier.signer(&request, self.now)?
        };
        Some(FastRead { length: 0, resource, address, range, checksums, principal })
    }
}

/// Returns the request target and the user agent of a head, for the access log.
pub(crate) fn log_fields(head: &[u8]) -> (&str, Option<&str>) {
    let mut lines = [httparse::EMPTY_HEADER; FIELDS_MAX];
    let mut request = Request::new(&mut lines);
    // Ignore the result: `classify` has already parsed this head successfully.
    let _ = request.parse(head);
    let agent = request.headers.iter().find(|it| it.name.eq_ignore_ascii_case("user-agent"));
    let agent = agent.and_then(|line| std::str::from_utf8(line.value).ok());
    (request.path.unwrap_or_default(), agent)
}

/// Returns the span that the client sent in a head that [`Classifier::classify`] has accepted.
pub(crate) fn trace_parent(head: &[u8]) -> Option<TraceContext> {
    let mut lines = [httparse::EMPTY_HEADER; FIELDS_MAX];
    let mut request = Request::new(&mut lines);
    request.parse(head).ok()?;
    TraceContext::parse(RawHeaders(request.headers).get_unique(TraceContext::HEADER)?.as_bytes())
}

/// Returns whether `Content-Length` is absent or a single `0`, which some clients send.
fn is_bodiless(fields: &RawHeaders<'_>) -> bool {
    !fields.has("content-length") || fields.get_unique("content-length") == Some("0")
}

/// Returns whether the client keeps the connection open after the reply.
fn is_keep_alive(fields: &RawHeaders<'_>) -> bool {
    let keeps_alive =
        || fields.get_unique("connection").is_some_and(|it| it.eq_ignore_ascii_case("keep-alive"));
    !fields.has("connection") || keeps_alive()
}

#[cfg(test)]
mod tests {
    use larder_core::ByteRange;

    use super::*;
    use crate::keys::AccessKeys;

    /// The "GET Object" example from Amazon's SigV4 documentation for S3.
    const EXAMPLE: &str = "GET /test.txt HTTP/1.1\r\n\
        Host: examplebucket.s3.amazonaws.com\r\n\
        Authorization: AWS4-HMAC-SHA256 Credential=AKIAIOSFODNN7EXAMPLE/20130524/us-east-1/s3/\
        aws4_request,SignedHeaders=host;range;x-amz-content-sha256;x-amz-date,\
        Signature=f0e8bdb87c964420e857bd35b5d6ed310bd44f0170aba48dd91039c6036bdb41\r\n\
        Range: bytes=0-9\r\n\
        x-amz-content-sha256: e3b0c44298fc1c149afbf4c8996fb92427ae41e4649b934ca495991b7852b855\r\n\
        x-amz-date: 20130524T000000Z\r\n\r\n";

    fn classify(received: &str) -> RequestClass {
        let mut keys = AccessKeys::new();
        let secret = "wJalrXUtnFEMI/K7MDENG/bPxRfiCYEXAMPLEKEY";
        keys.insert("AKIAIOSFODNN7EXAMPLE", secret.into()).expect("valid key");
        let verifier = FastVerifier::new(keys, false);
        let domains = Domains::new(&["s3.amazonaws.com".into()]);
        let now = UnixMillis(1_369_353_600_000);
        Classifier { verifier: &verifier, domains: &domains, now }.classify(received.as_bytes())
    }

    /// Classifies the example with one extra header line.
    fn with(line: &str) -> RequestClass {
        classify(&EXAMPLE.replacen("\r\n", &format!("\r\n{line}\r\n"), 1))
    }

    #[test]
    fn simple_get_takes_the_fast_path() {
        let bucket = "examplebucket".into();
        let key = "test.txt".into();
        let read = FastRead {
            length: EXAMPLE.len(),
            resource: "/test.txt".into(),
            address: Address::Object { bucket, key },
            range: Some(("bytes=0-9".into(), RangeSpec::Range(ByteRange::new(0, 10)))),
            checksums: ChecksumMode::Disabled,
            principal: Principal::Key("AKIAIOSFODNN7EXAMPLE".into()),
        };
        assert_eq!(classify(EXAMPLE), RequestClass::Fast(read.clone()));
        assert_eq!(
            classify(&EXAMPLE.repeat(2)),
            RequestClass::Fast(read),
            "only the first of two requests is classified"
        );
        for more in ["user-agent: x", "connection: Keep-Alive", "Content-Length: 0"] {
            assert!(matches!(with(more), RequestClass::Fast(_)), "{more}");
        }
    }

    #[test]
    fn incomplete_head_is_partial() {
        for length in 0..EXAMPLE.len() {
            assert_eq!(classify(&EXAMPLE[..length]), RequestClass::Partial, "{length} bytes");
        }
    }

    #[test]
    fn other_bodiless_requests_go_to_hyper() {
        for line in [
            "if-match: \"a\"",
            "If-None-Match: \"a\"",
            "if-modified-since: Wed, 01 Jan 2020 00:00:01 GMT",
            "if-range: \"a\"",
            "range: bytes=0-9",
            "host: other",
            "x-amz-security-token: not signed",
            "x-amz-server-side-encryption-customer-algorithm: AES256",
        ] {
            let length = EXAMPLE.len() + line.len() + 2;
            assert_eq!(with(line), RequestClass::SlowRequest(length), "{line}");
        }
        for (old, new) in [
            ("GET", "HEAD"),
            ("GET", "PUT"),
            ("/test.txt", "/test.txt?versionId=1"),
            ("/test.txt", "http://examplebucket.s3.amazonaws.com/test.txt"),
            ("/test.txt", "/"),
            ("f0e8", "f0e9"),
            ("20130524T000000Z", "20130525T000000Z"),
            ("Authorization: AWS4-HMAC-SHA256", "x: "),
        ] {
            let head = EXAMPLE.replacen(old, new, 1);
            let single = RequestClass::SlowRequest(head.len());
            assert_eq!(classify(&format!("{head}{EXAMPLE}")), single, "{new}");
        }
    }

    #[test]
    fn uncertain_framing_hands_connection_to_hyper() {
        for line in [
            "Content-Length: 5",
            "content-length: 00",
            "content-length: +0",
            "content-length: 0\r\ncontent-length: 0",
            "content-length: 0\r\ntransfer-encoding: chunked",
            "transfer-encoding: chunked",
            "expect: 100-continue",
            "upgrade: h2c",
            "connection: close",
            "connection: keep-alive\r\nconnection: keep-alive",
            "connection: keep-alive, upgrade",
            "no colon",
            "blank : before the colon",
            "a: b\r\n".repeat(FIELDS_MAX).trim_end(),
        ] {
            assert_eq!(with(line), RequestClass::SlowConnection, "{line}");
        }
        for version in ["HTTP/1.0", "HTTP/2.0", "HTTP"] {
            assert_eq!(
                classify(&EXAMPLE.replacen("HTTP/1.1", version, 1)),
                RequestClass::SlowConnection
            );
        }
        assert_eq!(classify("\u{16}\u{3}\u{1} a TLS client"), RequestClass::SlowConnection);
    }
}
