// SPDX-License-Identifier: Apache-2.0
//! Converts `[[rules]]` tables into the worker's cache rules.

use larder_core::{ByteSize, Error, Freshness, MountName, Result};
use larder_mounts::{Mount, MountSelector};
use larder_worker::{Rule, check_rules};

use super::mounts::may_exist;
use crate::config::{Cache, Config};

/// Converts the configured rules into the worker's representation.
pub fn from_config(config: &Config) -> Vec<Rule> {
    let rules = config.rules.iter().map(|rule| Rule {
        path: rule.path.0.clone(),
        cache: rule.cache,
        is_cluster_wide: false,
        prefetch: rule.prefetch,
        pin: rule.pin,
        priority: rule.priority,
        ttl: rule.ttl.map(|ttl| ttl.0),
        quota: rule.quota,
        quota_files: rule.quota_files,
        table: rule.table,
        freshness: rule.freshness.map(|freshness| freshness.0),
        freshness_since: None,
        stale_if_error: rule.stale_if_error.map(|limit| limit.0),
        write_back: None,
        inherits: rule.inherit != Some(false),
    });
    rules.collect()
}

/// Validates rule constraints that involve more than one setting.
///
/// Fails with `Invalid`, for the first problem found.
pub(super) fn check(config: &Config) -> Result<()> {
    let rules = from_config(config);
    check_rules(&rules)?;
    for rule in &rules {
        let Some(name) = rule.path.mount() else { continue };
        let revalidates_always = |mount: &Mount| {
            mount.freshness.is_some_and(|freshness| freshness.0 == Freshness::Always)
        };
        if rule.freshness.is_some_and(|it| it != Freshness::Always)
            && config.mount.iter().any(|it| defines(it, name) && revalidates_always(it))
        {
            return Err(Error::invalid(format!(
                "rule {}: its mount has freshness = \"always\", which no rule extends; give the \
                 mount another freshness, and set \"always\" in rules where it is needed",
                rule.path
            )));
        }
        check_mount(config, name).map_err(|it| it.context(format!("rule {}", rule.path)))?;
    }
    check_pins(&rules, capacity(config))
}

/// Fails with `Invalid` if a setting names a mount that this node can't have.
pub(super) fn check_mount(config: &Config, name: &MountName) -> Result<()> {
    if config.mount.iter().any(|it| defines(it, name)) || may_exist(config, name) {
        return Ok(());
    }
    let known: Vec<String> = config.mount.iter().map(|mount| mount.name.to_string()).collect();
    Err(Error::invalid(format!("there is no mount '{name}'; available: {}", known.join(", "))))
}

fn defines(mount: &Mount, name: &MountName) -> bool {
    match &mount.name {
        MountSelector::One(known) => known == name,
        MountSelector::AllBuckets => true,
    }
}

/// Returns the total cache capacity, if every cache directory has a configured size.
fn capacity(config: &Config) -> Option<ByteSize> {
    let add = |sum: u64, cache: &Cache| Some(sum.saturating_add(cache.size()?.0));
    config.cache.iter().try_fold(0, add).filter(|_| !config.cache.is_empty()).map(ByteSize)
}

fn check_pins(rules: &[Rule], capacity: Option<ByteSize>) -> Result<()> {
    let pins = rules.iter().filter_map(|rule| rule.pin);
    let pinned = ByteSize(pins.fold(0, |sum, pin| sum.saturating_add(pin.0)));
    match capacity {
        Some(capacity) if pinned > capacity => Err(Error::invalid(format!(
            "the rules pin {pinned} but the cache directories hold only {capacity}; reduce a pin \
             or enlarge the cache"
        ))),
        _ => Ok(()),
    }
}
