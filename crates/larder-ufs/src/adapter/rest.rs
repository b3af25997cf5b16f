// SPDX-License-Identifier: Apache-2.0
//! Sends REST requests to a store and interprets the responses. Errors never include a request URL,
//! because its query string may contain a secret.

use std::{fs, path::Path, time::Duration};

use bytes::Bytes;
use http::{
    HeaderMap, HeaderName, HeaderValue, Method, Request, Response, StatusCode,
    header::{ACCEPT_ENCODING, AUTHORIZATION, CONTENT_LENGTH, LOCATION, RANGE},
    request::Parts,
};
use hyper::body::{Body, Incoming};
use larder_core::{Attributes, Clock, Error, ErrorKind, FileStatus, Result, UnixMillis};
use larder_xml::Element;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use serde::de::DeserializeOwned;
use time::{OffsetDateTime, format_description::well_known::Rfc3339};
use url::Url;

use crate::{
    ReadOutcome, WritePrecondition,
    environment::Environment,
    http::{
        HttpClientSettings, OutgoingBody, Proxies, RangeRead, SLOW_RESPONSE_TIMEOUT,
        StoreHttpClient, errors, headers,
    },
    settings::S3Config,
};

const COMPONENT: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~');
const DOCUMENT_MAX: usize = 256 << 20;
const ERROR_BODY_MAX: usize = 64 << 10;
const REDIRECTS_MAX: usize = 8;

pub(crate) type Reply = Response<Incoming>;

/// The HTTP client of a mount.
#[derive(Clone)]
pub(crate) struct RestClient(pub(crate) StoreHttpClient);

/// Percent-encodes `text` as a query parameter value.
pub(crate) fn encode_component(text: &str) -> String {
    utf8_percent_encode(text, COMPONENT).to_string()
}

/// Percent-encodes `name` as a URL path, preserving slashes.
pub(crate) fn encode_path(name: &str) -> String {
    encode_component(name).replace("%2F", "/")
}

/// Formats each parameter that has a value as `&name=value`.
pub(crate) fn query(pairs: &[(&str, Option<&str>)]) -> String {
    pairs
        .iter()
        .filter_map(|(name, value)| Some(format!("&{name}={}", encode_component((*value)?))))
        .collect()
}

/// Builds a request head: method, URL and default headers.
pub(crate) fn request_head(method: Method, url: &str) -> Result<Parts> {
    let request = Request::builder()
        .method(method)
        .uri(url.replacen("?&", "?", 1).trim_end_matches('?'))
        .header(ACCEPT_ENCODING, "identity")
        .body(());
    Ok(request
        .map_err(|_| Error::invalid("invalid endpoint; expected https://HOST[:PORT]"))?
        .into_parts()
        .0)
}

/// Builds the head of a GET request for the requested range.
pub(crate) fn range_request(url: &str, request: &RangeRead<'_>) -> Result<Parts> {
    let mut head = request_head(Method::GET, url)?;
    head.headers.extend(request.range().ok().flatten().map(|range| (RANGE, range)));
    Ok(head)
}

pub(crate) fn set_header(head: &mut Parts, name: &str, value: &str) -> Result<()> {
    let both = HeaderName::try_from(name).ok().zip(HeaderValue::from_bytes(value.as_bytes()).ok());
    let (name, value) =
        both.ok_or_else(|| Error::invalid(format!("invalid name or value for header {name:?}")))?;
    head.headers.insert(name, value);
    Ok(())
}

pub(crate) fn header_str<'a>(headers: &'a HeaderMap, name: &str) -> Option<&'a str> {
    str::from_utf8(headers.get(name)?.as_bytes()).ok()
}

/// Returns the total object length, from `Content-Range` or else `Content-Length`.
pub(crate) fn length(headers: &HeaderMap) -> Result<u64> {
    let total = headers::content_range(headers)?
        .map(|(_, total)| total)
        .or_else(|| headers::number(headers, &CONTENT_LENGTH));
    total.ok_or_else(|| {
        Error::unsupported("the server returns no length, so the file cannot be cached")
    })
}

/// Parses attributes from response headers. `user` is the header prefix of user metadata.
pub(crate) fn attributes(headers: &HeaderMap, user: &str) -> Attributes {
    let user_metadata = headers.keys().filter_map(|name| {
        Some((name.as_str().strip_prefix(user)?.to_owned(), headers::text(headers, name)?))
    });
    let mut attributes = Attributes { user: user_metadata.collect(), ..Attributes::default() };
    attributes.user.sort();
    // In these stores, `Expires` applies to the response and is not an attribute of the file.
    for (name, value) in attributes.headers_mut().into_iter().filter(|(name, _)| *name != "expires")
    {
        *value = header_str(headers, name).filter(|it| !it.is_empty()).map(str::to_owned);
    }
    attributes
}

/// Returns `attributes` without `Expires`, guessing a missing content type from `name`.
pub(crate) fn with_content_type(name: &str, attributes: &Attributes) -> Attributes {
    let guessed = || mime_guess::from_path(name).first_raw().map(str::to_owned);
    let content_type = attributes.content_type.clone().or_else(guessed);
    Attributes { content_type, expires: None, ..attributes.clone() }
}

/// Parses an RFC 3339 timestamp, truncated to whole seconds to match HTTP dates.
pub(crate) fn parse_timestamp(text: &str) -> UnixMillis {
    UnixMillis(OffsetDateTime::parse(text, &Rfc3339).map_or(0, |it| it.unix_timestamp() * 1_000))
}

/// Maps a failed create-only precondition from `Stale` to `AlreadyExists`.
pub(crate) fn map_precondition_error(
    error: Error,
    precondition: WritePrecondition<'_>,
    name: &str,
) -> Error {
    match (error.kind(), precondition) {
        (ErrorKind::Stale, WritePrecondition::IfAbsent) => {
            Error::already_exists(format!("{name} already exists"))
        }
        _ => error,
    }
}

/// Reads a small text file named in the settings, trimming whitespace and a byte order mark.
pub(crate) fn read(file: &Path) -> Result<String> {
    let text = fs::read_to_string(file).map_err(|error| {
        Error::invalid(format!("cannot read {}", file.display())).with_source(error)
    })?;
    Ok(text.trim_start_matches('\u{feff}').trim().to_owned())
}

pub(crate) fn invalid_response(error: impl std::fmt::Display) -> Error {
    Error::invalid(format!(
        "unexpected response for this kind of store ({error}); check the endpoint"
    ))
}

/// Returns the time until a rate limit resets, from Hugging Face's `RateLimit: "api";r=0;t=55`
/// header.
fn rate_limit_reset(head: &http::response::Parts) -> Option<Duration> {
    let header = header_str(&head.headers, "ratelimit")
        .filter(|_| head.status == StatusCode::TOO_MANY_REQUESTS)?;
    let seconds = header.split([';', ',']).find_map(|it| it.trim().strip_prefix("t="))?;
    Some(Duration::from_secs(seconds.parse().ok()?).min(errors::RETRY_AFTER_MAX))
}

/// An error response with its JSON or XML body.
pub(crate) struct RestErrorResponse {
    head: http::response::Parts,
    body: Bytes,
    json: serde_json::Value,
    xml: Element,
}

impl RestErrorResponse {
    pub(crate) fn status(&self) -> StatusCode {
        self.head.status
    }

    /// Returns the machine-readable error code, or an empty string if the body has none.
    pub(crate) fn reason(&self) -> &str {
        let reason = self.json["error"]["errors"][0]["reason"].as_str();
        reason.or_else(|| self.xml.text("Code")).unwrap_or_default()
    }

    /// Returns the most specific error description in the response.
    pub(crate) fn message(&self) -> &str {
        let headers = &self.head.headers;
        let code =
            ["x-ms-error-code", "x-error-code"].iter().find_map(|name| header_str(headers, name));
        (code.or(self.json["error"]["message"].as_str()))
            .or_else(|| self.xml.text("Details").filter(|it| !it.is_empty()))
            .or_else(|| self.xml.text("Code"))
            .or(self.status().canonical_reason())
            .unwrap_or_default()
    }

    /// Returns the status and description, sanitized for display.
    pub(crate) fn summary(&self) -> String {
        format!("{} {}", self.status().as_u16(), headers::sanitize(self.message(), 300))
    }

    /// Converts the response to an error about `what`, using the rules common to all stores.
    pub(crate) fn error(&self, what: &str) -> Error {
        let what = what.replace('\0', " in version ");
        let error = errors::object_rate_limit(self.status(), &self.body, &what)
            .unwrap_or_else(|| errors::status_error(self.status(), &what, &self.summary()));
        error.with_retry_after(
            errors::retry_after(&self.head.headers).or_else(|| rate_limit_reset(&self.head)),
        )
    }
}

impl RestClient {
    pub(crate) fn new(config: &S3Config, environment: &Environment, clock: Clock) -> Result<Self> {
        let S3Config { ca_file, connect_timeout_ms, read_timeout_ms, .. } = config.clone();
        let settings = HttpClientSettings { ca_file, connect_timeout_ms, read_timeout_ms };
        StoreHttpClient::new(&settings, Proxies::for_stores(environment), clock).map(Self)
    }

    pub(crate) async fn send(&self, mut head: Parts, body: OutgoingBody) -> Result<Reply> {
        let writes = matches!(head.method, Method::PUT | Method::POST);
        if writes {
            head.headers.insert(CONTENT_LENGTH, body.size_hint().lower().into());
        }
        self.0.send(Request::from_parts(head, body), writes.then_some(SLOW_RESPONSE_TIMEOUT)).await
    }

    /// Sends a request and follows redirects. Credentials are dropped on a cross-origin redirect.
    pub(crate) async fn follow(&self, mut head: Parts) -> Result<Reply> {
        let mut got_slash = false;
        for _ in 0..REDIRECTS_MAX {
            let reply = self.send(head.clone(), OutgoingBody::empty()).await?;
            let Some(location) = header_str(reply.headers(), LOCATION.as_str())
                .filter(|_| reply.status().is_redirection())
            else {
                // Detect a directory: the server redirects to the path with a trailing slash, and
                // then returns an HTML index, or 403 if indexes are disabled.
                let kind = header_str(reply.headers(), "content-type").unwrap_or_default();
                let is_page = reply.status().is_success() && kind.starts_with("text/html");
                if got_slash && (is_page || reply.status() == StatusCode::FORBIDDEN) {
                    return Err(Error::not_found("the path is a directory"));
                }
                return Ok(reply);
            };
            let from = Url::parse(&head.uri.to_string()).map_err(invalid_response)?;
            let to = from.join(location).map_err(invalid_response)?;
            if to.scheme() != "https" && to.scheme() != from.scheme() {
                return Err(Error::denied("refusing to follow a redirect to a URL without TLS"));
            }
            got_slash = to.path().strip_suffix('/') == Some(from.path());
            if to.origin() != from.origin() {
                head.headers.remove(AUTHORIZATION);
            }
            head.uri = to.as_str().parse().map_err(invalid_response)?;
        }
        Err(Error::unavailable("too many redirects"))
    }

    /// Returns the response if it is successful, or else converts it to an error.
    pub(crate) async fn check_status(&self, reply: Reply, what: &str) -> Result<Reply> {
        if reply.status().is_success() {
            return Ok(reply);
        }
        Err(self.error_reply(reply).await.error(what))
    }

    /// Reads the body of an error response, with size and time limits.
    pub(crate) async fn error_reply(&self, reply: Reply) -> RestErrorResponse {
        let (head, body) = reply.into_parts();
        let body =
            self.0.collect(body, ERROR_BODY_MAX, self.0.read_timeout()).await.unwrap_or_default();
        let json = serde_json::from_slice(&body).unwrap_or_default();
        RestErrorResponse { head, json, xml: Element::parse_partial(&body), body }
    }

    pub(crate) async fn bytes(&self, reply: Reply) -> Result<Bytes> {
        self.0.collect(reply.into_body(), DOCUMENT_MAX, self.0.read_timeout()).await
    }

    pub(crate) async fn json<T: DeserializeOwned>(&self, reply: Reply) -> Result<T> {
        serde_json::from_slice(&self.bytes(reply).await?).map_err(invalid_response)
    }

    /// Converts a response to a read outcome. `status` parses the metadata from the headers; `stat`
    /// is the fallback for responses without metadata.
    pub(crate) async fn read_outcome(
        &self,
        reply: Reply,
        request: RangeRead<'_>,
        status: impl FnOnce(&HeaderMap) -> Result<FileStatus>,
        stat: impl Future<Output = Result<FileStatus>>,
    ) -> Result<ReadOutcome> {
        let is_empty = header_str(reply.headers(), "content-length") == Some("0");
        match reply.status() {
            StatusCode::NOT_MODIFIED => {
                Ok(ReadOutcome::Unchanged { modified: headers::modified(reply.headers()) })
            }
            code if code == StatusCode::RANGE_NOT_SATISFIABLE
                || (code == StatusCode::PARTIAL_CONTENT && is_empty) =>
            {
                let status = stat.await?;
                if request.check_condition(&status)?.is_none()
                    && request.span.resolve(status.length).is_some_and(|it| !it.is_empty())
                {
                    return Err(Error::unavailable(format!(
                        "{} changed during the request",
                        request.what
                    )));
                }
                request.outcome_without_body(status)
            }
            _ => {
                let reply = self.check_status(reply, request.what).await?;
                let status = status(reply.headers())?;
                request.outcome(&self.0, request.parse_response(reply)?, status)
            }
        }
    }
}
