// SPDX-License-Identifier: Apache-2.0
//! Evaluates the preconditions of S3 client requests when the store is not known to enforce them.
//!
//! Larder locks the key, sends a HEAD request, and evaluates the precondition against the response.
//! For an upload, this happens just before the last bytes are sent; for other requests, before the
//! request is sent. The lock is held until the store has responded. This serializes conditional
//! writers on one node, but a writer elsewhere can still race between the HEAD and the write.
//!
//! The precondition is also forwarded to the store, unless the store is known not to support it.
//! Such a store may return 501, or 412 even when the condition holds.

use std::sync::Arc;

use bytes::Bytes;
use futures::{StreamExt, TryStreamExt, stream};
use http::{
    HeaderMap, HeaderName, Method, StatusCode,
    header::{IF_MATCH, IF_NONE_MATCH},
};
use larder_core::{Credentials, Error, ErrorKind, Result, Version};
use larder_xml::Element;
use parking_lot::Mutex;

use crate::{
    KeyLock,
    http::headers::{etag_version, text},
};

use super::{
    client::S3Call,
    forward::{PassthroughRequest, PassthroughResponse},
    marker::unsealed_version,
    preconditions::PreconditionKind,
    store::S3Store,
    xml,
};

/// Prefix of the SSE-C headers, which a HEAD of an object encrypted with a customer key requires.
const CUSTOMER_KEY: &str = "x-amz-server-side-encryption-customer-";

/// The preconditions of one request that Larder has to evaluate.
pub(crate) struct PreconditionCheck {
    objects: Vec<ObjectPrecondition>,
    /// True if the store is known to ignore the preconditions, false if the probe was inconclusive.
    is_ignored: bool,
    /// Whether the HEAD that checks the precondition can wait until the end of the upload body. It
    /// cannot if the store may evaluate the precondition itself: MinIO then locks the object during
    /// the upload, which would block the HEAD.
    is_deferred: bool,
    is_delete: bool,
    headers: HeaderMap,
    signer: Option<Credentials>,
}

/// The preconditions of a request on one object.
struct ObjectPrecondition {
    name: String,
    version_id: Option<String>,
    if_match: Option<String>,
    if_none_match: Option<String>,
}

enum PreconditionOutcome {
    Proceed(Option<KeyLock>),
    Refuse(StatusCode, &'static str),
}

impl S3Store {
    /// Returns the preconditions of `request` that Larder must evaluate itself. May probe the
    /// store.
    pub(crate) async fn precondition_check(
        self: &Arc<Self>,
        request: &mut PassthroughRequest,
    ) -> Result<Option<PreconditionCheck>> {
        let parameter = |wanted: &str| {
            request.query.iter().find(|(name, _)| name == wanted).map(|(_, value)| value.clone())
        };
        let is_batch = request.method == Method::POST && parameter("delete").is_some();
        let (kinds, objects) = match &request.name {
            Some(name) => {
                let kinds = required_preconditions(request, name);
                if kinds.is_empty() {
                    return Ok(None);
                }
                let expected = ObjectPrecondition {
                    name: name.clone(),
                    version_id: parameter("versionId"),
                    if_match: text(&request.headers, &IF_MATCH),
                    if_none_match: text(&request.headers, &IF_NONE_MATCH),
                };
                (kinds, vec![expected])
            }
            None if is_batch => {
                (vec![PreconditionKind::BatchDeleteVersion], batch_preconditions(request).await?)
            }
            None => return Ok(None),
        };
        if objects.is_empty() {
            return Ok(None);
        }
        for kind in kinds {
            let verdict = self.enforces(kind).await;
            if verdict != Some(true) {
                let is_unsupported = verdict == Some(false) && kind != PreconditionKind::PutPresent;
                if is_unsupported {
                    request.headers.remove(header_of(kind));
                }
                let keys =
                    request.headers.iter().filter(|(it, _)| it.as_str().starts_with(CUSTOMER_KEY));
                let is_ignored = verdict == Some(false);
                let is_upload = request.method == Method::PUT && request.length > 0;
                return Ok(Some(PreconditionCheck {
                    objects,
                    is_ignored,
                    is_deferred: is_unsupported && is_upload,
                    is_delete: is_batch || request.method == Method::DELETE,
                    headers: keys.map(|(name, value)| (name.clone(), value.clone())).collect(),
                    signer: request.signer.clone(),
                }));
            }
        }
        Ok(None)
    }

    /// Forwards `request` if `check` passes, otherwise returns the error response that S3 would.
    pub(crate) async fn forward_checked(
        self: &Arc<Self>,
        mut request: PassthroughRequest,
        check: Option<PreconditionCheck>,
    ) -> Result<PassthroughResponse> {
        let Some(check) = check else { return self.forward(request).await };
        let outcome = Arc::new(Mutex::new(None));
        let is_deferred = check.is_deferred;
        let store = Arc::clone(self);
        let slot = Arc::clone(&outcome);
        let gate = async move {
            let outcome = store.evaluate(&check).await?;
            let is_refused = matches!(outcome, PreconditionOutcome::Refuse(..));
            *slot.lock() = Some(outcome);
            if is_refused { Err(Error::stale("precondition failed")) } else { Ok(Bytes::new()) }
        };
        let reply = if is_deferred {
            request.body = request.body.chain(stream::once(gate)).boxed();
            self.forward(request).await
        } else {
            match gate.await {
                Ok(_) => self.forward(request).await,
                Err(error) => Err(error),
            }
        };
        let outcome = outcome.lock().take();
        match outcome {
            Some(PreconditionOutcome::Refuse(status, code)) => Ok(error_reply(status, code)),
            Some(PreconditionOutcome::Proceed(lock)) => {
                // A copy or multipart completion only finishes at the end of the response body, so
                // hold the lock until then.
                let reply = reply?;
                let unlock = stream::once(async move { drop(lock) }).filter_map(async |()| None);
                Ok(PassthroughResponse { body: reply.body.chain(unlock).boxed(), ..reply })
            }
            None => reply,
        }
    }

    async fn evaluate(&self, check: &PreconditionCheck) -> Result<PreconditionOutcome> {
        let lock = match check.objects.as_slice() {
            [one] => {
                let key = one.name.strip_prefix(self.client.endpoint.prefix());
                Some(self.locks.lock(key.unwrap_or(&one.name)).await)
            }
            _ => None,
        };
        for expected in &check.objects {
            let found = match self.current_version(expected, check).await {
                // The credentials allow neither a probe nor a HEAD, so leave this precondition for
                // the store to evaluate.
                Err(error) if error.kind() == ErrorKind::Denied && !check.is_ignored => continue,
                found => found?,
            };
            let names = |tags: &Option<String>, found| tags.as_ref().map(|it| matches(it, found));
            let has_failed = match &found {
                Some(found) => {
                    names(&expected.if_match, found) == Some(false)
                        || names(&expected.if_none_match, found) == Some(true)
                }
                None if expected.if_match.is_some() && !check.is_delete => {
                    return Ok(PreconditionOutcome::Refuse(StatusCode::NOT_FOUND, "NoSuchKey"));
                }
                None => false,
            };
            if has_failed {
                return Ok(PreconditionOutcome::Refuse(
                    StatusCode::PRECONDITION_FAILED,
                    "PreconditionFailed",
                ));
            }
        }
        Ok(PreconditionOutcome::Proceed(lock))
    }

    /// Returns the object's current version. The HEAD is signed with the same credentials as the
    /// request, so the result reveals nothing that the client could not query itself.
    async fn current_version(
        &self,
        object: &ObjectPrecondition,
        check: &PreconditionCheck,
    ) -> Result<Option<Version>> {
        let query = object.version_id.as_deref().map(|id| ("versionId", id));
        let mut call = S3Call::new(Method::HEAD, Some(&object.name)).query(query.as_slice());
        (call.headers, call.signer) = (check.headers.clone(), check.signer.as_ref());
        let reply = self.request("stat", call).await?;
        if reply.status().is_success() {
            let version = etag_version(reply.headers()).unwrap_or_else(Version::unknown);
            return Ok(Some(unsealed_version(&object.name, reply.headers()).unwrap_or(version)));
        }
        let error = self.error(&reply, &object.name);
        match error.kind() {
            ErrorKind::NotFound => Ok(None),
            _ => Err(error.context("checking a precondition that the store may ignore")),
        }
    }
}

/// Returns the preconditions that the store must enforce for `request` to be safe without a local
/// check.
fn required_preconditions(request: &PassthroughRequest, name: &str) -> Vec<PreconditionKind> {
    let has = |wanted: &str| request.query.iter().any(|(name, _)| name == wanted);
    let (absent, version): (&[PreconditionKind], &[PreconditionKind]) = match request.method {
        Method::POST if has("uploadId") => (
            &[PreconditionKind::CompleteAbsent],
            &[PreconditionKind::CompleteVersion, PreconditionKind::PutPresent],
        ),
        _ if has("uploadId") => (&[], &[]),
        Method::PUT if request.headers.contains_key("x-amz-copy-source") => (
            &[PreconditionKind::CopyAbsent],
            &[PreconditionKind::CopyVersion, PreconditionKind::PutPresent],
        ),
        Method::PUT if name.ends_with('/') => (
            &[PreconditionKind::MarkerAbsent],
            &[PreconditionKind::PutVersion, PreconditionKind::PutPresent],
        ),
        Method::PUT => (
            &[PreconditionKind::PutAbsent],
            &[PreconditionKind::PutVersion, PreconditionKind::PutPresent],
        ),
        Method::DELETE => (&[], &[PreconditionKind::DeleteVersion]),
        _ => (&[], &[]),
    };
    let requested = [(IF_NONE_MATCH, absent), (IF_MATCH, version)].into_iter();
    let requested = requested.filter(|(header, _)| request.headers.contains_key(header));
    requested.flat_map(|(_, kinds)| kinds.iter().copied()).collect()
}

fn header_of(kind: PreconditionKind) -> HeaderName {
    match kind {
        PreconditionKind::PutAbsent
        | PreconditionKind::MarkerAbsent
        | PreconditionKind::CompleteAbsent
        | PreconditionKind::CopyAbsent => IF_NONE_MATCH,
        _ => IF_MATCH,
    }
}

/// Returns the objects of a DeleteObjects request that specify an ETag. The body is already in
/// memory.
async fn batch_preconditions(request: &mut PassthroughRequest) -> Result<Vec<ObjectPrecondition>> {
    let chunks: Vec<Bytes> = (&mut request.body).try_collect().await?;
    let root = xml::parse(&chunks.concat());
    request.body = stream::iter(chunks).map(Ok).boxed();
    let expected = |object: &Element| {
        Some(ObjectPrecondition {
            if_match: Some(object.text("ETag")?.to_owned()),
            name: object.text("Key")?.to_owned(),
            version_id: object.text("VersionId").map(str::to_owned),
            if_none_match: None,
        })
    };
    Ok(root?.all("Object").filter_map(expected).collect())
}

/// Returns whether a comma-separated list of ETags matches `version`.
fn matches(tags: &str, version: &Version) -> bool {
    tags.split(',')
        .map(|tag| Version::from_etag(tag.trim()))
        .any(|it| it.as_str() == "*" || it == *version)
}

fn error_reply(status: StatusCode, code: &str) -> PassthroughResponse {
    let message = match status {
        StatusCode::NOT_FOUND => "The specified key does not exist.",
        _ => "At least one of the pre-conditions you specified did not hold",
    };
    PassthroughResponse::error(status, code, message)
}
