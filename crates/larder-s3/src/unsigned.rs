// SPDX-License-Identifier: Apache-2.0
//! Rejects signed requests that carry headers not covered by the signature, as S3 does.
//!
//! Larder re-signs forwarded requests, so anyone with a presigned URL could otherwise add an ACL or
//! a copy source. s3s has a similar check, which does not name the headers.
//! The fast path needs no such check: it passes every request with an unsigned header to s3s.

use http::{HeaderMap, HeaderName, HeaderValue, header::AUTHORIZATION};
use larder_client::rights::sigv4::{ALGORITHM, SIGNATURE_PARAMETER};

use crate::{error::ErrorReply, query::Query};

/// Headers that need not be signed. `x-amz-content-sha256` is already covered as the payload hash
/// of the canonical request, and CloudFront adds `x-amz-cf-id` in transit. Neither is forwarded to
/// the store.
pub(crate) const EXEMPT: [&str; 2] = ["x-amz-content-sha256", "x-amz-cf-id"];

/// Checks that the signature, if there is one, lists `host` and every `x-amz-*` header.
pub(crate) fn check(headers: &HeaderMap, query: &Query) -> Result<(), ErrorReply> {
    let Some(signed) = signed_headers(headers, query)? else { return Ok(()) };
    let is_signed = |name: &str| signed.split(';').any(|it| it == name);
    // Treat a header with a non-UTF-8 value as unsigned: s3s omits the value from the canonical
    // request, even if the signature lists the header.
    let is_text = |value: &HeaderValue| str::from_utf8(value.as_bytes()).is_ok();
    let is_uncovered = |name: &&str| match is_signed(name) {
        true => !headers.get_all(*name).iter().all(is_text),
        false => name.starts_with("x-amz-") && !EXEMPT.contains(name),
    };
    let unsigned = headers.keys().map(HeaderName::as_str).filter(is_uncovered);
    let unsigned: Vec<_> = unsigned.chain((!is_signed("host")).then_some("host")).collect();
    if unsigned.is_empty() {
        return Ok(());
    }
    let names = unsigned.join(", ");
    let message = format!(
        "There were headers present in the request which were not signed: {names}; sign or \
         remove them"
    );
    Err(ErrorReply::denied(message).with("HeadersNotSigned", names))
}

/// Returns the list of signed headers that s3s will use, or `None` if it will find no valid
/// signature.
fn signed_headers<'a>(
    headers: &'a HeaderMap,
    query: &'a Query,
) -> Result<Option<&'a str>, ErrorReply> {
    if query.has(SIGNATURE_PARAMETER) {
        return Ok(query.get("X-Amz-SignedHeaders"));
    }
    let mut values = headers.get_all(AUTHORIZATION).iter();
    let Some(first) = values.next() else { return Ok(None) };
    let malformed = || {
        let message = format!("Send one Authorization header, with the algorithm {ALGORITHM}");
        ErrorReply::bad_request("AuthorizationHeaderMalformed", message)
    };
    let text = str::from_utf8(first.as_bytes()).ok().filter(|_| values.next().is_none());
    let Some((before, rest)) = text.ok_or_else(malformed)?.split_once("SignedHeaders=") else {
        return Ok(None);
    };
    // Require the exact algorithm name. s3s accepts any word there, so that word could hide a
    // second `SignedHeaders` list.
    if before.split_once([' ', '\t']).is_none_or(|(algorithm, _)| algorithm != ALGORITHM) {
        return Err(malformed());
    }
    Ok(rest.split(',').next())
}
