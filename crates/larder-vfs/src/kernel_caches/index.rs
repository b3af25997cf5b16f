// SPDX-License-Identifier: Apache-2.0
//! The inodes that each name has had, and what the kernel has cached of them. No I/O.
//!
//! Expiring an inode's attributes also discards a reply that is on its way, and the read that has
//! asked for it then uses the old length and pages. So they are expired only once, and are not
//! cached again until the kernel is known to be up to date.

use std::{
    collections::{BTreeSet, HashMap, HashSet},
    hash::{BuildHasher, RandomState},
    time::Duration,
};

use larder_core::Path;

/// How long the kernel usually takes at most to apply a reply.
const REPLY_TIME: Duration = Duration::from_millis(20);

/// The inodes that can follow edits. Names are hashed, so callers check them.
#[derive(Debug, Default)]
pub(crate) struct NameIndex {
    by_name: BTreeSet<(u64, u64)>,
    by_inode: HashMap<u64, u64>,
    hasher: RandomState,
    /// The inodes whose attributes are not cached.
    expired: HashMap<u64, Expiry>,
    /// How often each inode has followed since a lock dropped its pages.
    pub(super) followed: HashMap<u64, u64>,
    /// The inodes that a previous process gave to the kernel, until their first read.
    pub(super) inherited: HashSet<u64>,
}

#[derive(Debug, Clone, Copy)]
struct Expiry {
    /// The time of the last change.
    changed: Duration,
    /// The time of the first reply that has shown that change.
    shown: Option<Duration>,
}

impl NameIndex {
    pub(super) fn insert(&mut self, inode: u64, path: &Path) {
        let name = self.hasher.hash_one(path);
        if let Some(before) = self.by_inode.insert(inode, name) {
            self.by_name.remove(&(before, inode));
        }
        self.by_name.insert((name, inode));
    }

    pub(super) fn remove(&mut self, inode: u64) {
        if let Some(name) = self.by_inode.remove(&inode) {
            self.by_name.remove(&(name, inode));
        }
        self.expired.remove(&inode);
        self.followed.remove(&inode);
        self.inherited.remove(&inode);
    }

    /// Returns the inodes of `path`. The root of a mount stands for all names.
    pub(super) fn get(&self, path: &Path) -> Vec<u64> {
        let name = self.hasher.hash_one(path);
        let (first, last) = if path.key.is_root() { (0, u64::MAX) } else { (name, name) };
        self.by_name.range((first, 0)..=(last, u64::MAX)).map(|(_, inode)| *inode).collect()
    }

    /// Records a change, and returns whether the kernel may have cached the attributes.
    pub(super) fn expire(&mut self, inode: u64, now: Duration) -> bool {
        self.expired.insert(inode, Expiry { changed: now, shown: None }).is_none()
    }

    /// Records that a draft has ended. The kernel knows the changes that were made through it.
    pub(crate) fn retire(&mut self, inode: u64) {
        if !self.followed.contains_key(&inode) {
            self.expired.remove(&inode);
        }
    }

    pub(super) fn is_expired(&self, inode: u64) -> bool {
        self.expired.contains_key(&inode)
    }

    /// Records a reply with the attributes that were current when its request `began`.
    pub(super) fn answer(&mut self, inode: u64, began: Duration, now: Duration) {
        if let Some(expiry) = self.expired.get_mut(&inode).filter(|it| it.changed < began)
            && *expiry.shown.get_or_insert(now) + REPLY_TIME < began
        {
            self.expired.remove(&inode);
        }
    }
}
