// SPDX-License-Identifier: Apache-2.0
//! Computes the attributes that the kernel is given, and expires them when a file changes.
//!
//! Locking: the index is locked before the inode table.

use std::time::Duration;

use larder_core::{Owners, Ownership, Path};
use larder_staging::{Draft, Lineage};

use super::caches::KernelCaches;
use crate::{
    inodes::{DRAFT_TTL, Entry, Inode, InodeKind, Link, MOUNT_TTL, ROOT, Stat},
    names::without_set_id,
    request::Request,
};

impl KernelCaches {
    /// Returns the entry for a name that was just created, which the kernel must not cache.
    pub(crate) fn new_entry(&self, request: Request, inode: &Inode) -> Entry {
        Entry { stat: self.remember(request, inode), ttl: Duration::ZERO }
    }

    /// Increments the lookup count of `inode` and returns its attributes.
    pub(crate) fn remember(&self, request: Request, inode: &Inode) -> Stat {
        let former =
            self.former_number(inode).filter(|it| self.names.inodes.remember_as(*it, inode));
        let number = former.unwrap_or_else(|| self.names.inodes.remember(inode));
        self.index_name(number, inode);
        self.limit_inodes();
        match inode {
            // Prefer the inode already in the table. An inode built from a listing has less
            // metadata and would show a different modification time.
            Inode::File(..) => self.stat_of(
                request,
                number,
                self.names.inodes.get(number).as_deref().unwrap_or(inode),
            ),
            _ => self.stat_of(request, number, inode),
        }
    }

    /// Returns the attributes of `inode` as the caller of `request` sees them.
    pub(crate) fn stat_of(&self, request: Request, number: u64, inode: &Inode) -> Stat {
        let mut stat = self.names.defaults.attributes(number, inode);
        if let Inode::Directory(path) = inode {
            (stat.modified, stat.ttl) = self.names.directories.time(path);
            stat.changed = stat.modified;
            // No lookup refreshes the owner of a directory that is the root of a bind mount.
            if self.context.callers.key.is_some() {
                stat.ttl = stat.ttl.min(MOUNT_TTL);
            }
        }
        if self.names.drafts.is_some() {
            let state = self.names.inodes.state(number);
            if let Some(changed) = state.changed {
                stat.changed = if stat.changed <= self.context.now() {
                    changed.max(stat.changed)
                } else {
                    changed
                };
            }
            if state.link == Link::Removed || matches!(inode, Inode::Draft(it) if !it.is_linked()) {
                stat.links = 0;
            }
        }
        stat.ttl = stat.ttl.min(self.follow_ttl(number, inode));
        self.names.show_ownership(request, inode, &mut stat);
        stat
    }

    /// Records the name of an inode.
    pub(crate) fn index_name(&self, number: u64, inode: &Inode) {
        if let Some(path) = self.followed_path(inode) {
            self.name_index.lock().insert(number, &path);
        }
    }

    /// Removes an inode from the index if the kernel has forgotten it.
    pub(crate) fn unindex(&self, number: u64) {
        let mut index = self.name_index.lock();
        if self.names.inodes.get(number).is_none() {
            index.remove(number);
        }
    }

    /// Makes the kernel ask for the attributes of an inode that may follow.
    pub(crate) fn expire_inode(&self, number: u64) {
        let mut index = self.name_index.lock();
        if self.names.inodes.get(number).is_some() && index.expire(number, self.context.elapsed()) {
            self.kernel.expire_attributes(number);
        }
    }

    /// Returns how long the kernel may cache the attributes of `inode` and still notice an edit.
    /// A node is told of changes only while its metadata is fresh.
    fn follow_ttl(&self, number: u64, inode: &Inode) -> Duration {
        if self.coordinator.follows_edits() && self.name_index.lock().is_expired(number) {
            return Duration::ZERO;
        }
        let lifetime = |path| match self.coordinator.has_peer_draft(&path) {
            // Each request for the attributes has that node save its edits.
            true => Duration::ZERO,
            false => self.namespace.filesystem.lifetime(&path, Duration::ZERO),
        };
        self.followed_path(inode).map_or(Duration::MAX, lifetime).max(DRAFT_TTL)
    }

    /// Returns the number that an edited file had before, if the kernel has forgotten it since.
    fn former_number(&self, inode: &Inode) -> Option<u64> {
        let (Inode::File(_, status), path) = (inode, self.followed_path(inode)?) else {
            return None;
        };
        let is_known = self.name_index.lock().get(&path).contains(&self.names.inodes.number(inode));
        (!is_known)
            .then(|| Lineage::of(&self.names.uri_of(&path), status).inode)
            .filter(|it| *it > ROOT)
    }

    /// Call this before a move too, because a lock may find it done before it has been counted.
    pub(crate) fn count_move(&self, number: u64) {
        *self.name_index.lock().followed.entry(number).or_default() += 1;
    }

    pub(crate) fn followed_path(&self, inode: &Inode) -> Option<Path> {
        let is_listed = matches!(inode, Inode::File(_, status) if status.attributes.is_none());
        (self.coordinator.follows_edits() && !is_listed).then(|| inode.file_path())?
    }

    /// Clears the set-ID bits of a file to which an unprivileged program writes.
    pub(crate) fn clear_set_id(&self, draft: &Draft) {
        let Some(stored) = draft.ownership(Owners::All).mode else { return };
        let mode = stored as u16 & 0o7000 | draft.stat().permissions;
        if without_set_id(mode) != mode {
            let mode = Some(InodeKind::File.with_mode(without_set_id(mode)));
            draft.set_ownership(Ownership { mode, ..Ownership::default() });
            self.kernel.expire_attributes(draft.number);
        }
    }

    /// Returns the inodes that may have `path`. The root of a mount stands for all names.
    pub(crate) fn inodes_of(&self, path: &Path) -> Vec<u64> {
        self.name_index.lock().get(path)
    }

    /// Records a reply with the attributes that were current when its request `began`.
    pub(crate) fn record_reply(&self, number: u64, began: Duration) {
        self.name_index.lock().answer(number, began, self.context.elapsed());
    }

    /// Records that the draft of an inode has ended.
    pub(crate) fn record_retirement(&self, number: u64) {
        self.name_index.lock().retire(number);
    }

    /// Returns how often an inode has moved to another version, if its pages may be outdated.
    pub(crate) fn moves_since_lock(&self, number: u64) -> Option<u64> {
        self.name_index.lock().followed.get(&number).copied()
    }

    /// Records that the pages of an inode were dropped after that many `moves`.
    pub(crate) fn forget_moves(&self, number: u64, moves: u64) {
        let followed = &mut self.name_index.lock().followed;
        if followed.get(&number) == Some(&moves) {
            followed.remove(&number);
        }
    }

    /// Expires what a previous process has told the kernel about files that follow edits.
    pub(crate) fn expire_inherited_attributes(&self) {
        if !self.coordinator.follows_edits() {
            return;
        }
        for (number, inode) in self.names.inodes.find(|it| it.file_path().is_some()) {
            self.index_name(number, &inode);
            self.name_index.lock().followed.insert(number, 0);
            self.name_index.lock().inherited.insert(number);
            self.kernel.expire_attributes(number);
        }
    }

    /// Returns whether an inode's file has changed since the kernel was given its attributes, or
    /// may have changed while no process was serving the mount.
    pub(crate) fn may_have_changed(&self, number: u64) -> bool {
        let index = self.name_index.lock();
        index.is_expired(number) || index.inherited.contains(&number)
    }

    /// Returns whether the kernel cached an inode before the server restarted, so that its length
    /// and pages there may be stale.
    pub(crate) fn is_inherited(&self, number: u64) -> bool {
        self.name_index.lock().inherited.contains(&number)
    }

    /// Records that the kernel has the current length and pages of an inherited inode.
    pub(crate) fn forget_inherited(&self, number: u64) {
        self.name_index.lock().inherited.remove(&number);
    }
}
