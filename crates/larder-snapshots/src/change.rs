// SPDX-License-Identifier: Apache-2.0
//! Detects whether a snapshot's file differs from a later file of the same name, in content or
//! metadata.
//!
//! Equal ETags do not imply equal metadata, so each object's metadata is fetched. Different
//! versions do not imply different content: a restored file has a new version. So if length and
//! metadata match, checksums decide, and files without checksums are read.

use larder_core::{ErrorKind, FileStatus, Result};
use larder_ufs::{
    UnderStorage,
    metadata::{differences, is_file},
};

use crate::{
    checksum::Checksum, compare::is_same_version, manifest::ManifestEntry, view::SnapshotView,
};

/// How a file has changed.
pub(crate) enum FileChange {
    None,
    /// The content is the same, but these metadata fields differ.
    Metadata(Vec<String>),
    /// The file was rewritten, or its content cannot be shown to be the same.
    Content,
}

/// Compares an entry of `view` with one of `store`, which may be a snapshot too.
pub(crate) async fn detect_change(
    view: &SnapshotView,
    old: &ManifestEntry,
    store: &dyn UnderStorage,
    new: &ManifestEntry,
) -> Result<FileChange> {
    if old.status.length != new.status.length {
        return Ok(FileChange::Content);
    }
    // A local file's version changes with its metadata, so equal versions prove that it is
    // unchanged. An object's metadata must be compared separately.
    let has_metadata = old.status.attributes.is_some() || view.is_directory;
    if is_same_version(&old.status, &new.status) && (is_file(&old.status) || !has_metadata) {
        return Ok(FileChange::None);
    }
    let now = match new.status.attributes {
        Some(_) => new.status.clone(),
        None => store.stat(&new.key).await?,
    };
    let mut names = Vec::new();
    if has_metadata {
        names = differences(old.key.as_str(), &view.describe(old).await?, &now);
    }
    let checksums = old.checksum().zip(new.checksum().or_else(|| Checksum::of_status(&now)));
    let is_same = match checksums.and_then(|(old, new)| old.agrees_with(&new)) {
        _ if now.length != old.status.length => false,
        _ if now.length == 0 || now.version == old.status.version => true,
        Some(agree) => agree,
        None if names.iter().any(|it| it == "mtime") => false,
        None => has_same_bytes(view, old, store, &now).await?,
    };
    Ok(match is_same {
        true if names.is_empty() => FileChange::None,
        true => FileChange::Metadata(names),
        false => FileChange::Content,
    })
}

async fn has_same_bytes(
    view: &SnapshotView,
    old: &ManifestEntry,
    store: &dyn UnderStorage,
    now: &FileStatus,
) -> Result<bool> {
    let compared = async {
        let checksum = match old.checksum() {
            Some(checksum) => checksum,
            None => Checksum::compute(view, &old.key, &old.status.version).await?,
        };
        checksum.matches(store, &old.key, now).await
    };
    match compared.await {
        // Treat the file as changed if the snapshot's data is lost or the file is being written.
        Err(error) if matches!(error.kind(), ErrorKind::Denied | ErrorKind::Stale) => Ok(false),
        compared => compared,
    }
}
