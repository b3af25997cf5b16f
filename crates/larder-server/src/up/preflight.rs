// SPDX-License-Identifier: Apache-2.0
//! `larder up --preflight`: checks that this binary and its configuration could replace the running
//! server, without disturbing that server. The validation is the same as for a reload
//! (`validation`). This module adds what only a new process does: it opens the directories and
//! stores, and mounts.
//!
//! The running server starts this check. That server may be of an older release, so the flag, its
//! argument and [`PASSED`] are a protocol between releases.

use std::{collections::BTreeMap, fs, path::Path};

use futures::future::join_all;
use larder_core::{Clock, Error, MemoryBudget, Metrics, Result};
use larder_fuse::{BareMountpoint, Passthrough, passthrough_unavailable_reason};
use larder_mounts::{MountSelector, ProbeResult, probe, probe_buckets};
use larder_protocol::member::WorkerId;
use larder_ufs::mount::StoreContext;

use super::{
    add_saved_mounts, cluster, open_stores,
    validation::{Predecessor, check_change},
};
use crate::{
    config::Config, effective::EffectiveConfig, exit::CliResult, output, state::check_state,
};

/// What a successful check prints to stdout.
pub(super) const PASSED: &str = "larder can take over";

/// Returns the settings that are fixed for the life of a FUSE mount.
pub(super) fn mount_settings(config: &Config) -> BTreeMap<String, bool> {
    let fuse = &config.fuse;
    let passthrough =
        fuse.passthrough == Passthrough::Auto && passthrough_unavailable_reason().is_none();
    BTreeMap::from([
        ("fuse.allow_other".to_owned(), fuse.allow_other),
        ("fuse.passthrough".to_owned(), passthrough),
        ("fuse.users".to_owned(), fuse.users.iter().flatten().next().is_some()),
    ])
}

/// Checks the configuration against `predecessor`, which is JSON.
pub async fn run(effective: &EffectiveConfig, predecessor: &str) -> CliResult {
    let mut predecessor: Predecessor = serde_json::from_str(predecessor)
        .map_err(|error| Error::invalid("invalid argument of --preflight").with_source(error))?;
    let config = &effective.config;
    if fs::canonicalize(&effective.state).ok() != fs::canonicalize(&predecessor.state).ok() {
        let message = "the state directory has changed; stop the server and start it again";
        return Err(Error::invalid(message).into());
    }
    // A start writes the missing ones again.
    predecessor.credentials.retain(|file| file.exists());
    check_change(effective, &predecessor)?;
    let id = check_state(&effective.state)?.unwrap_or_default();
    check_mount_is_kept(config, &predecessor)?;
    let same = config.fuse.mountpoint.as_deref().filter(|_| predecessor.has_mountpoint_of(config));
    same.map(|point| check_lost_mountpoint(point, id)).transpose()?;
    let mut caches: Vec<_> = config.cache.iter().map(|cache| cache.path.clone()).collect();
    if caches.is_empty() {
        caches.push(effective.state.join("cache"));
    }
    larder_pages::check_directories(&caches, predecessor.pid)?;
    check_stores(config).await?;
    if waits_for_mounts(effective) {
        cluster::check_seeds(&config.cluster, &effective.state).await?;
    }
    output::line(PASSED)
}

async fn check_stores(config: &Config) -> Result<()> {
    let context = StoreContext::new(Clock::system(), Metrics::new().into(), MemoryBudget::new(0));
    let stores = open_stores(config, &context)?;
    let all = config.mount.iter().filter(|it| it.name == MountSelector::AllBuckets);
    let (named, all) = tokio::join!(probe(&stores), join_all(all.map(probe_buckets)));
    let named = named.into_iter().map(|(mount, result)| (mount.to_string(), result));
    for (mount, result) in named.chain(all.into_iter().map(|it| ("*".to_owned(), it))) {
        // An unavailable store must not prevent an upgrade.
        if let ProbeResult::Rejected(error) = result {
            return Err(error.context(format!("mount {mount}")));
        }
    }
    Ok(())
}

/// Returns whether the successor would have no mounts unless another node sends it some.
fn waits_for_mounts(effective: &EffectiveConfig) -> bool {
    let mut saved = effective.clone();
    add_saved_mounts(&mut saved).is_ok() && saved.config.mount.is_empty()
}

/// Checks that the successor can mount afresh, if the running server has lost its mount.
fn check_lost_mountpoint(point: &Path, id: WorkerId) -> Result<()> {
    if larder_fuse::is_mounted(point) {
        return Ok(());
    }
    // The successor would move these files too.
    if let Some(bare) = BareMountpoint::find(point, id.to_string()) {
        bare.set_strays_aside();
    }
    larder_fuse::prepare_mountpoint(point)
}

fn check_mount_is_kept(config: &Config, predecessor: &Predecessor) -> Result<()> {
    let Some(before) = &predecessor.mount_settings else { return Ok(()) };
    let mut settings = mount_settings(config).into_iter();
    let changed = settings.find(|(name, now)| before.get(name).is_some_and(|it| it != now));
    let setting = match &changed {
        Some((name, _)) => name,
        None if predecessor.has_mountpoint_of(config) => return Ok(()),
        None => "fuse.mountpoint",
    };
    Err(Error::invalid(format!(
        "the change of {setting} ends the FUSE mount, which fails all open files; undo it, or run \
         `larder restart --remount`"
    )))
}
