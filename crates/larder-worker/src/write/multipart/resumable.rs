// SPDX-License-Identifier: Apache-2.0
//! Resumable multipart uploads of large files. Sending parts does not change the file, so the
//! caller may cancel at any time; only the final commit runs in its own task.

use std::sync::Arc;

use larder_core::{FileStatus, Path, Result};
use larder_protocol::wire::write::UploadRequest;
use larder_ufs::{mount::ResumableFile, priority::Urgency};

use crate::write::{condition::store_precondition, writer::Writer};

impl Writer {
    pub(crate) async fn handle_upload(
        self: &Arc<Self>,
        request: UploadRequest,
    ) -> Result<FileStatus> {
        let UploadRequest { path, length, attributes, only_if, resume_id, read, record_id } =
            request;
        let mount = self.mounts.writable_mount(&path.mount)?;
        // Check the precondition first, to avoid a useless upload. Another node may even have
        // completed this upload already.
        if let Some(only_if) = &only_if {
            self.preconditions.check_precondition(&mount, &path, only_if, Urgency::Bulk).await?;
        }
        let permit = mount.storage.acquire_write_permit().await;
        let file = ResumableFile {
            length,
            attributes: &attributes,
            resume_token: resume_id,
            read,
            save_token: record_id,
        };
        let whole = mount.record_result(mount.storage.send_missing(&path.key, &file).await)?;
        // A rename that the completion waits for may need the permit.
        drop(permit);
        let this = Arc::clone(self);
        self.run_change(&Arc::clone(&mount), path.key.clone(), async move {
            let _permit = mount.storage.acquire_write_permit().await;
            let only_if = only_if.as_ref();
            let complete = mount.storage.complete(&path.key, whole, store_precondition(only_if));
            this.checked_write(&mount, &path, only_if, Urgency::Bulk, Box::pin(complete)).await
        })
        .await
    }

    pub(crate) async fn handle_abort_upload(&self, path: &Path, upload: &str) -> Result<()> {
        self.mounts.writable_mount(&path.mount)?.storage.abort_upload(&path.key, upload).await
    }
}
