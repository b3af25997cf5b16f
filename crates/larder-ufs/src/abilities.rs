// SPDX-License-Identifier: Apache-2.0
//! What stores can't do that others can: a table for each address that requests go to.
//!
//! What a store refuses is learnt when it takes the same request without it. What it may ignore
//! silently, write preconditions and the order of keys, is probed. All mounts of the address share
//! the result. Lacks are kept over restarts where there is a file for them, and losing it costs one
//! refusal or probe each. What a probe has confirmed is never kept: another server may have the
//! address by the next start.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    path::{Path, PathBuf},
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

use serde::{Deserialize, Serialize};

/// Something that a store lacks.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Lack {
    /// It refuses requests that ask for checksums (`x-amz-checksum-mode`), as Backblaze B2 does.
    ToldChecksums,
    /// It refuses uploads that tell a checksum (`x-amz-checksum-*`), as Backblaze B2 did, and knows
    /// `Content-MD5` only.
    UploadChecksums,
    /// It takes no checksum behind the bytes of an upload (trailers), as radosgw before 18.
    Trailers,
    /// It ignores or refuses `If-None-Match: *` on the PUT of a new object.
    WriteConditions,
    /// The same for copies, where it may well judge uploads.
    CopyConditions,
    /// It ignores or refuses a condition on which version is replaced (`If-Match`), or finds fault
    /// with the right one, as radosgw 16 does.
    VersionConditions,
    /// It ignores or refuses `If-Match` on a delete.
    RemovalConditions,
    /// It creates an object in spite of `If-Match`, as MinIO does.
    PresenceConditions,
    /// It ignores or refuses `If-None-Match` on a directory marker.
    MarkerConditions,
    /// It ignores or refuses `If-None-Match` at the end of a multipart upload.
    CompletionConditions,
    /// It ignores or refuses `If-Match` at the end of a multipart upload.
    CompletionVersionConditions,
    /// It ignores or refuses `If-Match` on a copy.
    CopyVersionConditions,
    /// It ignores or refuses ETags in a batch delete.
    BatchRemovalConditions,
    /// It confirms a version without telling its date, as radosgw does.
    ConfirmedDates,
    /// It refuses a bucket in the path of a request, as Alibaba's OSS and Tencent's COS do.
    BucketInPath,
    /// It lists keys in another order than that of their bytes.
    KeyOrder,
    /// It lists keys directory by directory, as SeaweedFS does, which Larder can correct.
    FlatOrder,
    /// It knows no versions of objects.
    Versions,
    /// It copies no object by itself.
    Copies,
}

impl Lack {
    /// What that means, for people.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::ToldChecksums => "tells no checksums",
            Self::UploadChecksums => "takes no checksum with an upload but Content-MD5",
            Self::Trailers => "takes no checksums behind the bytes of an upload",
            Self::WriteConditions => "does not judge whether an object is there when it makes one",
            Self::CopyConditions => "does not judge whether an object is there when it copies one",
            Self::VersionConditions => "does not judge which version of an object it replaces",
            Self::RemovalConditions => "does not judge which version of an object it removes",
            Self::PresenceConditions => "does not enforce If-Match where the object is missing",
            Self::MarkerConditions => "does not enforce If-None-Match on directory markers",
            Self::CompletionConditions => "does not enforce If-None-Match on multipart uploads",
            Self::CompletionVersionConditions => "does not enforce If-Match on multipart uploads",
            Self::CopyVersionConditions => "does not enforce If-Match on copies",
            Self::BatchRemovalConditions => "does not enforce ETags in batch deletes",
            Self::FlatOrder => "lists keys out of order, directory by directory; Larder sorts them",
            Self::ConfirmedDates => "confirms a version without its date, so each costs a HEAD",
            Self::BucketInPath => "takes a bucket only before its host name",
            Self::KeyOrder => "lists keys out of order, so jobs may need --files-from",
            Self::Versions => "keeps no versions, so snapshots need --keep",
            Self::Copies => "copies no object by itself, so jobs send the bytes and renames fail",
        }
    }

    /// Whether it is a write precondition, which Larder then checks by itself.
    #[must_use]
    pub fn is_precondition(self) -> bool {
        matches!(
            self,
            Self::WriteConditions
                | Self::VersionConditions
                | Self::PresenceConditions
                | Self::MarkerConditions
                | Self::CompletionConditions
                | Self::CompletionVersionConditions
                | Self::CopyConditions
                | Self::CopyVersionConditions
                | Self::RemovalConditions
                | Self::BatchRemovalConditions
        )
    }
}

type Table = BTreeMap<String, BTreeSet<Lack>>;

/// What is known of all stores. Cheap to clone.
#[derive(Debug, Clone, Default)]
pub struct Abilities(Arc<Mutex<Known>>);

#[derive(Debug, Default)]
struct Known {
    lacks: Table,
    /// What stores have shown that they do not lack.
    confirmed: Table,
    file: Option<PathBuf>,
}

impl Known {
    fn save(&self) {
        let Some(file) = &self.file else { return };
        let written = serde_json::to_vec(&self.lacks).map_err(std::io::Error::from);
        if let Err(error) = written.and_then(|table| fs::write(file, table)) {
            let file = file.display();
            tracing::debug!(%file, %error, "what a store lacks is not kept");
        }
    }
}

impl Abilities {
    /// Takes up what an earlier process learnt and wrote to `file`, and writes there from now on.
    pub fn keep_in(&self, file: &Path) {
        self.load(file);
        self.lock().file = Some(file.to_owned());
    }

    /// Takes up what another process wrote to `file`.
    pub fn load(&self, file: &Path) {
        // It can be learnt again, so what can't be read is none.
        let kept = fs::read(file).ok().and_then(|kept| serde_json::from_slice(&kept).ok());
        self.lock().lacks.append(&mut kept.unwrap_or_default());
    }

    /// What was learnt, by the addresses of the stores.
    #[must_use]
    pub fn all(&self) -> BTreeMap<String, BTreeSet<Lack>> {
        self.lock().lacks.clone()
    }

    /// The part of one store.
    pub(crate) fn of(&self, address: &str) -> StoreAbilities {
        StoreAbilities { all: self.clone(), address: address.to_owned() }
    }

    fn lock(&self) -> MutexGuard<'_, Known> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// What is known of one store.
#[derive(Debug, Clone)]
pub(crate) struct StoreAbilities {
    all: Abilities,
    address: String,
}

impl StoreAbilities {
    pub(crate) fn lacks(&self, lack: Lack) -> bool {
        // Google refuses these in words that do not name them.
        let is_known = self.address == "storage.googleapis.com"
            && matches!(lack, Lack::UploadChecksums | Lack::Trailers);
        is_known
            || self.all.lock().lacks.get(&self.address).is_some_and(|lacks| lacks.contains(&lack))
    }

    /// The store has shown that it lacks this.
    pub(crate) fn learn(&self, lack: Lack) {
        let mut known = self.all.lock();
        if !known.lacks.entry(self.address.clone()).or_default().insert(lack) {
            return;
        }
        tracing::info!(store = self.address, "the store {}", lack.as_str());
        known.save();
    }

    /// The store has shown that it does not lack this.
    pub(crate) fn confirm(&self, lack: Lack) {
        let mut known = self.all.lock();
        known.confirmed.entry(self.address.clone()).or_default().insert(lack);
        if known.lacks.get_mut(&self.address).is_some_and(|lacks| lacks.remove(&lack)) {
            known.save();
        }
    }

    /// Whether the store has the ability that `lack` denies; `None`: it has shown neither.
    pub(crate) fn verdict(&self, lack: Lack) -> Option<bool> {
        if self.lacks(lack) {
            return Some(false);
        }
        self.all.lock().confirmed.get(&self.address)?.contains(&lack).then_some(true)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_one_mount_learns_all_know_and_the_next_start_too() {
        let directory = tempfile::tempdir().expect("a directory");
        let file = directory.path().join("stores.json");
        let abilities = Abilities::default();
        abilities.keep_in(&file);
        abilities.of("http://a").learn(Lack::Trailers);
        assert!(abilities.of("http://a").lacks(Lack::Trailers));
        assert!(!abilities.of("http://b").lacks(Lack::Trailers));
        assert!(!abilities.of("http://a").lacks(Lack::ToldChecksums));
        let next = Abilities::default();
        next.keep_in(&file);
        assert_eq!(next.all(), abilities.all());
        fs::write(&file, "{").expect("written");
        let after = Abilities::default();
        after.keep_in(&file);
        assert!(after.all().is_empty(), "it is learnt again");
    }
}
