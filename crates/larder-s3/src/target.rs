// SPDX-License-Identifier: Apache-2.0
//! Finds the mount that a request's bucket and key lead to.
//!
//! A bucket is a top-level directory. It may be a mount, lie in a mount at `/`, or have mounts
//! inside. So a client's key and the mount's key can differ in how they begin.

pub(crate) use larder_core::path::ROOT_BUCKET;
use larder_core::{Key, MountName, MountPoints, Path, Result};

use crate::{error::ErrorReply, state::S3State};

/// The mount of a request whose bucket is not simply that mount.
#[derive(Debug, Clone)]
pub(crate) struct Target {
    pub(crate) mount: MountName,
    /// The key in the mount. It is empty in a request for a bucket.
    pub(crate) key: String,
    pub(crate) keys: KeyMapping,
}

/// How the keys of a bucket correspond to those of a mount. At most one part is not empty.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct KeyMapping {
    /// The mount's directory in the bucket.
    pub(crate) in_bucket: String,
    /// The bucket's directory in the mount.
    pub(crate) in_mount: String,
}

impl KeyMapping {
    /// Returns the mount's key for a client's. A name before or after all of the mount's, as the
    /// marker of a listing may be, stays so.
    pub(crate) fn to_mount(&self, key: &str) -> String {
        let outside = if key < self.in_bucket.as_str() { "" } else { "\u{10ffff}" };
        [&self.in_mount, key.strip_prefix(&self.in_bucket).unwrap_or(outside)].concat()
    }

    /// Reverses [`Self::to_mount`].
    pub(crate) fn to_bucket(&self, key: &str) -> String {
        [&self.in_bucket, key.strip_prefix(&self.in_mount).unwrap_or_default()].concat()
    }
}

impl Target {
    /// Finds the mount of `name`, which is a key of `bucket` or the prefix of a listing.
    pub(crate) fn find(points: &MountPoints, bucket: &str, name: &str) -> Result<Self> {
        let directory = directory_of(points, bucket)?.directory();
        let Path { mount, key } = points.resolve_key(&[&directory, name].concat())?;
        let point = mount.directory();
        let keys = KeyMapping {
            in_bucket: point.get(directory.len()..).unwrap_or_default().to_owned(),
            in_mount: directory.get(point.len()..).unwrap_or_default().to_owned(),
        };
        Ok(Self { mount, key: key.into(), keys })
    }
}

/// Returns the directory that `bucket` is, in the form of a mount's name.
pub(crate) fn directory_of(points: &MountPoints, bucket: &str) -> Result<MountName> {
    if bucket == ROOT_BUCKET && points.has_root() {
        return Ok(MountName::root());
    }
    match points.is_nested() && !bucket.is_empty() && !bucket.contains('/') {
        true => MountName::new(&format!("/{bucket}")),
        false => MountName::new(bucket.strip_prefix('/').map_or(bucket, |_| "")),
    }
}

impl S3State {
    /// Mounts the snapshot that a bucket and a key lead into.
    pub(crate) async fn discover(&self, bucket: &str, key: &str) -> Result<()> {
        let Some(points) = self.filesystem.nested_mount_points() else {
            return self.filesystem.discover(bucket).await;
        };
        let Ok(directory) = directory_of(&points, bucket) else { return Ok(()) };
        for snapshot in points.possible_snapshots(&directory.join(key)) {
            Box::pin(self.filesystem.discover(snapshot.mount_name().as_str())).await?;
        }
        Ok(())
    }

    /// Returns the mount and the key of an object. The mount need not exist.
    pub(crate) fn path_of(&self, bucket: &str, key: &str) -> Result<Path, ErrorReply> {
        let invalid = |_| ErrorReply::invalid_bucket_name(bucket);
        let Some(points) = self.filesystem.nested_mount_points() else {
            let mount = MountName::new(bucket).map_err(invalid)?;
            return Ok(Path::new(mount, crate::object::key_of(key)?));
        };
        crate::object::key_of(key)?;
        let Target { mount, key, .. } = Target::find(&points, bucket, key).map_err(invalid)?;
        Ok(Path::new(mount, Key::new(&key)?))
    }

    /// Returns whether `name` can be a bucket.
    pub(crate) fn is_bucket_name(&self, name: &str) -> bool {
        self.path_of(name, "").is_ok() && !name.contains('/')
    }
}
