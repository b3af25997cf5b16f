// SPDX-License-Identifier: Apache-2.0
//! Copies for background jobs. They run at bulk priority, and apply only if the source still has
//! the version that the job saw.

use std::sync::Arc;

use larder_core::{Error, FileStatus, Result};
use larder_protocol::wire::write::BulkCopy;
use larder_ufs::{mount::CopyOrigin, priority::Urgency};

use super::{condition::store_precondition, task::run_to_completion, writer::Writer};

impl Writer {
    pub(crate) async fn handle_bulk_copy(
        self: &Arc<Self>,
        request: BulkCopy,
    ) -> Result<FileStatus> {
        let source = self.mounts.get(&request.from.mount)?;
        let (mount, this) = (self.mounts.writable_mount(&request.to.mount)?, Arc::clone(self));
        if source.record.endpoint != mount.record.endpoint {
            return Err(Error::unsupported("the two mounts are on different stores"));
        }
        run_to_completion(async move {
            let BulkCopy { from, status, to, attributes, only_if } = &request;
            let urgency = Urgency::Bulk;
            let _permit = mount.storage.acquire_write_permit().await;
            // Check the precondition here, because many object stores ignore it on a copy.
            let check = Some(only_if).filter(|_| !mount.storage.is_directory());
            let copy = Box::pin(async {
                let cached = this.sources.find(&source, from);
                let (store, key) = (&source.storage, &from.key);
                let from = CopyOrigin { store, key, status, attributes, urgency };
                let over = store_precondition(Some(only_if), urgency);
                this.copy_version(from, cached, (&mount, to), over).await
            });
            this.checked_write((&mount, to), (check, urgency), copy).await
        })
        .await
    }
}
