// SPDX-License-Identifier: Apache-2.0
//! From `[[rules]]` to the rules of the worker.

use larder_core::{ByteSize, Error, Result};
use larder_worker::{Rule, check_rules};

use crate::config::{Config, Mount, Named};

/// The rules as the worker wants them.
pub(super) fn of_config(config: &Config) -> Vec<Rule> {
    let rules = config.rules.iter().map(|rule| Rule {
        path: rule.path.0.clone(),
        cache: rule.cache,
        pin: rule.pin,
        priority: rule.priority,
        ttl: rule.ttl.map(|ttl| ttl.0),
        quota: rule.quota,
        quota_files: rule.quota_files,
    });
    rules.collect()
}

/// Looks for mistakes in the rules that a single value does not show.
///
/// # Errors
/// `Invalid`, one sentence.
pub(super) fn check(config: &Config) -> Result<()> {
    let rules = of_config(config);
    check_rules(&rules)?;
    // A node without mounts takes those of its cluster, and looks again when it knows them.
    let is_complete = !config.mount.is_empty() || config.cluster.join.is_none();
    for rule in rules.iter().filter(|_| is_complete) {
        let Some(name) = rule.path.mount() else { continue };
        let is_it = |mount: &Mount| match &mount.name {
            Named::One(known) => known == name,
            Named::Each => true,
        };
        if config.mount.iter().any(is_it) {
            continue;
        }
        let known: Vec<String> = config.mount.iter().map(|mount| mount.name.to_string()).collect();
        return Err(Error::invalid(format!(
            "rule {}: there is no mount '{name}'; known: {}",
            rule.path,
            known.join(", ")
        )));
    }
    check_pins(&rules, capacity(config))
}

/// What all cache directories may hold, where each was given a size.
pub(super) fn capacity(config: &Config) -> Option<ByteSize> {
    let sizes: Option<Vec<u64>> =
        config.cache.iter().map(|cache| cache.size.map(|size| size.0)).collect();
    let sizes = sizes.filter(|sizes| !sizes.is_empty())?;
    Some(ByteSize(sizes.iter().fold(0, |sum, size| sum.saturating_add(*size))))
}

pub(super) fn check_pins(rules: &[Rule], capacity: Option<ByteSize>) -> Result<()> {
    let pins = rules.iter().filter_map(|rule| rule.pin);
    let pinned = ByteSize(pins.fold(0, |sum, pin| sum.saturating_add(pin.0)));
    match capacity {
        Some(capacity) if pinned > capacity => Err(Error::invalid(format!(
            "the rules pin {pinned} and the cache directories hold {capacity}; lower a pin or \
             give them more room"
        ))),
        _ => Ok(()),
    }
}
