// SPDX-License-Identifier: Apache-2.0
//! Handles one proxied request: counts it, applies the delay and any fault, and forwards it to the
//! origin.

use std::{
    io,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use bytes::Bytes;
use http::{
    HeaderMap, HeaderValue, Request, Response, StatusCode, Uri, Version, header,
    uri::{Authority, Scheme},
};
use http_body_util::{BodyExt, Full, combinators::BoxBody};
use hyper::body::Incoming;
use hyper_util::client::legacy::{Client, connect::HttpConnector};
use larder_core::Clock;

use super::{
    body::{BodyFault, BoxError, Content, Direction, Interruption, Shape, ShapedBody},
    count::{Counters, Record, RequestInfo},
    fault::{Action, Faults},
    link::Link,
    socket::ResetMark,
    timer::Timer,
};

/// Hop-by-hop headers, which apply to a single connection and are not forwarded.
const HOP_BY_HOP: [header::HeaderName; 4] =
    [header::CONNECTION, header::TRANSFER_ENCODING, header::UPGRADE, header::TE];

/// A response from the proxy to its client.
pub type Reply = Response<BoxBody<Bytes, BoxError>>;

/// The proxy state shared by all requests.
pub struct Forwarder {
    /// The origin's host and port.
    pub origin: Authority,
    /// The connection pool for the origin.
    pub client: Client<HttpConnector, ShapedBody>,
    /// Traffic statistics.
    pub counters: Arc<Counters>,
    /// The active fault rules.
    pub faults: Faults,
    /// Delay before each request is forwarded, in microseconds.
    pub delay_us: AtomicU64,
    /// The rate limiter towards the client.
    pub down: Arc<Link>,
    /// The rate limiter towards the origin.
    pub up: Arc<Link>,
    /// The high-resolution timer for the delay.
    pub timer: Timer,
    /// The time source.
    pub clock: Clock,
}

impl Forwarder {
    /// Forwards one request. An error closes the connection without a response.
    pub async fn forward(
        &self,
        request: Request<Incoming>,
        reset: ResetMark,
    ) -> Result<Reply, io::Error> {
        let record = self.counters.begin(request_info(&request));
        let action = self.faults.pick(request.method(), raw_path(request.uri()), request.headers());
        if action.is_some() {
            self.counters.count_fault();
        }
        self.wait(action.as_ref()).await;
        match &action {
            Some(Action::Drop) => return Err(io::Error::other("dropped by a rule")),
            Some(Action::Status { code, body, retry_after }) => {
                let reply = synthetic_response(*code, body, *retry_after);
                record.set_status(reply.status());
                record.count_reply(body.len() as u64);
                record.finish();
                return Ok(reply);
            }
            _ => {}
        }
        let mut upstream = self.upstream_request(request, action.as_ref(), &record)?;
        if action == Some(Action::WholeForRange) {
            remove_range(upstream.headers_mut());
        }
        match self.client.request(upstream).await {
            Ok(reply) => Ok(self.client_response(reply, action, record, reset)),
            Err(error) => {
                let text = format!("request to the origin failed: {error}\n");
                let reply = synthetic_response(502, &text, None);
                record.set_status(reply.status());
                Ok(reply)
            }
        }
    }

    async fn wait(&self, action: Option<&Action>) {
        let mut delay = Duration::from_micros(self.delay_us.load(Ordering::Relaxed));
        if let Some(Action::Delay { ms }) = action {
            delay += Duration::from_millis(*ms);
        }
        self.timer.sleep(delay).await;
    }

    /// Builds the request for the origin. Everything that may be signed is left unchanged.
    fn upstream_request(
        &self,
        request: Request<Incoming>,
        action: Option<&Action>,
        record: &Arc<Record>,
    ) -> Result<Request<ShapedBody>, io::Error> {
        let (mut head, body) = request.into_parts();
        let mut uri = head.uri.into_parts();
        uri.scheme = Some(Scheme::HTTP);
        uri.authority = Some(self.origin.clone());
        head.uri = Uri::from_parts(uri).map_err(io::Error::other)?;
        head.version = Version::HTTP_11;
        strip(&mut head.headers);
        let mut links = vec![Arc::clone(&self.up)];
        if let Some(Action::SlowRequest { bytes_per_s }) = action {
            links.push(Arc::new(Link::new(*bytes_per_s)));
        }
        let shape = Shape {
            direction: Direction::ToOrigin,
            links,
            interruption: None,
            chunk_max: usize::MAX,
            content: Content::Original,
        };
        let body = ShapedBody::new(body, shape, Arc::clone(record), self.clock.clone());
        Ok(Request::from_parts(head, body))
    }

    /// Builds the response for the client, applying `action`.
    fn client_response(
        &self,
        reply: Response<Incoming>,
        action: Option<Action>,
        record: Arc<Record>,
        reset: ResetMark,
    ) -> Reply {
        let (mut head, body) = reply.into_parts();
        strip(&mut head.headers);
        let mut links = vec![Arc::clone(&self.down)];
        let mut interruption = None;
        let mut chunk_max = usize::MAX;
        let mut content = Content::Original;
        match action {
            Some(Action::CutAfter { bytes }) => {
                interruption = Some(Interruption { after: bytes, fault: BodyFault::Reset(reset) });
            }
            Some(Action::Truncate { bytes }) => {
                interruption = Some(Interruption { after: bytes, fault: BodyFault::Close });
            }
            Some(Action::StallAfter { bytes, ms }) => {
                let fault = BodyFault::Stall(Duration::from_millis(ms));
                interruption = Some(Interruption { after: bytes, fault });
            }
            Some(Action::Slow { bytes_per_s }) => {
                links.push(Arc::new(Link::new(bytes_per_s)));
                chunk_max = usize::try_from(bytes_per_s / 10).unwrap_or(usize::MAX).max(1);
            }
            Some(Action::WrongRange) => shift_range(&mut head.headers),
            Some(Action::WrongLength { less }) => {
                interruption = shorten(&mut head.headers, less);
            }
            Some(Action::OtherVersion) => {
                content = Content::Inverted;
                let tag = HeaderValue::from_static("\"another-version\"");
                head.headers.insert(header::ETAG, tag);
            }
            Some(
                Action::Delay { .. }
                | Action::SlowRequest { .. }
                | Action::Drop
                | Action::Status { .. }
                | Action::WholeForRange,
            )
            | None => {}
        }
        record.set_status(head.status);
        let shape =
            Shape { direction: Direction::ToClient, links, interruption, chunk_max, content };
        let body = ShapedBody::new(body, shape, record, self.clock.clone());
        Response::from_parts(head, body.boxed())
    }
}

fn request_info(request: &Request<Incoming>) -> RequestInfo {
    let text = |name| {
        let value: Option<&HeaderValue> = request.headers().get(name);
        value.map(|value| String::from_utf8_lossy(value.as_bytes()).into_owned())
    };
    RequestInfo {
        method: request.method().as_str().to_owned(),
        path: raw_path(request.uri()).to_owned(),
        range: text(header::RANGE),
        if_match: text(header::IF_MATCH),
    }
}

fn raw_path(uri: &Uri) -> &str {
    uri.path_and_query().map_or("/", |path| path.as_str())
}

fn strip(headers: &mut HeaderMap) {
    for name in HOP_BY_HOP {
        headers.remove(name);
    }
    headers.remove("keep-alive");
}

/// Builds a response that does not come from the origin.
fn synthetic_response(code: u16, body: &str, retry_after: Option<u64>) -> Reply {
    let body = Full::new(Bytes::copy_from_slice(body.as_bytes()));
    let mut reply = Response::new(body.map_err(|never| match never {}).boxed());
    *reply.status_mut() = StatusCode::from_u16(code).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
    if let Some(seconds) = retry_after {
        reply.headers_mut().insert(header::RETRY_AFTER, HeaderValue::from(seconds));
    }
    reply
}

/// Removes the `Range` header and the signature that covers it.
fn remove_range(headers: &mut HeaderMap) {
    headers.remove(header::RANGE);
    headers.remove(header::AUTHORIZATION);
    for name in ["x-amz-date", "x-amz-content-sha256", "x-amz-security-token"] {
        headers.remove(name);
    }
}

/// Reduces Content-Length by `less`, and returns the interruption that ends the body there.
fn shorten(headers: &mut HeaderMap, less: u64) -> Option<Interruption> {
    let length = headers.get(header::CONTENT_LENGTH)?.to_str().ok()?.parse::<u64>().ok()?;
    let after = length.saturating_sub(less);
    headers.insert(header::CONTENT_LENGTH, HeaderValue::from(after));
    Some(Interruption { after, fault: BodyFault::End })
}

/// Shifts the range in the Content-Range header by one byte.
fn shift_range(headers: &mut HeaderMap) {
    let shifted = headers.get(header::CONTENT_RANGE).and_then(|value| {
        let (range, total) = value.to_str().ok()?.strip_prefix("bytes ")?.split_once('/')?;
        let (first, last) = range.split_once('-')?;
        let first = first.parse::<u64>().ok()?;
        let last = last.parse::<u64>().ok()?;
        let text = format!("bytes {}-{}/{total}", first.checked_add(1)?, last.checked_add(1)?);
        HeaderValue::from_str(&text).ok()
    });
    if let Some(shifted) = shifted {
        headers.insert(header::CONTENT_RANGE, shifted);
    }
}
