// SPDX-License-Identifier: Apache-2.0
//! Multipart uploads of a local file that may still be growing. Only the completion changes the
//! stored file. The parts are cached as they are sent.

use std::sync::Arc;

use async_trait::async_trait;
use larder_core::{Attributes, Error, FileStatus, Path, Result};
use larder_protocol::wire::write::{FilePart, OpenUpload, Precondition};
use larder_ufs::{
    mount::{LocalPart, OpenS3Upload, PreconditionKind},
    priority::Urgency,
};

use super::{condition::store_precondition, task::run_to_completion, writer::Writer};
use crate::mount::Mount;

/// An open upload to the store of a mount.
struct WorkerUpload {
    destination: Destination,
    upload: OpenS3Upload,
}

/// The file that an upload creates.
struct Destination {
    writer: Arc<Writer>,
    mount: Arc<Mount>,
    path: Path,
    /// The store's upload id, which also names the parts in the cache.
    id: String,
}

impl Writer {
    pub(crate) async fn handle_begin_upload(
        self: &Arc<Self>,
        path: Path,
        attributes: Attributes,
    ) -> Result<Box<dyn OpenUpload>> {
        let (writer, mount) = (Arc::clone(self), self.mounts.writable_mount(&path.mount)?);
        // An upload can be aborted only once its id has arrived.
        let begun = run_to_completion(async move {
            let upload = mount.storage.begin_upload(&path.key, &attributes).await;
            let upload = mount.record_result(upload)?;
            let destination = Destination { writer, mount, path, id: upload.id().to_owned() };
            Ok(WorkerUpload { destination, upload })
        });
        Ok(Box::new(begun.await?))
    }
}

#[async_trait]
impl OpenUpload for WorkerUpload {
    fn concurrency(&self) -> usize {
        self.upload.concurrency()
    }

    async fn send(&self, part: FilePart) -> Result<()> {
        self.destination.check_mount()?;
        let FilePart { number, range, read, read_for_checksum } = part;
        let Destination { writer, mount, path, id } = &self.destination;
        let read = writer.write_cache.cache_ranges(mount, path, id, read);
        self.upload.send(&LocalPart { number, range, read, read_for_checksum }).await
    }

    async fn complete(
        self: Box<Self>,
        length: u64,
        only_if: Option<Precondition>,
    ) -> Result<FileStatus> {
        let Self { destination, upload } = *self;
        destination.check_mount()?;
        run_to_completion(Box::pin(async move {
            let Destination { writer, mount, path, id } = &destination;
            let (checker, urgency) = (&writer.preconditions, Urgency::Foreground);
            let guard = (PreconditionKind::CompleteAbsent, false);
            let check = checker.local_precondition(mount, path, only_if.as_ref(), guard).await;
            let _permit = mount.storage.acquire_write_permit().await;
            let _lock = checker.lock_and_check(mount, path, check.as_ref(), urgency).await?;
            let started = writer.clock.now();
            // The caller has the file on disk, so like a job it can send it again.
            let precondition = store_precondition(only_if.as_ref(), Urgency::Bulk);
            let written = mount.record_result(upload.complete(length, precondition).await);
            if let Ok(status) = &written {
                writer.write_cache.commit_ranges(mount, id, status).await;
            }
            writer.finish_write(mount, path, written, started).await
        }))
        .await
    }
}

impl Drop for Destination {
    fn drop(&mut self) {
        self.writer.write_cache.abort_upload(&self.mount, &self.id);
    }
}

impl Destination {
    /// Fails if the mount was removed or reconfigured after the upload began.
    fn check_mount(&self) -> Result<()> {
        let current = self.writer.mounts.writable_mount(&self.path.mount)?;
        if current.is_retired() || !Arc::ptr_eq(&current, &self.mount) {
            let name = &self.path.mount;
            return Err(Error::unavailable(format!("mount {name} changed during the upload")));
        }
        Ok(())
    }
}
