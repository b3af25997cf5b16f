// SPDX-License-Identifier: Apache-2.0
//! Applies changed `[[cache]]` tables: adds, resizes and removes directories.
//!
//! Only what the file changes is touched. A directory that `larder cache add` added stays, and one
//! that `larder cache drain` drained stays drained.

use std::{
    path::{Path, absolute},
    sync::Arc,
};

use larder_client::message::{CacheChange, CacheRequest};
use larder_control::ReloadReport;
use larder_core::Result;
use larder_pages::{DirectoryOptions, DrainState};

use super::{ReloadTargets, unblock};
use crate::{
    config,
    up::caches::{ResolvedCache, resolve},
};

/// Changes the directories from `current` to `wanted`, and keeps `current` up to date. Returns
/// whether every change was made.
pub(super) async fn apply(
    targets: &ReloadTargets,
    current: &mut Vec<ResolvedCache>,
    wanted: &[config::Cache],
    report: &mut ReloadReport,
) -> bool {
    let wanted = wanted.to_vec();
    let state = Arc::clone(&targets.state);
    let wanted = match unblock(move || resolve(&wanted, &state)).await {
        Ok(wanted) => wanted,
        Err(error) => {
            report.refused.push(format!("[[cache]]: {error}"));
            return false;
        }
    };
    let refused_before = report.refused.len();
    for cache in &wanted {
        let old = current.iter().find(|old| is_same(&old.path, &cache.path));
        let outcome = match old.map(|old| old.size) {
            Some(size) if size == cache.size => continue,
            Some(size) => {
                resize(targets, cache).await.map(|()| format!("{size} -> {}", cache.size))
            }
            None => add(targets, cache).await.map(|()| format!("added with {}", cache.size)),
        };
        if record(report, &cache.path, outcome) {
            current.retain(|old| !is_same(&old.path, &cache.path));
            current.push(cache.clone());
        }
    }
    // A mistyped path must not cost the contents of the directory that it replaces.
    if report.refused.len() > refused_before {
        return false;
    }
    for old in current.clone() {
        if wanted.iter().any(|cache| is_same(&old.path, &cache.path)) {
            continue;
        }
        let worker = Arc::clone(&targets.components.worker);
        let path = old.path.clone();
        let removed = unblock(move || worker.remove_cache_directory(&path)).await;
        let outcome = removed.map(|()| "removed; `larder cache list` shows when it is drained");
        if record(report, &old.path, outcome.map(str::to_owned)) {
            current.retain(|cache| cache.path != old.path);
        }
    }
    report.refused.len() == refused_before
}

/// Puts a directory into service. The worker may know it from a command or an earlier reload.
async fn add(targets: &ReloadTargets, cache: &ResolvedCache) -> Result<()> {
    let disks = targets.components.worker.cache_directories();
    let change = match disks.iter().find(|disk| is_same(&disk.path, &cache.path)) {
        None => CacheChange::Add { size_bytes: cache.size.0 },
        Some(disk) => {
            resize(targets, cache).await?;
            if disk.drain_state == DrainState::Serving {
                return Ok(());
            }
            CacheChange::Resume
        }
    };
    let request = CacheRequest { directory: cache.path.display().to_string(), change };
    targets.components.filesystem.cache(request).await.map(drop)
}

async fn resize(targets: &ReloadTargets, cache: &ResolvedCache) -> Result<()> {
    let worker = Arc::clone(&targets.components.worker);
    let options = DirectoryOptions { path: cache.path.clone(), capacity: cache.size };
    unblock(move || worker.resize_cache_directory(&options)).await
}

/// Adds the outcome for one directory to the report. Returns whether it was a success.
fn record(report: &mut ReloadReport, path: &Path, outcome: Result<String>) -> bool {
    match &outcome {
        Ok(change) => report.applied.push(format!("cache {}: {change}", path.display())),
        Err(error) => report.refused.push(format!("cache {}: {error}", path.display())),
    }
    outcome.is_ok()
}

fn is_same(one: &Path, other: &Path) -> bool {
    let full = |path: &Path| absolute(path).unwrap_or_else(|_| path.to_owned());
    full(one) == full(other)
}
