// SPDX-License-Identifier: Apache-2.0
//! Signs requests with non-ASCII header values. Ceph, MinIO and others store such metadata
//! verbatim, but reqsign rejects it. The request is therefore signed with placeholders, and the
//! signature is then recomputed with the real values.

use http::{HeaderMap, HeaderValue, header::AUTHORIZATION, request::Parts};
use ring::{
    digest::{SHA256, digest},
    hmac,
};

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
        if let Some(signature) = authorization(parts, secret) {
            parts.headers.insert(AUTHORIZATION, signature);
        }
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
    let hash = hex::encode(digest(&SHA256, &request));
    let text = format!("AWS4-HMAC-SHA256\n{}\n{scope}\n{hash}", header("x-amz-date")?);
    let first = format!("AWS4{secret}").into_bytes();
    let sign = |key: Vec<u8>, text: &str| {
        hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, &key), text.as_bytes()).as_ref().to_vec()
    };
    let signature = hex::encode(sign(scope.split('/').fold(first, sign), &text));
    let mut value = HeaderValue::try_from(format!("{front}Signature={signature}")).ok()?;
    value.set_sensitive(true);
    Some(value)
}
