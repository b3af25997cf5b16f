// SPDX-License-Identifier: Apache-2.0
//! Cache quotas for access keys. A *share* is a cache rule for an access key instead of a path. It
//! applies to the files that the key brings into the cache, unless a pin or a rule's quota does.
//!
//! Quotas are charged per file, not per request, because pages are also cached by read-ahead and on
//! behalf of peers. A file stays charged to the key for as long as its pages keep arriving.

use std::time::Duration;

use larder_core::Path;
use larder_pages::ContentClass;

use super::{apply::RuleEngine, set::CacheDecision};

const CHARGE_TTL: Duration = Duration::from_secs(10);

/// The part of this node's cache in which a file competes for space.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Room {
    pub(crate) class: ContentClass,
    /// The quota that limits it, if any.
    pub(crate) account: Option<ContentClass>,
    pub(crate) bytes: u64,
    pub(crate) files: u64,
}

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

    /// Returns the room for new pages of `path` in a cache of `capacity` bytes.
    pub(crate) fn room_of(&self, path: &Path, capacity: u64) -> Room {
        let rules = self.current();
        let decision = self.cache_decision(path);
        let class = |class| rules.classes().iter().find(|it| it.class == class).copied();
        let own = if let CacheDecision::Cache(it) = decision { class(it) } else { None };
        let own = own.unwrap_or_default();
        let others = self.pages.class_usage().into_iter().filter(|it| it.class != own.class);
        let pinned: u64 =
            others.map(|it| it.bytes.min(class(it.class).map_or(0, |it| it.pin_bytes))).sum();
        Room {
            class: own.class,
            account: own.quota_account,
            bytes: own.quota_bytes.unwrap_or(u64::MAX).min(capacity.saturating_sub(pinned)),
            files: own.quota_files.unwrap_or(u64::MAX),
        }
    }

    /// Returns whether a file may be loaded because others near it are read, if a rule says so.
    pub(crate) fn prefetch_setting(&self, path: &Path) -> Option<bool> {
        let rules = self.current();
        let rule = &rules.find(path)?.rule;
        if rule.is_cached() { rule.prefetch } else { Some(false) }
    }

    /// Returns whether the changes of `path` are queued, if a rule says so.
    pub(crate) fn write_back_setting(&self, path: &Path) -> Option<bool> {
        self.current().find(path)?.rule.write_back
    }

    /// Returns how new pages of `path` are cached, considering path rules and key quotas.
    pub(crate) fn cache_decision(&self, path: &Path) -> CacheDecision {
        self.current().cache_decision(path, self.share_of(path).as_deref())
    }
}
