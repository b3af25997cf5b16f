// SPDX-License-Identifier: Apache-2.0
//! Converts `[[rules]]` tables into the worker's cache rules.

use larder_core::{ByteSize, Error, Freshness, Result};
use larder_worker::{Rule, check_rules};

use super::mounts::mount_of;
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
        let Some(path) = rule.path.path() else { continue };
        let mount = mount_of(config, path).map_err(|it| it.context(format!("rule {path}")))?;
        if rule.freshness.is_some_and(|it| it != Freshness::Always)
            && mount.and_then(|it| it.freshness).is_some_and(|it| it.0 == Freshness::Always)
        {
            return Err(Error::invalid(format!(
                "rule {}: its mount has freshness = \"always\", which no rule extends; give the \
                 mount another freshness, and set \"always\" in rules where it is needed",
                rule.path
            )));
        }
    }
    check_pins(&rules, capacity(config))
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
