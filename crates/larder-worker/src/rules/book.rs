// SPDX-License-Identifier: Apache-2.0
//! The rules that hold now, how often they have changed, and what is yet to be sorted out by them.

use std::{
    collections::BTreeSet,
    sync::{
        Arc, Mutex, MutexGuard, PoisonError, RwLock,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
};

use larder_core::{Path, Result};

use super::rule::{RulePath, Rules, Treatment};

/// The rules that hold now.
#[derive(Debug)]
pub(crate) struct RuleBook {
    now: RwLock<Arc<Rules>>,
    /// How often they have changed.
    edition: Edition,
    /// Whether any of them keeps files out of the cache.
    some_pass: AtomicBool,
    /// What a rule, present or former, covers and is not yet sorted out. Whoever sorts takes a
    /// path off while no change has come since it began; locked after `now`.
    unsorted: Mutex<BTreeSet<RulePath>>,
    pub(super) charges: super::charges::Charges,
    /// Held by who changes either the paths or the shares.
    pub(super) changing: Mutex<()>,
}

impl RuleBook {
    pub(crate) fn new(rules: Arc<Rules>) -> Self {
        let some_pass = AtomicBool::new(rules.some_pass());
        Self {
            now: RwLock::new(rules),
            edition: Edition::default(),
            some_pass,
            unsorted: Mutex::default(),
            charges: Default::default(),
            changing: Mutex::default(),
        }
    }

    /// Whether the pages of a file are not kept. Without such a rule no lock is taken.
    pub(crate) fn pass(&self, path: &Path) -> bool {
        self.some_pass.load(Ordering::Relaxed) && self.now().treatment(path) == Treatment::Pass
    }

    pub(crate) fn now(&self) -> Arc<Rules> {
        Arc::clone(&self.now.read().unwrap_or_else(PoisonError::into_inner))
    }

    /// How often the rules have changed: asked before them, it tells later whether what they said
    /// still holds.
    pub(crate) fn edition(&self) -> u64 {
        self.edition.now()
    }

    /// The same for who must not hold the worker.
    pub(crate) fn editions(&self) -> Edition {
        self.edition.clone()
    }

    /// Puts these rules in the place of the former ones, which it gives, once `prepare` has worked.
    /// One change at a time.
    pub(super) fn replace(
        &self,
        rules: &Arc<Rules>,
        prepare: impl FnOnce() -> Result<()>,
    ) -> Result<Arc<Rules>> {
        let mut now = self.now.write().unwrap_or_else(PoisonError::into_inner);
        prepare()?;
        let former = std::mem::replace(&mut *now, Arc::clone(rules));
        // This tells the former sorting to end.
        self.edition.next();
        self.some_pass.store(rules.some_pass(), Ordering::Relaxed);
        Ok(former)
    }

    /// What is to be sorted out now: what these rules cover, and what was left of former ones.
    pub(super) fn to_sort(&self, rules: &[&Rules]) -> BTreeSet<RulePath> {
        let rules = rules.iter().flat_map(|rules| &rules.by_length);
        let mut unsorted = self.unsorted();
        unsorted.extend(rules.filter(|rule| !rule.is_share()).map(|rule| rule.path.clone()));
        unsorted.clone()
    }

    fn unsorted(&self) -> MutexGuard<'_, BTreeSet<RulePath>> {
        self.unsorted.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// A path was sorted out; by rules that no longer hold, it is still to be done.
    pub(super) fn sorted(&self, path: &RulePath, edition: u64) {
        let mut unsorted = self.unsorted();
        if self.edition() == edition {
            unsorted.remove(path);
        }
    }
}

/// How often the rules have changed. Cheap to clone.
#[derive(Debug, Clone, Default)]
pub(crate) struct Edition(Arc<AtomicU64>);

impl Edition {
    pub(crate) fn now(&self) -> u64 {
        self.0.load(Ordering::Acquire)
    }

    fn next(&self) {
        self.0.fetch_add(1, Ordering::AcqRel);
    }
}
