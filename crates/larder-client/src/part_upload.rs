// SPDX-License-Identifier: Apache-2.0
//! Multipart uploads of a local file that may still be growing. Every step is authorized. The
//! access log has one entry, for the completion.

use std::{future::ready, sync::Arc};

use futures::{FutureExt, TryFutureExt};
use larder_core::{Attributes, Error, FileStatus, Path, Result};
use larder_protocol::wire::write::{FilePart, OpenUpload, Precondition, ReadPart};
use larder_rights::{AccessRequest, Scope, action::PUT};

use crate::{Grant, access::Action, writer::Writer};

/// A multipart upload that accepts parts. Dropping it aborts the upload.
pub struct PartUpload {
    writer: Arc<Writer>,
    path: Path,
    upload: Box<dyn OpenUpload>,
}

impl Writer {
    /// Begins a multipart upload whose parts the caller sends one by one, or copies from `base`,
    /// the file's current version.
    ///
    /// # Errors
    /// As [`crate::Filesystem::write`]; `Unsupported` if the file must be written as one body.
    pub async fn begin_upload(
        self: &Arc<Self>,
        grant: &Grant,
        path: Path,
        attributes: Attributes,
        base: Option<FileStatus>,
    ) -> Result<PartUpload> {
        authorize(self, grant, &path)?;
        let upload = self.worker.begin_upload(path.clone(), attributes, base).await?;
        Ok(PartUpload { writer: Arc::clone(self), path, upload })
    }
}

impl PartUpload {
    /// Returns how many parts should be in flight. The number follows the measured throughput.
    pub fn concurrency(&self) -> usize {
        self.upload.concurrency()
    }

    /// Sends a part, which replaces an earlier one with its number.
    ///
    /// # Errors
    /// As [`crate::Filesystem::write`], plus any error from reading the part.
    pub async fn send(&self, grant: &Grant, part: FilePart) -> Result<()> {
        authorize(&self.writer, grant, &self.path)?;
        let limited = (Arc::clone(&self.writer.transfers), grant.clone(), self.path.clone());
        let unlimited = part.read;
        let read: ReadPart = Arc::new(move |range| {
            let (transfers, grant, path) = limited.clone();
            let limit = move |body| transfers.guard_body(&grant, Action::Write, &path, body);
            unlimited(range).map_ok(limit).boxed()
        });
        self.upload.send(FilePart { read, ..part }).await
    }

    /// Like [`Self::send`], for bytes that the base has too. The store copies them if it can.
    /// They are then read only for the cache, and only if they are `at_hand` without a download.
    pub async fn send_unchanged(&self, grant: &Grant, part: FilePart, at_hand: bool) -> Result<()> {
        authorize(&self.writer, grant, &self.path)?;
        let refuse: ReadPart =
            Arc::new(|_| ready(Err(Error::unavailable("the part is not at hand"))).boxed());
        let read = if at_hand { Arc::clone(&part.read_for_checksum) } else { refuse };
        let copied = FilePart { read: Arc::clone(&read), read_for_checksum: read, ..part };
        if self.upload.copy(&copied).await? { Ok(()) } else { self.send(grant, part).await }
    }

    /// Creates the file from the parts, which must cover exactly `length` bytes.
    pub async fn complete(
        self,
        grant: &Grant,
        length: u64,
        only_if: Option<Precondition>,
    ) -> Result<FileStatus> {
        let mut access = self.writer.authorizer.admit(grant, Action::Write, &self.path)?;
        let check = self.writer.unless_moved(&self.path.mount);
        access.run(self.upload.complete(length, only_if).map(check)).await
    }
}

/// Checks that `grant` may write `path`. Only a denial is logged.
fn authorize(writer: &Writer, grant: &Grant, path: &Path) -> Result<()> {
    let mount = path.mount.as_str();
    let scope = Scope::File(path.key.as_str());
    writer.authorizer.reauthorize(grant, &AccessRequest { action: PUT, mount, scope })?;
    writer.authorizer.check_direct_write(grant, &path.mount)
}
