// SPDX-License-Identifier: Apache-2.0
//! Validates a whole configuration. No requests are sent, and nothing is changed.

use std::collections::BTreeSet;

use larder_core::{Clock, Error, MemoryBudget, Metrics, Result};
use larder_pages::DIRECTORIES_MAX;
use larder_ufs::mount::StoreContext;

use super::{
    auth, cluster, feeds,
    mounts::{check_selector, check_store, open_stores},
    rules, schedules,
    tls::TlsConfigs,
};
use crate::config::Config;

/// Validates constraints that involve more than one setting.
///
/// # Errors
/// `Invalid`, for the first problem found.
pub(crate) fn check(config: &Config) -> Result<()> {
    let mut names = BTreeSet::new();
    for mount in &config.mount {
        if !names.insert(&mount.name) {
            return Err(Error::invalid(format!("two mounts are named '{}'", mount.name)));
        }
        check_selector(mount)?;
    }
    let mut paths = BTreeSet::new();
    if let Some(duplicate) = config.cache.iter().find(|cache| !paths.insert(&cache.path)) {
        return Err(Error::invalid(format!(
            "cache directory {} is listed twice",
            duplicate.path.display()
        )));
    }
    if config.cache.len() > DIRECTORIES_MAX {
        return Err(Error::invalid(format!(
            "{} cache directories are configured; the maximum is {DIRECTORIES_MAX}",
            config.cache.len()
        )));
    }
    rules::check(config)?;
    auth::implicit_keys(config)?;
    auth::issuers(config, &Clock::system())?;
    feeds::from_config(config, &Clock::system())?;
    cluster::check(&config.cluster)?;
    TlsConfigs::load(config, &Clock::system())?;
    schedules::from_config(config)?;
    let seams = StoreContext::new(Clock::system(), Metrics::new().into(), MemoryBudget::new(0));
    open_stores(config, &seams)?.iter().try_for_each(|store| check_store(config, &store.record))
}
