// SPDX-License-Identifier: Apache-2.0
//! Recognises `--keep` copies after their store was copied or restored from a backup, which gives
//! them new inodes, timestamps, ETags and version ids.
//!
//! Such a copy is verified against its checksum before any of it is served.
//!
//! Manifests from earlier releases have no checksum unless an ETag is an MD5. A copy without a
//! checksum is identified by name and length. It is rejected if it was modified after the snapshot
//! was created and the store was evidently not relocated.

use std::sync::Arc;

use futures::{StreamExt, TryStreamExt};
use larder_core::{Error, FileStatus, FixedCache, Key, Result, TaskKind, Version, optional};
use larder_ufs::{
    Fingerprint,
    metadata::{is_file, is_same_date},
};

use crate::{
    checksum::Checksum,
    manifest::{ManifestEntry, key_of},
    view::SnapshotView,
};

/// Maximum cached verification results per snapshot. A copy whose result was evicted is read again.
const CACHED_RESULTS_MAX: usize = 10_000;
/// Number of entries sampled to detect whether the store was copied.
const SAMPLED_ENTRIES: usize = 4;

/// Caches whether a given version of a copy matches its file's content.
#[derive(Debug, Clone, Default)]
pub(crate) struct VerificationCache(Arc<FixedCache<(Key, Version), bool, CACHED_RESULTS_MAX>>);

impl SnapshotView {
    /// Returns the current version of an entry's copy.
    ///
    /// Fails with `Stale` if its content does not match.
    pub(crate) async fn relocated_copy(&self, entry: &ManifestEntry) -> Result<Version> {
        let key = entry.copy_key()?;
        let copy = self.store.stat(&key).await?;
        let view = self.clone();
        let entry = entry.clone();
        let version = copy.version.clone();
        // Spawn the check: a reader may time out on a large file, and the next one then finds the
        // result cached.
        let verification = TaskKind::Request.spawn(async move {
            let id = (key.clone(), copy.version.clone());
            view.verified.0.get_or_insert_async(&id, view.verify_copy(&entry, &key, &copy)).await
        });
        let is_intact = verification.await.map_err(Error::from_join)??;
        is_intact
            .then_some(version)
            .ok_or_else(|| Error::stale("the content of the copy does not match"))
    }

    async fn verify_copy(
        &self,
        entry: &ManifestEntry,
        key: &Key,
        copy: &FileStatus,
    ) -> Result<bool> {
        if copy.length != entry.status.length {
            return Ok(false);
        }
        if let Some(checksum) = entry.checksum() {
            return checksum.matches(&*self.store, key, copy).await;
        }
        if is_as_recorded(entry, copy)
            || copy.modified <= self.store.stat(&key_of(&self.name)?).await?.modified
        {
            return Ok(true);
        }
        let is_same_inode =
            fingerprints(entry, copy).is_some_and(|(then, now)| then.has_same_inode(&now));
        Ok(!is_same_inode && !self.has_original_dates().await?)
    }

    /// Returns whether some sampled files still have their original timestamps, which shows that
    /// the store was not copied.
    async fn has_original_dates(&self) -> Result<bool> {
        let mut entries =
            self.manifest().await?.entries_from(&*self.store, "").take(SAMPLED_ENTRIES);
        while let Some(entry) = entries.try_next().await? {
            // Only an entry without a checksum is evidence: an MD5 ETag stays the same when the
            // store is copied.
            let is_conclusive = entry.kept.is_some() && entry.checksum().is_none();
            if is_conclusive
                && let Some(copy) = optional(self.store.stat(&entry.copy_key()?).await)?
                && is_as_recorded(&entry, &copy)
            {
                return Ok(true);
            }
            let then = &entry.status;
            if !is_file(then)
                && let Some(now) = optional(self.store.stat(&entry.key).await)?
                && (now.version, now.modified) == (then.version.clone(), then.modified)
            {
                return Ok(true);
            }
        }
        Ok(false)
    }
}

impl ManifestEntry {
    /// Returns the entry's checksum, if the manifest has one in any form.
    pub(crate) fn checksum(&self) -> Option<Checksum> {
        // A copy made in one request has an MD5 ETag even if the original was a multipart upload.
        let of_copy = || Checksum::of_etag(self.kept.as_ref()?, &self.status);
        self.recorded_checksum().or_else(of_copy)
    }

    /// Returns the checksum established when the snapshot was created, if any.
    pub(crate) fn recorded_checksum(&self) -> Option<Checksum> {
        self.checksum.clone().or_else(|| Checksum::of_status(&self.status))
    }
}

/// Returns whether a copy has the version (or, in a local directory, the modification time)
/// recorded in the manifest.
fn is_as_recorded(entry: &ManifestEntry, copy: &FileStatus) -> bool {
    let dates =
        fingerprints(entry, copy).and_then(|(then, now)| then.modified().zip(now.modified()));
    entry.kept.as_ref() == Some(&copy.version)
        || dates.is_some_and(|(then, now)| is_same_date(then, now))
}

fn fingerprints(entry: &ManifestEntry, copy: &FileStatus) -> Option<(Fingerprint, Fingerprint)> {
    Fingerprint::parse(entry.kept.as_ref()?).zip(Fingerprint::parse(&copy.version))
}
