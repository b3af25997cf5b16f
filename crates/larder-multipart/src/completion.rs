// SPDX-License-Identifier: Apache-2.0
//! Lets a request complete a multipart upload exclusively, by holding the upload's lease.
//!
//! The request acquires the lease, renews it while it writes the file, and reports the outcome. If
//! another request holds the lease, this one waits for that request's outcome instead. The lease is
//! granted by the upload's *owner*, the node that stores the parts (see `lease`).

use std::{sync::Arc, time::Duration};

use futures::{StreamExt, future, stream};
use larder_client::write::ByteStream;
use larder_core::{Error, ErrorKind, Random, Result, TaskKind, Version};

use crate::{
    CompletedUpload, UploadHandle, Uploads,
    lease::{LeaseHolder, LeaseReply, LeaseRequest},
};

/// How often a request that waits for another completion asks for its outcome.
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// Interval between lease renewals, and between attempts to report a successful completion to the
/// upload's owner.
const RENEW_INTERVAL: Duration = Duration::from_secs(1);
/// Maximum number of retries when reporting a successful completion to an unresponsive owner.
const REPORT_RETRIES_MAX: u32 = 600;

/// The result of [`Uploads::acquire_lease`].
#[derive(Debug)]
pub enum LeaseOutcome {
    /// The caller must write the file.
    Granted(CompletionLease),
    /// Another request has completed the upload.
    Completed(CompletedUpload),
    /// A concurrent request with the same fingerprint failed, and gave this reason to
    /// [`CompletionLease::fail`].
    Failed(String),
}

/// The exclusive right to complete a multipart upload by writing its file. If dropped, the lease is
/// left to expire.
#[derive(Debug, Clone)]
pub struct CompletionLease {
    uploads: Arc<Uploads>,
    upload: UploadHandle,
    holder: LeaseHolder,
}

impl Uploads {
    /// Acquires the lease of an upload, or waits for the outcome of the request that has it.
    /// `on_wait` is called before each wait.
    ///
    /// Fails with `NotFound` if the upload was aborted; `Unavailable` if its owner does not answer.
    pub async fn acquire_lease(
        self: &Arc<Self>,
        upload: &UploadHandle,
        fingerprint: String,
        mut on_wait: impl FnMut(),
    ) -> Result<LeaseOutcome> {
        let holder = LeaseHolder { token: Random::new().next(), fingerprint };
        let mut has_waited = false;
        loop {
            let request = LeaseRequest::Acquire { holder: holder.clone(), has_waited };
            match self.request_lease(upload, request).await? {
                LeaseReply::Granted => {
                    let uploads = Arc::clone(self);
                    let upload = upload.clone();
                    return Ok(LeaseOutcome::Granted(CompletionLease { uploads, upload, holder }));
                }
                LeaseReply::Completed(completed) => return Ok(LeaseOutcome::Completed(completed)),
                LeaseReply::Failed { reason } => return Ok(LeaseOutcome::Failed(reason)),
                LeaseReply::Held | LeaseReply::Open => has_waited = true,
            }
            on_wait();
            self.leases.clock.sleep(POLL_INTERVAL).await;
        }
    }
}

impl CompletionLease {
    /// Runs `work`, and renews the lease meanwhile.
    pub async fn renew_during<T>(&self, work: impl Future<Output = T>) -> T {
        let renewals = async {
            loop {
                self.uploads.leases.clock.sleep(RENEW_INTERVAL).await;
                // A lost lease stops the write at its fence.
                let _ = self.send(LeaseRequest::Renew { token: self.holder.token }).await;
            }
        };
        tokio::select! {
            result = work => result,
            never = renewals => never,
        }
    }

    /// Wraps `body` so that only the lease holder can commit the file. At the end of the stream,
    /// the upload's owner must confirm that the lease is still held. Otherwise the stream fails
    /// before the store commits.
    pub fn fence(&self, body: ByteStream) -> ByteStream {
        let lease = self.clone();
        let failure = stream::once(async move {
            match lease.send(LeaseRequest::Commit { token: lease.holder.token }).await {
                Ok(LeaseReply::Granted) => None,
                Ok(_) => Some(Error::unavailable("another request took over the upload; retry")),
                // Convert the error to `Unavailable`, because the caller writing the file would
                // mistake `NotFound` for an error from the store.
                Err(error) => Some(Error::unavailable(error.message()).with_source(error)),
            }
        });
        body.chain(failure.filter_map(|error| future::ready(error.map(Err)))).boxed()
    }

    /// Records that the store has the file, and removes the parts. If the node with the parts does
    /// not respond, the report is retried in the background, so that no other request writes the
    /// file again.
    pub async fn succeed(self, version: Version) {
        let fingerprint = Some(self.holder.fingerprint.clone());
        let completed = CompletedUpload { version, fingerprint };
        if self.report(&completed).await {
            return;
        }
        TaskKind::Notification.spawn(async move {
            for _ in 0..REPORT_RETRIES_MAX {
                self.uploads.leases.clock.sleep(RENEW_INTERVAL).await;
                if self.report(&completed).await {
                    return;
                }
            }
            let path = self.upload.path();
            tracing::warn!(%path, "the parts of a completed upload were not removed");
        });
    }

    /// Releases the lease and leaves the upload open. Requests with the same fingerprint that are
    /// waiting for this one fail with `reason`.
    pub async fn fail(self, reason: String) {
        // Ignore errors: if the upload's owner does not respond, the lease expires by itself.
        let _ = self.send(LeaseRequest::Fail { token: self.holder.token, reason }).await;
    }

    /// Reports the completion to the upload's owner. Returns whether the owner has removed the
    /// upload, now or earlier.
    async fn report(&self, completed: &CompletedUpload) -> bool {
        let result = self.uploads.finish(&self.upload, completed.clone()).await;
        result.err().is_none_or(|error| error.kind() == ErrorKind::NotFound)
    }

    async fn send(&self, request: LeaseRequest) -> Result<LeaseReply> {
        self.uploads.request_lease(&self.upload, request).await
    }
}
