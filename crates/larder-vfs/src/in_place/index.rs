// SPDX-License-Identifier: Apache-2.0
//! The inodes that each name has had, for as long as the kernel knows them.

use std::{
    collections::{BTreeSet, HashMap},
    hash::{BuildHasher, RandomState},
};

use larder_core::Path;

/// Inode numbers by the hash of their name. Callers check the name.
#[derive(Debug, Default)]
pub(crate) struct NameIndex {
    by_name: BTreeSet<(u64, u64)>,
    by_inode: HashMap<u64, u64>,
    hasher: RandomState,
}

impl NameIndex {
    pub(super) fn insert(&mut self, inode: u64, path: &Path) {
        let name = self.hasher.hash_one(path);
        self.remove(inode);
        self.by_inode.insert(inode, name);
        self.by_name.insert((name, inode));
    }

    pub(super) fn remove(&mut self, inode: u64) {
        self.by_inode.remove(&inode).map(|name| self.by_name.remove(&(name, inode)));
    }

    /// Returns the inodes of `path`. The root of a mount stands for all names.
    pub(super) fn get(&self, path: &Path) -> Vec<u64> {
        let name = self.hasher.hash_one(path);
        let (first, last) = if path.key.is_root() { (0, u64::MAX) } else { (name, name) };
        self.by_name.range((first, 0)..=(last, u64::MAX)).map(|it| it.1).collect()
    }
}
