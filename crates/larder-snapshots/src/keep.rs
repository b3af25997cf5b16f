// SPDX-License-Identifier: Apache-2.0
//! Creates the file copies for `create --keep`.
//!
//! A copy is named after its file's key and version, and is shared by all snapshots that contain
//! that version. It holds only the data, encrypted like the file or with its owner and ACL; the
//! metadata is in each manifest.
//!
//! The manifest also records a checksum, which identifies the copy after the store itself has been
//! copied ([`crate::relocated`]). If neither the file nor its copy has an MD5 ETag, the copy is
//! read once to compute the checksum. Later snapshots reuse the result.

use std::cmp::Reverse;

use larder_core::{
    Attributes, Error, ErrorKind, FileStatus, Key, PosixMetadata, Result, Version, optional,
};
use larder_ufs::{WritePrecondition, metadata::mtime, mount::CopyOrigin, priority::Urgency};
use tokio::sync::OnceCell;

use crate::{
    attributes::has_private_parent,
    checksum::Checksum,
    manifest::{Manifest, ManifestEntry},
    store::SnapshotStore,
};

/// How many recent manifests are opened, and how many of those are searched for checksums.
const OPENED_MAX: usize = 64;
const SEARCHED_MAX: usize = 4;

/// Creates copies of the files under one directory.
pub(crate) struct CopyKeeper<'a> {
    snapshot_store: &'a SnapshotStore,
    path: String,
    earlier: OnceCell<Vec<Manifest>>,
}

impl<'a> CopyKeeper<'a> {
    pub(crate) fn new(snapshot_store: &'a SnapshotStore, path: String) -> Self {
        Self { snapshot_store, path, earlier: OnceCell::new() }
    }

    /// Creates or reuses an entry's copy and records its checksum.
    ///
    /// Fails with `Stale` or `NotFound` if the file has changed.
    pub(crate) async fn keep(&self, entry: &mut ManifestEntry) -> Result<()> {
        let key = entry.copy_key()?;
        let (version, checksum) = match self.reuse(entry, &key).await? {
            Some(shared) => shared,
            None => self.copy(entry, &key).await?,
        };
        entry.kept = Some(version);
        entry.checksum = Checksum::of_status(&entry.status).is_none().then_some(checksum);
        Ok(())
    }

    /// Returns the copy made by an earlier snapshot, if it still matches the file.
    async fn reuse(&self, entry: &ManifestEntry, key: &Key) -> Result<Option<(Version, Checksum)>> {
        let store = &*self.snapshot_store.store;
        let copy = optional(store.stat(key).await)?;
        let encryption = |it: &FileStatus| it.attributes.as_ref().map(|it| it.encryption());
        // A copy that is encrypted less than its file is replaced.
        let is_usable = |it: &FileStatus| {
            it.length == entry.status.length && encryption(it) >= encryption(&entry.status)
        };
        let Some(copy) = copy.filter(is_usable) else {
            return Ok(None);
        };
        let mut expected = Checksum::of_status(&entry.status);
        if let Some(checksum) = expected.take_if(|_| copy.version == entry.status.version) {
            return Ok(Some((copy.version, checksum)));
        }
        if let Some(earlier) = self.earlier_entry(entry).await? {
            expected = earlier.recorded_checksum();
            if let Some(checksum) = expected.take_if(|_| earlier.kept == Some(copy.version.clone()))
            {
                return Ok(Some((copy.version, checksum)));
            }
        }
        let checksum = match expected {
            Some(checksum) => checksum,
            None => Checksum::compute(store, &entry.key, &entry.status.version).await?,
        };
        if checksum.matches(store, key, &copy).await? {
            return Ok(Some((copy.version, checksum)));
        }
        // Replace the copy only if the mismatch is not caused by a change to the file.
        self.is_unchanged(entry).await?.then_some(None).ok_or_else(changed)
    }

    async fn copy(&self, entry: &ManifestEntry, to: &Key) -> Result<(Version, Checksum)> {
        let SnapshotStore { mounted, store } = self.snapshot_store;
        let ManifestEntry { key, status, .. } = entry;
        let mut attributes = Attributes::default();
        attributes
            .inherit_encryption(status.attributes.as_deref().unwrap_or(&Attributes::default()));
        let attributes = &attributes;
        let from = CopyOrigin { store: mounted, key, status, attributes, urgency: Urgency::Bulk };
        let copy = if has_private_parent(entry) {
            let mut private = Attributes::default();
            PosixMetadata { permissions: Some(0o600), modified: mtime(status) }
                .apply_to(&mut private);
            store.copy(key, to, Some(&private), WritePrecondition::None).await?
        } else {
            match mounted.copy_from(from, to, WritePrecondition::None).await {
                Err(error) if error.kind() == ErrorKind::Unsupported => {
                    Box::pin(mounted.stream_from(from, to)).await?
                }
                copied => copied?,
            }
        };
        // Some stores ignore the requested version and copy the current one, so discard the copy if
        // the file has changed.
        if copy.version != status.version && !self.is_unchanged(entry).await? {
            store.delete(to).await?;
            return Err(changed());
        }
        let checksum = match [status, &copy].into_iter().find_map(Checksum::of_status) {
            Some(checksum) => checksum,
            None => Checksum::compute(&**store, to, &copy.version).await?,
        };
        Ok((copy.version, checksum))
    }

    async fn is_unchanged(&self, entry: &ManifestEntry) -> Result<bool> {
        let now = optional(self.snapshot_store.store.stat(&entry.key).await)?;
        Ok(now.is_some_and(|FileStatus { version, .. }| version == entry.status.version))
    }

    /// Finds the same file version in a recent snapshot that has its copy and checksum.
    async fn earlier_entry(&self, entry: &ManifestEntry) -> Result<Option<ManifestEntry>> {
        for manifest in self.earlier.get_or_try_init(|| self.open_earlier()).await? {
            // Ignore a corrupt manifest; that only costs reading the file.
            if let Ok(Some(earlier)) = manifest.get(&*self.snapshot_store.store, &entry.key).await
                && earlier.status.version == entry.status.version
                && earlier.kept.is_some()
                && earlier.recorded_checksum().is_some()
            {
                return Ok(Some(earlier));
            }
        }
        Ok(None)
    }

    async fn open_earlier(&self) -> Result<Vec<Manifest>> {
        let mut all = self.snapshot_store.manifests().await?;
        let mut opened = Vec::new();
        all.sort_by_key(|(_, written)| Reverse(*written));
        for (name, _) in all.iter().take(OPENED_MAX) {
            let manifest = Manifest::open(&*self.snapshot_store.store, name).await.ok();
            opened.extend(manifest.filter(|it| it.index.info.overlaps(&self.path)));
            if opened.len() == SEARCHED_MAX {
                break;
            }
        }
        Ok(opened)
    }
}

fn changed() -> Error {
    Error::stale("file changed while it was copied")
}
