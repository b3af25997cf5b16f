// SPDX-License-Identifier: Apache-2.0
//! Conditional writes: `If-None-Match: *` to only create an object, and `If-Match` to only
//! overwrite or delete a specific version.
//!
//! AWS enforces both headers on PUT, copies and multipart completion. Other stores may ignore a
//! header ([`super::preconditions`]) or reject it. Once a store has rejected a header, Larder stops
//! sending it. A caller that must not overwrite a file therefore also checks the file immediately
//! before writing, unless the store is known to enforce the precondition.

use http::{
    HeaderMap, HeaderName, HeaderValue, Method,
    header::{IF_MATCH, IF_NONE_MATCH},
};
use larder_core::{Error, ErrorKind, Key, Result, Version};

use crate::{
    WritePrecondition,
    capabilities::MissingCapability,
    http::headers::{etag_version, value},
    layer::retry::Repeat,
};

use super::{
    client::S3Call, error_response::NOT_IMPLEMENTED, preconditions::PreconditionKind,
    store::S3Store, write::UploadTarget,
};

impl S3Store {
    /// Runs a write `request` with the header for the target's precondition. `absent` and `version`
    /// identify the `If-None-Match` and `If-Match` preconditions for this type of request.
    pub(super) async fn write_conditionally<T, F: Future<Output = Result<T>>>(
        &self,
        [absent, version]: [PreconditionKind; 2],
        target: &UploadTarget<'_>,
        repeat: Repeat,
        request: impl Fn(HeaderMap) -> F,
    ) -> Result<T> {
        let request = &request;
        let request = |headers: HeaderMap| {
            self.write_step(target.name, repeat, move || request(headers.clone()))
        };
        let (capability, name, condition) = match target.precondition {
            WritePrecondition::None => return request(HeaderMap::new()).await,
            WritePrecondition::IfAbsent => {
                (absent.missing_capability(), IF_NONE_MATCH, HeaderValue::from_static("*"))
            }
            // See [`super::marker`].
            WritePrecondition::IfVersion(_) if target.name.ends_with('/') => {
                return request(HeaderMap::new()).await;
            }
            WritePrecondition::IfVersion(it) => {
                (version.missing_capability(), IF_MATCH, value(&it.to_etag())?)
            }
        };
        if self.capabilities.is_missing(capability) {
            return request(HeaderMap::new()).await;
        }
        let error = match request(HeaderMap::from_iter([(name.clone(), condition)])).await {
            Ok(made) => return Ok(made),
            Err(error) => error,
        };
        match (error.kind(), target.precondition) {
            (ErrorKind::Stale, WritePrecondition::IfAbsent) => {
                Err(Error::already_exists(format!("{} already exists", target.what)))
            }
            (ErrorKind::Stale, WritePrecondition::IfVersion(it))
                if self.has_version(target.name, it).await? =>
            {
                // The target still has the expected version, so retry without the precondition. If
                // the real cause was a changed copy source, the retry fails too.
                let retried = request(HeaderMap::new()).await;
                if retried.is_ok() {
                    self.capabilities.mark_missing(capability);
                }
                retried
            }
            _ if rejects_header(&error, &name) => {
                let retried = request(HeaderMap::new()).await;
                // Mark the precondition as unsupported, unless the retry without it was rejected
                // too: the store is then objecting to a different header.
                if !retried.as_ref().is_err_and(|error| rejects_header(error, &name)) {
                    self.capabilities.mark_missing(capability);
                }
                retried
            }
            _ => Err(error),
        }
    }

    /// Deletes an object if it has `version`.
    ///
    /// Fails with `Stale` if the store finds a different version.
    pub(super) async fn remove_version(&self, key: &Key, version: &Version) -> Result<()> {
        if !self.capabilities.is_missing(MissingCapability::RemovalConditions)
            && !key.name().ends_with('/')
        {
            let condition = HeaderMap::from_iter([(IF_MATCH, value(&version.to_etag())?)]);
            match self.remove(key, condition).await {
                Err(error) if rejects_header(&error, &IF_MATCH) => {
                    self.capabilities.mark_missing(MissingCapability::RemovalConditions);
                }
                removed => return removed,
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
