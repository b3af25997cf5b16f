// SPDX-License-Identifier: Apache-2.0
//! A file's modification time, mode and other attributes, however its store records them.

use std::time::SystemTime;

use larder_client::write::{CopyRequest, Precondition};
use larder_core::{
    Attributes, FileStatus, Key, Path, PosixMetadata, Result, UnixMillis, Version,
    attribute::{Lookups, StoreDefaults, StoreProfile},
};
use larder_ufs::{Fingerprint, WritePrecondition};

use crate::location::directory::Location;

/// Returns a file's user-visible modification time: the original's time, if the file's metadata
/// records it.
pub(crate) fn date(status: &FileStatus) -> SystemTime {
    let recorded =
        status.attributes.as_deref().and_then(|it| PosixMetadata::from_attributes(it).modified);
    let exact = || Fingerprint::parse(&status.version)?.modified();
    recorded.or_else(exact).unwrap_or_else(|| status.modified.to_system_time())
}

/// Returns when a file was written to its location. For local files this is the ctime, since the
/// mtime can be set freely.
pub(crate) fn written_at(status: &FileStatus) -> UnixMillis {
    Fingerprint::parse(&status.version).map_or(status.modified, |print| print.changed())
}

/// Returns a file's permissions, or `None` if they are unknown or the file is a link.
pub(crate) fn permissions(status: &FileStatus) -> Option<u16> {
    larder_ufs::metadata::permissions(status).filter(|_| !status.is_link())
}

impl Location {
    pub(crate) fn store_profile(&self) -> Result<StoreProfile> {
        match self {
            Self::Mount { filesystem, directory, .. } => filesystem.store_profile(&directory.mount),
            Self::Local { .. } => Ok(StoreProfile::local()),
        }
    }

    /// Returns the store's defaults that matter for a copy of a file with `source`.
    pub(crate) async fn store_defaults(&self, source: &Attributes) -> Result<StoreDefaults> {
        match self {
            Self::Mount { filesystem, directory, .. } => {
                filesystem.store_defaults(&directory.mount, source).await
            }
            Self::Local { .. } => Ok(StoreDefaults::default()),
        }
    }

    /// Fetches the attributes that a stat omits. `key` is the full key in the store.
    pub(crate) async fn look_up_attributes(
        &self,
        key: Key,
        known: Option<&FileStatus>,
        lookups: Lookups,
    ) -> Result<Attributes> {
        let lookups = Lookups { is_bulk: true, ..lookups };
        match self {
            Self::Mount { filesystem, caller, directory, .. } => {
                let path = Path::new(directory.mount.clone(), key);
                filesystem.look_up_attributes(caller, path, known, lookups).await
            }
            Self::Local { store, .. } => store.look_up_attributes(&key, known, lookups).await,
        }
    }

    /// Replaces a local file's attributes, including its mode, if it still has `version`.
    pub(crate) async fn set_attributes(
        &self,
        key: &str,
        version: Version,
        attributes: Attributes,
    ) -> Result<FileStatus> {
        let at_store = self.store_key(key)?;
        match self {
            Self::Mount { filesystem, caller, .. } => {
                let attributes = Some(attributes);
                let only_if = Some(Precondition::Matches(version));
                let copy = CopyRequest::new(self.path(key)?, self.path(key)?);
                Ok(filesystem.copy(caller, CopyRequest { attributes, only_if, ..copy }).await?.copy)
            }
            Self::Local { store, .. } => {
                let over = WritePrecondition::IfVersion(&version);
                store.foreground().copy(&at_store, &at_store, Some(&attributes), over).await
            }
        }
    }
}
