// SPDX-License-Identifier: Apache-2.0
//! What stores can't do that others can: a table for each address that requests go to.
//!
//! A store is taken to be able to do everything until it refuses something and takes the same
//! request without it. That is remembered by all mounts of the address and, where there is a file
//! for it, over restarts. Losing the file costs one refusal each.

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
    /// It refuses to judge what is at the place of a new object (`If-None-Match: *`).
    WriteConditions,
    /// The same for copies, where it may well judge uploads.
    CopyConditions,
    /// It refuses to judge which version is replaced (`If-Match`), or finds fault with the right
    /// one, as radosgw 16 does.
    VersionConditions,
    /// It refuses to judge which version is removed.
    RemovalConditions,
    /// It confirms a version without telling its date, as radosgw does.
    ConfirmedDates,
    /// It refuses a bucket in the path of a request, as Alibaba's OSS and Tencent's COS do.
    BucketInPath,
    /// It lists keys in another order than that of their bytes.
    KeyOrder,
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
            Self::ConfirmedDates => "confirms a version without its date, so each costs a HEAD",
            Self::BucketInPath => "takes a bucket only before its host name",
            Self::KeyOrder => "lists keys out of order, so jobs may need --files-from",
            Self::Versions => "keeps no versions, so snapshots need --keep",
            Self::Copies => "copies no object by itself, so jobs send the bytes and renames fail",
        }
    }
}

type Table = BTreeMap<String, BTreeSet<Lack>>;

/// What is known of all stores. Cheap to clone.
#[derive(Debug, Clone, Default)]
pub struct Abilities(Arc<Mutex<Known>>);

#[derive(Debug, Default)]
struct Known {
    lacks: Table,
    file: Option<PathBuf>,
}

impl Abilities {
    /// Takes up what an earlier process learnt and wrote to `file`, and writes there from now on.
    pub fn keep_in(&self, file: &Path) {
        let mut known = self.lock();
        // It can be learnt again, so what can't be read is none.
        let kept = fs::read(file).ok().and_then(|kept| serde_json::from_slice(&kept).ok());
        known.lacks.append(&mut kept.unwrap_or_default());
        known.file = Some(file.to_owned());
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
        let Some(file) = &known.file else { return };
        let written = serde_json::to_vec(&known.lacks).map_err(std::io::Error::from);
        if let Err(error) = written.and_then(|table| fs::write(file, table)) {
            let file = file.display();
            tracing::debug!(%file, %error, "what a store lacks is not kept");
        }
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
