// SPDX-License-Identifier: Apache-2.0
//! Authenticates requests to the public listener. A caller either presents an access key or is
//! anonymous.

use http::{HeaderMap, Uri, header::AUTHORIZATION, request::Parts};
use larder_client::{
    Filesystem, Principal,
    rights::{
        session,
        sigv4::{self, Rejection},
    },
};
use larder_core::{Error, Result};
use ring::digest::{SHA256, digest};

/// The only route that takes a presigned URL, because a browser can't sign a download otherwise.
const LINK_ROUTE: &str = "/api/v1/cat";
/// How the parameters of a presigned URL begin.
const SIGNATURE_PREFIX: &str = "X-Amz-";

/// Authenticates a request by AWS Signature Version 4. The service name is `larder`, so S3
/// signatures are not valid here. Only long-term keys are accepted.
///
/// Fails with `Denied` if a signature is present but invalid.
pub(crate) fn by_signature(
    filesystem: &Filesystem,
    head: &Parts,
    body: &[u8],
) -> Result<Principal> {
    let authorization = head.headers.get(AUTHORIZATION);
    // Treat a request without SigV4 as anonymous. Other authorization schemes are meant for an
    // intermediate proxy.
    let has_header =
        authorization.is_some_and(|it| it.as_bytes().starts_with(sigv4::ALGORITHM.as_bytes()));
    let query = sigv4::normalize_query(head.uri.query().unwrap_or_default());
    if !has_header && !is_presigned(&head.uri) {
        return Ok(Principal::Anonymous);
    }
    let request = sigv4::Request {
        service: "larder",
        method: head.method.as_str(),
        path: head.uri.path(),
        query: &query,
        header: |name: &str| {
            let mut values = head.headers.get_all(name).iter();
            values.next().filter(|_| values.next().is_none())?.to_str().ok()
        },
    };
    let invalid = || Error::denied("invalid signature; check the access key and its secret");
    let now = filesystem.clock().now();
    let signature = match query.split('&').find(|it| it.starts_with("path=")) {
        Some(path) if !has_header => request.query_signature(path, now),
        _ => request.header_signature(&sigv4::payload_hash(body), now),
    };
    let signature = signature.map_err(|rejection| match rejection {
        Rejection::Malformed => invalid(),
        Rejection::Expired if !has_header => Error::denied("the link has expired"),
        Rejection::Expired => Error::denied(
            "X-Amz-Date is missing or more than 15 minutes off; check the system clock",
        ),
    })?;
    let proves_secret = |secret: &str| signature.is_signed_by(&signature.signing_key(secret));
    login(filesystem, signature.access_key(), None, proves_secret).ok_or_else(invalid)
}

fn is_presigned(uri: &Uri) -> bool {
    uri.path() == LINK_ROUTE && parameters(uri).any(|it| it.starts_with(SIGNATURE_PREFIX))
}

/// Returns `uri` without the parameters of a presigned URL, which no route knows.
pub(crate) fn without_signature(uri: &Uri) -> Uri {
    if !is_presigned(uri) {
        return uri.clone();
    }
    let own = Vec::from_iter(parameters(uri).filter(|it| !it.starts_with(SIGNATURE_PREFIX)));
    format!("{LINK_ROUTE}?{}", own.join("&")).parse().expect("these are parts of a valid URI")
}

fn parameters(uri: &Uri) -> impl Iterator<Item = &str> {
    uri.query().unwrap_or_default().split('&')
}

/// Authenticates a request by `Bearer ACCESS_KEY:SECRET`, the only scheme that Hugging Face clients
/// can send. Temporary keys send `Bearer ACCESS_KEY:SECRET:SESSION_TOKEN`.
pub(crate) fn by_token(filesystem: &Filesystem, headers: &HeaderMap) -> Option<Principal> {
    let (id, rest) =
        headers.get(AUTHORIZATION)?.to_str().ok()?.strip_prefix("Bearer ")?.split_once(':')?;
    // Split off a session token only for a temporary key, because the secret of a long-term key may
    // contain a colon.
    let (sent, token) = match session::parent_of(id) {
        Some(_) => rest.split_once(':').map(|(secret, token)| (secret, Some(token)))?,
        None => (rest, None),
    };
    login(filesystem, id, token, |secret| secrets_match(secret, sent))
}

/// Compares two secrets by their digests, so that timing reveals nothing about either.
fn secrets_match(one: &str, other: &str) -> bool {
    digest(&SHA256, one.as_bytes()).as_ref() == digest(&SHA256, other.as_bytes()).as_ref()
}

/// Returns the principal of an access key, if `proves_secret` accepts the key's secret.
fn login(
    filesystem: &Filesystem,
    id: &str,
    token: Option<&str>,
    proves_secret: impl Fn(&str) -> bool,
) -> Option<Principal> {
    let access_control = filesystem.rights();
    let credentials =
        access_control.signing_credentials(id).filter(|it| proves_secret(&it.secret_access_key))?;
    Some(match access_control.login(&credentials, token, filesystem.clock().now()).ok()? {
        Some(identity) => Principal::Restricted(id.into(), identity),
        None => Principal::Key(id.into()),
    })
}
