// SPDX-License-Identifier: Apache-2.0
//! Purges a path from job state: drops the finished jobs that mention the path, and the path's
//! ledger entries.
//!
//! Job records and the ledger store keys relative to a job's locations. The ledger identifies a
//! source and destination only by a hash, so its entries can be matched to a path only through a
//! job that is still known. A purge therefore also drops all entries that belong to no known job.

use std::{collections::HashMap, sync::Arc};

use larder_client::MountRecord;
use larder_core::{Path, Result, unblock};
use larder_protocol::wire::job::{Job, JobUpdate};

use crate::{
    engine::{
        jobs::Jobs,
        scheduler::{Scheduler, report_of},
    },
    kinds::{self, kind::Work},
    location::directory::{FILE, is_local},
    state::tracked::TrackedJob,
};

impl Jobs {
    /// Removes `path` and all paths under it from job state. Returns a message for each unfinished
    /// job that still refers to any of them.
    pub async fn purge(&self, path: &Path) -> Result<Vec<String>> {
        let scheduler = Arc::clone(&self.0);
        let path = path.clone();
        scheduler.pins.purge(&path).await?;
        scheduler.flush().await;
        let _guard = self.0.store.writing.lock().await;
        unblock(move || scheduler.purge(&path)).await?
    }
}

impl Scheduler {
    fn purge(&self, path: &Path) -> Result<Vec<String>> {
        let mut pairs = HashMap::new();
        let mut remaining = Vec::new();
        for report in self.registry.reports(report_of) {
            let job = &report.job;
            let id = &report.job.id;
            let keys = self.purged_keys(job, path);
            if let Ok(Work::PerFile(work)) = kinds::of(&job.work).open(&self.context(job))
                && let Some(pair) = work.task().ledger_pair
            {
                pairs.entry(pair).or_insert_with(Vec::new).extend(keys.iter().cloned());
            }
            let Some(update) = self.registry.with_job(id, TrackedJob::full_update) else {
                continue;
            };
            if !self.mentions_any(&update, &keys)? {
                continue;
            }
            if self.registry.remove_purged(id) {
                self.store.remove(id);
            } else {
                remaining.push(format!(
                    "job {id} still refers to these files; wait for it to finish, or stop it"
                ));
            }
        }
        self.store.remove_strays()?;
        self.ledger.retain(|pair, key| {
            pairs.get(&pair).is_some_and(|keys| !keys.iter().any(|it| covers(it, key)))
        })?;
        Ok(remaining)
    }

    /// Returns `path` relative to each job location that overlaps it; empty if the entire location
    /// is purged.
    fn purged_keys(&self, job: &Job, path: &Path) -> Vec<String> {
        let Ok(own) = self.filesystem.mount(&path.mount) else { return Vec::new() };
        let locations =
            job.work.command_line().1.into_iter().chain(job.options.backup_dir.as_deref());
        let relative = |location: &str| {
            let (mount, directory) = self.resolve(job, location, &own)?;
            let key = own.alias(&path.key, &mount)?;
            let key = key.as_str();
            let directory = directory.trim_end_matches('/');
            if covers(key, directory) || covers(key, &format!("{directory}/")) {
                return Some(String::new());
            }
            let rest = key.strip_prefix(directory)?;
            rest.strip_prefix('/').or(directory.is_empty().then_some(rest)).map(str::to_owned)
        };
        locations.filter_map(relative).collect()
    }

    /// Returns the mount and key of a job location. A snapshot or renamed mount is found by its
    /// store; a local directory is treated as part of a mount of `/`.
    fn resolve(
        &self,
        job: &Job,
        location: &str,
        own: &MountRecord,
    ) -> Option<(MountRecord, String)> {
        if is_local(location) {
            let root = MountRecord { uri: format!("{FILE}/"), endpoint: None, ..own.clone() };
            return Some((root, location[FILE.len()..].trim_start_matches('/').to_owned()));
        }
        let Path { mount, key } = self.filesystem.resolve(location).ok()?;
        let mounts = self.filesystem.mounts();
        let same_store = mounts.iter().find(|it| job.places.get(&mount) == Some(&it.location_id()));
        let found = same_store.or_else(|| mounts.iter().find(|it| it.name == mount));
        Some((found.unwrap_or(own).clone(), key.as_str().to_owned()))
    }

    /// Returns whether any of `keys` occurs in a job's persisted state.
    fn mentions_any(&self, update: &JobUpdate, keys: &[String]) -> Result<bool> {
        if keys.is_empty() {
            return Ok(false);
        }
        let record = serde_json::to_string(update).expect("plain values");
        for key in keys {
            let quoted = serde_json::to_string(key).expect("a string");
            let escaped = &quoted[1..quoted.len() - 1];
            if record.contains(escaped) || self.store.contains(&update.job.id, escaped)? {
                return Ok(true);
            }
        }
        Ok(false)
    }
}

/// Returns whether `key` equals `purged` or is under it.
fn covers(purged: &str, key: &str) -> bool {
    let is_directory = purged.is_empty() || purged.ends_with('/');
    let rest = key.strip_prefix(purged);
    rest.is_some_and(|rest| is_directory || rest.is_empty() || rest.starts_with('/'))
}
