// SPDX-License-Identifier: Apache-2.0
//! Resumable multipart uploads for large files.
//!
//! Before the first part is sent, the upload is recorded in its range, on disk and on peers, so the
//! next node to process the range can resume it. If two nodes resume it at once, they send the same
//! parts of the same version, and one of them completes the upload. Uploads that no node will
//! resume are aborted.

use std::{sync::Arc, time::Duration};

use futures::{FutureExt, future::BoxFuture};
use larder_client::write::{ReadPart, RecordUploadId, UploadRequest};
use larder_core::{Error, FileStatus, Result, RetryPolicy, fence};
use larder_protocol::wire::job::Upload;
use larder_ufs::mount::needs_multipart;

use crate::{
    location::directory::{Entry, Location, unchanged_precondition},
    task::{file_task::counted, uploads::UploadTracker},
    transfer::copier::{Copier, CopyTarget},
};

/// Retry policy for a multipart upload. Each retry resumes the upload.
const UPLOAD_RETRIES: RetryPolicy = RetryPolicy::fixed(&[
    Duration::from_secs(1),
    Duration::from_secs(4),
    Duration::from_secs(15),
    Duration::from_secs(40),
]);

impl Location {
    /// Returns whether a file of this length is written here with a multipart upload.
    pub(crate) fn uses_multipart(&self, length: u64) -> bool {
        let Self::Mount { filesystem, directory, .. } = self else { return false };
        let speaks_s3 = || filesystem.mount(&directory.mount).is_ok_and(|it| it.is_s3());
        needs_multipart(length) && speaks_s3()
    }

    /// Aborts an upload that will not be completed, retrying for a while. If that fails, the
    /// store's lifecycle rules must clean it up.
    pub(crate) async fn abort_upload(&self, upload: Upload) {
        let Self::Mount { filesystem, caller, .. } = self else { return };
        let Ok(path) = self.path(&upload.key) else { return };
        if let Err(error) = filesystem.writer().abort_upload(caller, path, upload.name).await {
            tracing::warn!(key = upload.key, %error, "failed to abort multipart upload");
        }
    }
}

impl Copier {
    /// Copies a large file through this node with a multipart upload.
    pub(crate) async fn send_multipart(
        &self,
        to: CopyTarget<'_>,
        from: &Entry,
        uploads: &UploadTracker,
    ) -> Result<FileStatus> {
        let target = to;
        let CopyTarget { location: to, existing, .. } = to;
        let Location::Mount { filesystem, caller, .. } = to else {
            return Err(Error::internal("local directories do not support multipart uploads"));
        };
        let key = from.key.as_str();
        let status = self.task.from.full_status(from).await?;
        let found =
            self.carrier.look_up(&Entry { key: key.to_owned(), status: status.clone() }).await?;
        let attributes = self.plan(target, &status, &found).await?;
        let version = &status.version;
        let length = status.length;
        if let Some(old) = uploads.get(key).filter(|upload| upload.version != *version) {
            to.abort_upload(old).await;
            uploads.put(key, None);
        }
        let mut backoff = UPLOAD_RETRIES.backoff();
        loop {
            let request = UploadRequest {
                path: to.path(key)?,
                length,
                attributes: attributes.clone(),
                only_if: Some(unchanged_precondition(existing)),
                resume_id: uploads.get(key).map(|upload| upload.name),
                read: self.read_part(from, uploads),
                record_id: upload_recorder(uploads, from),
            };
            let sent = filesystem.writer().upload(caller, request).await;
            if let Err(error) = &sent
                && backoff.wait(error, filesystem.clock()).await
            {
                continue;
            }
            match (&sent, uploads.get(key)) {
                (Ok(copy), Some(upload)) => {
                    // Record the copy's version, so that a rerun of the range need not compare the
                    // files.
                    uploads.put(key, Some(Upload { copy: Some(copy.version.clone()), ..upload }));
                }
                // After the end of the lease, the next run resumes the upload or aborts it.
                (Err(_), Some(upload)) if fence::check().is_ok() => {
                    to.abort_upload(upload).await;
                    uploads.put(key, None);
                }
                _ => {}
            }
            return sent;
        }
    }

    fn read_part(&self, from: &Entry, uploads: &UploadTracker) -> ReadPart {
        let task = self.task.clone();
        let from = from.clone();
        let job = uploads.job.clone();
        Arc::new(move |range| {
            let task = task.clone();
            let from = from.clone();
            let job = job.clone();
            let read = async move {
                job.wait_until_running(task.window).await;
                let part = task.from.read_part(&from, range).await?;
                Ok(counted(task.throttled(part), range.start).body)
            };
            read.boxed()
        })
    }
}

/// Returns a callback that records a file's upload and completes once it is persisted.
fn upload_recorder(uploads: &UploadTracker, from: &Entry) -> RecordUploadId {
    let uploads = uploads.clone();
    let key = from.key.clone();
    let version = from.status.version.clone();
    Arc::new(move |name| -> BoxFuture<'static, Result<()>> {
        let uploads = uploads.clone();
        let key = key.clone();
        let version = version.clone();
        async move {
            uploads.put(&key.clone(), Some(Upload { key, version, name, copy: None }));
            // The upload does not depend on it; only resuming after a crash does.
            let _ = uploads.job.persist().await;
            Ok(())
        }
        .boxed()
    })
}
