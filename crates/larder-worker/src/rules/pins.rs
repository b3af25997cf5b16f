// SPDX-License-Identifier: Apache-2.0
//! The files of pinned tables. A path rule would also pin a table's dead files, so these are a set.
//! All tables share one class in the page store.

use std::{
    collections::HashSet,
    hash::{BuildHasher, RandomState},
};

use larder_core::{ByteSize, Path};

use super::rule::{Rule, RulePath};

/// The set of pinned files, and the rule that applies to them.
#[derive(Debug)]
pub(crate) struct PinnedFiles {
    pub(super) rule: Rule,
    /// The directories of the tables.
    pub(super) tables: Vec<String>,
    hasher: RandomState,
    hashes: HashSet<u64>,
}

impl PinnedFiles {
    /// Creates a set for a cache of `capacity` bytes. Pins leave a quarter of it to other data, and
    /// those of `rules` come first.
    pub(crate) fn new<'a>(
        tables: Vec<String>,
        files: impl Iterator<Item = &'a Path>,
        capacity: u64,
        rules: &[Rule],
    ) -> Self {
        let pins = rules.iter().filter_map(|rule| rule.pin);
        let limit = pins.fold(capacity / 4 * 3, |left, pin| left.saturating_sub(pin.0));
        let rule = Rule { pin: Some(ByteSize(limit)), ..Rule::new(RulePath::PINNED_TABLES) };
        let hasher = RandomState::new();
        let hashes = files.map(|path| hasher.hash_one(path)).collect();
        Self { rule, tables, hasher, hashes }
    }

    pub(super) fn contains(&self, path: &Path) -> bool {
        !self.hashes.is_empty() && self.hashes.contains(&self.hasher.hash_one(path))
    }
}

impl Default for PinnedFiles {
    fn default() -> Self {
        Self::new(Vec::new(), std::iter::empty(), 0, &[])
    }
}
