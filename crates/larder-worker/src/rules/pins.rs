// SPDX-License-Identifier: Apache-2.0
//! The pinned files. Those of tables are a set, because a directory would pin dead files too.
//!
//! All pins share the room for pins, and each directory has its own account in it. A directory may
//! grow into unused room. Once there is none, the one that has grown most gives way.

use std::{
    collections::{BTreeMap, HashSet},
    hash::{BuildHasher, RandomState},
    sync::Arc,
};

use larder_core::{FileId, Path};
use larder_pages::{ClassRule, ContentClass, PinAccount};

use super::rule::{Rule, RulePath};

/// The pinned files, and what this node knows of its part of the cluster.
#[derive(Clone, derive_more::Debug)]
#[debug("PinnedFiles({names:?})")]
pub(crate) struct PinnedFiles {
    pub(crate) rule: Rule,
    /// The paths of all pins.
    pub(crate) names: Vec<String>,
    pub(crate) directories: Vec<PinnedDirectory>,
    /// The size of the tables' files that this node owns.
    pub(crate) table_bytes: u64,
    /// The size of the pins that count against the share of each access key.
    pub(crate) bytes_by_share: BTreeMap<String, u64>,
    /// The rules that commands have set, also those that a configured rule overrides.
    pub(crate) rules: Vec<Rule>,
    /// Returns whether this node owns a piece of a file.
    pub(crate) owns: Arc<dyn Fn(&Path) -> bool + Send + Sync>,
    /// The size of this node's cache, or 0 if nothing is pinned.
    pub(crate) capacity: u64,
    /// This node's fraction of the cluster's cache.
    pub(crate) fraction: f64,
    hasher: RandomState,
    hashes: Arc<HashSet<u64>>,
}

/// A pinned directory, and its account on this node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct PinnedDirectory {
    pub(crate) path: Path,
    /// The most that this node would hold of the files that were there when it was pinned.
    pub(crate) entitled_bytes: u64,
    /// Whether this node keeps the files that it does not own too.
    pub(crate) is_everywhere: bool,
    pub(crate) class: ContentClass,
}

impl PinnedDirectory {
    pub(crate) fn new(path: Path) -> Self {
        let class = RulePath::PINNED_TABLES.class();
        Self { path, entitled_bytes: 0, is_everywhere: false, class }
    }
}

impl PinnedFiles {
    pub(crate) fn new<'a>(names: Vec<String>, files: impl Iterator<Item = &'a Path>) -> Self {
        let rule = Rule::new(RulePath::PINNED_TABLES);
        let hasher = RandomState::new();
        let hashes = Arc::new(files.map(|path| hasher.hash_one(path)).collect());
        let directories = Vec::new();
        let rules = Vec::new();
        let owns = Arc::new(|_: &Path| true);
        Self {
            rule,
            names,
            directories,
            table_bytes: 0,
            bytes_by_share: BTreeMap::new(),
            rules,
            owns,
            capacity: 0,
            fraction: 1.0,
            hasher,
            hashes,
        }
    }

    /// Returns the classes of all pins, which may hold `limit` bytes together. The first `room`
    /// directories get one each. The rest share that of the tables, which can't grow.
    pub(super) fn open_accounts(&mut self, limit: u64, room: usize) -> Vec<ClassRule> {
        let id = self.rule.class();
        let class_rule = |class, entitled_bytes| ClassRule {
            class,
            pin_bytes: limit,
            pin_account: Some(PinAccount { id, entitled_bytes }),
            ..ClassRule::default()
        };
        let mut classes = Vec::new();
        let mut shared_bytes = self.table_bytes;
        for directory in &mut self.directories {
            if classes.len() < room {
                directory.class = id.member(FileId::of_uri(&directory.path.to_string()).0 as u64);
                classes.push(class_rule(directory.class, directory.entitled_bytes));
            } else {
                directory.class = id;
                shared_bytes += directory.entitled_bytes;
            }
        }
        classes.push(class_rule(id, shared_bytes));
        classes
    }

    /// Returns the class of a file that is pinned on this node.
    pub(super) fn class_of(&self, path: &Path) -> Option<ContentClass> {
        if !self.hashes.is_empty() && self.hashes.contains(&self.hasher.hash_one(path)) {
            return Some(self.rule.class());
        }
        let innermost = self.directory_of(path)?;
        let everywhere = self.directories.iter().filter(|it| it.is_everywhere);
        let kept = match (self.owns)(path) {
            true => Some(innermost),
            false => Self::innermost(everywhere, path),
        };
        kept.map(|it| it.class)
    }

    /// Returns the innermost pinned directory above a file.
    pub(crate) fn directory_of(&self, path: &Path) -> Option<&PinnedDirectory> {
        Self::innermost(self.directories.iter(), path)
    }

    fn innermost<'a>(
        directories: impl Iterator<Item = &'a PinnedDirectory>,
        path: &Path,
    ) -> Option<&'a PinnedDirectory> {
        directories.filter(|it| it.path.covers(path)).max_by_key(|it| it.path.key.as_str().len())
    }
}

impl Default for PinnedFiles {
    fn default() -> Self {
        Self::new(Vec::new(), std::iter::empty())
    }
}
