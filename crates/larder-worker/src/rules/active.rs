// SPDX-License-Identifier: Apache-2.0
//! The active rules, their revision number and the paths that still need reclassification.

use std::{
    collections::BTreeSet,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
};

use larder_core::{Path, Result};
use parking_lot::{Mutex, RwLock};

use super::{rule::RulePath, set::RuleSet};

/// The rules currently in effect.
#[derive(Debug)]
pub(crate) struct ActiveRules {
    current: RwLock<Arc<RuleSet>>,
    /// Incremented on every change.
    revision: RulesRevision,
    /// Whether any rule excludes files from the cache.
    has_bypass: AtomicBool,
    /// Paths of current or previous rules that still need reclassification. A path is removed only
    /// if the rules did not change while it was being reclassified. Lock order: `current`, then
    /// `pending`.
    pending: Mutex<BTreeSet<RulePath>>,
    pub(super) charges: super::charges::QuotaCharges,
    /// Serializes changes to path rules and key quotas.
    pub(super) update_lock: Mutex<()>,
}

impl ActiveRules {
    pub(crate) fn new(rules: Arc<RuleSet>) -> Self {
        let has_bypass = AtomicBool::new(rules.has_bypass());
        Self {
            current: RwLock::new(rules),
            revision: RulesRevision::default(),
            has_bypass,
            pending: Mutex::default(),
            charges: Default::default(),
            update_lock: Mutex::default(),
        }
    }

    /// Returns whether a rule excludes `path` from the cache. Takes no lock if there is no such
    /// rule.
    pub(crate) fn bypasses_cache(&self, path: &Path) -> bool {
        self.has_bypass.load(Ordering::Relaxed) && self.current().bypasses_cache(path)
    }

    pub(crate) fn current(&self) -> Arc<RuleSet> {
        Arc::clone(&self.current.read())
    }

    /// Returns the current revision of the rules. Call this before reading the rules, so that a
    /// later comparison detects any change to them.
    pub(crate) fn revision(&self) -> u64 {
        self.revision.get()
    }

    /// Returns a handle to the revision counter, for code that must not keep the stores open.
    pub(crate) fn revision_handle(&self) -> RulesRevision {
        self.revision.clone()
    }

    /// Runs `prepare` and, if it succeeds, installs `rules` and returns the previous ones. Changes
    /// are serialized.
    pub(super) fn replace(
        &self,
        rules: &Arc<RuleSet>,
        prepare: impl FnOnce() -> Result<()>,
    ) -> Result<Arc<RuleSet>> {
        let mut current = self.current.write();
        prepare()?;
        let previous = std::mem::replace(&mut *current, Arc::clone(rules));
        // Incrementing the revision cancels any running reclassification.
        self.revision.increment();
        self.has_bypass.store(rules.has_bypass(), Ordering::Relaxed);
        Ok(previous)
    }

    /// Adds the paths of `rules` to the pending set and returns all paths that need
    /// reclassification.
    pub(super) fn add_pending(&self, rules: &[&RuleSet]) -> BTreeSet<RulePath> {
        let rules = rules.iter().flat_map(|rules| &rules.by_length);
        let mut pending = self.pending.lock();
        pending.extend(rules.filter(|rule| !rule.is_share()).map(|rule| rule.path.clone()));
        pending.clone()
    }

    /// Adds paths to the pending set.
    pub(super) fn extend_pending(&self, paths: impl Iterator<Item = RulePath>) {
        self.pending.lock().extend(paths);
    }

    /// Marks a path as reclassified, unless the rules have changed since `revision`.
    pub(super) fn mark_reclassified(&self, path: &RulePath, revision: u64) {
        let mut pending = self.pending.lock();
        if self.revision() == revision {
            pending.remove(path);
        }
    }
}

/// Shared counter of rule changes. Cheap to clone.
#[derive(Debug, Clone, Default)]
pub(crate) struct RulesRevision(Arc<AtomicU64>);

impl RulesRevision {
    pub(crate) fn get(&self) -> u64 {
        self.0.load(Ordering::Acquire)
    }

    fn increment(&self) {
        self.0.fetch_add(1, Ordering::AcqRel);
    }
}
