// SPDX-License-Identifier: Apache-2.0
//! Looks up names, and reports the attributes of inodes.

use std::{pin::pin, sync::Arc, time::Duration};

use futures::FutureExt;
use larder_coordination::Saving;
use larder_core::{Error, ErrorKind, FileStatus, Result};
use larder_staging::{DraftStage, DraftSummary};
use rustix::fs::Access;

use crate::{
    inodes::{Entry, Inode, Link, Stat, abandoned, status_of_peer_draft},
    kernel_caches::SystemCall,
    names::{EntryLocation, EntryName, NAME_LENGTH_MAX},
    refusal::{forgotten, too_long, unmounted},
    rename_locks::{Intent, LockGuard, REPLY_MARGIN},
    request::{Request, current_grant},
    store::ResolvedEntry,
    vfs::Vfs,
};

/// How long a lookup waits for another node to remove an old directory.
const REMOVAL_WAIT_MAX: Duration = Duration::from_secs(2);
/// How many times a lookup waits for the calls that keep the kernel from moving a directory.
const MOVE_WAITS_MAX: usize = 4;
/// A shorter lookup is not worth the search for its caller's usage account.
const NOTABLE_WAIT: Duration = Duration::from_millis(1);

impl Vfs {
    /// Looks up a name.
    pub async fn lookup(self: &Arc<Self>, request: Request, name: &EntryName) -> Result<Entry> {
        if name.name.len() > NAME_LENGTH_MAX {
            return Err(too_long());
        }
        if !self.move_blockers(name).is_empty() {
            Box::pin(self.outwait_move_blockers(name)).await;
        }
        // A writer repeats the walk to a leased name, and the old path would be gone by then.
        let (_paths, ttl_max) = match self.names.lock_entry(Intent::Read, name).now_or_never() {
            Some(guard) => (guard, Duration::MAX),
            None => (Box::pin(self.outwait_rename(request, name)).await?, Duration::ZERO),
        };
        let began = self.context.elapsed();
        let resolve = pin!(async {
            self.resolver.check_not_detached(name.parent).await?;
            let mut resolved = self.lookup_locally(request, name).await;
            if self.may_be_peer_draft(request, &resolved) {
                resolved = Box::pin(self.lookup_at_peers(request, name, resolved)).await;
            }
            if self.context.elapsed() >= began + NOTABLE_WAIT {
                self.count_waits_for(name);
            }
            let resolved = resolved?;
            if let Inode::Directory(path) = &resolved.inode {
                Box::pin(self.resolver.prefetcher.refresh_time(path)).await;
            }
            Ok(resolved)
        });
        let ResolvedEntry { inode, ttl } = self.context.serve(request, resolve).await?;
        let entry = Entry { stat: self.caches.remember(request, &inode), ttl: ttl.min(ttl_max) };
        if matches!(inode, Inode::Directory(_)) {
            self.names.rename_locks.settle_move(entry.stat.inode, self.context.elapsed());
        }
        Ok(self.caches.lease_name(request, &inode, entry, began))
    }

    /// Returns whether a lookup of `name` waits for a rename, which may outlast its timeout.
    pub fn awaits_rename(&self, name: &EntryName) -> bool {
        self.names.rename_locks.excludes_read(|| Vec::from_iter(self.names.entry_lock_path(name)))
            || !self.move_blockers(name).is_empty()
    }

    /// Returns the calls that keep the kernel from moving a directory to its new `name`.
    fn move_blockers(&self, name: &EntryName) -> Vec<u64> {
        let path = || self.names.entry_lock_path(name);
        let number = || Some(self.names.inodes.number(&Inode::Directory(path()?)));
        self.names.rename_locks.move_blockers(number, self.context.elapsed())
    }

    /// Waits for those calls. It holds no lock meanwhile, because they may wait for one.
    async fn outwait_move_blockers(&self, name: &EntryName) {
        for _ in 0..MOVE_WAITS_MAX {
            let calls = self.move_blockers(name);
            if calls.is_empty() {
                return;
            }
            self.names.rename_locks.outwait(&calls).await;
            // The kernel keeps their locks until it has applied the replies.
            self.context.clock().sleep(REPLY_MARGIN).await;
        }
    }

    /// Has the waits of the current request count for its caller, as those of a read do.
    fn count_waits_for(&self, name: &EntryName) {
        if let Ok(Some(directory)) = self.names.directory(name.parent) {
            let key = format!("{}{}", directory.key.as_str(), name.name.to_string_lossy());
            let usage = self.namespace.filesystem.authorizer().usage();
            usage.account(&current_grant(), directory.mount.as_str(), &key);
        }
    }

    /// Looks up a name among this mount's drafts and in the store.
    async fn lookup_locally(
        self: &Arc<Self>,
        request: Request,
        name: &EntryName,
    ) -> Result<ResolvedEntry> {
        match self.is_retrying(request) {
            true => Box::pin(self.lookup_in_retry(request, name)).await,
            false => Ok(self.versions.as_followed(self.resolver.lookup_visible(name).await?).await),
        }
    }

    /// Returns whether another node's draft may take the place of what was `resolved` here. It does
    /// not for a writer that has been turned away from that draft.
    fn may_be_peer_draft(&self, request: Request, resolved: &Result<ResolvedEntry>) -> bool {
        let is_possible = match resolved {
            Ok(found) => self.versions.contested_version(&found.inode).is_some(),
            Err(error) => {
                error.kind() == ErrorKind::NotFound && self.coordinator.unsaved_exchange().is_some()
            }
        };
        is_possible && !self.open_retries.includes_writer(request)
    }

    /// Returns the view of another node's new or rewritten file, or else what was `resolved` here.
    async fn lookup_at_peers(
        self: &Arc<Self>,
        request: Request,
        name: &EntryName,
        resolved: Result<ResolvedEntry>,
    ) -> Result<ResolvedEntry> {
        let Ok(EntryLocation { file, .. }) = self.names.locate(name) else { return resolved };
        if self.names.is_restricted(&current_grant())
            && !self.names.authorize_lookup(name).await.is_ok_and(|it| it.shows_file)
        {
            return resolved;
        }
        let stored = match &resolved {
            Ok(found) => match self.versions.contested_version(&found.inode) {
                Some((_, stored)) => Some(stored),
                None => return resolved,
            },
            Err(_) => None,
        };
        let stored = stored.as_ref();
        let drafts = self.versions.peer_drafts_of(&file, stored, Saving::InBackground).await;
        let uncached = |inode| ResolvedEntry { inode, ttl: Duration::ZERO };
        if let Some(draft) = drafts.iter().find(|it| takes_place_of(&it.report.summary, stored)) {
            return Ok(uncached(Inode::File(file, status_of_peer_draft(draft))));
        }
        // The draft may have been saved since the store was asked.
        let is_outdated =
            stored.is_none() && (!drafts.is_empty() || self.versions.has_view_of(&file));
        let resolved =
            if is_outdated { self.lookup_locally(request, name).await } else { resolved };
        Ok(uncached(resolved?.inode))
    }

    /// Waits for the rename of `name`. A large directory counts as gone while it is being removed.
    async fn outwait_rename(&self, by: Request, name: &EntryName) -> Result<Option<LockGuard>> {
        let call = self.caches.system_call(by.task()).await;
        loop {
            let path = self.names.entry_lock_path(name);
            let vacated = path.as_ref().and_then(|it| self.names.rename_locks.vacated(it));
            // An open may still enter the old directory, and moves when the rename ends.
            if vacated == path && matches!(call, Some(SystemCall::Open(_))) {
                return Ok(self.names.lock_paths(Intent::Read, &[name.parent]).await);
            }
            let lock = self.names.lock_entry(Intent::Read, name);
            if let Some(guard) = self.context.clock().timeout(REMOVAL_WAIT_MAX, lock).await {
                return Ok(guard);
            } else if vacated.is_some() {
                return Err(Error::not_found("another node has renamed it"));
            }
        }
    }

    /// Drops `count` of the kernel's references to an inode.
    pub fn forget(&self, number: u64, count: u64) {
        self.names.inodes.forget(number, count);
        if self.names.inodes.get(number).is_none() {
            self.names.rename_locks.forget_move(number);
        }
        self.caches.end_lease(number);
        self.caches.unindex(number);
    }

    /// Returns the attributes of an inode. `is_open` says whether they are requested for a handle.
    pub async fn stat(
        self: &Arc<Self>,
        request: Request,
        number: u64,
        is_open: bool,
    ) -> Result<Stat> {
        if !is_open {
            self.check_name(request, number).await?;
        }
        let stat = self.known_stat(request, number, is_open);
        if self.coordinator.follows_edits() {
            Box::pin(self.versions.followed_stat(number, stat)).await
        } else {
            stat.await
        }
    }

    /// Returns the attributes that the kernel asks for before it reads through `handle`.
    pub async fn stat_for_read(
        self: &Arc<Self>,
        request: Request,
        number: u64,
        handle: u64,
    ) -> Result<Stat> {
        let stat = self.stat(request, number, true).await?;
        self.versions.refresh_inherited(number, handle).await;
        Ok(stat)
    }

    async fn known_stat(&self, request: Request, number: u64, is_open: bool) -> Result<Stat> {
        let (inode, link) = self.names.inodes.get_with_link(number).ok_or_else(forgotten)?;
        // These errors make the kernel repeat a lookup that it has cached.
        match &*inode {
            _ if is_open => {}
            Inode::Draft(draft)
                if draft.is_abandoned() && self.namespace.is_immutable(&draft.path()) =>
            {
                return Err(abandoned());
            }
            Inode::File(path, _) | Inode::Directory(path)
                if link == Link::Relocated || !self.namespace.filesystem.may_exist(path) =>
            {
                return Err(unmounted());
            }
            Inode::Directory(path)
                if link == Link::Named
                    || self.resolver.cached_name_of_detached(number).is_some() =>
            {
                Box::pin(self.resolver.prefetcher.refresh_time(path)).await;
                let stat = self.caches.stat_of(request, number, &inode);
                return Box::pin(self.resolver.show_removal(request, stat)).await;
            }
            _ => {}
        }
        Ok(self.caches.uncached_if_revoked(self.caches.stat_of(request, number, &inode)))
    }

    /// Checks access(2) for an inode, where policies decide instead of the permission bits.
    pub fn access(&self, request: Request, number: u64, mask: Access) -> Result<()> {
        self.names.authorize_inode(request, number, mask).map(drop)
    }
}

/// Returns whether `draft` is newer than the `stored` file, and can be read only from its holder.
fn takes_place_of(draft: &DraftSummary, stored: Option<&FileStatus>) -> bool {
    let is_unfinished = match draft.stage {
        DraftStage::New | DraftStage::Rewritten => true,
        DraftStage::Edited => draft.base.is_none(),
        DraftStage::Saved => false,
    };
    is_unfinished && draft.base.as_ref() == stored.map(|it| &it.version)
}
