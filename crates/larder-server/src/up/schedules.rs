// SPDX-License-Identifier: Apache-2.0
//! Converts `[[sync]]`, `[[check]]` and `[[load]]` tables into scheduled jobs.

use std::time::Duration;

use larder_control::job::{CopySpec, JobKind, JobOptions, TableOptions};
use larder_core::{Error, MountPoint, Result};
use larder_jobs::{JobSpec, Jobs, Schedule};
use tokio::task::JoinSet;

use super::mounts::mount_of;
use crate::config::{Config, ScheduledLoad, ScheduledSync};

const EVERY_MIN: Duration = Duration::from_secs(1);

/// Builds all schedules from the configuration.
///
/// Fails with `Invalid`, for the first problem found.
pub(super) fn from_config(config: &Config) -> Result<Vec<Schedule>> {
    let one = |sync: &ScheduledSync| {
        schedule(sync, config).map_err(|error| error.context(format!("sync of {}", sync.from)))
    };
    let checks = config.check.iter().map(|it| {
        let (path, _) =
            resolve_directory(&it.path, config).map_err(|error| error.context("check"))?;
        let spec = JobSpec::new(JobKind::Check { path });
        Ok(Schedule { spec, every: it.every.0.max(EVERY_MIN) })
    });
    let loads = config.load.iter().map(|load| {
        table_load(load, config).map_err(|error| error.context(format!("load of {}", load.table)))
    });
    config.sync.iter().map(one).chain(checks).chain(loads).collect()
}

/// Runs existing jobs and starts scheduled ones, until the returned set is dropped.
pub(super) fn start(
    jobs: &Jobs,
    schedules: Vec<Schedule>,
    mount_point: Option<MountPoint>,
) -> JoinSet<()> {
    if let Some(mount_point) = mount_point {
        jobs.set_mountpoint(mount_point);
    }
    let mut tasks = jobs.spawn();
    let uid = rustix::process::geteuid().as_raw();
    for schedule in schedules {
        tasks.spawn(jobs.clone().run_schedule(uid, schedule));
    }
    tasks
}

fn schedule(sync: &ScheduledSync, config: &Config) -> Result<Schedule> {
    if sync.every.0 < EVERY_MIN {
        return Err(Error::invalid("every must be at least 1s"));
    }
    let (from, _) = resolve_directory(&sync.from, config)?;
    let (to, is_writable) = resolve_directory(&sync.to, config)?;
    if to.starts_with(&from) {
        return Err(Error::invalid(format!(
            "destination {to} is the same as or inside {from}; choose another destination"
        )));
    }
    if !is_writable {
        return Err(Error::invalid(format!("{to} is read-only; set writable = true in its mount")));
    }
    let max_delete = sync.max_delete.unwrap_or_default();
    let removes_extra = sync.delete.then_some(max_delete.percent());
    let backup =
        sync.backup_dir.as_deref().map(|text| resolve_directory(text, config)).transpose()?;
    let work = JobKind::Copy(CopySpec { from, to, moves: false, by_date: true, removes_extra });
    let options = JobOptions {
        include: sync.include.clone().unwrap_or_default(),
        exclude: sync.exclude.clone().unwrap_or_default(),
        bytes_per_second: sync.bwlimit.map(|limit| limit.0),
        window: sync.window.clone(),
        links: sync.links,
        backup_dir: backup.map(|(directory, _)| directory),
        max_delete_files: max_delete.files().filter(|_| sync.delete),
        ..JobOptions::default()
    };
    let spec = JobSpec { options, ..JobSpec::new(work) };
    spec.validate()?;
    Ok(Schedule { spec, every: sync.every.0 })
}

fn table_load(load: &ScheduledLoad, config: &Config) -> Result<Schedule> {
    if load.every.0 < EVERY_MIN {
        return Err(Error::invalid("every must be at least 1s"));
    }
    if !load.table.starts_with('/') || load.table.ends_with(".metadata.json") {
        return Err(Error::invalid("table must be the table's directory, as /MOUNT/DIRECTORY"));
    }
    let (path, _) = resolve_directory(&load.table, config)?;
    let columns = load.columns.clone().unwrap_or_default();
    let pin = load.pin;
    let external_files = load.external_files.unwrap_or(false);
    let table =
        Some(TableOptions { columns, pin, external_files, ..TableOptions::default() }.into());
    let options = JobOptions { table, ..JobOptions::default() };
    let spec = JobSpec { options, ..JobSpec::new(JobKind::Load { path }) };
    Ok(Schedule { spec, every: load.every.0 })
}

/// Returns a directory in canonical form, and whether it is writable as far as is known.
fn resolve_directory(text: &str, config: &Config) -> Result<(String, bool)> {
    let directory = format!("{}/", text.strip_suffix('/').unwrap_or(text));
    if text.starts_with("file:///") {
        return Ok((directory, true));
    }
    if !text.starts_with('/') {
        return Err(Error::invalid(format!("'{text}' must have the form /MOUNT/… or file:///…")));
    }
    Ok((directory, mount_of(config, text)?.is_none_or(|it| it.writable)))
}
