// SPDX-License-Identifier: Apache-2.0
//! Reloads the configuration, on SIGHUP or `larder reload`.
//!
//! A reload first reads and validates everything (`plan`), so an invalid file changes nothing. It
//! then applies the settings in [`RELOADABLE`]. Every other difference is named as needing a
//! restart, and is left out of the running configuration, so the next reload names it again.

mod caches;
mod plan;

use std::{sync::Arc, time::Duration};

use larder_client::access::AccessLogEntry;
use larder_control::ReloadReport;
use larder_core::{Error, Result, TaskKind};
use parking_lot::Mutex;
use tokio::sync::watch;

use super::{
    caches::ResolvedCache, components::ServerComponents, rules, signals::ReloadSignal,
    validation::Predecessor,
};
use crate::{
    config::{Config, SettingChange},
    effective::EffectiveConfig,
    logging::LogLevelHandle,
    state::StateDirectory,
};
use plan::ReloadPlan;

/// The settings that [`Reloader::apply`] changes in the running process.
const RELOADABLE: [&str; 7] = [
    "log.level",
    "log.slow_request",
    "scrub.rate",
    "s3.credentials_files",
    "[[cache]]",
    "[[mount]]",
    "[[rules]]",
];
/// How long to wait for the files of the configuration, which may be on a hung file system.
const READ_WAIT_MAX: Duration = Duration::from_secs(20);

/// What a reload needs besides the configuration.
pub(super) struct ReloadTargets {
    pub(super) components: ServerComponents,
    pub(super) state: Arc<StateDirectory>,
    pub(super) log_level: LogLevelHandle,
    /// What this server has, which a restart needs to know too.
    pub(super) server: watch::Sender<Predecessor>,
}

/// Owns the running configuration.
pub(super) struct Reloader {
    targets: ReloadTargets,
    /// The cache directories that the configuration has put into service. Locked for a whole
    /// reload, which makes reloads run one after another.
    caches: tokio::sync::Mutex<Vec<ResolvedCache>>,
    current: Mutex<Current>,
}

struct Current {
    running: EffectiveConfig,
    last_reload: Option<ReloadReport>,
}

/// Returns whether a reload applies `change`.
pub(super) fn is_reloadable(change: &SettingChange) -> bool {
    RELOADABLE.contains(&change.key().as_str())
}

impl Reloader {
    pub(super) fn new(
        running: EffectiveConfig,
        caches: Vec<ResolvedCache>,
        targets: ReloadTargets,
    ) -> Arc<Self> {
        let current = Mutex::new(Current { running, last_reload: None });
        Arc::new(Self { targets, caches: caches.into(), current })
    }

    /// Reloads on every SIGHUP and never returns.
    pub(super) async fn run(self: Arc<Self>, hangups: &mut ReloadSignal) {
        loop {
            hangups.next().await;
            Arc::clone(&self).reload().await;
        }
    }

    /// Reloads in a task of its own, so that a client that disconnects interrupts nothing.
    pub(super) async fn reload(self: Arc<Self>) -> ReloadReport {
        let reloaded = TaskKind::Request.spawn(Box::pin(self.reload_in_turn())).await;
        reloaded.unwrap_or_else(|error| ReloadReport {
            error: Some(format!("the reload was aborted: {error}")),
            ..ReloadReport::default()
        })
    }

    /// Returns the configuration that is in effect.
    pub(super) fn running(&self) -> EffectiveConfig {
        self.current.lock().running.clone()
    }

    pub(super) fn last_reload(&self) -> Option<ReloadReport> {
        self.current.lock().last_reload.clone()
    }

    /// Returns the changes that are in the file but not in effect.
    ///
    /// Fails if a reload would reject the file.
    pub(super) async fn pending_changes(self: &Arc<Self>) -> Result<Vec<SettingChange>> {
        Ok(self.plan().await?.changes)
    }

    async fn reload_in_turn(self: Arc<Self>) -> ReloadReport {
        let mut caches = self.caches.lock().await;
        let mut report = match self.plan().await {
            Ok(plan) => self.apply(plan, &mut caches).await,
            Err(error) => ReloadReport {
                error: Some(error.to_string()),
                needs_restart: self.last_reload().unwrap_or_default().needs_restart,
                ..ReloadReport::default()
            },
        };
        report.at = self.targets.components.filesystem.clock().now();
        report.file = self.running().absolute_file().map(|file| file.display().to_string());
        self.current.lock().last_reload = Some(report.clone());
        self.log(&report);
        report
    }

    async fn plan(self: &Arc<Self>) -> Result<ReloadPlan> {
        let this = Arc::clone(self);
        let plan = unblock(move || this.read_plan());
        tokio::time::timeout(READ_WAIT_MAX, plan).await.unwrap_or_else(|_| {
            Err(Error::unavailable("timed out reading the configuration and the files it names"))
        })
    }

    pub(super) fn read_plan(&self) -> Result<ReloadPlan> {
        let server = self.targets.server.borrow().clone();
        ReloadPlan::read(&self.running(), &server)
    }

    async fn apply(&self, plan: ReloadPlan, caches: &mut Vec<ResolvedCache>) -> ReloadReport {
        let ReloadPlan { mut new, changes, overridden, keys } = plan;
        let ServerComponents { worker, filesystem, mounts, .. } = &self.targets.components;
        let mut report = ReloadReport { overridden, ..ReloadReport::default() };
        let mut failed = Vec::new();
        self.targets.log_level.set(&new.config.log.level.0);
        filesystem.metrics().requests.set_slow_threshold(new.config.log.slow_request.0);
        worker.set_scrub_rate(new.config.scrub.rate);
        keys.install_as_owners(filesystem.rights());
        if new.config.cache.is_empty() && !self.running().config.cache.is_empty() {
            let why = "[[cache]]: the file names no directory, so the current ones stay; to use \
                       the default directory instead, run `larder restart`";
            report.refused.push(why.to_owned());
            failed.push("[[cache]]");
        } else if !caches::apply(&self.targets, caches, &new.config.cache, &mut report).await {
            failed.push("[[cache]]");
        }
        let old = self.running().layers;
        let mounts = mounts.reload(super::mounts::configured(&new)).await;
        new.layers.revert_tables("mount", &old, |name| {
            mounts.refused.iter().any(|why| why.starts_with(&format!("mount {name}: ")))
        });
        report.applied.extend(mounts.applied);
        report.refused.extend(mounts.refused);
        let worker = Arc::clone(worker);
        let rules = rules::from_config(&new.config);
        if let Err(error) = unblock(move || worker.set_rules(rules)).await {
            report.refused.push(format!("{error}; keeping previous rules"));
            failed.push("[[rules]]");
        }
        for change in changes {
            let key = change.key();
            if !is_reloadable(&change) {
                report.needs_restart.push(change.to_string());
                new.layers.revert(&change, &old);
            } else if failed.contains(&key.as_str()) {
                new.layers.revert(&change, &old);
            } else if !matches!(key.as_str(), "[[cache]]" | "[[mount]]") {
                // The others have reported each directory and each mount.
                report.applied.push(change.to_string());
            }
        }
        let has_file_settings = new.layers.has_file_settings();
        self.targets.server.send_modify(|server| server.has_file_settings = has_file_settings);
        let running = &mut self.current.lock().running;
        running.applied = new.applied;
        running.save_applied();
        running.config = Config::from_layers(&new.layers).unwrap_or(new.config);
        (running.layers, running.file) = (new.layers, new.file);
        report
    }

    fn log(&self, report: &ReloadReport) {
        if let Some(log) = self.targets.components.filesystem.authorizer().access_log() {
            let entry = AccessLogEntry::event(log, "LARDER.RELOAD");
            // Omit the cause, which may quote a line from a file that contains secrets.
            if report.error.is_some() || !report.refused.is_empty() {
                entry.fail(&Error::invalid("reload failed; see the process's log"));
            }
        }
        if let Some(error) = &report.error {
            let error = error.replace('\n', "; ");
            tracing::error!(%error, "reload failed; keeping previous rules and settings");
            return;
        }
        for change in &report.applied {
            tracing::info!(%change, "applied a change");
        }
        for setting in &report.overridden {
            tracing::info!(%setting, "a flag or an environment variable overrides the file");
        }
        for change in &report.needs_restart {
            tracing::warn!(%change, "a change needs a restart; run `larder restart`");
        }
        for error in &report.refused {
            tracing::error!(%error, "failed to apply a change");
        }
        tracing::info!(changes = report.applied.len(), "reloaded rules and credentials");
    }
}

/// Runs `work` on a blocking thread.
async fn unblock<T: Send + 'static>(
    work: impl FnOnce() -> Result<T> + Send + 'static,
) -> Result<T> {
    larder_core::unblock(work).await?
}
