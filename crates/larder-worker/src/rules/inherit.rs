// SPDX-License-Identifier: Apache-2.0
//! Gives each rule the settings of the rules above it.

use larder_core::{ByteSize, Priority};
use larder_pages::{ClassRule, ContentClass, PinAccount};

use super::rule::{Rule, RulePath, TableFormat};

/// A rule with everything that it inherits.
#[derive(Debug, Clone)]
pub(crate) struct EffectiveRule {
    /// Each setting is that of the nearest rule that names it.
    pub(crate) rule: Rule,
    /// The class of its files, with this node's part of each limit. `None` if no rule names one.
    pub(super) class: Option<ClassRule>,
    /// Whether its limits are for the whole cluster, so that replicas don't count against them.
    pub(super) exempts_replicas: bool,
    /// Whether its files count against the share of the key that reads them.
    pub(super) counts_against_shares: bool,
}

/// A setting that a rule takes from one above it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct InheritedSetting {
    /// The rule that does not name it.
    pub rule: RulePath,
    /// Its name in the configuration.
    pub setting: &'static str,
    /// The rule that names it.
    pub from: RulePath,
}

/// A setting of a rule.
struct Setting {
    name: &'static str,
    /// Returns whether a rule names the setting at all.
    is_named: fn(&Rule) -> bool,
    /// Returns whether a rule changes the setting from its default.
    is_changed: fn(&Rule) -> bool,
}

/// The settings of 0.4.0, in which no rule inherited anything.
const EARLIER_SETTINGS: [Setting; 8] = [
    Setting {
        name: "cache",
        is_named: |it| it.cache.is_some() || it.names_limits(),
        is_changed: |it| !it.is_cached(),
    },
    Setting {
        name: "prefetch",
        is_named: |it| it.prefetch.is_some(),
        is_changed: |it| it.prefetch == Some(false),
    },
    Setting { name: "pin", is_named: |it| it.pin.is_some(), is_changed: |it| it.pin.is_some() },
    Setting {
        name: "priority",
        is_named: |it| it.priority.is_some(),
        is_changed: |it| it.priority.is_some_and(|it| it != Priority::Normal),
    },
    Setting { name: "ttl", is_named: |it| it.ttl.is_some(), is_changed: |it| it.ttl.is_some() },
    Setting {
        name: "quota",
        is_named: |it| it.quota.is_some(),
        is_changed: |it| it.quota.is_some(),
    },
    Setting {
        name: "quota_files",
        is_named: |it| it.quota_files.is_some(),
        is_changed: |it| it.quota_files.is_some(),
    },
    Setting {
        name: "table",
        is_named: |it| it.table.is_some(),
        is_changed: |it| it.table.is_some_and(|it| it != TableFormat::Auto),
    },
];

impl EffectiveRule {
    /// Combines a `stated` rule with the nearest one above it. `fraction` is this node's part of
    /// the cluster's cache.
    pub(super) fn new(stated: &Rule, parent: Option<&Self>, fraction: f64) -> Self {
        let parent = parent.filter(|_| stated.continues_parents());
        let rule = parent.map_or_else(|| stated.clone(), |it| merge(stated, &it.rule));
        let inherited = parent.and_then(|it| it.class);
        let has_own_class = stated.names_limits() || !stated.continues_parents();
        let class =
            if has_own_class { Some(class_of(stated, inherited, fraction)) } else { inherited };
        let exempts_replicas = class.is_some_and(|it| it.ttl.is_none())
            && (stated.is_cluster_wide || !has_own_class)
            && parent.filter(|it| it.class.is_some()).is_none_or(|it| it.exempts_replicas);
        let counts_against_shares = stated.continues_parents()
            && parent.is_none_or(|it| it.counts_against_shares)
            && !rule.has_quota()
            && rule.pin.is_none();
        Self {
            class: class.filter(|_| rule.is_cached()),
            rule,
            exempts_replicas,
            counts_against_shares,
        }
    }
}

/// Returns the settings that `rules` inherit from each other, by the path of the rule.
pub fn inherited_settings(rules: &[Rule]) -> Vec<InheritedSetting> {
    let mut found = Vec::new();
    for rule in rules.iter().filter(|it| it.is_cached()) {
        let mut chain: Vec<_> = rules.iter().filter(|it| it.path.contains(&rule.path)).collect();
        chain.sort_by_key(|it| std::cmp::Reverse(it.path.to_string().len()));
        chain.truncate(
            chain.iter().position(|it| !it.continues_parents()).map_or(chain.len(), |at| at + 1),
        );
        for Setting { name, is_named, is_changed } in EARLIER_SETTINGS {
            let source = chain.iter().find(|it| is_named(it));
            if let Some(source) = source.filter(|it| it.path != rule.path && is_changed(it)) {
                found.push(InheritedSetting {
                    rule: rule.path.clone(),
                    setting: name,
                    from: source.path.clone(),
                });
            }
        }
    }
    found.sort_by(|one, other| one.rule.cmp(&other.rule));
    found
}

fn merge(stated: &Rule, parent: &Rule) -> Rule {
    let freshness_source = if stated.freshness.is_some() { stated } else { parent };
    Rule {
        // A limit makes sense only for files that are cached.
        cache: stated.cache.or(stated.names_limits().then_some(true)).or(parent.cache),
        prefetch: stated.prefetch.or(parent.prefetch),
        pin: stated.pin.or(parent.pin),
        priority: stated.priority.or(parent.priority),
        ttl: stated.ttl.or(parent.ttl),
        quota: stated.quota.or(parent.quota),
        quota_files: stated.quota_files.or(parent.quota_files),
        table: stated.table.or(parent.table),
        freshness: freshness_source.freshness,
        freshness_since: freshness_source.freshness_since,
        stale_if_error: stated.stale_if_error.or(parent.stale_if_error),
        write_back: stated.write_back.or(parent.write_back),
        ..stated.clone()
    }
}

/// Returns the class of a rule. It shares the quota and the pin that it does not name.
pub(super) fn class_of(stated: &Rule, inherited: Option<ClassRule>, fraction: f64) -> ClassRule {
    let own = |limit: u64| match stated.is_cluster_wide {
        true => ((limit as f64 * fraction) as u64).max(1),
        false => limit,
    };
    let own_size = |size: Option<ByteSize>| size.map(|size| own(size.0));
    let class: ContentClass = stated.class();
    let inherited = inherited.unwrap_or_default();
    let pin_account = stated.pin.map(|_| PinAccount { id: class, entitled_bytes: 0 });
    ClassRule {
        class,
        pin_bytes: own_size(stated.pin).unwrap_or(inherited.pin_bytes),
        pin_account: pin_account.or(inherited.pin_account),
        priority: stated.priority.unwrap_or(inherited.priority),
        ttl: stated.ttl.or(inherited.ttl),
        quota_bytes: own_size(stated.quota).or(inherited.quota_bytes),
        quota_files: stated.quota_files.map(own).or(inherited.quota_files),
        quota_account: stated.has_quota().then_some(class).or(inherited.quota_account),
    }
}
