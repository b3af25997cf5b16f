// SPDX-License-Identifier: Apache-2.0
//! The pinned files, which share one class in the page store. Those of tables are a set, because a
//! directory would also pin their dead files.

use std::{
    collections::HashSet,
    hash::{BuildHasher, RandomState},
    sync::Arc,
};

use larder_core::Path;

use super::rule::{Rule, RulePath};

/// The pinned files, and what this node knows of its part of the cluster.
#[derive(Clone, derive_more::Debug)]
#[debug("PinnedFiles({names:?})")]
pub(crate) struct PinnedFiles {
    pub(crate) rule: Rule,
    /// The paths of all pins.
    pub(crate) names: Vec<String>,
    pub(crate) directories: Vec<Path>,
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

impl PinnedFiles {
    pub(crate) fn new<'a>(names: Vec<String>, files: impl Iterator<Item = &'a Path>) -> Self {
        let (rule, hasher) = (Rule::new(RulePath::PINNED_TABLES), RandomState::new());
        let hashes = Arc::new(files.map(|path| hasher.hash_one(path)).collect());
        let (directories, rules, owns) = (Vec::new(), Vec::new(), Arc::new(|_: &Path| true));
        Self { rule, names, directories, rules, owns, capacity: 0, fraction: 1.0, hasher, hashes }
    }

    pub(super) fn contains(&self, path: &Path) -> bool {
        (!self.hashes.is_empty() && self.hashes.contains(&self.hasher.hash_one(path)))
            || (self.directories.iter().any(|it| it.covers(path)) && (self.owns)(path))
    }
}

impl Default for PinnedFiles {
    fn default() -> Self {
        Self::new(Vec::new(), std::iter::empty())
    }
}
