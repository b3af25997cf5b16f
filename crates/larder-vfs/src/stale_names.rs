// SPDX-License-Identifier: Apache-2.0
//! Turns away the calls that have reached an inode through a name that has changed since. The
//! kernel then repeats them with a new lookup (`kernel_caches/names.rs`).

use std::sync::Arc;

use larder_client::message::StatRequest;
use larder_core::{Error, Result};
use rustix::fs::OFlags;

use crate::{
    inodes::Inode,
    kernel_caches::{LeaseState, SystemCall},
    request::Request,
    vfs::Vfs,
};

impl Vfs {
    /// Checks that a call has not reached the inode `number` through a name that has changed.
    ///
    /// Fails with `Stale`, once for each thread. Its next call follows a lookup, or uses a path
    /// that needs none, such as one in /proc or a bind mount.
    pub(crate) async fn check_name(self: &Arc<Self>, request: Request, number: u64) -> Result<()> {
        let state = self.caches.lease_used_by(request, number);
        match state {
            None | Some(LeaseState::Valid(_)) => Ok(()),
            // A previous process has admitted the call, or has used up its retry.
            Some(LeaseState::Inherited) if request.id.is_resent() || self.is_retrying(request) => {
                Ok(())
            }
            Some(state) => Box::pin(self.check_revoked(request, number, state)).await,
        }
    }

    /// Checks that a cached name is not opened by an untraced program, or by a writer in a cluster.
    ///
    /// Fails with `Stale`. The lookup of the kernel's retry then ends the caching.
    pub(crate) fn check_opener(&self, request: Request, number: u64, writes: bool) -> Result<()> {
        let state = self.caches.lease_used_by(request, number);
        match state {
            Some(LeaseState::Valid(_)) if writes && self.coordinator.follows_renames() => {
                self.caches.record_writer(request);
                Err(self.turn_away(request, number))
            }
            Some(LeaseState::Valid(_)) if !self.caches.may_trace(request) => {
                Err(self.turn_away(request, number))
            }
            _ => Ok(()),
        }
    }

    /// Has another node save the file that a call is about to change, if only that node has it.
    ///
    /// Fails with `Stale` if it does not. The kernel's retry then finds the stored file.
    pub(crate) async fn recall_before_change(
        self: &Arc<Self>,
        request: Request,
        number: u64,
    ) -> Result<()> {
        let recalled = self.versions.recall(number).await;
        recalled.map_err(|error| self.retry_if_stale(error, request, number, OFlags::WRONLY))
    }

    async fn check_revoked(
        self: &Arc<Self>,
        request: Request,
        number: u64,
        state: LeaseState,
    ) -> Result<()> {
        match self.caches.system_call(request.task()).await {
            Some(SystemCall::Open(flags)) => {
                // The inode may have another path by now than the one that the retry looks up.
                if self.coordinator.follows_renames()
                    && flags.intersects(OFlags::WRONLY | OFlags::RDWR)
                {
                    self.caches.record_writer(request);
                }
                Err(self.retry_if_stale(self.turn_away(request, number), request, number, flags))
            }
            Some(SystemCall::ByPath) => Err(self.turn_away(request, number)),
            None if state == LeaseState::Revoked && self.has_lost_name(number).await => {
                Err(self.turn_away(request, number))
            }
            Some(SystemCall::RemoveEntry | SystemCall::ProcessLock | SystemCall::Other) | None => {
                Ok(())
            }
        }
    }

    /// Returns whether another writer has replaced or removed the file of an inode.
    async fn has_lost_name(&self, number: u64) -> bool {
        let (path, version) = match self.names.inodes.get(number).as_deref() {
            Some(Inode::File(path, status)) if !self.names.is_removed(number) => {
                (path.clone(), Some(status.clone()))
            }
            Some(Inode::Draft(draft)) if draft.is_linked() => (draft.path(), draft.saved_version()),
            _ => return false,
        };
        let Some(version) = version else { return false };
        self.namespace.is_replaced(StatRequest::new(path), &version, true).await.unwrap_or(false)
    }

    fn turn_away(&self, request: Request, number: u64) -> Error {
        // The kernel retries only once, so that lookup must get no lease that could be revoked.
        if let Some(path) = self.names.inodes.get(number).and_then(|it| it.file_path()) {
            self.versions.apply_change(&path);
        }
        self.caches.record_lookup(request, number);
        Error::stale("the name that the kernel has cached may lead to another file by now")
    }
}
