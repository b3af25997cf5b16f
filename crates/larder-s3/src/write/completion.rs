// SPDX-License-Identifier: Apache-2.0
//! CompleteMultipartUpload for stores that are not S3.
//!
//! The completion runs in its own task and holds the upload's lease. It therefore continues if the
//! client disconnects, and a retried request waits for its outcome instead of writing the file
//! again.
//!
//! If the completion is slow, Larder replies as S3 does: status 200 at once, whitespace to keep the
//! connection alive, then a result or an error.

use std::{convert::Infallible, sync::Arc, time::Duration};

use bytes::Bytes;
use futures::{FutureExt, StreamExt, future::BoxFuture, stream};
use http::StatusCode;
use larder_client::{
    Grant,
    message::StatRequest,
    write::{Precondition, WriteRequest},
};
use larder_core::{Error, ErrorKind, Path, TaskKind, Version, request::inherit};
use larder_multipart::{
    CompletedUpload, CompletionLease, LeaseOutcome, UploadHandle, UploadState, Uploads,
};
use larder_xml::{DECLARATION, XmlWriter};
use s3s::{
    Body, S3Request,
    dto::{CompletedMultipartUpload, ETag},
};
use tokio::{sync::oneshot, time::timeout};

use super::{
    direct::{condition, write, write_error},
    forward::parse,
    integrity::IntegrityExpectations,
    multipart::{completed_reply, no_such_upload, select_parts, upload_error},
    reply::streamed,
    upload::{self, BodyError},
};
use crate::{
    address::Address,
    error::ErrorReply,
    list::xml_reply,
    state::{Reply, S3State},
};

/// Maximum time to delay the reply's HTTP status while the completion request is validated.
const VALIDATION_WAIT_MAX: Duration = Duration::from_secs(10);
/// Maximum time to delay the reply's HTTP status after validation, while waiting for the outcome.
/// Also the interval between keep-alive bytes.
const KEEP_ALIVE_INTERVAL: Duration = Duration::from_secs(1);

type PendingOutcome = BoxFuture<'static, Result<Version, ErrorReply>>;
/// A guard that is dropped to signal that the reply no longer has to wait for validation.
type ValidationGuard = oneshot::Sender<Infallible>;

/// A parsed CompleteMultipartUpload request.
pub(super) struct Completion {
    state: Arc<S3State>,
    caller: Grant,
    path: Path,
    manifest: CompletedMultipartUpload,
    expectations: IntegrityExpectations,
    only_if: Option<Precondition>,
}

impl Completion {
    pub(super) async fn parse(
        state: &Arc<S3State>,
        caller: &Grant,
        path: Path,
        request: S3Request<Body>,
    ) -> Result<Self, ErrorReply> {
        let only_if = condition(&request.headers)?;
        let manifest = parse(&upload::read_document(request.input).await?)?;
        let expectations = IntegrityExpectations::parse(&request.headers, &manifest)?;
        let state = Arc::clone(state);
        let caller = caller.clone();
        Ok(Self { state, caller, path, manifest, expectations, only_if })
    }

    pub(super) async fn answer(
        self,
        uploads: &Arc<Uploads>,
        found: UploadState,
        address: Address,
    ) -> Result<Reply, ErrorReply> {
        let state = Arc::clone(&self.state);
        let upload = match found {
            UploadState::Open(upload) => upload,
            UploadState::Completed(it) => {
                return Ok(xml_reply(completed_reply(&address, &self.replay(it)?)));
            }
        };
        let (guard, validated) = oneshot::channel();
        let task = TaskKind::Upload.spawn(inherit(self.run(Arc::clone(uploads), upload, guard)));
        let abandoned = |error| {
            ErrorReply::from_error(
                &Error::internal("the completion was abandoned").with_source(error),
            )
        };
        let mut outcome = task.map(move |joined| joined.map_err(abandoned).flatten()).boxed();
        let _ = timeout(VALIDATION_WAIT_MAX, validated).await;
        match timeout(KEEP_ALIVE_INTERVAL, &mut outcome).await {
            Ok(version) => Ok(xml_reply(completed_reply(&address, &version?))),
            Err(_) => Ok(keep_alive_reply(state, address, outcome)),
        }
    }

    async fn run(
        self,
        uploads: Arc<Uploads>,
        upload: UploadHandle,
        guard: ValidationGuard,
    ) -> Result<Version, ErrorReply> {
        let mut guard = Some(guard);
        let outcome = uploads.acquire_lease(&upload, self.fingerprint(), || guard = None).await;
        let lease = match outcome.map_err(upload_error)? {
            LeaseOutcome::Granted(lease) => lease,
            LeaseOutcome::Completed(completed) => return self.replay(completed),
            LeaseOutcome::Failed(reason) => return Err(decode_failure(&reason)),
        };
        let result = lease.renew_during(self.write(&upload, &lease, guard).boxed()).await;
        match &result {
            Ok(version) => lease.succeed(version.clone()).await,
            Err(refusal) => lease.fail(encode_failure(refusal)).await,
        }
        result
    }

    async fn write(
        self,
        upload: &UploadHandle,
        lease: &CompletionLease,
        guard: Option<ValidationGuard>,
    ) -> Result<Version, ErrorReply> {
        let parts = select_parts(upload, self.manifest.clone()).await?;
        let length = parts.iter().map(|part| part.length).sum();
        self.expectations.check_size(length)?;
        self.check_precondition().await?;
        let attributes = upload.attributes().await.map_err(upload_error)?;
        drop(guard);
        let Self { state, caller, path, expectations, only_if, .. } = self;
        let fault = BodyError::default();
        let bodies = parts.into_iter().map(|part| upload.joined(vec![part])).collect();
        let body = lease.fence(expectations.verified(bodies, &fault));
        let request = WriteRequest { path, length, body, attributes, only_if, is_bulk: false };
        Ok(write(&state, &caller, request, &fault).await?.version)
    }

    /// Checks the precondition before the write starts, while a failure can still be reported with
    /// an HTTP error status. The authoritative check happens at the end of the write.
    async fn check_precondition(&self) -> Result<(), ErrorReply> {
        let Some(only_if) = &self.only_if else { return Ok(()) };
        let request = StatRequest { now: true, ..StatRequest::new(self.path.clone()) };
        // Use an internal grant: this lookup is part of the authorized write, so the client needs
        // no read permission.
        match (only_if, self.state.filesystem.stat(&Grant::internal(), request).await) {
            (Precondition::Matches(version), Ok(found)) if found.status.version == *version => {
                Ok(())
            }
            (_, Ok(_)) => Err(ErrorReply::precondition_failed()),
            (Precondition::Matches(_), Err(error)) if error.kind() == ErrorKind::NotFound => {
                Err(write_error(&self.state, &self.path, &error))
            }
            (_, Err(_)) => Ok(()),
        }
    }

    /// Returns the version that an earlier completion wrote, if this request is a retry of it.
    ///
    /// Fails for a different request.
    fn replay(&self, completed: CompletedUpload) -> Result<Version, ErrorReply> {
        match completed.fingerprint.is_none_or(|it| it == self.fingerprint()) {
            true => Ok(completed.version),
            false => Err(no_such_upload("The upload has been completed by a different request.")),
        }
    }

    /// Returns a digest of all inputs that determine the outcome of the completion. Nodes compare
    /// these digests, so the hashed data must not change between releases.
    fn fingerprint(&self) -> String {
        let mut text = match &self.only_if {
            None => String::new(),
            Some(Precondition::Matches(version)) => version.to_etag(),
            Some(Precondition::Absent | Precondition::Unique) => "*".to_owned(),
        };
        for part in self.manifest.parts.iter().flatten() {
            let etag = part.e_tag.as_ref().map_or("", ETag::value);
            text += &format!("\n{} {etag}", part.part_number.unwrap_or_default());
        }
        upload::md5(format!("{text}\n{}", self.expectations).as_bytes())
    }
}

/// Builds a 200 reply that streams whitespace until the outcome is known, and then the result or
/// error document.
fn keep_alive_reply(state: Arc<S3State>, address: Address, outcome: PendingOutcome) -> Reply {
    // The XML declaration must not follow whitespace, so it is sent first, separately from this
    // document.
    let document = outcome.map(move |outcome| match outcome {
        Ok(version) => completed_reply(&address, &version).split_off(DECLARATION.len()),
        Err(refusal) => {
            let refusal = state.redacted(&refusal, &[address.bucket()]);
            let mut document = XmlWriter::fragment("Error");
            document.text("Code", &refusal.code);
            document.text("Message", &refusal.message);
            document.text("Resource", &format!("/{}/{}", address.bucket(), address.key()));
            document.finish("Error")
        }
    });
    let rest = stream::unfold(Some(document), |document| async move {
        let mut document = document?;
        Some(match timeout(KEEP_ALIVE_INTERVAL, &mut document).await {
            Ok(text) => (Bytes::from(text), None),
            Err(_) => (Bytes::from_static(b" "), Some(document)),
        })
    });
    let body = stream::iter([Bytes::from_static(DECLARATION.as_bytes())]).chain(rest);
    xml_reply(String::new()).map(|_| streamed(body.map(Ok).boxed()))
}

/// Serializes an error so that the upload's lease can pass it to waiting requests, including those
/// on other nodes.
fn encode_failure(refusal: &ErrorReply) -> String {
    format!("{} {} {}", refusal.status.as_u16(), refusal.code, refusal.message)
}

fn decode_failure(reason: &str) -> ErrorReply {
    let decoded = reason.split_once(' ').and_then(|(status, rest)| {
        let (code, message) = rest.split_once(' ')?;
        Some(ErrorReply::new(status.parse::<StatusCode>().ok()?, code.to_owned(), message))
    });
    decoded.unwrap_or_else(|| ErrorReply::from_error(&Error::unavailable(reason.to_owned())))
}
