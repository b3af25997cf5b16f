// SPDX-License-Identifier: Apache-2.0
//! The FUSE mounts from which volumes are bound: one for each access key in use on this node.
//!
//! A FUSE request tells neither the pod nor the bind mount that it came through, and the kernel
//! shares cached names and pages between all users of a mount. A mount of its own gives each key
//! its own requests and caches. All mounts share the node's page cache on disk.
//!
//! A user namespace and write-back each need a mount with other options, so a key may have four.
//! The keeper and the staging directories know a mount by its [name](mount_name).
//!
//! All methods block.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    os::unix::fs::DirBuilderExt,
    path::PathBuf,
    sync::Arc,
    thread,
    time::Duration,
};

use larder_client::Filesystem;
use larder_control::{VolumeRequest, VolumeSource};
use larder_core::{Error, Result};
use larder_fuse::{FuseFrontEnd, MountDescriptors, Settings};
use larder_keeper::{Holdings, KeeperLink};
use larder_staging::{StagingBacklog, key_directory_name, key_staging, keys_with_leftovers};
use parking_lot::Mutex;
use tokio::runtime;

use crate::mount_table::{detach_key_mounts, key_mounts_directory};

const LOG: &str = "larder::up::volumes::key_mounts";
/// Maximum number of mounts. The keeper's messages have room for their descriptors, and a node runs
/// 110 pods by default.
const MOUNTS_MAX: usize = 120;
/// How long a mount stays after it was last provided, even if no volume is reported. The plugin
/// binds it well within this time.
const GRACE_PERIOD: Duration = Duration::from_secs(60);
/// Ends the name of a mount that allows id mappings. No key has a comma in its name.
const ID_MAPPABLE: &str = ",idmap";
/// Follows the key in the name of a mount whose volumes have chosen write-back.
const WRITE_BACK: &str = ",writeback";

/// Returns the name of the mount of `key` that suits `request`.
pub(super) fn mount_name(key: &str, request: &VolumeRequest) -> Arc<str> {
    let write_back = if request.write_back { WRITE_BACK } else { "" };
    [key, write_back, if request.user_namespace { ID_MAPPABLE } else { "" }].concat().into()
}

fn key_of(name: &str) -> &str {
    name.split_once(',').map_or(name, |(key, _)| key)
}

/// What the mounts are made from.
#[derive(Debug)]
pub struct KeyMountParts {
    /// The settings of the server's main mount.
    pub settings: Settings,
    /// Its mount point.
    pub mountpoint: PathBuf,
    /// What the mounts serve.
    pub filesystem: Arc<Filesystem>,
    /// Reports their pending uploads.
    pub backlog: Arc<StagingBacklog>,
    /// Holds their descriptors.
    pub keeper: KeeperLink,
    /// Runs their requests.
    pub runtime: runtime::Handle,
}

/// The mounts of all keys.
#[derive(Debug)]
pub struct KeyMounts {
    parts: KeyMountParts,
    pub(super) mounts_max: usize,
    /// By name. `None` once the server is stopping.
    mounts: Mutex<Option<BTreeMap<Arc<str>, KeyMount>>>,
}

#[derive(Debug)]
struct KeyMount {
    front_end: FuseFrontEnd,
    is_kept: bool,
    provided_at: Duration,
}

impl KeyMounts {
    /// Adopts the mounts in `inherited`, and removes dead ones. Keys with files that are not
    /// uploaded yet are mounted too, which uploads them. Adds all descriptors to `own`.
    pub fn start(parts: KeyMountParts, inherited: &mut Holdings, own: &mut Holdings) -> Self {
        let this = Self { parts, mounts_max: MOUNTS_MAX, mounts: Mutex::default() };
        let mut names = BTreeSet::from_iter(inherited.keys());
        let kept: Vec<_> = names.iter().map(|name| this.mountpoint(name)).collect();
        detach_key_mounts(&this.parts.mountpoint, &kept);
        names.extend(this.parts.settings.staging.iter().flat_map(|it| keys_with_leftovers(it)));
        let mut mounts = BTreeMap::new();
        for name in names.into_iter().map(Arc::<str>::from) {
            match this.mount(&name, inherited.take_mount(Some(&name))) {
                Ok((mount, descriptors)) => {
                    own.set_mount(Some(&name), descriptors);
                    mounts.insert(name, mount);
                }
                Err(error) => {
                    let key = key_of(&name);
                    tracing::error!(target: LOG, %key, %error, "cannot serve the volumes of a key")
                }
            }
        }
        *this.mounts.lock() = Some(mounts);
        this
    }

    /// Returns the mount with this name, which is made if necessary.
    pub(super) fn provide(&self, name: &Arc<str>) -> Result<VolumeSource> {
        let mut mounts = self.mounts.lock();
        let mounts = mounts.as_mut().ok_or_else(|| Error::unavailable("the server is stopping"))?;
        if mounts.get(name).is_none_or(|it| it.front_end.device_number().is_none()) {
            drop(mounts.remove(name));
            if mounts.len() >= self.mounts_max {
                return Err(Error::exhausted(format!(
                    "the volumes on this node use {MOUNTS_MAX} keys, which is the limit; let \
                     service accounts share keys, or schedule the pod on another node"
                )));
            }
            let (mount, descriptors) = self.mount(name, None)?;
            self.parts.keeper.change(|holdings| holdings.set_mount(Some(name), descriptors));
            mounts.insert(Arc::clone(name), mount);
        }
        let mount = mounts.get_mut(name).expect("inserted above");
        mount.provided_at = self.parts.filesystem.clock().elapsed();
        let device = mount.front_end.device_number();
        Ok(VolumeSource {
            key: key_of(name).to_owned(),
            mountpoint: mount.front_end.mountpoint().to_owned(),
            device: device.ok_or_else(|| Error::unavailable("the key's mount was unmounted"))?,
        })
    }

    /// Unmounts the mounts that have no volume and nothing to upload.
    pub(super) fn release_unused(&self, devices_in_use: &[u64]) {
        let now = self.parts.filesystem.clock().elapsed();
        let is_unused = |_: &Arc<str>, mount: &mut KeyMount| {
            now.saturating_sub(mount.provided_at) > GRACE_PERIOD
                && mount.front_end.device_number().is_none_or(|it| !devices_in_use.contains(&it))
                && mount.front_end.drafts().is_none_or(|drafts| drafts.is_idle())
        };
        let mut mounts = self.mounts.lock();
        for (name, mount) in mounts.iter_mut().flat_map(|it| it.extract_if(.., is_unused)) {
            self.parts.keeper.change(|holdings| holdings.set_mount(Some(&name), None));
            mount.unmount();
        }
    }

    /// Call this after each change of the mount table.
    pub fn refresh(&self) {
        for mount in self.mounts.lock().iter().flat_map(BTreeMap::values) {
            // These mounts are always writable, so there is no remount that could fail.
            let _ = mount.front_end.updater().update(false);
        }
    }

    /// Unmounts all mounts.
    pub fn unmount(&self) {
        self.end(KeyMount::unmount);
    }

    /// Leaves all mounts to the next server.
    pub fn hand_over(&self) {
        self.end(|it| if it.is_kept { it.front_end.hand_over() } else { it.unmount() });
    }

    /// Ends the mounts concurrently, because each may wait for its programs.
    fn end(&self, end: fn(KeyMount)) {
        let mounts = self.mounts.lock().take().unwrap_or_default();
        thread::scope(|scope| {
            for mount in mounts.into_values() {
                scope.spawn(move || end(mount));
            }
        });
    }

    fn mountpoint(&self, name: &str) -> PathBuf {
        key_mounts_directory(&self.parts.mountpoint).join(key_directory_name(name))
    }

    /// Mounts, or adopts `kept`. Returns the descriptors for the keeper too.
    fn mount(
        &self,
        name: &Arc<str>,
        kept: Option<MountDescriptors>,
    ) -> Result<(KeyMount, Option<MountDescriptors>)> {
        let KeyMountParts { settings, filesystem, backlog, runtime, .. } = &self.parts;
        let settings = Settings {
            allow_other: true,
            staging: settings.staging.as_deref().map(|it| key_staging(it, name)),
            starts_read_only: false,
            key: Some(key_of(name).into()),
            is_id_mappable: name.ends_with(ID_MAPPABLE),
            write_back: settings.write_back.clone().map(|it| match name.contains(WRITE_BACK) {
                true => it.everywhere(),
                false => it,
            }),
            view: larder_fuse::View::default(),
            ..settings.clone()
        };
        let point = self.mountpoint(name);
        if !larder_fuse::is_mounted(&point) {
            // The parent's mode keeps other users away from the key's rights.
            fs::DirBuilder::new().recursive(true).mode(0o700).create(&point).map_err(|error| {
                let shown = point.display();
                Error::invalid(format!(
                    "cannot create {shown}; the parent of the mount point must be writable"
                ))
                .with_source(error)
            })?;
        }
        let served = Arc::clone(filesystem);
        let runtime = runtime.clone();
        let front_end = match kept {
            Some(kept) => FuseFrontEnd::adopt(&settings, &point, served, runtime, kept),
            None => FuseFrontEnd::mount(&settings, &point, served, runtime),
        }?;
        if let Some(drafts) = front_end.drafts() {
            backlog.watch(&drafts);
        }
        let descriptors = front_end.descriptors()?;
        let is_kept = descriptors.is_some();
        let provided_at = filesystem.clock().elapsed();
        Ok((KeyMount { front_end, is_kept, provided_at }, descriptors))
    }
}

impl KeyMount {
    fn unmount(self) {
        let point = self.front_end.mountpoint().to_owned();
        match self.front_end.unmount() {
            Ok(()) => drop(fs::remove_dir(point)),
            Err(error) => tracing::warn!(target: LOG, %error, "unmounting failed"),
        }
    }
}
