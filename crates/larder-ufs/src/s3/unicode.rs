// SPDX-License-Identifier: Apache-2.0
//! Signatures for requests whose headers hold more than ASCII. Ceph, MinIO and others keep such
//! metadata byte for byte, and the signing library refuses it. So it signs the request without
//! these values, and the last step is done again with them.

use http::{HeaderMap, HeaderValue, header::AUTHORIZATION, request::Parts};
use reqsign_core::hash::{hex_hmac_sha256, hex_sha256, hmac_sha256};

/// Takes the values away that the library refuses.
pub(super) fn take(headers: &mut HeaderMap) -> HeaderMap {
    let wide = headers.iter_mut().filter(|(_, value)| !value.as_bytes().is_ascii());
    wide.map(|(name, value)| (name.clone(), std::mem::replace(value, HeaderValue::from(0))))
        .collect()
}

/// Puts them back into a request that was signed.
pub(super) fn put_back(parts: &mut Parts, taken: HeaderMap, secret: &str) {
    if !taken.is_empty() {
        parts.headers.extend(taken);
        parts.headers.extend(authorization(parts, secret).map(|it| (AUTHORIZATION, it)));
    }
}

/// Signature Version 4, with the scope and the headers that the library chose.
fn authorization(parts: &Parts, secret: &str) -> Option<HeaderValue> {
    let header = |name: &str| parts.headers.get(name)?.to_str().ok();
    let (front, _) = header("authorization")?.split_once("Signature=")?;
    let field = |name: &str| front.split_once(name)?.1.split(',').next();
    let (scope, names) = (field("Credential=")?.split_once('/')?.1, field("SignedHeaders=")?);
    // Both are encoded as the signature wants them.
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
