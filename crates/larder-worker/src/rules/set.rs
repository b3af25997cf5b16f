// SPDX-License-Identifier: Apache-2.0
//! A validated set of rules, shares and pins, and what it means for a file.
//!
//! The page store does not know paths. Instead, every page is written together with a *class*,
//! which is identified by a hash. There is one for each rule that names a limit, each share, each
//! pinned directory, and each combination of a share with a rule that leaves it in force.

use std::{
    collections::{BTreeSet, HashMap},
    sync::Arc,
};

use larder_core::{ByteSize, Error, Path, Result};
use larder_pages::{ClassRule, ContentClass};

use super::{
    inherit::{EffectiveRule, class_of},
    pins::PinnedFiles,
    rule::{RULES_MAX, Rule, RulePath},
};

/// The page store has 254 classes. The rest is for those whose files are being reclassified.
const CLASSES_MAX: usize = 230;

/// Whether and how a file's pages are cached.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum CacheDecision {
    /// Cache the pages in this class.
    Cache(ContentClass),
    /// Do not cache the pages.
    Bypass,
}

/// A validated set of rules.
#[derive(Debug, Default)]
pub(crate) struct RuleSet {
    /// The rules and shares as they were stated, sorted by path length, longest first.
    pub(crate) by_length: Vec<Rule>,
    pub(crate) pinned: PinnedFiles,
    /// The path rules with what they inherit, in the same order.
    effective: Vec<EffectiveRule>,
    classes: Vec<ClassRule>,
    /// The name of the share that each of these classes counts against.
    shares_by_class: HashMap<ContentClass, String>,
}

impl RuleSet {
    pub(crate) fn new(mut rules: Vec<Rule>) -> Result<Self> {
        let count = rules.iter().filter(|rule| !rule.is_share()).count();
        if count > RULES_MAX {
            return Err(Error::invalid(format!(
                "too many rules: {count} given, at most {RULES_MAX} allowed"
            )));
        }
        let mut paths = BTreeSet::new();
        for rule in &rules {
            rule.check()?;
            if !paths.insert(&rule.path) {
                return Err(Error::invalid(format!("duplicate rule for {}", rule.path)));
            }
        }
        let length = |rule: &Rule| rule.path.path().map(str::len);
        rules.sort_by_key(|rule| std::cmp::Reverse(length(rule)));
        let mut set = Self { by_length: rules, ..Self::default() };
        set.resolve();
        Ok(set)
    }

    pub(crate) fn with_pins(mut self, pinned: PinnedFiles) -> Arc<Self> {
        self.pinned = pinned;
        self.resolve();
        Arc::new(self)
    }

    /// Works out the effective rules and the classes.
    fn resolve(&mut self) {
        let fraction = self.pinned.fraction;
        self.effective.clear();
        for stated in self.by_length.iter().rev().filter(|it| !it.is_share()) {
            let parent = self.effective.iter().rfind(|it| it.rule.path.contains(&stated.path));
            self.effective.push(EffectiveRule::new(stated, parent, fraction));
        }
        self.effective.reverse();
        let own_class =
            |it: &EffectiveRule| it.class.filter(|class| class.class == it.rule.class());
        self.classes = self.effective.iter().filter_map(own_class).collect();
        self.add_share_classes();
        let limit = self.pin_limit(self.pinned.capacity);
        self.pinned.rule.pin = Some(ByteSize(limit));
        let room = CLASSES_MAX.saturating_sub(self.classes.len());
        self.classes.extend(self.pinned.open_accounts(limit, room));
    }

    /// Adds the class of each share, and those that combine it with a rule while there is room.
    fn add_share_classes(&mut self) {
        let shares = self.by_length.iter().filter_map(|it| {
            let unpinned = Rule { quota: self.unpinned_quota(it).map(ByteSize), ..it.clone() };
            Some((it.share_name()?, class_of(&unpinned, None, self.pinned.fraction)))
        });
        let shares: Vec<_> = shares.collect();
        self.shares_by_class =
            shares.iter().map(|&(name, share)| (share.class, name.to_owned())).collect();
        self.classes.extend(shares.iter().map(|(_, share)| *share));
        for effective in self.effective.iter().filter(|it| it.counts_against_shares) {
            let Some(of_rule) = effective.class.filter(|it| it.class == effective.rule.class())
            else {
                continue;
            };
            if self.classes.len() + shares.len() > CLASSES_MAX {
                let rule = &effective.rule.path;
                tracing::warn!(%rule, "too many rules and shares: this rule's files use no share");
                continue;
            }
            for (name, share) in &shares {
                let priority = effective.rule.priority.unwrap_or(share.priority);
                let class = combined(share.class, of_rule.class);
                self.shares_by_class.insert(class, (*name).to_owned());
                self.classes.push(ClassRule { class, priority, ttl: of_rule.ttl, ..*share });
            }
        }
    }

    /// Returns the quota of a rule. A share of the cluster loses what is pinned against it.
    pub(crate) fn unpinned_quota(&self, rule: &Rule) -> Option<u64> {
        Some(rule.quota?.0.saturating_sub(self.pinned_against(rule)))
    }

    /// Returns the size of the pins that count against `rule`, if it is a share of the cluster.
    pub(crate) fn pinned_against(&self, rule: &Rule) -> u64 {
        let share = rule.share_name().filter(|_| rule.is_cluster_wide);
        share.and_then(|it| self.pinned.bytes_by_share.get(it)).copied().unwrap_or(0)
    }

    /// Returns the rule with the longest path that covers a file.
    pub(crate) fn find(&self, path: &Path) -> Option<&EffectiveRule> {
        self.effective.iter().find(|it| it.rule.path.covers(path))
    }

    /// Returns all path rules with what they inherit, the longest path first.
    pub(crate) fn effective(&self) -> impl Iterator<Item = &Rule> {
        self.effective.iter().map(|it| &it.rule)
    }

    /// Returns the rule that decides about a file's pages. A pin replaces any rule that caches it.
    pub(crate) fn deciding_rule(&self, path: &Path) -> Option<&Rule> {
        let by_path = self.find(path).map(|it| &it.rule);
        let is_pinned = by_path.is_none_or(Rule::is_cached) && self.pinned.class_of(path).is_some();
        if is_pinned { Some(&self.pinned.rule) } else { by_path }
    }

    pub(crate) fn bypasses_cache(&self, path: &Path) -> bool {
        self.find(path).is_some_and(|it| !it.rule.is_cached())
    }

    /// Returns how a file is cached that the access key `reader` brings into the cache. Replicas
    /// don't count against a cluster's limits.
    pub(crate) fn cache_decision(&self, path: &Path, reader: Option<&str>) -> CacheDecision {
        let effective = self.find(path);
        if effective.is_some_and(|it| !it.rule.is_cached()) {
            return CacheDecision::Bypass;
        }
        if let Some(class) = self.pinned.class_of(path) {
            return CacheDecision::Cache(class);
        }
        let is_replica = || !(self.pinned.owns)(path);
        let limited = effective.filter(|it| !(it.exempts_replicas && is_replica()));
        let of_rule = limited.and_then(|it| it.class).map(|it| it.class);
        let share = reader.filter(|_| limited.is_none_or(|it| it.counts_against_shares));
        let share = share.and_then(|it| self.share_of(it));
        let share = share.filter(|it| !(it.is_cluster_wide && is_replica())).map(Rule::class);
        CacheDecision::Cache(match (share, of_rule) {
            (Some(share), Some(rule))
                if self.shares_by_class.contains_key(&combined(share, rule)) =>
            {
                combined(share, rule)
            }
            _ => of_rule.or(share).unwrap_or(ContentClass::NONE),
        })
    }

    /// Returns the rule or the share whose quota limits the files that `reader` caches at `path`.
    pub(crate) fn quota_rule(&self, path: &Path, reader: Option<&str>) -> Option<&Rule> {
        let effective = self.find(path);
        match effective.and_then(|it| it.class?.quota_account) {
            Some(account) => self.by_length.iter().find(|it| it.class() == account),
            None => self
                .share_of(reader.filter(|_| effective.is_none_or(|it| it.counts_against_shares))?),
        }
    }

    fn share_of(&self, key: &str) -> Option<&Rule> {
        self.by_length.iter().find(|it| it.share_name() == Some(key))
    }

    /// Returns the name of the share that a class counts against.
    pub(super) fn share_in(&self, class: ContentClass) -> Option<&str> {
        self.shares_by_class.get(&class).map(String::as_str)
    }

    /// Returns how much of a cache may be pinned: three quarters, less what rules pin.
    pub(crate) fn pin_limit(&self, capacity: u64) -> u64 {
        let pins =
            self.by_length.iter().map(|it| class_of(it, None, self.pinned.fraction).pin_bytes);
        pins.fold(capacity / 4 * 3, u64::saturating_sub)
    }

    pub(crate) fn has_bypass(&self) -> bool {
        self.by_length.iter().any(|rule| !rule.is_cached())
    }

    pub(crate) fn classes(&self) -> &[ClassRule] {
        &self.classes
    }

    /// Returns whether the files of `class` count as those of the rule for `path`.
    pub(super) fn counts_for(&self, class: ContentClass, path: &RulePath) -> bool {
        let own = path.class();
        let is_in_account = |it: &ClassRule| {
            it.quota_account == Some(own) || it.pin_account.is_some_and(|account| account.id == own)
        };
        class == own || self.classes.iter().any(|it| it.class == class && is_in_account(it))
    }
}

/// Validates rules individually and as a set.
///
/// Fails with `Invalid`, with a one-line message.
pub fn check_rules(rules: &[Rule]) -> Result<()> {
    RuleSet::new(rules.to_vec()).map(drop)
}

/// Returns whether the files of the rule for `path` count against the share of their reader's key.
pub fn counts_against_shares(rules: &[Rule], path: &RulePath) -> bool {
    let is_counted = |it: &EffectiveRule| {
        it.rule.path == *path && it.rule.is_cached() && it.counts_against_shares
    };
    RuleSet::new(rules.to_vec()).is_ok_and(|set| set.effective.iter().any(is_counted))
}

/// Returns the class for the files of a rule that count against a share.
fn combined(share: ContentClass, rule: ContentClass) -> ContentClass {
    ContentClass((share.0.rotate_left(17) ^ rule.0).max(1))
}
