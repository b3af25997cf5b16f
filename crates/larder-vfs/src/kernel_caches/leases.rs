// SPDX-License-Identifier: Apache-2.0
//! The names that the kernel may have cached, and which of them have changed since. No I/O.
//!
//! A lease ends with its inode at the latest, so the inode table bounds their number.

use std::{
    collections::HashMap,
    hash::{BuildHasher, RandomState},
    ops::Range,
    time::Duration,
};

use larder_core::Path;

/// How long the kernel may take to apply a reply.
const REPLY_MARGIN: Duration = Duration::from_secs(1);
/// For how long after a change its name gets no lease. The caches may be updated only just after
/// they report the change, and a file that has changed is likely to change again.
const QUIET_TIME: Duration = Duration::from_secs(1);
/// Names are hashed into this many slots for their last change. A collision only denies a lease.
const CHANGE_SLOTS: u64 = 4096;
/// Maximum number of informed threads that a lease remembers.
const INFORMED_MAX: usize = 256;

/// The leases of one mount. All times are monotonic.
#[derive(Debug, Default)]
pub(crate) struct NameLeases {
    by_inode: HashMap<u64, NameLease>,
    /// The inodes whose lease is valid, by the hash of their name.
    by_name: HashMap<u64, u64>,
    /// Lookups that began before these times get no lease: for each slot, and for all names.
    quiet_until: HashMap<u64, Duration>,
    all_quiet_until: Duration,
    /// Until when the lookups of a thread get no lease, because the thread is opening a file for
    /// writing. The key is the slot of the thread's id.
    writers: HashMap<u64, Duration>,
    hasher: RandomState,
    /// The revoked inodes that the kernel did not know. A reply with their lease may be on its way.
    pub(super) unconfirmed: Vec<u64>,
}

#[derive(Debug)]
struct NameLease {
    state: LeaseState,
    /// When the kernel has certainly applied the reply that granted it.
    applied: Duration,
    /// When the kernel has certainly stopped using the name.
    expiry: Duration,
    /// When it was revoked, or else zero.
    revoked: Duration,
    /// The threads that have looked the name up in this state, or were made to.
    ///
    /// The kernel may apply an earlier reply with the lease after the reply that denied it to such
    /// a thread, and then caches the name for that thread too. So a revocation empties the list.
    informed: Vec<u32>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum LeaseState {
    /// The name with this hash has not changed.
    Valid(u64),
    Revoked,
    /// A previous process may have granted a lease.
    Inherited,
}

impl NameLeases {
    /// Lets `path` lead to `inode` for `term`, unless it may have changed since its lookup
    /// `began`. Returns whether it does.
    pub(super) fn grant(
        &mut self,
        inode: u64,
        path: &Path,
        began: Duration,
        term: Range<Duration>,
    ) -> bool {
        let name = self.hash(path, path.key.as_str());
        let quiet_until = self.quiet_until.get(&(name % CHANGE_SLOTS)).copied();
        if began < quiet_until.unwrap_or_default().max(self.all_quiet_until) {
            return false;
        }
        let applied = term.start + REPLY_MARGIN;
        let expiry = (term.end + REPLY_MARGIN).max(self.remove(inode).unwrap_or_default());
        if let Some(other) = self.by_name.get(&name).copied() {
            self.revoke_inode(other, term.start);
        }
        self.by_name.insert(name, inode);
        self.by_inode.insert(inode, NameLease::new(LeaseState::Valid(name), applied, expiry));
        true
    }

    /// Records that a lease has made `thread` repeat its open for writing. It may open more files.
    pub(super) fn record_writer(&mut self, thread: u32, now: Duration) {
        self.writers.insert(u64::from(thread) % CHANGE_SLOTS, now + QUIET_TIME);
    }

    pub(super) fn is_writer(&self, thread: u32, now: Duration) -> bool {
        self.writers.get(&(u64::from(thread) % CHANGE_SLOTS)).is_some_and(|until| now < *until)
    }

    /// Assumes that the kernel has cached a name of `inode` until `end`.
    pub(super) fn inherit(&mut self, inode: u64, end: Duration) {
        let lease = NameLease::new(LeaseState::Inherited, Duration::ZERO, end + REPLY_MARGIN);
        self.by_inode.insert(inode, lease);
    }

    /// Records a lookup whose reply makes the kernel stop caching the name.
    pub(super) fn deny(&mut self, inode: u64, thread: u32, lookup: Range<Duration>) {
        let Some(lease) = self.by_inode.get_mut(&inode) else { return };
        if lease.applied <= lookup.end {
            lease.expiry = lease.expiry.min(lookup.end + REPLY_MARGIN);
        }
        if lease.revoked <= lookup.start {
            self.inform(inode, thread);
        }
    }

    /// Records that `thread` no longer reaches `inode` through a cached name.
    pub(super) fn inform(&mut self, inode: u64, thread: u32) {
        let lease = self.by_inode.get_mut(&inode).filter(|it| !it.informed.contains(&thread));
        if let Some(NameLease { informed, .. }) = lease {
            informed.truncate(INFORMED_MAX - 1);
            informed.insert(0, thread);
        }
    }

    /// Returns the state of the lease through which `thread` may have reached `inode`.
    pub(super) fn used_by(&self, inode: u64, thread: u32, now: Duration) -> Option<LeaseState> {
        self.get(inode, now).filter(|it| !it.informed.contains(&thread)).map(|it| it.state)
    }

    /// Returns whether an outdated name may still lead to `inode`.
    pub(super) fn is_revoked(&self, inode: u64, now: Duration) -> bool {
        self.get(inode, now).is_some_and(|it| !it.is_valid())
    }

    /// Returns for how much longer the kernel may cache the name of `inode`.
    pub(super) fn remaining(&self, inode: u64, now: Duration) -> Option<Duration> {
        let lease = self.get(inode, now).filter(|it| it.is_valid() && it.informed.is_empty())?;
        lease.expiry.checked_sub(now + REPLY_MARGIN)
    }

    /// Records a change of `path`, and returns the inodes that lose their lease. A file that has
    /// the name of a directory above `path` is hidden by it.
    pub(super) fn revoke(&mut self, path: &Path, now: Duration) -> Vec<u64> {
        let key = path.key.as_str();
        let mut revoked = Vec::new();
        for end in key.match_indices('/').map(|(slash, _)| slash).chain([key.len()]) {
            let name = self.hash(path, &key[..end]);
            self.quiet_until.insert(name % CHANGE_SLOTS, now + QUIET_TIME);
            revoked.extend(self.by_name.get(&name).copied());
        }
        revoked.retain(|inode| self.revoke_inode(*inode, now) > Some(now));
        revoked
    }

    /// Like [`Self::revoke`], for all names.
    pub(super) fn revoke_all(&mut self, now: Duration) -> Vec<u64> {
        self.all_quiet_until = now + QUIET_TIME;
        let inodes = std::mem::take(&mut self.by_name).into_values();
        inodes.filter(|inode| self.revoke_inode(*inode, now) > Some(now)).collect()
    }

    /// Removes the lease of `inode`, and returns its expiry.
    pub(super) fn remove(&mut self, inode: u64) -> Option<Duration> {
        let lease = self.by_inode.remove(&inode)?;
        if let LeaseState::Valid(name) = lease.state {
            self.by_name.remove(&name);
        }
        Some(lease.expiry)
    }

    /// Returns the expiry of the lease, if there is one.
    fn revoke_inode(&mut self, inode: u64, now: Duration) -> Option<Duration> {
        let lease = self.by_inode.get_mut(&inode)?;
        if let LeaseState::Valid(name) = std::mem::replace(&mut lease.state, LeaseState::Revoked) {
            self.by_name.remove(&name);
            lease.revoked = now;
            lease.informed.clear();
        }
        Some(lease.expiry)
    }

    fn get(&self, inode: u64, now: Duration) -> Option<&NameLease> {
        self.by_inode.get(&inode).filter(|it| now < it.expiry)
    }

    fn hash(&self, path: &Path, key: &str) -> u64 {
        self.hasher.hash_one((&path.mount, key))
    }
}

impl NameLease {
    fn new(state: LeaseState, applied: Duration, expiry: Duration) -> Self {
        Self { state, applied, expiry, revoked: Duration::ZERO, informed: Vec::new() }
    }

    fn is_valid(&self) -> bool {
        matches!(self.state, LeaseState::Valid(_))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn at(seconds: u64) -> Duration {
        Duration::from_secs(seconds)
    }

    fn path(key: &str) -> Path {
        format!("/lake/{key}").parse().expect("the path is valid")
    }

    #[test]
    fn a_lookup_that_overlaps_with_a_change_gets_no_lease() {
        let mut leases = NameLeases::default();
        assert!(leases.revoke(&path("a"), at(10)).is_empty());
        assert!(!leases.grant(2, &path("a"), at(9), at(21)..at(80)));
        assert!(leases.grant(2, &path("a"), at(12), at(21)..at(80)));
        assert_eq!(leases.revoke_all(at(20)), [2]);
        assert!(!leases.grant(3, &path("b"), at(19), at(21)..at(80)));
    }

    #[test]
    fn a_revoked_lease_counts_until_the_kernel_has_dropped_the_name() {
        let mut leases = NameLeases::default();
        assert!(leases.grant(2, &path("d/a"), at(0), at(0)..at(60)));
        assert!(leases.revoke(&path("d/ab"), at(1)).is_empty());
        assert_eq!(leases.remaining(2, at(10)), Some(at(50)));
        assert_eq!(leases.revoke(&path("d/a/b"), at(10)), [2]);
        assert!(leases.is_revoked(2, at(60)) && leases.remaining(2, at(10)).is_none());
        leases.deny(2, 7, at(20)..at(20));
        assert_eq!(
            [7, 8].map(|it| leases.used_by(2, it, at(20))),
            [None, Some(LeaseState::Revoked)]
        );
        assert!(!leases.is_revoked(2, at(22)));
    }

    #[test]
    fn a_lookup_that_began_before_a_revocation_does_not_exempt_its_thread() {
        let mut leases = NameLeases::default();
        assert!(leases.grant(2, &path("a"), at(0), at(0)..at(60)));
        leases.deny(2, 7, at(0)..at(0));
        assert_eq!(leases.revoke(&path("a"), at(10)), [2]);
        assert_eq!(leases.used_by(2, 7, at(10)), Some(LeaseState::Revoked));
        leases.deny(2, 8, at(9)..at(11));
        assert_eq!(leases.used_by(2, 8, at(11)), Some(LeaseState::Revoked));
    }
}
