// SPDX-License-Identifier: Apache-2.0
//! The routes that the CSI node plugin calls. The plugin and the server are upgraded separately, so
//! both ignore unknown fields.

use std::path::PathBuf;

use futures::future::BoxFuture;
use larder_core::Result;
use serde::{Deserialize, Serialize};

/// Provides the FUSE mounts from which volumes are bound.
pub trait VolumeControl: Send + Sync {
    /// Checks the request's token and rights, and returns the mount of its key.
    fn admit(&self, request: VolumeRequest) -> BoxFuture<'_, Result<VolumeSource>>;

    /// Unmounts the mounts that are not needed any more.
    fn release_unused(&self, in_use: VolumesInUse) -> BoxFuture<'_, Result<()>>;
}

/// Creates and deletes the directories of PersistentVolumeClaims. Each call may be repeated.
pub trait VolumeProvisioner: Send + Sync {
    /// Creates a volume, or returns the one that has been created at its path before.
    ///
    /// Fails with `AlreadyExists` if the directory has other files.
    fn create(&self, volume: ProvisionedVolume) -> BoxFuture<'_, Result<ProvisionedVolume>>;

    /// Returns the volume at `path`, if this provisioner has created one there.
    fn find(&self, path: String) -> BoxFuture<'_, Result<Option<ProvisionedVolume>>>;

    /// Deletes the volume at `path` with its files. Leaves any other directory alone.
    ///
    /// Fails with `Unavailable` while the job that removes the files is running.
    fn delete(&self, path: String) -> BoxFuture<'_, Result<()>>;

    /// Returns the latest count of the volume at `path`, if this provisioner has created it.
    ///
    /// Fails with `Unavailable` while the first count is running.
    fn usage(&self, path: String) -> BoxFuture<'_, Result<Option<VolumeUsage>>>;
}

/// The directory of a claim: the body and the reply of `POST /v1/volumes/create`.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct ProvisionedVolume {
    /// `/mount/directory/namespace/name`.
    pub path: String,
    /// The size that the claim asked for, in bytes. It is not enforced.
    pub capacity: u64,
}

/// What a volume holds: the reply of `POST /v1/volumes/usage`.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub struct VolumeUsage {
    /// The size that the claim asked for, in bytes.
    pub capacity: u64,
    /// The total size of the files, which is an estimate if they are many.
    pub bytes: u64,
}

/// Asks for a directory with the rights of a token's key: the body of `POST /v1/volumes`.
#[derive(derive_more::Debug, Clone, Serialize, Deserialize)]
pub struct VolumeRequest {
    /// The pod's service account token.
    #[debug(skip)]
    pub token: String,
    /// The key to assume, if the token's subject may assume several.
    pub key: Option<String>,
    /// The directory, as `/mount/path`.
    pub path: String,
    /// Whether the pod has a user namespace, so that its runtime binds the volume with an id
    /// mapping.
    #[serde(default)]
    #[debug(skip)]
    pub user_namespace: bool,
    /// Whether a close in the volume returns before the store has the file.
    #[serde(default)]
    pub write_back: bool,
    /// Whether to load the directory into the cache, in the background.
    #[serde(default)]
    pub load: bool,
    /// For how long to pin what is loaded.
    #[serde(default)]
    pub pin_seconds: Option<u64>,
}

/// Where a volume's directory can be found.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct VolumeSource {
    /// The key whose rights apply.
    pub key: String,
    /// The mount point of that key's FUSE mount.
    pub mountpoint: PathBuf,
    /// The device number of that mount.
    pub device: u64,
}

/// The key mounts that have volumes: the body of `POST /v1/volumes/in-use`.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct VolumesInUse {
    /// Their device numbers. The server may unmount all others.
    pub devices: Vec<u64>,
}
