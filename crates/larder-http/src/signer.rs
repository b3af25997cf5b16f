// SPDX-License-Identifier: Apache-2.0
//! Who asks at the public listener: a lasting key that proves itself, or nobody.

use http::{HeaderMap, header::AUTHORIZATION};
use larder_client::{Filesystem, Principal};
use ring::digest::{SHA256, digest};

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
