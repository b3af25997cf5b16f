// SPDX-License-Identifier: Apache-2.0
//! Cache quotas for access keys. A *share* is a cache rule for an access key instead of a path. It
//! applies to the files that the key brings into the cache, unless a path rule covers them.
//!
//! Quotas are charged per file, not per request, because pages are also cached by read-ahead and on
//! behalf of peers. A file stays charged to the key for as long as its pages keep arriving.

use std::time::Duration;

use larder_core::Path;
use larder_pages::ContentClass;

use super::{
    apply::RuleEngine,
    rule::{CacheDecision, RulePath},
};

const CHARGE_TTL: Duration = Duration::from_secs(10);

impl RuleEngine {
    pub(crate) fn charge_to(&self, path: &Path, key: Option<&str>) {
        if let Some(key) = key {
            self.active.charges.0.insert(path.clone(), (key.into(), self.clock.elapsed()));
        }
    }

    /// Returns the access key that a file is currently charged to, and renews the charge.
    pub(crate) fn share_of(&self, path: &Path) -> Option<String> {
        let charge = self.active.charges.0.get(path);
        let (key, _) = charge.filter(|(_, at)| self.clock.elapsed() < *at + CHARGE_TTL)?;
        self.charge_to(path, Some(&key));
        Some(key.to_string())
    }

    /// Returns the quotas of bytes and of files that new pages of `path` count against.
    pub(crate) fn quota_of(&self, path: &Path) -> (Option<u64>, Option<u64>) {
        let (rules, decision) = (self.current(), self.cache_decision(path));
        let rule = rules.by_length.iter().find(|it| CacheDecision::Cache(it.class()) == decision);
        rule.map_or((None, None), |rule| (rule.quota.map(|it| it.0), rule.quota_files))
    }

    /// Returns whether a file may be loaded because others near it are read.
    pub(crate) fn may_prefetch(&self, path: &Path) -> bool {
        self.current().find_by_path(path).is_none_or(|rule| rule.cache && rule.prefetch)
    }

    /// Returns how new pages of `path` are cached, considering path rules and key quotas.
    pub(crate) fn cache_decision(&self, path: &Path) -> CacheDecision {
        let rules = self.current();
        match rules.cache_decision(path) {
            CacheDecision::Cache(ContentClass::NONE) if let Some(key) = self.share_of(path) => {
                let class = rules.share_of(&key).map(|it| rules.class_of(it, path));
                CacheDecision::Cache(class.unwrap_or_else(|| RulePath::for_access_key(key).class()))
            }
            by_path => by_path,
        }
    }
}
