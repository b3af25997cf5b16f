// SPDX-License-Identifier: Apache-2.0
//! Truncates files. The kernel pads a short read with zeros until the truncating thread has set the
//! new length, so such a read waits. No request tells when that thread is done.

use std::{sync::Arc, time::Duration};

use larder_core::Result;
use larder_staging::SaveTrigger;

use crate::{changes::setattr::StoredChanges, request::Request, vfs::Vfs};

/// How long that thread may take to wake up after its reply.
const WAKE_UP: Duration = Duration::from_millis(50);

impl Vfs {
    /// Changes the length of a file, which counts as being truncated until shortly afterwards.
    pub(super) async fn truncate(
        self: &Arc<Self>,
        request: Request,
        number: u64,
        changes: StoredChanges,
    ) -> Result<()> {
        let draft = self.draft_of(number, self.finish_retry(request, number)).await?;
        let (vfs, (_running, ended)) = (Arc::clone(self), tokio::sync::oneshot::channel::<()>());
        self.truncating.send_modify(|all| all.push(number));
        self.runtime.spawn(async move {
            _ = ended.await;
            vfs.clock().sleep(WAKE_UP).await;
            vfs.truncating.send_modify(|all| _ = all.extract_if(.., |it| *it == number).next());
        });
        self.set_draft(&draft, changes).await?;
        let own = self.draft_handles.find(|it| match changes.handle {
            Some(handle) => it.number == handle,
            None => it.opening_thread == request.task() && it.last_writer().is_none(),
        });
        match own.iter().filter(|it| it.draft.id == draft.id).max_by_key(|it| it.number) {
            Some(last) => *last.has_emptied.lock() |= changes.length == Some(0),
            // Left to a writer's close, it would undo what other nodes write until then.
            None if self.is_shared => self.save(&draft, SaveTrigger::Program).await?,
            None => {}
        }
        Ok(())
    }

    /// Calls `reply` once the file of `handle` is not being truncated.
    pub fn after_truncation(&self, handle: u64, reply: impl FnOnce() + Send + 'static) {
        let (number, mut all) = (self.inode_of(handle).unwrap_or(0), self.truncating.subscribe());
        self.runtime.spawn(async move {
            _ = all.wait_for(|all| !all.contains(&number)).await;
            reply();
        });
    }
}
