// SPDX-License-Identifier: Apache-2.0
//! Copies one file between locations. The copy is always a single complete version, and never
//! overwrites a concurrent write at the destination.

use futures::FutureExt;
use larder_client::write::CopyRequest;
use larder_core::{Attributes, Error, ErrorKind, FileStatus, Result};

use crate::{
    location::directory::{Entry, Location, concurrent_write_error, unchanged_precondition},
    task::file_task::counted,
    transfer::{
        compare::compare,
        copier::{Copier, CopyTarget},
    },
};

/// Maximum number of retries for a file that changes while it is copied.
const CHANGES_MAX: u32 = 3;

impl Copier {
    /// Copies one complete version of a file, retrying if it changes during the copy. Returns the
    /// source as copied and the metadata of the copy.
    pub(crate) async fn copy(
        &self,
        to: CopyTarget<'_>,
        from: &Entry,
    ) -> Result<(Entry, FileStatus)> {
        let mut from = from.clone();
        for _ in 0..=CHANGES_MAX {
            let copied = match Box::pin(self.send(to, &from)).await {
                Err(error)
                    if matches!(error.kind(), ErrorKind::AlreadyExists | ErrorKind::Stale) =>
                {
                    let gone = || Error::not_found("source was removed during the copy");
                    let now = self.task.from.stat(&from.key).await?.ok_or_else(gone)?;
                    if now.status.version != from.status.version {
                        from = now;
                        continue;
                    }
                    self.accept_existing_copy(to.location, &from, error).await?
                }
                copied => copied?,
            };
            return Ok((from, copied));
        }
        Err(Error::stale(
            "source changed during every copy attempt; retry when it is no longer being written",
        ))
    }

    /// Accepts a file that appeared at the destination after listing, if it is identical to the
    /// source. It may come from another node, or from an earlier request whose response was lost.
    async fn accept_existing_copy(
        &self,
        to: &Location,
        from: &Entry,
        rejection: Error,
    ) -> Result<FileStatus> {
        let Some(now) = to.stat(&from.key).await? else {
            // Only a directory marker may be missing here. A single-file copy of an empty file
            // looks like a marker too, but its name has no trailing slash.
            if !from.is_marker() || !to.name(&from.key).ends_with('/') {
                return Err(rejection);
            }
            self.confirm_directory(to, &from.key, rejection).await?;
            return Ok(from.status.clone());
        };
        match compare(&self.task, from, to, Some(&now)).await {
            Err(error) if error.kind() == ErrorKind::Corrupt => {
                Err(concurrent_write_error(to, &from.key))
            }
            compared => compared.map(|()| now.status),
        }
    }

    async fn send(&self, to: CopyTarget<'_>, from: &Entry) -> Result<FileStatus> {
        match self.involves_link(to, from).await? {
            true => Box::pin(self.send_and_rename(to, from)).await,
            false => Box::pin(self.send_directly(to, from)).await,
        }
    }

    /// Writes the copy directly to its final name.
    pub(crate) async fn send_directly(
        &self,
        to: CopyTarget<'_>,
        from: &Entry,
    ) -> Result<FileStatus> {
        let is_local_link = from.status.is_link() && self.task.from.is_directory();
        let streamed = self.copy_through_node(to, from).boxed();
        let (Location::Mount { filesystem, caller, .. }, Some(_), false) =
            (to.location, self.task.from.mount(), is_local_link)
        else {
            return streamed.await;
        };
        let request = CopyRequest {
            only_if: Some(unchanged_precondition(to.existing)),
            source: Some(from.status.clone()),
            is_bulk: true,
            ..CopyRequest::new(self.task.from.path(&from.key)?, to.location.path(to.key)?)
        };
        let at_server = async {
            let source =
                Entry { key: from.key.clone(), status: self.task.from.full_status(from).await? };
            let found = self.carrier.look_up(&source).await?;
            let attributes = Some(self.plan(to, &source.status, &found).await?);
            let request =
                CopyRequest { attributes, source: Some(source.status), ..request.clone() };
            filesystem.writer().copy(caller, request).await
        };
        filesystem.copy_by(caller, &request, at_server.boxed(), streamed).await
    }

    /// Copies a file by streaming it through this node.
    async fn copy_through_node(&self, to: CopyTarget<'_>, from: &Entry) -> Result<FileStatus> {
        let _permit = self.task.acquire_permit().await;
        if let Some(uploads) = to.uploads
            && to.location.uses_multipart(from.status.length)
            && from.status.version.is_known()
        {
            return self.send_multipart(to, from, uploads).await;
        }
        let found = self.carrier.look_up(from).await?;
        let file = self.task.from.read_for(Some(to.location), from).await?;
        let mut file = counted(self.task.throttled(file), 0);
        file.status.modified = from.status.modified;
        if self.task.options.links && file.status.is_link() && to.location.is_directory() {
            return to.location.make_link(to.key, file).await;
        }
        file.status.attributes = Some(Box::new(self.plan(to, &file.status, &found).await?));
        to.location.write(to.key, file, to.existing).await
    }

    /// Returns the attributes to write a copy with, and records them in `to`.
    pub(super) async fn plan(
        &self,
        to: CopyTarget<'_>,
        status: &FileStatus,
        found: &Attributes,
    ) -> Result<Attributes> {
        let carried = self.carrier.plan(to.key, status, found).await?;
        let attributes = carried.attributes.clone();
        *to.carried.lock() = carried;
        Ok(attributes)
    }
}
