// SPDX-License-Identifier: Apache-2.0
//! Conditional writes: `If-None-Match: *` to only create an object, and `If-Match` to only
//! overwrite or delete a specific version.
//!
//! AWS enforces both headers on PUT, copies and multipart completion. Other stores may ignore a
//! header or reject it. A header is left out only once a probe has shown that the store lacks it
//! ([`super::preconditions`]). A refusal alone proves nothing: an ETag comes back with its content,
//! so a store may be right to refuse a version that the object has again a moment later.
//!
//! A caller that must not overwrite a file also checks the file immediately before writing, unless
//! the store is known to enforce the precondition.

use std::sync::atomic::Ordering;

use http::{
    HeaderMap, HeaderName, HeaderValue, Method,
    header::{IF_MATCH, IF_NONE_MATCH},
};
use larder_core::{Error, ErrorKind, Key, Result, Version};

use crate::{
    WritePrecondition,
    http::headers::{etag_version, value},
    layer::retry::Repeat,
};

use super::{
    client::S3Call, error_response::NOT_IMPLEMENTED, preconditions::PreconditionKind,
    store::S3Store, write::UploadTarget,
};

/// When a write request may be sent again.
#[derive(Debug, Clone, Copy)]
pub(super) enum Resend {
    /// Never, because its body is streamed.
    Never,
    /// With another form of its precondition. The caller handles transient errors.
    AfterRefusal,
    /// Also after a transient error.
    Always,
}

impl S3Store {
    /// Runs a write `request` with the header for the target's precondition. `absent` and `version`
    /// identify the `If-None-Match` and `If-Match` preconditions for this type of request. The
    /// caller holds a request permit.
    pub(super) async fn write_conditionally<T, F: Future<Output = Result<T>>>(
        &self,
        [absent, version]: [PreconditionKind; 2],
        target: &UploadTarget<'_>,
        resend: Resend,
        request: impl Fn(HeaderMap) -> F,
    ) -> Result<T> {
        let request = &request;
        let repeat: Repeat = match resend {
            Resend::Always => Error::is_transient,
            Resend::Never | Resend::AfterRefusal => |_| false,
        };
        let send = |headers: HeaderMap| {
            self.write_step(target.name, repeat, move || request(headers.clone()))
        };
        let (kind, name, condition) = match target.precondition {
            WritePrecondition::None => return send(HeaderMap::new()).await,
            WritePrecondition::IfAbsent => (absent, IF_NONE_MATCH, HeaderValue::from_static("*")),
            // See [`super::marker`].
            WritePrecondition::IfVersion(_) if target.name.ends_with('/') => {
                return send(HeaderMap::new()).await;
            }
            WritePrecondition::IfVersion(it) => (version, IF_MATCH, self.if_match(version, it)?),
        };
        if self.lacks(kind.missing_capability()) {
            return send(HeaderMap::new()).await;
        }
        let error = match send(HeaderMap::from_iter([(name.clone(), condition.clone())])).await {
            Ok(made) => return Ok(made),
            Err(error) => error,
        };
        let headers = match (error.kind(), target.precondition) {
            (ErrorKind::Stale, WritePrecondition::IfAbsent) => {
                return Err(Error::already_exists(format!("{} already exists", target.what)));
            }
            (ErrorKind::Stale, WritePrecondition::IfVersion(it)) => {
                Box::pin(self.headers_after_mismatch(kind, target.name, it, &condition)).await?
            }
            // Unless the store enforces the precondition, the caller has checked it.
            _ if rejects_header(&error, &name) => {
                (self.enforces_after_refusal(kind).await != Some(true)).then(HeaderMap::new)
            }
            _ => None,
        };
        match (headers, resend) {
            (None, _) => Err(error),
            (Some(headers), Resend::AfterRefusal | Resend::Always) => send(headers).await,
            (Some(_), Resend::Never) => Err(Error::unavailable(format!(
                "the store does not accept this form of {name} for {}; try again",
                target.what
            ))),
        }
    }

    /// Returns the value of `If-Match` for `version`.
    fn if_match(&self, kind: PreconditionKind, version: &Version) -> Result<HeaderValue> {
        let is_unquoted =
            self.unquotes_etags.load(Ordering::Relaxed) && self.known_enforcement(kind).is_none();
        value(&if is_unquoted { version.to_string() } else { version.to_etag() })
    }

    /// Returns the headers with which to repeat a write whose `If-Match`, `refused`, got a 412.
    /// Returns `None` if the refusal stands.
    async fn headers_after_mismatch(
        &self,
        kind: PreconditionKind,
        name: &str,
        version: &Version,
        refused: &HeaderValue,
    ) -> Result<Option<HeaderMap>> {
        if self.known_enforcement(kind) == Some(true) || !self.has_version(name, version).await? {
            return Ok(None);
        }
        match self.enforces_after_refusal(kind).await {
            Some(true) => Ok(None),
            // Another client may have written during the probe.
            Some(false) => Ok(self.has_version(name, version).await?.then(HeaderMap::new)),
            // The store can't be probed, so the precondition stays. Ceph 16 accepts it if the ETag
            // has no quotes. If the store refuses that form, the next write has quotes again.
            None => {
                self.unquotes_etags.store(refused.as_bytes().ends_with(b"\""), Ordering::Relaxed);
                Ok(Some(HeaderMap::from_iter([(IF_MATCH, self.if_match(kind, version)?)])))
            }
        }
    }

    /// Deletes an object if it has `version`.
    ///
    /// Fails with `Stale` if the store finds a different version.
    pub(super) async fn remove_version(&self, key: &Key, version: &Version) -> Result<()> {
        let kind = PreconditionKind::DeleteVersion;
        if !self.lacks(kind.missing_capability()) && !key.name().ends_with('/') {
            let condition = HeaderMap::from_iter([(IF_MATCH, value(&version.to_etag())?)]);
            let removed = self.remove(key, condition).await;
            let is_rejected = removed.as_ref().is_err_and(|it| rejects_header(it, &IF_MATCH));
            if !is_rejected || self.enforces_after_refusal(kind).await == Some(true) {
                return removed;
            }
        }
        self.remove(key, HeaderMap::new()).await
    }

    /// Returns whether the object currently has this version.
    pub(super) async fn has_version(&self, name: &str, version: &Version) -> Result<bool> {
        let reply = self.request("stat", S3Call::new(Method::HEAD, Some(name))).await?;
        Ok(reply.status().is_success() && etag_version(reply.headers()).as_ref() == Some(version))
    }
}

pub(super) fn rejects_header(error: &Error, header: &HeaderName) -> bool {
    let message = error.message();
    let is_named = message.to_ascii_lowercase().contains(header.as_str());
    matches!(error.kind(), ErrorKind::Unsupported | ErrorKind::Invalid)
        && (is_named || message.contains(NOT_IMPLEMENTED))
}
