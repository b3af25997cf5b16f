// SPDX-License-Identifier: Apache-2.0
//! Lets the kernel cache the names of files on a writable mount until they change.
//!
//! The kernel has no safe way to drop one name. Invalidating an entry waits for the directory's
//! lock, whose holder may be waiting for this node or for the writer. A new epoch detaches
//! everything that is mounted below the mount. So a change *revokes* the name's lease with two
//! notifications that take no lock, before it is acknowledged:
//!
//! 1. The inode's attributes expire, so every call that reaches it asks for them.
//! 2. The inode is pruned, which drops its name unless a program is using it. Before Linux 6.18,
//!    `revalidation` takes the place of this step.
//!
//! A call that still reaches the inode through its name gets `ESTALE`, and the kernel repeats it
//! with a new lookup. A call through a descriptor must succeed, and the request does not tell the
//! two apart. `system_call` does, so only programs that Larder may trace get leases.
//!
//! Locking: one mutex guards the leases, and is taken before those of the inode table. It is held
//! while attributes expire, so that a lease that is seen as revoked has no effect any more.

use std::{collections::HashSet, time::Duration};

use futures::future::BoxFuture;
use larder_core::{Path, TaskKind};

use super::{caches::KernelCaches, leases::LeaseState};
use crate::{
    inodes::{ENTRY_TTL_MAX, Entry, Inode, Stat},
    rename_locks::is_at_or_below,
    request::Request,
};

/// How long and at which interval a revocation is repeated while the kernel does not know the
/// inode. By then it has applied the reply or forgotten the inode.
const CONFIRMATION_WAIT_MAX: Duration = Duration::from_millis(500);
const CONFIRMATION_PAUSE: Duration = Duration::from_millis(1);

impl KernelCaches {
    /// Returns the `entry` of a lookup that `began` at that time, with the TTLs that are safe.
    pub(crate) fn lease_name(
        &self,
        request: Request,
        inode: &Inode,
        entry: Entry,
        began: Duration,
    ) -> Entry {
        let Some(path) = inode.file_path().filter(|it| self.namespace.may_change(it)) else {
            return self.lease_directory(inode, entry);
        };
        let number = entry.stat.inode;
        let now = self.context.elapsed();
        // A path walk does not ask for the attributes of a link. An open file can't be pruned.
        let is_eligible = !entry.ttl.is_zero()
            && matches!(inode, Inode::File(_, status) if !status.is_link())
            && self.may_lease(&path)
            && self.handles.files.io_modes.is_undecided(number)
            && !(self.coordinator.follows_renames()
                && self.name_leases.lock().is_writer(request.thread, now))
            && self.may_trace(request);
        if is_eligible && self.name_leases.lock().grant(number, &path, began, now..now + entry.ttl)
        {
            return entry;
        }
        self.name_leases.lock().deny(number, request.thread, began..now);
        Entry { stat: self.uncached_if_revoked(entry.stat), ttl: Duration::ZERO }
    }

    /// Keeps the kernel from caching the name of a directory that another node is renaming.
    pub(crate) fn lease_directory(&self, inode: &Inode, entry: Entry) -> Entry {
        let Inode::Directory(path) = inode else { return entry };
        let is_refused = !entry.ttl.is_zero()
            && self.names.follows_renames(path)
            && !self.names.rename_locks.lease_name(
                entry.stat.inode,
                path,
                self.context.elapsed() + entry.ttl,
            );
        if is_refused { Entry { ttl: Duration::ZERO, ..entry } } else { entry }
    }

    /// Returns whether a name that has changed may still lead to the inode `number`.
    pub(crate) fn is_name_cached(&self, number: u64) -> bool {
        self.name_leases.lock().is_revoked(number, self.context.elapsed())
    }

    /// Returns the rest of a valid lease, which a listing would otherwise end.
    pub(crate) fn remaining_lease(&self, number: u64) -> Option<Duration> {
        self.name_leases.lock().remaining(number, self.context.elapsed())
    }

    /// Keeps the kernel from caching attributes that an outdated name may lead to.
    pub(crate) fn uncached_if_revoked(&self, stat: Stat) -> Stat {
        Stat {
            ttl: if self.is_name_cached(stat.inode) { Duration::ZERO } else { stat.ttl },
            ..stat
        }
    }

    /// Ends the lease of an inode that the kernel has forgotten.
    pub(crate) fn end_lease(&self, number: u64) {
        let mut leases = self.name_leases.lock();
        if self.names.inodes.get(number).is_none() {
            leases.remove(number);
        }
    }

    /// Revokes the lease of `path`, or all leases if `path` is a root.
    pub(crate) fn revoke_lease(&self, path: &Path) {
        let mut leases = self.name_leases.lock();
        let now = self.context.elapsed();
        let revoked =
            if path.key.is_root() { leases.revoke_all(now) } else { leases.revoke(path, now) };
        let before = leases.unconfirmed.len();
        leases.unconfirmed.extend(revoked.iter().filter(|it| !self.kernel.expire_attributes(**it)));
        let is_confirmed = leases.unconfirmed.len() == before;
        drop(leases);
        if self.kernel.supports_prune() {
            self.prune(&revoked);
        } else {
            self.revalidate_names(&revoked, path);
        }
        if !is_confirmed && let Some(confirmation) = self.confirmation() {
            TaskKind::Notification.spawn_on(&self.context.runtime, confirmation);
        }
    }

    /// Revokes the leases that a previous process may have granted.
    pub(crate) fn revoke_inherited_leases(&self) {
        let may_have_lease = |it: &Path| self.may_lease(it) && self.namespace.may_change(it);
        let mut inodes = self.names.inodes.find(|_| true);
        inodes.retain(|(_, inode)| inode.file_path().as_ref().is_some_and(may_have_lease));
        // A new file has had no lease, and the open(2) that created it may still ask for its
        // attributes. If that were turned away, its retry would fail with `EEXIST`.
        inodes.retain(|(_, inode)| !matches!(&**inode, Inode::Draft(it) if it.is_being_created()));
        for (number, _) in inodes {
            self.name_leases.lock().inherit(number, self.context.elapsed() + ENTRY_TTL_MAX);
            self.kernel.expire_attributes(number);
        }
    }

    /// Only a kernel that checks permissions asks for attributes in every call. In a directory or
    /// on HDFS, a file can change through another name.
    fn may_lease(&self, path: &Path) -> bool {
        (self.kernel.supports_prune() || self.kernel.supports_revalidation())
            && !self.context.callers.ignores_modes()
            && self.namespace.is_object_store(path)
    }

    /// Repeats the revocations that came too early, and returns whether the kernel is up to date.
    fn confirm_revocations(&self) -> bool {
        let unconfirmed = &mut self.name_leases.lock().unconfirmed;
        unconfirmed.retain(|it| {
            self.names.inodes.get(*it).is_some() && !self.kernel.expire_attributes(*it)
        });
        unconfirmed.is_empty() && self.following.is_idle()
    }

    /// Returns whether a program may be using `directory`. If so, waits for its name to expire.
    pub(crate) async fn outwait_name(&self, directory: &Path) -> bool {
        let number = self.names.inodes.number(&Inode::Directory(directory.clone()));
        if self.names.inodes.get(number).is_none() {
            return false;
        }
        let is_below = |it: &Inode| it.path().is_some_and(|it| is_at_or_below(&it, directory));
        let mut known = self.names.inodes.find(|it| matches!(it, Inode::Draft(_)) || is_below(it));
        known.retain(|(_, inode)| is_below(inode));
        known.sort_by_cached_key(|(_, inode)| inode.path());
        self.prune(&Vec::from_iter(known.iter().rev().map(|(number, _)| *number)));
        let is_in_use = self.kernel.expire_attributes(number);
        if is_in_use {
            let expiry = self.names.rename_locks.name_expiry(number);
            self.context.clock().sleep(expiry.saturating_sub(self.context.elapsed())).await;
        }
        is_in_use
    }

    /// Makes the kernel look up a name that has changed.
    pub(crate) fn expire_name(&self, path: &Path) {
        if let Some(directory) = self.names.directories.on_changed(path) {
            let inode = Inode::Directory(directory);
            self.kernel.expire_attributes(self.names.inodes.number(&inode));
            // It may be gone. Pruning a renamed directory would change its number.
            if self.coordinator.follows_renames()
                && self.names.inodes.is_current(inode.number(), &inode)
            {
                self.kernel.prune(&[inode.number()]);
            }
        }
        self.revoke_lease(path);
    }

    /// Returns a future that ends when the kernel has applied all revocations, unless it has.
    pub(crate) fn confirmation(&self) -> Option<BoxFuture<'static, ()>> {
        let this = self.this.upgrade().filter(|_| !self.confirm_revocations())?;
        let pending: HashSet<u64> = self.name_leases.lock().unconfirmed.iter().copied().collect();
        Some(Box::pin(async move {
            let deadline = this.context.elapsed() + CONFIRMATION_WAIT_MAX;
            while !this.confirm_revocations() && this.context.elapsed() < deadline {
                this.context.clock().sleep(CONFIRMATION_PAUSE).await;
            }
            // After a crash the table can hold inodes that the kernel never forgets.
            this.name_leases.lock().unconfirmed.retain(|it| !pending.contains(it));
        }))
    }

    /// Returns the state of the lease through which the caller may have reached an inode.
    pub(crate) fn lease_used_by(&self, request: Request, number: u64) -> Option<LeaseState> {
        self.name_leases.lock().used_by(number, request.thread, self.context.elapsed())
    }

    /// Records that the caller opens files for writing, so that its lookups get no lease.
    pub(crate) fn record_writer(&self, request: Request) {
        self.name_leases.lock().record_writer(request.thread, self.context.elapsed());
    }

    /// Records that the caller is made to look up the name of an inode again.
    pub(crate) fn record_lookup(&self, request: Request, number: u64) {
        self.name_leases.lock().inform(number, request.thread);
    }
}
