// SPDX-License-Identifier: Apache-2.0
//! Who asks at the public listener: a lasting key that proves itself, or nobody.

use http::{HeaderMap, header::AUTHORIZATION, request::Parts};
use larder_client::{Filesystem, Principal};
use larder_core::{Error, Result};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_decode_str, percent_encode};
use ring::{
    digest::{SHA256, digest},
    hmac,
};
use time::{PrimitiveDateTime, macros::format_description};

const ALGORITHM: &str = "AWS4-HMAC-SHA256";
/// Seconds by which clocks may differ, as at S3.
const SKEW_MAX: u64 = 900;
const RESERVED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'_').remove(b'.').remove(b'~');

/// By AWS Signature Version 4 for the service `larder`, so that nothing signed for S3 counts here.
///
/// # Errors
/// `Denied` where there is a signature and it is not good.
pub(crate) fn by_signature(
    filesystem: &Filesystem,
    head: &Parts,
    body: &[u8],
) -> Result<Principal> {
    let header = |name: &str| head.headers.get(name)?.to_str().ok();
    // Another scheme is meant for a proxy in between.
    let Some(told) = header("authorization").and_then(|it| it.strip_prefix(ALGORITHM)) else {
        return Ok(Principal::Anonymous);
    };
    let instant = header("x-amz-date").unwrap_or_default();
    let time = PrimitiveDateTime::parse(
        instant,
        format_description!("[year][month][day]T[hour][minute][second]Z"),
    );
    let now = filesystem.clock().now().0 / 1_000;
    if !time.is_ok_and(|it| it.assume_utc().unix_timestamp().abs_diff(now) <= SKEW_MAX) {
        return Err(Error::denied(
            "X-Amz-Date is missing or more than 15 minutes off; set the clock",
        ));
    }
    let field = |name| told.split(',').find_map(|it| it.trim().strip_prefix(name));
    let signer = || {
        let ((id, scope), names) =
            (field("Credential=")?.split_once('/')?, field("SignedHeaders=")?);
        scope.strip_prefix(instant.get(..8)?)?.strip_suffix("/larder/aws4_request")?;
        let headers = names.split(';').map(|name| Some(format!("{name}:{}\n", header(name)?)));
        let (headers, query) = (headers.collect::<Option<String>>()?, canonical(head.uri.query()));
        let request =
            [head.method.as_str(), head.uri.path(), &query, &headers, names, &hashed(body)]
                .join("\n");
        let text = [ALGORITHM, instant, scope, &hashed(request.as_bytes())].join("\n");
        let signature = field("Signature=")?;
        proved(filesystem, id, |secret| {
            let sign = |key: Vec<u8>, text: &str| {
                hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, &key), text.as_bytes())
                    .as_ref()
                    .to_vec()
            };
            let key = scope.split('/').fold(format!("AWS4{secret}").into_bytes(), sign);
            is_same(&hex(&sign(key, &text)), signature)
        })
    };
    signer()
        .ok_or_else(|| Error::denied("the signature is wrong; check the access key and its secret"))
}

fn canonical(query: Option<&str>) -> String {
    let recode = |text: &str| {
        let bytes: Vec<u8> = percent_decode_str(&text.replace('+', " ")).collect();
        percent_encode(&bytes, RESERVED).to_string()
    };
    let pairs = query
        .unwrap_or_default()
        .split_terminator('&')
        .map(|it| it.split_once('=').unwrap_or((it, "")));
    let mut pairs: Vec<_> = pairs.map(|(name, value)| [recode(name), recode(value)]).collect();
    pairs.sort();
    pairs.iter().map(|it| it.join("=")).collect::<Vec<_>>().join("&")
}

fn hashed(bytes: &[u8]) -> String {
    hex(digest(&SHA256, bytes).as_ref())
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

/// By `Bearer ACCESS_KEY:SECRET`, which is all that clients of the hub can send.
pub(crate) fn by_token(filesystem: &Filesystem, headers: &HeaderMap) -> Option<Principal> {
    let (id, told) =
        headers.get(AUTHORIZATION)?.to_str().ok()?.strip_prefix("Bearer ")?.split_once(':')?;
    proved(filesystem, id, |secret| is_same(secret, told))
}

/// The time that this takes tells nothing of either.
fn is_same(one: &str, other: &str) -> bool {
    digest(&SHA256, one.as_bytes()).as_ref() == digest(&SHA256, other.as_bytes()).as_ref()
}

fn proved(filesystem: &Filesystem, id: &str, is_good: impl Fn(&str) -> bool) -> Option<Principal> {
    let rights = filesystem.rights();
    let Some(pair) = rights.pair(id) else {
        return is_good(&rights.owner(id)?.secret_access_key).then(|| Principal::Key(id.into()));
    };
    let holder =
        is_good(&pair.secret_access_key).then(|| rights.of_signer(Some(pair), None))?.ok()?;
    (!holder.is_expired(filesystem.clock().now())).then(|| Principal::Holder(id.into(), holder))
}
