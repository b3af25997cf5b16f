// SPDX-License-Identifier: Apache-2.0
//! CompleteMultipartUpload, which is repeated during an outage of the store.
//!
//! An attempt without a response may have succeeded. The next one then finds no upload, or fails
//! its own precondition. The object's ETag settles that, because the parts' ETags determine it.

use std::{
    sync::atomic::{AtomicBool, Ordering},
    time::Duration,
};

use http::{
    HeaderMap, HeaderValue, Method, StatusCode,
    header::{CONTENT_LENGTH, CONTENT_TYPE},
};
use larder_core::{Error, ErrorKind, Result, Version};
use md5::{Digest, Md5};
use parking_lot::Mutex;

use crate::{
    WritePrecondition,
    http::{OutgoingBody, SLOW_RESPONSE_TIMEOUT},
    layer::retry::Retrier,
};

use super::{
    client::S3Call, conditional::Resend, parts::UploadedPart, preconditions::PreconditionKind,
    store::S3Store, upload::ends_upload, write::UploadTarget, xml,
};

impl S3Store {
    /// Completes a multipart upload under the target's precondition, and returns the ETag. Outlasts
    /// an outage of up to `outage_max`. The caller counts the first request.
    pub(super) async fn complete_conditionally(
        &self,
        target: &UploadTarget<'_>,
        upload: &str,
        parts: Vec<UploadedPart>,
        outage_max: Duration,
    ) -> Result<String> {
        let list = &xml::completion(parts.iter().map(|it| (&*it.etag, it.crc32.as_deref())));
        let kinds = [PreconditionKind::CompleteAbsent, PreconditionKind::CompleteVersion];
        let is_repeat = AtomicBool::new(false);
        let unanswered = Mutex::new(None);
        let attempt = || async {
            let complete = |condition| self.complete(target, upload, list, condition);
            let send =
                Box::pin(self.write_conditionally(kinds, target, Resend::AfterRefusal, complete));
            let sent = if is_repeat.swap(true, Ordering::Relaxed) {
                self.check_again(target).await?;
                self.meter.count("write", send).await
            } else {
                send.await
            };
            sent.inspect_err(|error| {
                if error.kind() == ErrorKind::Unavailable && !ends_upload(error) {
                    *unanswered.lock() = Some(error.duplicate());
                }
            })
        };
        let retrier = Retrier::outlasting(outage_max, self.client.http.clock());
        let error = match Box::pin(retrier.run(|error| !ends_upload(error), attempt)).await {
            Ok(etag) => return Ok(etag),
            Err(error) => error,
        };
        let is_refused = matches!(error.kind(), ErrorKind::Stale | ErrorKind::AlreadyExists);
        let unanswered = unanswered.into_inner().filter(|_| is_refused || ends_upload(&error));
        let Some(unanswered) = unanswered else { return Err(error) };
        if let Some(version) = version_of(&parts) {
            let is_stored = || self.has_version(target.name, &version);
            if Box::pin(retrier.run(Error::is_transient, is_stored)).await? {
                return Ok(version.to_etag());
            }
        }
        // An encrypted object may have another ETag, so the outcome is still unknown.
        Err(if is_refused { unanswered } else { error })
    }

    /// Checks a precondition that the store may ignore. The caller's own check is outdated once an
    /// attempt has failed.
    async fn check_again(&self, target: &UploadTarget<'_>) -> Result<()> {
        let is_enforced = |kind| self.known_enforcement(kind) == Some(true);
        let holds = match target.precondition {
            WritePrecondition::None => true,
            WritePrecondition::IfAbsent => {
                let head = S3Call::new(Method::HEAD, Some(target.name));
                is_enforced(PreconditionKind::CompleteAbsent)
                    || !self.request("stat", head).await?.status().is_success()
            }
            WritePrecondition::IfVersion(version) => {
                is_enforced(PreconditionKind::CompleteVersion)
                    || self.has_version(target.name, version).await?
            }
        };
        match target.precondition {
            _ if holds => Ok(()),
            WritePrecondition::IfAbsent => {
                Err(Error::already_exists(format!("{} already exists", target.what)))
            }
            _ => Err(Error::stale(format!("precondition failed: {} has changed", target.what))),
        }
    }

    async fn complete(
        &self,
        target: &UploadTarget<'_>,
        upload: &str,
        list: &str,
        condition: HeaderMap,
    ) -> Result<String> {
        let query = [("uploadId", upload)];
        let mut call = S3Call::new(Method::POST, Some(target.name)).query(&query);
        call.wait = Some(SLOW_RESPONSE_TIMEOUT);
        call.headers = condition;
        call.headers.insert(CONTENT_LENGTH, HeaderValue::from(list.len()));
        call.headers.insert(CONTENT_TYPE, HeaderValue::from_static("application/xml"));
        call.body = OutgoingBody::from_bytes(list.to_owned());
        let reply = self.client.send(call).await?;
        if reply.status() != StatusCode::OK {
            return Err(self.client.response_error(reply, target.what).await);
        }
        let done =
            self.parse_deferred_result(reply, "CompleteMultipartUploadResult", target.what).await?;
        Ok(done.text("ETag").unwrap_or_default().to_owned())
    }
}

/// Returns the version of the object that consists of `parts`, if their ETags are MD5 digests.
fn version_of(parts: &[UploadedPart]) -> Option<Version> {
    let mut digest = Md5::new();
    for part in parts {
        digest.update(u128::from_str_radix(part.etag.trim_matches('"'), 16).ok()?.to_be_bytes());
    }
    let digest = u128::from_be_bytes(digest.finalize().into());
    Some(Version::from_etag(&format!("\"{digest:032x}-{}\"", parts.len())))
}
