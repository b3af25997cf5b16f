// SPDX-License-Identifier: Apache-2.0
//! Moves an inode to a later version of its file.
//!
//! An edit on another node keeps the inode, and a replacement gets a new inode. The lineage that an
//! upload records tells the two apart.
//!
//! | call | follows |
//! |---|---|
//! | a lookup, `stat`, read or write | an append or an edit |
//! | a lock | also an overwrite, since the writer has waited for the readers' locks |
//! | a lock on data that was set aside | any version |
//! | an append | also an overwrite, as by the `copytruncate` of logrotate |
//! | an open without a lookup, as of a bind mount | any version, unless the inode is open |
//!
//! An inode that the kernel reads directly follows only if its backing file can be taken from the
//! cache. Otherwise it is *stranded*: its reads never reach this process, so `stat` and locks fail.
//!
//! A change only expires the kernel's attributes. The kernel asks for them before the next read,
//! and drops its pages if the length or the time differs (`FUSE_AUTO_INVAL_DATA`).

use std::{sync::Arc, time::Duration};

use futures::future::BoxFuture;
use larder_client::{Caller, message::StatRequest};
use larder_coordination::{Lock, Span};
use larder_core::{
    Error, ErrorKind, FileStatus, Path, Result, TaskKind, identity, optional, unblock,
};
use larder_staging::{Draft, Succession};

use super::state::Versions;
use crate::{
    inodes::{Inode, PeerDraftId, Stat},
    refusal::Refusal,
    store::ResolvedEntry,
};

/// How long a read or `stat` waits for the store. An open file stays usable during an outage.
const STORE_WAIT_MAX: Duration = Duration::from_secs(2);
/// The wait if the file may have changed through Larder, so that a slow store does not hide the
/// change. It must be shorter than the timeout of the FUSE request.
const CHANGE_WAIT_MAX: Duration = Duration::from_secs(8);
/// How long the attributes are cached if the store has failed or not responded.
const OUTAGE_TTL: Duration = Duration::from_secs(5);

impl Versions {
    /// Makes the kernel ask for the attributes of a file that has changed. It asks for nothing
    /// while it reads a file directly, so such a file follows at once.
    pub(crate) fn apply_change(&self, path: &Path) {
        for number in self.caches.inodes_of(path) {
            self.caches.expire_inode(number);
            if let Some(this) = self.handles.files.io_modes.backing(number).and(self.this.upgrade())
            {
                // A draft follows only after its own upload, so the upload must not wait for the
                // draft to follow.
                let inode = self.names.inodes.get(number);
                let is_own =
                    matches!(inode.as_deref(), Some(Inode::Draft(it)) if it.is_uploading());
                let following = (!is_own).then(|| self.caches.begin_following());
                TaskKind::Notification.spawn_on(&self.context.runtime, async move {
                    _ = this.follow(number, Succession::Edited).await;
                    drop(following);
                });
            }
        }
        self.caches.expire_name(path);
    }

    /// Follows edits, and returns the attributes that `stat` then computes.
    pub(crate) async fn followed_stat(
        &self,
        number: u64,
        stat: impl Future<Output = Result<Stat>>,
    ) -> Result<Stat> {
        let began = self.context.elapsed();
        self.recall_edits_in_background(number);
        let wait_max =
            if self.caches.may_have_changed(number) { CHANGE_WAIT_MAX } else { STORE_WAIT_MAX };
        let followed = self.follow_within(number, Succession::Edited, wait_max).await;
        let exists = match followed {
            Err(error) if Refusal::of(&error) == Some(Refusal::Stranded) => return Err(error),
            followed => followed.ok(),
        };
        self.caches.record_reply(number, began);
        let stat = stat.await?;
        Ok(match exists {
            Some(true) => stat,
            Some(false) => Stat { links: 0, ..stat },
            None => Stat { ttl: if stat.ttl.is_zero() { stat.ttl } else { OUTAGE_TTL }, ..stat },
        })
    }

    /// Replaces a version that is an edit of a known inode with that inode.
    pub(crate) async fn as_followed(&self, mut resolved: ResolvedEntry) -> ResolvedEntry {
        if let (Inode::File(path, status), true) =
            (&resolved.inode, self.coordinator.follows_edits())
            && let Some(inode) = Box::pin(self.follow_name(path, status)).await
        {
            resolved.inode = Inode::clone(&inode);
        }
        resolved
    }

    /// Follows edits, and returns whether the file still exists, or `None` if the store fails.
    pub(crate) async fn try_follow(&self, number: u64) -> Option<bool> {
        self.follow_in_time(number, Succession::Edited).await.ok()
    }

    /// Like [`Self::follow`], but gives up soon if the store does not respond.
    pub(crate) async fn follow_in_time(&self, number: u64, least: Succession) -> Result<bool> {
        self.follow_within(number, least, STORE_WAIT_MAX).await
    }

    async fn follow_within(&self, number: u64, least: Succession, wait: Duration) -> Result<bool> {
        let inode =
            self.names.inodes.get(number).ok_or_else(|| Error::stale("the inode is gone"))?;
        if self.caches.followed_path(&inode).is_none() {
            return Ok(true);
        }
        let followed = self.context.clock().timeout(wait, self.follow(number, least));
        followed.await.ok_or_else(|| Error::unavailable("the store did not respond in time"))?
    }

    /// Fails with `Stale` if another mount is known to have put another file at an inode's path.
    /// An empty file is exempt, because two nodes may each create the file that both mean to write.
    pub(crate) async fn check_same_id(&self, number: u64) -> Result<()> {
        let Some((path, Some(base))) = self.names.version_of(number) else { return Ok(()) };
        if base.length == 0 {
            return Ok(());
        }
        let larder = Caller::larder();
        let request = StatRequest::with_user_metadata(path.clone());
        let stat = self.namespace.filesystem.stat(&larder, request);
        // If the store stays unreachable, the upload is late, and so has a condition.
        let Some(Ok(found)) = self.context.clock().timeout(STORE_WAIT_MAX, stat).await else {
            return Ok(());
        };
        let attributes = found.status.attributes.as_ref();
        let has_id = attributes.is_some_and(|it| it.user_value(identity::FIELD).is_some());
        match has_id && identity::differs(&base, &found.status) {
            true => Err(Error::stale(format!("{path} was replaced while it was open"))),
            false => Ok(()),
        }
    }

    /// Moves an inode to the current version, and returns whether the file still exists.
    ///
    /// `least` is the most drastic change that the inode follows. With `Edited`, it follows edits
    /// and appends, but not an overwrite or a replacement.
    pub(crate) fn follow(&self, number: u64, least: Succession) -> BoxFuture<'_, Result<bool>> {
        Box::pin(async move {
            let Some((path, mut base)) = self.names.version_of(number) else {
                return self.follow_set_aside(number, Succession::Edited).await.map(|()| true);
            };
            if base.as_ref().and_then(PeerDraftId::of).is_some() {
                return Box::pin(self.follow_view(number, least)).await;
            }
            // The store lacks what the inode has, and the update's permit keeps other nodes out.
            if self.names.is_update_queued(&path) {
                return Ok(true);
            }
            let version = |it: &Option<FileStatus>| it.as_ref().map(|it| it.version.clone());
            // A new file has no edits, and asking for it would cost a request.
            if (base.is_none() && least >= Succession::Edited)
                || !(self.coordinator.follows_edits() || least == Succession::Replaced)
            {
                return Ok(true);
            }
            let mut unreadable = None;
            loop {
                let now = unreadable.is_some();
                let request = StatRequest { now, ..StatRequest::with_user_metadata(path.clone()) };
                let found = match self.namespace.filesystem.stat(&Caller::larder(), request).await {
                    Err(error) if error.kind() == ErrorKind::NotFound => {
                        return Ok(self.names.version_of(number) != Some((path, base)));
                    }
                    found => found?.status,
                };
                match self.advance(number, &path, base.as_ref(), &found, least).await {
                    // Another node may have replaced that version while it was being read.
                    Err(_) if unreadable.as_ref() != Some(&found.version) => {
                        unreadable = Some(found.version);
                        continue;
                    }
                    advanced => advanced?,
                }
                // Another call may have moved the inode meanwhile, but not as far.
                let moved_to = self.names.version_of(number).and_then(|(_, version)| version);
                let before = std::mem::replace(&mut base, moved_to);
                if [version(&before), Some(found.version)].contains(&version(&base)) {
                    return Ok(true);
                }
            }
        })
    }

    /// Moves an inode whose data was set aside to the stored file. The first move needs a lock.
    pub(crate) async fn follow_set_aside(&self, number: u64, least: Succession) -> Result<()> {
        match self.names.inodes.get(number).as_deref() {
            Some(Inode::Draft(it)) if self.coordinator.follows_edits() && it.is_set_aside() => {
                self.revert(it, least).await
            }
            _ => Ok(()),
        }
    }

    /// Discards the data of `draft`, so that its inode shows the stored file again.
    ///
    /// As in [`Self::follow`], `least` limits how the stored file may have changed meanwhile.
    pub(crate) async fn revert(&self, draft: &Draft, least: Succession) -> Result<()> {
        let filesystem = &self.namespace.filesystem;
        let path = draft.path();
        let larder = &Caller::larder();
        let request = StatRequest::with_user_metadata(path.clone());
        let Some(found) = optional(filesystem.stat(larder, request).await)? else { return Ok(()) };
        let succession = draft.saved_version().map(|it| self.succession(&path, &it, &found.status));
        if succession.unwrap_or(Succession::Replaced) < least {
            return Ok(());
        }
        let stat = self.names.defaults.stat(&found.status);
        let file =
            self.handles.files.stored_file(filesystem.reopen(larder, &path, found.status)?);
        if draft.read_stored(file, stat).await? {
            self.on_followed(draft.number);
        }
        Ok(())
    }

    /// Moves the inodes of `path` to `found` if `found` is an edit of their version. Returns the
    /// inode that stands for `found`. That inode may instead be a draft, or have a later edit
    /// already.
    pub(crate) async fn follow_name(&self, path: &Path, found: &FileStatus) -> Option<Arc<Inode>> {
        let mut successor = None;
        for number in self.caches.inodes_of(path) {
            let Some((_, Some(base))) = self.names.version_of(number).filter(|(at, _)| at == path)
            else {
                continue;
            };
            if base.version == found.version {
                continue;
            }
            if PeerDraftId::of(&base).is_some() {
                Box::pin(self.follow_view_to(number, found)).await;
                continue;
            }
            // An inode that can't follow keeps its version, and the name gets another.
            _ = Box::pin(self.advance(number, path, Some(&base), found, Succession::Edited)).await;
            if let Some((_, Some(now))) = self.names.version_of(number)
                && self.succession(path, found, &now) >= Succession::Edited
                && (now.version == found.version || !self.is_current_again(path, found).await)
            {
                successor = self
                    .names
                    .inodes
                    .get(number)
                    .filter(|it| !matches!(&**it, Inode::Draft(it) if it.is_displaced()));
            }
        }
        successor
    }

    /// Returns whether `found` is the current version although an edit of it is known. An overwrite
    /// with the earlier content brings that version back.
    async fn is_current_again(&self, path: &Path, found: &FileStatus) -> bool {
        let larder = Caller::larder();
        let request = StatRequest::with_user_metadata(path.clone());
        let current = Box::pin(self.namespace.filesystem.stat(&larder, request)).await;
        current.is_ok_and(|it| it.status.version == found.version)
    }

    /// Drops the kernel's pages if an inode has followed since its last lock. The kernel would do
    /// that at the next read, but not for a mapping, and not before a concurrent read.
    pub(crate) async fn drop_outdated_pages(self: &Arc<Self>, lock: Lock) {
        let number = lock.inode;
        let count = || self.caches.moves_since_lock(number);
        if count().is_none() {
            return;
        }
        let _turn = self.takeover[number as usize % self.takeover.len()].lock().await;
        let Some(before) = count() else { return };
        let this = Arc::clone(self);
        _ = unblock(move || {
            this.caches.kernel.drop_pages(number);
            // Page faults and sendfile(2) don't ask for the length. With a range lock, another
            // holder may be writing the last byte.
            if is_whole(&lock) {
                this.raise_kernel_length(number, lock.handle);
            }
        })
        .await;
        self.caches.forget_moves(number, before);
    }

    /// Updates the kernel's length and pages for the first read of an inherited inode, if the inode
    /// has followed a change.
    ///
    /// Adoption expires all attributes. The kernel therefore discards the reply to a read that
    /// asked for them during the restart, and would use the old length and pages.
    pub(crate) async fn refresh_inherited(self: &Arc<Self>, number: u64, handle: u64) {
        if !self.caches.is_inherited(number) {
            return;
        }
        if self.names.inodes.state(number).is_copied {
            let _turn = self.takeover[number as usize % self.takeover.len()].lock().await;
            let this = Arc::clone(self);
            _ = unblock(move || {
                // Dropping the pages also discards a good reply, so the length must be known.
                if this.handles.last_byte(number, handle).is_some() {
                    this.caches.kernel.drop_pages(number);
                    this.raise_kernel_length(number, handle);
                }
            })
            .await;
        }
        self.caches.forget_inherited(number);
    }

    /// Raises the kernel's length of an inode to that of its file. Drop its pages first. Blocks.
    fn raise_kernel_length(&self, number: u64, handle: u64) {
        if let Some((offset, byte)) = self.handles.last_byte(number, handle) {
            self.caches.kernel.store(number, offset, &[byte]);
            self.caches.kernel.drop_pages(number);
        }
    }
}

pub(crate) fn is_whole(lock: &Lock) -> bool {
    lock.span.is_flock || lock.span == Span { is_exclusive: lock.span.is_exclusive, ..Span::WHOLE }
}
