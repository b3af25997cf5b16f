// SPDX-License-Identifier: Apache-2.0
//! Signs requests with non-ASCII header values. Ceph, MinIO and others store such metadata
//! verbatim, but reqsign rejects it. The request is therefore signed with placeholders, and the
//! signature is then recomputed with the real values.

use http::{HeaderMap, HeaderValue, header::AUTHORIZATION, request::Parts};
use reqsign_core::hash::{hex_hmac_sha256, hex_sha256, hmac_sha256};

/// Replaces non-ASCII header values with placeholders and returns the originals.
pub(super) fn take_non_ascii(headers: &mut HeaderMap) -> HeaderMap {
    let non_ascii = headers.iter_mut().filter(|(_, value)| !value.as_bytes().is_ascii());
    non_ascii
        .map(|(name, value)| (name.clone(), std::mem::replace(value, HeaderValue::from(0))))
        .collect()
}

/// Restores the original values in a signed request and recomputes its signature.
pub(super) fn restore_and_sign(parts: &mut Parts, taken: HeaderMap, secret: &str) {
    if !taken.is_empty() {
        parts.headers.extend(taken);
        parts.headers.extend(authorization(parts, secret).map(|it| (AUTHORIZATION, it)));
    }
}

/// Computes the SigV4 `Authorization` header, reusing the scope and signed headers that reqsign
/// chose.
fn authorization(parts: &Parts, secret: &str) -> Option<HeaderValue> {
    let header = |name: &str| parts.headers.get(name)?.to_str().ok();
    let (front, _) = header("authorization")?.split_once("Signature=")?;
    let field = |name: &str| front.split_once(name)?.1.split(',').next();
    let scope = field("Credential=")?.split_once('/')?.1;
    let names = field("SignedHeaders=")?;
    // Path and query are already in canonical encoding, so they are not encoded again.
    let pairs = parts.uri.query().unwrap_or_default().split_terminator('&');
    let mut pairs: Vec<_> = pairs.map(|pair| pair.split_once('=').unwrap_or((pair, ""))).collect();
    pairs.sort_unstable();
    let query: Vec<String> = pairs.iter().map(|(name, value)| format!("{name}={value}")).collect();
    let mut request =
        format!("{}\n{}\n{}\n", parts.method, parts.uri.path(), query.join("&")).into_bytes();
    for name in names.split(';') {
        let values = parts.headers.get_all(name).iter().map(|it| it.as_bytes().trim_ascii());
        request.extend(
            [name.as_bytes(), b":", &values.collect::<Vec<_>>().join(&b','), b"\n"].concat(),
        );
    }
    request.extend(format!("\n{names}\n{}", header("x-amz-content-sha256")?).bytes());
    let text =
        format!("AWS4-HMAC-SHA256\n{}\n{scope}\n{}", header("x-amz-date")?, hex_sha256(&request));
    let first = format!("AWS4{secret}").into_bytes();
    let key = scope.split('/').fold(first, |key, part| hmac_sha256(&key, part.as_bytes()));
    let signature = hex_hmac_sha256(&key, text.as_bytes());
    let mut value = HeaderValue::try_from(format!("{front}Signature={signature}")).ok()?;
    value.set_sensitive(true);
    Some(value)
}
