// SPDX-License-Identifier: Apache-2.0
//! Where the configuration or a rule chooses write-back, and whether the stores allow it.
//! `barriers` waits for the queues, and `peer_queues` remembers those of other nodes.

mod barriers;
mod peer_queues;

use std::{
    collections::HashSet,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
};

use larder_async_trait::async_trait;
use larder_client::Filesystem;
use larder_core::{Error, MountName, MountPoint, Path, Result, StoreKind};
use larder_fuse::WriteBackPolicy;
use larder_jobs::Namespace;
use larder_mounts::{Mount, MountSelector};
use larder_staging::StagingBacklog;
use larder_ufs::location::canonical;
use larder_ufs::mount::PreconditionKind;
use larder_worker::Worker;
use parking_lot::Mutex;

use self::barriers::Barriers;
use super::components::ServerComponents;
use crate::{config::Config, state::StateDirectory};

/// The write-back settings of a running server, and its barriers.
#[derive(Debug)]
pub(super) struct WriteBack {
    pub(super) barriers: Barriers,
    directories: Vec<String>,
    worker: Arc<Worker>,
    filesystem: Arc<Filesystem>,
    /// The mounts whose stores have been reported as unsuitable.
    reported: Mutex<HashSet<MountName>>,
    is_stopped: AtomicBool,
}

/// Returns the configured directories.
///
/// Fails with `Invalid` if write-back cannot work with the rest of the configuration.
pub(super) fn directories(config: &Config) -> Result<Vec<String>> {
    let stores = config.mount.iter().filter_map(|it| match &it.name {
        MountSelector::One(name) => Some((name.clone(), canonical(&it.uri).ok()?)),
        MountSelector::AllBuckets => None,
    });
    let mount_point = config.fuse.mountpoint.clone().map(|path| MountPoint { path, root: None });
    let namespace = Namespace::of_stores(stores.collect(), mount_point);
    let parse = |text: &String| {
        let invalid = |problem: &str| Error::invalid(format!("write-back for '{text}': {problem}"));
        let path = namespace.larder_path(text).and_then(|it| Ok(it.parse::<Path>()?.to_string()));
        let path = path.map_err(|error| invalid(error.message()))?;
        if config.fuse.mountpoint.is_none() {
            return Err(invalid("it applies only to the FUSE mount; add --fuse DIR"));
        }
        if text.contains('*') {
            return Err(invalid("the * is not a wildcard; name the directory"));
        }
        let mount = super::mounts::mount_of(config, &path).map_err(|it| invalid(it.message()))?;
        if let Some(Mount { name, .. }) = mount.filter(|it| !it.writable) {
            return Err(invalid(&format!("the mount is read-only; add --writable {name}")));
        }
        Ok(path)
    };
    config.fuse.write_back.iter().flatten().map(parse).collect()
}

impl WriteBack {
    /// Call this before anything is mounted.
    pub(super) fn new(
        config: &Config,
        state: &StateDirectory,
        components: &ServerComponents,
        backlog: &Arc<StagingBacklog>,
    ) -> Result<Arc<Self>> {
        let ServerComponents { worker, filesystem, .. } = components;
        let directories = directories(config)?;
        let mounts = filesystem.mounts();
        let is_writable =
            |path: &str| mounts.iter().any(|it| it.is_writable && it.name.overlap(path).is_some());
        for path in directories.iter().filter(|it| !is_writable(it)) {
            tracing::warn!(%path, "write-back has no effect until a writable mount has this name");
        }
        Ok(Arc::new(Self {
            barriers: Barriers::connect(state, components, Arc::clone(backlog)),
            directories,
            worker: Arc::clone(worker),
            filesystem: Arc::clone(filesystem),
            reported: Mutex::default(),
            is_stopped: false.into(),
        }))
    }

    /// Makes every later close wait for the store.
    pub(super) fn stop(&self) {
        self.is_stopped.store(true, Ordering::SeqCst);
    }

    /// Returns whether a store enforces conditional writes, or `None` while that is unknown.
    async fn is_suitable(&self, mount: &MountName) -> Option<bool> {
        if self.filesystem.kind(mount) != StoreKind::Objects {
            return Some(false);
        }
        self.worker.storage(mount).ok()?.enforces(PreconditionKind::PutAbsent).await
    }

    /// Returns whether write-back applies to `file`. Without a rule, `is_default` chooses.
    async fn applies(&self, file: &Path, is_default: bool) -> bool {
        let is_chosen = self.worker.write_back_setting(file).unwrap_or(is_default);
        if !is_chosen || self.is_stopped.load(Ordering::SeqCst) {
            return false;
        }
        let mount = &file.mount;
        let is_suitable = self.is_suitable(mount).await;
        if is_suitable == Some(false) && self.reported.lock().insert(mount.clone()) {
            tracing::warn!(
                %mount,
                "write-back needs an object store that enforces conditional writes; each close \
                 waits for this store"
            );
        }
        is_suitable == Some(true)
    }
}

#[async_trait]
impl WriteBackPolicy for WriteBack {
    async fn covers(&self, file: &Path) -> bool {
        self.applies(file, self.directories.iter().any(|it| file.is_within(it))).await
    }

    fn everywhere(self: Arc<Self>) -> Arc<dyn WriteBackPolicy> {
        Arc::new(Everywhere(self))
    }
}

/// Write-back for all files that no rule excludes.
#[derive(Debug)]
struct Everywhere(Arc<WriteBack>);

#[async_trait]
impl WriteBackPolicy for Everywhere {
    async fn covers(&self, file: &Path) -> bool {
        self.0.applies(file, true).await
    }

    fn everywhere(self: Arc<Self>) -> Arc<dyn WriteBackPolicy> {
        self
    }
}
