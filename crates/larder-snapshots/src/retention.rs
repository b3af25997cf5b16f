// SPDX-License-Identifier: Apache-2.0
//! Decides whether a store keeps a file's content after the file has changed. A snapshot without
//! copies can be restored only if it does, so doubt counts as no.

use larder_core::{Error, ErrorKind, Key, Result};
use larder_ufs::mount::MountedStore;

use crate::manifest::ManifestEntry;

/// Which old versions of files a store keeps.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum VersionRetention {
    /// All, including those that were written before versioning was enabled.
    All,
    /// Those to which it has given a version id.
    Identified,
    /// None that a snapshot can rely on, for this reason.
    Unreliable(&'static str),
}

impl VersionRetention {
    /// Returns what is known about a store without a request.
    pub(crate) fn assumed(store: &MountedStore) -> Result<Self> {
        // Every object at Google has a generation, whether the bucket keeps the old ones or not.
        Ok(match store.uri(&Key::new("")?).starts_with("gs://") {
            true => Self::Unreliable("Larder can't tell whether a Google bucket has versioning"),
            false => Self::Identified,
        })
    }

    /// Asks an S3 store for its versioning, and for the lifecycle rules of the directory `path`.
    pub(crate) async fn fetch(store: &MountedStore, path: &str) -> Result<Self> {
        if !store.is_s3() {
            return Self::assumed(store);
        }
        let retention = match store.is_versioned().await {
            Ok(true) => Self::All,
            Ok(false) => return Ok(Self::Unreliable("the bucket's versioning is off")),
            Err(error) if error.is_transient() => return Err(error),
            Err(_) => Self::Identified,
        };
        Ok(match store.expires_versions(path).await {
            Ok(false) => retention,
            Ok(true) => Self::Unreliable("a lifecycle rule of the bucket expires old versions"),
            Err(error) if error.is_transient() => return Err(error),
            // A store without lifecycle rules expires nothing.
            Err(error) if error.kind() == ErrorKind::Unsupported => retention,
            Err(_) => Self::Unreliable(
                "the bucket's lifecycle rules can't be read (s3:GetLifecycleConfiguration)",
            ),
        })
    }

    /// Returns whether the store keeps this version of a file.
    pub(crate) fn keeps(self, file: &ManifestEntry) -> bool {
        match self {
            Self::All => true,
            // While versioning is suspended, each write replaces the version `null`.
            Self::Identified => file.version_id().is_some_and(|id| id != "null"),
            Self::Unreliable(_) => false,
        }
    }
}

/// Returns the refusal of a snapshot that could not be restored, because of `cause`.
pub(crate) fn would_lose_files(cause: &str) -> Error {
    Error::invalid(format!(
        "the snapshot would lose each file that changes, because {cause}; add --keep to copy the \
         files, or --no-keep to accept such a loss"
    ))
}
