// SPDX-License-Identifier: Apache-2.0
//! Parsers for response headers, which are untrusted input.

use std::str::FromStr;

use http::{
    HeaderMap, HeaderName, HeaderValue,
    header::{CONTENT_LENGTH, CONTENT_RANGE, DATE, ETAG, LAST_MODIFIED},
};
use larder_core::{ByteRange, Error, Result, UnixMillis, Version};

/// Returns a header value as text, replacing invalid UTF-8.
pub(crate) fn text(headers: &HeaderMap, name: &HeaderName) -> Option<String> {
    let value = headers.get(name)?;
    Some(String::from_utf8_lossy(value.as_bytes()).into_owned())
}

/// Parses a numeric header.
pub(crate) fn number<T: FromStr>(headers: &HeaderMap, name: &HeaderName) -> Option<T> {
    digits(text(headers, name)?.as_str())
}

/// Converts an ETag to a version, if it is non-empty and can be sent back in a header.
pub(crate) fn version(etag: &str) -> Option<Version> {
    let version = Version::from_etag(etag.trim());
    let is_legal = HeaderValue::from_bytes(version.as_str().as_bytes()).is_ok();
    (is_legal && !version.as_str().is_empty()).then_some(version)
}

/// Returns the version from a response's `ETag` header.
pub(crate) fn etag_version(headers: &HeaderMap) -> Option<Version> {
    text(headers, &ETAG).as_deref().and_then(version)
}

/// Returns the `Last-Modified` time, if present.
pub(crate) fn modified(headers: &HeaderMap) -> Option<UnixMillis> {
    date(headers, &LAST_MODIFIED)
}

/// Returns the response's `Date`, which is based on the store's clock.
pub(crate) fn response_date(headers: &HeaderMap) -> Option<UnixMillis> {
    date(headers, &DATE)
}

fn date(headers: &HeaderMap, name: &HeaderName) -> Option<UnixMillis> {
    httpdate::parse_http_date(&text(headers, name)?).ok().map(UnixMillis::from_system_time)
}

/// Rejects a response whose `Content-Length` contradicts its range.
pub(super) fn check_content_length(headers: &HeaderMap, length: u64, what: &str) -> Result<()> {
    match number::<u64>(headers, &CONTENT_LENGTH) {
        Some(reported) if reported != length => Err(Error::unavailable(format!(
            "the store's response for {what} has Content-Length {reported} for a range of \
             {length} bytes"
        ))),
        _ => Ok(()),
    }
}

/// Parses `Content-Range: bytes a-b/total` into range and total. Returns `None` if the header is
/// absent.
pub(crate) fn content_range(headers: &HeaderMap) -> Result<Option<(ByteRange, u64)>> {
    let Some(value) = text(headers, &CONTENT_RANGE) else { return Ok(None) };
    let parsed = parse_content_range(&value);
    let wrong = || Error::unavailable("the store's response has an invalid Content-Range");
    parsed.map(Some).ok_or_else(wrong)
}

fn parse_content_range(value: &str) -> Option<(ByteRange, u64)> {
    let (range, total) = value.strip_prefix("bytes ")?.split_once('/')?;
    let (first, last) = range.split_once('-')?;
    let first: u64 = digits(first)?;
    let last: u64 = digits(last)?;
    let total: u64 = digits(total)?;
    let sensible = first <= last && last < total;
    sensible.then(|| (ByteRange::new(first, last + 1), total))
}

/// Parses a number that consists only of digits; `parse` alone would accept a leading `+`.
fn digits<T: FromStr>(text: &str) -> Option<T> {
    text.bytes().all(|c| c.is_ascii_digit()).then(|| text.parse().ok())?
}

/// Sanitizes text from a store: removes control characters and truncates it to `max` characters.
pub(crate) fn sanitize(text: &str, max: usize) -> String {
    text.trim().chars().filter(|c| !c.is_control()).take(max).collect()
}

/// Converts metadata to the value of a header.
pub(crate) fn value(text: &str) -> Result<HeaderValue> {
    HeaderValue::from_bytes(text.as_bytes()).map_err(|_| {
        Error::invalid("metadata is sent in HTTP headers and must not contain control characters")
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn content_ranges_are_checked() {
        let parse = parse_content_range;
        assert_eq!(parse("bytes 0-0/1"), Some((ByteRange::new(0, 1), 1)));
        assert_eq!(parse("bytes 5-9/10"), Some((ByteRange::new(5, 10), 10)));
        for wrong in [
            "",
            "bytes",
            "bytes */5",
            "bytes 0-5/5",
            "bytes 4-3/9",
            "bytes 0-1/*",
            "bytes +0-1/2",
            "bytes 0-18446744073709551615/18446744073709551615",
            "bytes -1-2/3",
            "items 0-1/2",
        ] {
            assert_eq!(parse(wrong), None, "{wrong}");
        }
    }
}
