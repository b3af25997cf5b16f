// SPDX-License-Identifier: Apache-2.0
//! What a copy needs to know in order to carry a file's attributes.

use larder_core::{
    Attributes, FileStatus, MountName, Path, Result, SnapshotName, StoreKind,
    attribute::{Lookups, StoreDefaults, StoreFamily, StoreProfile},
};
use larder_protocol::mounts::MountRecord;

use super::Filesystem;
use crate::{Caller, access::Action};

impl Filesystem {
    /// Fetches the attributes of a file that a stat omits, for [`Attributes::absorb`]. `known` is
    /// its metadata, if any.
    ///
    /// Fails with `Denied` if the caller may not stat the file; otherwise any error from the store.
    pub async fn look_up_attributes(
        &self,
        caller: &Caller,
        path: Path,
        known: Option<&FileStatus>,
        lookups: Lookups,
    ) -> Result<Attributes> {
        self.authorizer.admit(caller, Action::Stat, &path)?;
        self.worker.stores.look_up_attributes(path, known, lookups).await
    }

    /// Returns the defaults of a mount's store that matter for a copy of a file with `source`.
    pub async fn store_defaults(
        &self,
        mount: &MountName,
        source: &Attributes,
    ) -> Result<StoreDefaults> {
        self.worker.stores.store_defaults(mount, source).await
    }

    /// Describes the store of a mount. A snapshot has the store of its origin.
    ///
    /// Fails with `NotFound` if there is no such mount.
    pub fn store_profile(&self, mount: &MountName) -> Result<StoreProfile> {
        let mut record = self.mount(mount)?;
        if record.kind == StoreKind::Snapshot
            && let Some(origin) = SnapshotName::origin_in(mount.as_str())
        {
            record = self.mount(&MountName::new(origin)?)?;
        }
        let MountRecord { kind, uri, endpoint, bucket, .. } = record;
        let family = match kind {
            _ if bucket.is_some() => StoreFamily::S3,
            StoreKind::Objects if uri.starts_with("gs:") => StoreFamily::Google,
            StoreKind::Objects => StoreFamily::Azure,
            StoreKind::Directory => StoreFamily::Directory,
            StoreKind::Hdfs | StoreKind::Hub | StoreKind::Site | StoreKind::Snapshot => {
                StoreFamily::Plain
            }
        };
        Ok(StoreProfile { family, endpoint, bucket: bucket.map_or(uri, |it| it.name) })
    }
}
