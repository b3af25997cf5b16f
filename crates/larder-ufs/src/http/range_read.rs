// SPDX-License-Identifier: Apache-2.0
//! Range reads, and validation of their responses.
//!
//! A store may ignore ranges, preconditions or both. Responses are therefore checked against the
//! request, so that callers get the same behaviour from every store.

use futures::StreamExt;
use http::{HeaderMap, HeaderValue, Response, StatusCode, response};
use hyper::body::Incoming;
use larder_core::{ByteRange, Error, FileStatus, RangeSpec, Result};

use crate::{Condition, Content, ReadOutcome};

use super::{
    client::StoreHttpClient,
    headers,
    receive::{BodyWindow, CheckedBody, StallTimer, TrailingBytes},
};

/// Maximum number of bytes to discard to reach the requested range, when a store ignores the range
/// and sends the entire file. For a larger offset, a retry is cheaper.
const SKIP_MAX: u64 = 8 << 20;

/// The parameters of a read request.
#[derive(Debug, Clone, Copy)]
pub(crate) struct RangeRead<'a> {
    /// The requested byte range.
    pub(crate) span: RangeSpec,
    /// The precondition on the file's version.
    pub(crate) condition: &'a Condition,
    /// The file's URI, for error messages.
    pub(crate) what: &'a str,
}

/// A 200 or 206 response to a read.
pub(crate) struct RangeResponse {
    /// The status and headers.
    pub(crate) head: response::Parts,
    /// The range and total length from `Content-Range`, or `None` if the body is the entire file.
    pub(crate) part: Option<(ByteRange, u64)>,
    body: Incoming,
}

impl RangeRead<'_> {
    /// Returns the `Range` header: `Ok(None)` for the entire file, and `Err` for an empty range,
    /// which HTTP cannot express.
    pub(crate) fn range(&self) -> Result<Option<HeaderValue>, EmptyRange> {
        let text = match self.span {
            RangeSpec::All => return Ok(None),
            RangeSpec::From(start) => format!("bytes={start}-"),
            RangeSpec::Range(range) if !range.is_empty() => {
                format!("bytes={}-{}", range.start, range.end - 1)
            }
            RangeSpec::Last(count) if count > 0 => format!("bytes=-{count}"),
            RangeSpec::Range(_) | RangeSpec::Last(_) => return Err(EmptyRange),
        };
        Ok(Some(HeaderValue::try_from(text).expect("digits are a valid header value")))
    }

    /// Parses a 200 or 206 response.
    pub(crate) fn parse_response(&self, reply: Response<Incoming>) -> Result<RangeResponse> {
        let (head, body) = reply.into_parts();
        let part = match head.status {
            StatusCode::PARTIAL_CONTENT => headers::content_range(&head.headers)?,
            _ => None,
        };
        if head.status == StatusCode::PARTIAL_CONTENT && part.is_none() {
            let what = self.what;
            return Err(Error::unavailable(format!(
                "the store returned a partial response for {what} without Content-Range"
            )));
        }
        Ok(RangeResponse { head, part, body })
    }

    /// Converts a response, whose parsed metadata is `status`, into the outcome of the read.
    pub(crate) fn outcome(
        &self,
        client: &StoreHttpClient,
        reply: RangeResponse,
        status: FileStatus,
    ) -> Result<ReadOutcome> {
        if let Some(unchanged) = self.check_condition(&status)? {
            return Ok(unchanged);
        }
        let Some(range) = self.span.resolve(status.length) else {
            return Ok(ReadOutcome::OutOfRange(status));
        };
        let given = reply.part.map(|(given, _)| given);
        let wanted = self.body_window(range, given, status.length, &reply.head.headers)?;
        let timer = StallTimer::new(client.clock().clone(), client.read_timeout());
        let body = CheckedBody::new(reply.body, wanted, timer, self.what).boxed();
        Ok(ReadOutcome::Content(Content { status, range, body }))
    }

    /// Streams a body that must be exactly `length` bytes long, for responses that carry no range
    /// information.
    pub(crate) fn exact_body(
        client: &StoreHttpClient,
        body: Incoming,
        length: u64,
        what: &str,
    ) -> crate::ByteStream {
        let timer = StallTimer::new(client.clock().clone(), client.read_timeout());
        let window = BodyWindow { skip: 0, length, rest: TrailingBytes::Reject };
        CheckedBody::new(body, window, timer, what).boxed()
    }

    /// Returns the outcome of a read whose range selects no bytes.
    pub(crate) fn outcome_without_body(&self, status: FileStatus) -> Result<ReadOutcome> {
        Ok(self.check_condition(&status)?.unwrap_or(ReadOutcome::OutOfRange(status)))
    }

    /// Returns the outcome of reading an empty file.
    pub(crate) fn outcome_for_empty_file(&self, status: FileStatus) -> Result<ReadOutcome> {
        match (self.outcome_without_body(status)?, self.span.resolve(0)) {
            (ReadOutcome::OutOfRange(status), Some(range)) => {
                let body = futures::stream::empty().boxed();
                Ok(ReadOutcome::Content(Content { status, range, body }))
            }
            (outcome, _) => Ok(outcome),
        }
    }

    /// Evaluates the read's precondition against `status`. Returns `Unchanged` if the caller
    /// already has this version, and `None` if the read should proceed.
    ///
    /// Fails with `Stale` if a different version was required.
    pub(crate) fn check_condition(&self, status: &FileStatus) -> Result<Option<ReadOutcome>> {
        match self.condition {
            Condition::Match(version) if *version != status.version => {
                Err(Error::stale(format!("{} has a new version", self.what)))
            }
            Condition::NoneMatch(version) if *version == status.version => {
                Ok(Some(ReadOutcome::Unchanged { modified: Some(status.modified) }))
            }
            _ => Ok(None),
        }
    }

    /// Determines which bytes of a response body to return. `given` is the range that the body
    /// contains; `None` means the entire file of `total` bytes.
    fn body_window(
        &self,
        range: ByteRange,
        given: Option<ByteRange>,
        total: u64,
        headers: &HeaderMap,
    ) -> Result<BodyWindow> {
        let what = self.what;
        let length = range.length();
        match given {
            Some(given) if given == range => {
                headers::check_content_length(headers, length, what)?;
                Ok(BodyWindow { skip: 0, length, rest: TrailingBytes::Reject })
            }
            Some(given) => Err(Error::unavailable(format!(
                "the store returned bytes {given} of {what} instead of the requested {range}"
            ))),
            None if range == ByteRange::new(0, total) => {
                Ok(BodyWindow { skip: 0, length: total, rest: TrailingBytes::Reject })
            }
            None if range.start > SKIP_MAX => Err(Error::unavailable(format!(
                "the store returned all of {what} instead of the requested bytes {range}"
            ))),
            None => Ok(BodyWindow { skip: range.start, length, rest: TrailingBytes::Ignore }),
        }
    }
}

/// The error for a range that selects no bytes.
#[derive(Debug)]
pub(crate) struct EmptyRange;
