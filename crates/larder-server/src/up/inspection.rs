// SPDX-License-Identifier: Apache-2.0
//! The server's checks of its configuration, its keys and its machine. They run in the background,
//! so that the health checks report whatever `larder doctor` would fail for.
//!
//! The files may be on a disk that hangs. So one inspection runs at a time, on a blocking thread,
//! and nobody waits for it without a limit.

use std::{
    fs,
    os::unix::fs::MetadataExt,
    sync::Arc,
    time::{Duration, SystemTime},
};

use larder_control::{Check, FuseFeature, Verdict};
use larder_core::{Result, background::spawn_service};
use larder_fuse::MountWatch;
use larder_pages::DrainState;
use tokio::{
    sync::{Mutex, watch},
    time::timeout,
};

use super::{
    components::ServerComponents,
    reload::{Reloader, is_reloadable},
};
use crate::{
    config::SettingChange,
    diagnosis::{
        disks, fuse,
        fuse_features::{self, Deployment},
        fuse_host, host,
    },
    effective::EffectiveConfig,
};

/// Interval between inspections.
const INTERVAL: Duration = Duration::from_secs(10);
/// An unchanged configuration file is validated this often, for the sake of the files it names.
const CONFIG_INTERVAL: Duration = Duration::from_secs(300);
/// An inspection that takes longer than this has failed.
const WAIT_MAX: Duration = Duration::from_secs(20);
/// How long a status request waits to learn whether a failure has been repaired.
const RECHECK_WAIT_MAX: Duration = Duration::from_secs(1);
/// Maximum number of keys that are reported at once.
const KEYS_SHOWN_MAX: usize = 10;

/// Runs inspections, and keeps the failures of the last one.
pub(super) struct Inspector {
    reloader: Arc<Reloader>,
    components: ServerComponents,
    /// The last configuration file that was valid, and when. Locked for a whole inspection.
    validated: Arc<Mutex<Option<Validation>>>,
    /// `None` before the first inspection.
    failed: watch::Sender<Option<Vec<Check>>>,
    mount: Option<MountWatch>,
    /// Checking many policies is slow, so the result is kept until the keys or the mounts change.
    keys: parking_lot::Mutex<Option<KeyInspection>>,
    /// What the last inspection has found out about the FUSE mount.
    pub(super) fuse_features: parking_lot::Mutex<Vec<FuseFeature>>,
}

/// The metadata that changes when a file is edited or replaced.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct FileStamp {
    inode: u64,
    length: u64,
    modified: SystemTime,
}

/// A successful validation of the configuration file.
#[derive(Debug, Clone, Copy)]
struct Validation {
    /// `None` if there is no file, or its metadata is unreadable.
    stamp: Option<FileStamp>,
    at: Duration,
}

/// The failed checks of one generation of the keys, with one set of mounts.
struct KeyInspection {
    generation: u64,
    mounts: Vec<String>,
    failed: Vec<Check>,
}

/// Whether an inspection trusts a recent validation of the configuration.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Depth {
    Routine,
    Full,
}

impl Inspector {
    /// Starts the inspections, which go on until the runtime ends.
    pub(super) fn spawn(
        reloader: Arc<Reloader>,
        components: ServerComponents,
        mount: Option<MountWatch>,
    ) -> Arc<Self> {
        let clock = components.filesystem.clock().clone();
        let validation = Validation { stamp: stamp(&reloader.running()), at: clock.elapsed() };
        let validated = Arc::new(Mutex::new(Some(validation)));
        let this = Arc::new(Self {
            reloader,
            components,
            validated,
            failed: watch::Sender::new(None),
            mount,
            keys: Default::default(),
            fuse_features: Default::default(),
        });
        let inspector = Arc::clone(&this);
        spawn_service(async move {
            loop {
                clock.sleep(INTERVAL).await;
                inspector.inspect(Depth::Routine).await;
            }
        });
        this
    }

    /// Returns the checks that fail. They are repeated first, so that a repair shows at once.
    pub(super) async fn failures(self: &Arc<Self>) -> Vec<Check> {
        let is_due = self.failed.borrow().as_ref().is_none_or(|failed| !failed.is_empty());
        if is_due {
            let _ = timeout(RECHECK_WAIT_MAX, self.inspect(Depth::Routine)).await;
        }
        self.failed.borrow().clone().unwrap_or_default()
    }

    /// Runs all checks, and returns their results.
    pub(super) async fn inspect(self: &Arc<Self>, depth: Depth) -> Vec<Check> {
        let this = Arc::clone(self);
        let inspection = async {
            let mut validated = Arc::clone(&self.validated).lock_owned().await;
            let inspect = move || {
                let running = this.reloader.running();
                let config = this.check_config(&running, &mut validated, depth);
                this.record([config, this.check_keys(), this.check_machine(&running)].concat())
            };
            tokio::task::spawn_blocking(inspect).await.ok()
        };
        timeout(WAIT_MAX, inspection).await.ok().flatten().unwrap_or_else(|| {
            let finding = "the state directory, a cache directory or the configuration file does \
                           not respond; check the disks (dmesg)";
            self.record(vec![Check::new(Verdict::Fail, "state", finding)])
        })
    }

    fn record(&self, checks: Vec<Check>) -> Vec<Check> {
        let failed = checks.iter().filter(|check| check.verdict == Verdict::Fail);
        self.failed.send_replace(Some(failed.cloned().collect()));
        checks
    }

    fn check_config(
        &self,
        running: &EffectiveConfig,
        validated: &mut Option<Validation>,
        depth: Depth,
    ) -> Vec<Check> {
        let stamp = stamp(running);
        let now = self.components.filesystem.clock().elapsed();
        let is_known =
            validated.is_some_and(|last| last.stamp == stamp && now < last.at + CONFIG_INTERVAL);
        // Reading a pipe or a terminal again would wait, or take somebody else's input.
        let is_stream = running.file.iter().flat_map(fs::metadata).any(|it| !it.is_file());
        if depth == Depth::Routine && (is_known || is_stream) {
            return Vec::new();
        }
        let pending = self.reloader.read_plan().map(|it| it.changes);
        *validated = pending.is_ok().then_some(Validation { stamp, at: now });
        let mut checks = describe_pending(pending);
        if let Some(file) = running.absolute_file().filter(|_| checks.is_empty()) {
            let finding = format!("{} is in effect", file.display());
            checks.push(Check::new(Verdict::Ok, "config", finding));
        }
        checks
    }

    /// Finds the stored policies whose restrictions have no effect. Such a policy has to load.
    fn check_keys(&self) -> Vec<Check> {
        let ServerComponents { key_store, filesystem, .. } = &self.components;
        let generation = key_store.rights().generation();
        let mounts: Vec<_> = filesystem.mounts().iter().map(|it| it.name.to_string()).collect();
        let mut last = self.keys.lock();
        last.take_if(|it| it.generation != generation || it.mounts != mounts);
        let inspect = || {
            let names: Vec<_> = mounts.iter().map(String::as_str).collect();
            let found = key_store.void_restrictions(&names).into_iter().take(KEYS_SHOWN_MAX);
            let failed = found.map(|(name, mistake)| {
                let finding = format!(
                    "key {name} is less restricted than its policy says: {mistake}; then run \
                     `larder keys set {name} --policy FILE`"
                );
                Check::new(Verdict::Fail, "keys", finding)
            });
            KeyInspection { generation, failed: failed.collect(), mounts }
        };
        last.get_or_insert_with(inspect).failed.clone()
    }

    fn check_machine(&self, EffectiveConfig { config, state, .. }: &EffectiveConfig) -> Vec<Check> {
        // A disk that is out of service may hang, and the status reports it.
        let mut caches = self.components.worker.cache_directories();
        caches.retain(|disk| disk.fault.is_none() && disk.drain_state == DrainState::Serving);
        let caches: Vec<_> = caches.into_iter().map(|it| (it.path, Some(it.capacity))).collect();
        let mut checks = Vec::from_iter(disks::unwritable_state(state));
        checks.extend(disks::caches(&caches, state));
        checks.extend(config.fuse.mountpoint.iter().flat_map(|it| fuse::strays(it)));
        let read_only = self.components.mounts.write_warning();
        checks.extend(read_only.map(|why| Check::new(Verdict::Fail, "writes", why)));
        let mut fuse = fuse::availability(config);
        // What a new mount would lack does not affect the one that is served.
        if fuse.verdict == Verdict::Fail {
            fuse.verdict = Verdict::Warn;
        }
        let has_writable_mount =
            self.components.filesystem.mounts().iter().any(|it| it.is_writable);
        if has_writable_mount {
            checks.extend(fuse::process_access(config));
        }
        let caches = caches.into_iter().map(|(path, _)| path).collect();
        let mount = self.mount.as_ref();
        let features = Deployment { config, caches, has_writable_mount, mount }.features();
        checks.push(fuse);
        checks.extend(config.fuse.mountpoint.iter().flat_map(|_| fuse_host::check()));
        checks.extend(features.iter().map(fuse_features::check));
        *self.fuse_features.lock() = features;
        checks.extend([host::descriptors(), host::memory(config)]);
        checks
    }
}

/// Describes each way in which the configuration file differs from what is in effect.
pub(super) fn describe_pending(pending: Result<Vec<SettingChange>>) -> Vec<Check> {
    let describe = |change: SettingChange| {
        let command = if is_reloadable(&change) { "reload" } else { "restart" };
        let finding = format!("{change} is not in effect; run `larder {command}`");
        Check::new(Verdict::Warn, "config", finding)
    };
    match pending {
        Ok(changes) => changes.into_iter().map(describe).collect(),
        Err(error) => {
            let error = error.to_string().replace('\n', "; ");
            vec![Check::new(Verdict::Fail, "config", format!("a reload would fail: {error}"))]
        }
    }
}

fn stamp(running: &EffectiveConfig) -> Option<FileStamp> {
    let file = fs::metadata(running.file.as_ref()?).ok()?;
    Some(FileStamp { inode: file.ino(), length: file.len(), modified: file.modified().ok()? })
}
