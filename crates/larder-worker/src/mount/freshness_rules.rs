// SPDX-License-Identifier: Apache-2.0
//! The rules that set the freshness or `stale_if_error` of a directory. All mounts share them.
//!
//! Locking: one read-write lock guards the list. A lookup takes it only if there is such a rule.

use std::{
    sync::atomic::{AtomicBool, Ordering},
    time::Duration,
};

use larder_core::{Freshness, MountName, UnixMillis};
use parking_lot::RwLock;

/// What a rule says, itself or by inheritance, about the metadata of its files.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct FreshnessRule {
    /// The absolute path of the file or directory. Only `/` has a trailing slash.
    pub(crate) path: Box<str>,
    pub(crate) freshness: Option<Freshness>,
    pub(crate) stale_if_error: Option<Duration>,
    /// Metadata from before this time gains nothing by the rule, since nobody has checked whether
    /// its file had changed by then.
    pub(crate) since: UnixMillis,
}

/// The rules in effect, the longest path first.
#[derive(Debug, Default)]
pub(crate) struct FreshnessRules {
    rules: RwLock<Vec<FreshnessRule>>,
    is_used: AtomicBool,
}

impl FreshnessRule {
    fn covers(&self, mount: &MountName, key: &str) -> bool {
        let Some(name) = mount.overlap(&self.path) else { return false };
        let rest = key.strip_prefix(name);
        rest.is_some_and(|rest| name.is_empty() || rest.is_empty() || rest.starts_with('/'))
    }

    fn is_same(&self, other: &Self) -> bool {
        *self == Self { since: self.since, ..other.clone() }
    }
}

impl FreshnessRules {
    /// Replaces the rules. A new one applies to metadata from `unknown_until` on, at the earliest.
    pub(crate) fn set(
        &self,
        rules: impl Iterator<Item = FreshnessRule>,
        unknown_until: UnixMillis,
    ) {
        let mut current = self.rules.write();
        let dated = rules.map(|rule| {
            let before = current.iter().find(|it| it.is_same(&rule));
            FreshnessRule {
                since: rule.since.max(before.map_or(unknown_until, |it| it.since)),
                ..rule
            }
        });
        *current = dated.collect();
        let is_used =
            current.iter().any(|it| it.freshness.is_some() || it.stale_if_error.is_some());
        self.is_used.store(is_used, Ordering::Release);
    }

    /// Applies `read` to the rule for a file or directory.
    pub(super) fn with_rule<T>(
        &self,
        mount: &MountName,
        key: &str,
        read: impl FnOnce(&FreshnessRule) -> Option<T>,
    ) -> Option<T> {
        let rules = self.is_used.load(Ordering::Acquire).then(|| self.rules.read())?;
        read(rules.iter().find(|it| it.covers(mount, key))?)
    }

    /// Combines all rules of a mount.
    pub(super) fn fold<T>(
        &self,
        mount: &MountName,
        start: T,
        add: impl Fn(T, &FreshnessRule) -> T,
    ) -> T {
        let applies = |rule: &&FreshnessRule| mount.overlap(&rule.path).is_some();
        match self.is_used.load(Ordering::Acquire) {
            true => self.rules.read().iter().filter(applies).fold(start, add),
            false => start,
        }
    }
}
