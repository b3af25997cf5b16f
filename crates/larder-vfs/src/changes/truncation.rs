// SPDX-License-Identifier: Apache-2.0
//! Delays short reads during a truncation. The kernel pads them with zeros, which readers get until
//! the truncating thread has woken up and set the new length. No request tells when it has.

use std::{sync::Arc, time::Duration};

use tokio::sync::oneshot;

use crate::vfs::Vfs;

/// How long that thread may take to wake up after its reply.
const WAKE_UP: Duration = Duration::from_millis(50);

impl Vfs {
    /// Marks an inode as being truncated, until shortly after the result is dropped.
    pub(super) fn begin_truncation(self: &Arc<Self>, number: u64) -> oneshot::Sender<()> {
        let (vfs, (guard, ended)) = (Arc::clone(self), oneshot::channel());
        self.truncating.send_modify(|all| all.push(number));
        self.runtime.spawn(async move {
            _ = ended.await;
            vfs.clock().sleep(WAKE_UP).await;
            vfs.truncating.send_modify(|all| _ = all.extract_if(.., |it| *it == number).next());
        });
        guard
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
