// SPDX-License-Identifier: Apache-2.0
//! Tracks the optional features that each store endpoint is missing.
//!
//! Larder uses this information to avoid features that a store does not support. A missing feature
//! is detected in one of two ways. Either the store rejects a request that then succeeds without
//! the feature, or a probe shows that the store lacks it. Only a probe decides on a write
//! precondition.
//!
//! All mounts of an endpoint share the missing capabilities. They are persisted across restarts
//! if a file is configured. If that file is lost, detecting each capability again costs one
//! rejected request or one probe. Confirmed capabilities are never persisted, because a different
//! server may be at that address by the next start. They hold for one bucket, because radosgw
//! ignores `If-None-Match` in a versioned one.
//!
//! A store may be upgraded, so a server detects missing capabilities again once a day, and probes
//! write preconditions after each start.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use larder_atomic_file::{AtomicFile, Durability};
use larder_core::{Clock, UnixMillis};
use parking_lot::{Mutex, MutexGuard};
use serde::{Deserialize, Serialize};

/// How long a missing capability is remembered at most.
const LIFETIME: Duration = Duration::from_secs(24 * 3_600);

/// An optional feature that a store does not support.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum MissingCapability {
    /// The store rejects requests for checksums (`x-amz-checksum-mode`), as Backblaze B2 does.
    #[serde(rename = "told_checksums")]
    ResponseChecksums,
    /// The store rejects uploads with `x-amz-checksum-*` headers, as Backblaze B2 did, and supports
    /// only `Content-MD5`.
    UploadChecksums,
    /// The store does not accept trailing checksums on uploads, like radosgw before 18.
    Trailers,
    /// The store ignores or rejects `If-None-Match: *` on the PUT of a new object.
    WriteConditions,
    /// The store ignores or rejects `If-None-Match: *` on a copy, even if it enforces it on
    /// uploads.
    CopyConditions,
    /// The store ignores or rejects `If-Match` on an overwrite, or fails it even for the correct
    /// version, as radosgw 16 does.
    VersionConditions,
    /// The store ignores or rejects `If-Match` on a delete.
    RemovalConditions,
    /// The store creates a missing object despite `If-Match`, as MinIO does.
    PresenceConditions,
    /// The store ignores or rejects `If-None-Match` on a directory marker.
    MarkerConditions,
    /// The store ignores or rejects `If-None-Match` when completing a multipart upload.
    CompletionConditions,
    /// The store ignores or rejects `If-Match` when completing a multipart upload.
    CompletionVersionConditions,
    /// The store ignores or rejects `If-Match` on a copy.
    CopyVersionConditions,
    /// The store ignores or rejects ETags in a batch delete.
    BatchRemovalConditions,
    /// The store omits the modification time from 304 responses, as radosgw does.
    ConfirmedDates,
    /// The store rejects path-style requests, as Alibaba OSS and Tencent COS do.
    BucketInPath,
    /// The store does not list keys in byte order.
    KeyOrder,
    /// The store lists keys directory by directory, as SeaweedFS does. Larder can correct this
    /// order.
    FlatOrder,
    /// The store does not support object versioning.
    Versions,
    /// The store does not support server-side copies.
    Copies,
}

impl MissingCapability {
    /// Returns a human-readable description, worded to follow the name of the store.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::ResponseChecksums => {
                "does not support x-amz-checksum-mode, so it tells no checksums"
            }
            Self::UploadChecksums => "accepts no checksum with an upload other than Content-MD5",
            Self::Trailers => "does not support upload trailers (no checksums behind the body)",
            Self::WriteConditions => {
                "does not enforce If-None-Match on PUT (no check whether an object is there when \
                 it makes one)"
            }
            Self::CopyConditions => {
                "does not enforce If-None-Match on copies (no check whether an object is there \
                 when it copies one)"
            }
            Self::VersionConditions => {
                "does not enforce If-Match on PUT (no check of which version of an object it \
                 replaces)"
            }
            Self::RemovalConditions => {
                "does not enforce If-Match on DELETE (no check of which version of an object it \
                 removes)"
            }
            Self::PresenceConditions => "does not enforce If-Match where the object is missing",
            Self::MarkerConditions => "does not enforce If-None-Match on directory markers",
            Self::CompletionConditions => "does not enforce If-None-Match on multipart uploads",
            Self::CompletionVersionConditions => "does not enforce If-Match on multipart uploads",
            Self::CopyVersionConditions => "does not enforce If-Match on copies",
            Self::BatchRemovalConditions => "does not enforce ETags in batch deletes",
            Self::FlatOrder => "lists keys out of order, directory by directory; Larder sorts them",
            Self::ConfirmedDates => {
                "omits Last-Modified from 304 responses, so each revalidation costs a HEAD \
                 request"
            }
            Self::BucketInPath => "supports only virtual-hosted-style requests",
            Self::KeyOrder => "lists keys out of order, so jobs may need --files-from",
            Self::Versions => "keeps no versions, so snapshots need --keep",
            Self::Copies => {
                "copies no objects server-side, so jobs transfer the data and renames fail"
            }
        }
    }

    /// Returns whether the finding is kept for good. Its workaround suits any store, and without
    /// it a request fails or a listing is unsorted.
    fn is_permanent(self) -> bool {
        matches!(self, Self::BucketInPath | Self::FlatOrder)
    }

    /// Returns whether the missing capability is a write precondition, which Larder then has to
    /// check itself.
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

type CapabilitiesByAddress = BTreeMap<String, BTreeSet<MissingCapability>>;

/// The detected capabilities of all stores. Cheap to clone.
#[derive(Debug, Clone, Default)]
pub struct CapabilityTable(Arc<Mutex<CapabilityState>>);

#[derive(Debug, Default)]
struct CapabilityState {
    missing: CapabilitiesByAddress,
    /// Capabilities that each bucket of a store has been confirmed to support.
    confirmed: BTreeSet<(String, String, MissingCapability)>,
    file: Option<PathBuf>,
    /// A clock, and when the current lifetime of `missing` began. If unset, nothing expires.
    since: Option<(Clock, UnixMillis)>,
}

impl CapabilityState {
    fn expire(&mut self) {
        let Some((clock, since)) = &mut self.since else { return };
        if clock.now().since(*since) >= LIFETIME {
            *since = clock.now();
            self.retain(MissingCapability::is_permanent);
            self.save();
        }
    }

    fn retain(&mut self, is_kept: impl Fn(MissingCapability) -> bool) {
        self.missing.retain(|_, missing| {
            missing.retain(|capability| is_kept(*capability));
            !missing.is_empty()
        });
    }

    fn save(&self) {
        let Some(file) = &self.file else { return };
        let written = serde_json::to_vec(&self.missing).map_err(std::io::Error::from);
        let write = |table| AtomicFile::new(file, Durability::Unsynced).write(table);
        if let Err(error) = written.and_then(write) {
            let file = file.display();
            tracing::debug!(%file, %error, "failed to save the detected store capabilities");
        }
    }
}

impl CapabilityTable {
    /// Loads the results that an earlier process saved in `file`, except for write preconditions,
    /// and saves new results there. From now on, results expire by `clock`.
    pub fn persist_to(&self, file: &Path, clock: &Clock) {
        self.load(file);
        let saved = fs::metadata(file).and_then(|it| it.modified());
        let since = saved.map_or(clock.now(), UnixMillis::from_system_time).min(clock.now());
        let mut state = self.lock();
        state.retain(|capability| !capability.is_precondition());
        (state.file, state.since) = (Some(file.to_owned()), Some((clock.clone(), since)));
    }

    /// Loads the results that another process saved in `file`.
    pub fn load(&self, file: &Path) {
        // An unreadable file counts as empty, since everything in it can be detected again.
        let saved = fs::read(file).ok().and_then(|saved| serde_json::from_slice(&saved).ok());
        self.lock().missing.append(&mut saved.unwrap_or_default());
    }

    /// Returns the missing capabilities detected so far, by store address.
    pub fn all(&self) -> BTreeMap<String, BTreeSet<MissingCapability>> {
        self.lock().missing.clone()
    }

    /// Returns a handle to the capabilities of `bucket` in the store at `address`.
    pub(crate) fn for_bucket(&self, address: &str, bucket: &str) -> StoreCapabilities {
        let address = address.to_owned();
        let bucket = bucket.to_owned();
        StoreCapabilities { all: self.clone(), address, bucket }
    }

    fn lock(&self) -> MutexGuard<'_, CapabilityState> {
        let mut state = self.0.lock();
        state.expire();
        state
    }
}

/// The detected capabilities of one store.
#[derive(Debug, Clone)]
pub(crate) struct StoreCapabilities {
    all: CapabilityTable,
    address: String,
    bucket: String,
}

impl StoreCapabilities {
    pub(crate) fn is_missing(&self, capability: MissingCapability) -> bool {
        // Hard-coded for Google: it rejects upload checksums and trailers with errors that do not
        // name the feature, so detection would not work.
        let is_known = self.address == "storage.googleapis.com"
            && matches!(
                capability,
                MissingCapability::UploadChecksums | MissingCapability::Trailers
            );
        let state = self.all.lock();
        let is_found = state.missing.get(&self.address).is_some_and(|it| it.contains(&capability));
        // What another bucket lacks does not undo a probe of this one.
        is_known || (is_found && !state.confirmed.contains(&self.confirmation(capability)))
    }

    /// Records that the store does not support a capability.
    pub(crate) fn mark_missing(&self, capability: MissingCapability) {
        let mut state = self.all.lock();
        state.confirmed.remove(&self.confirmation(capability));
        if !state.missing.entry(self.address.clone()).or_default().insert(capability) {
            return;
        }
        tracing::info!(store = self.address, "the store {}", capability.as_str());
        state.save();
    }

    /// Records that the store supports a capability.
    pub(crate) fn mark_supported(&self, capability: MissingCapability) {
        let mut state = self.all.lock();
        state.confirmed.insert(self.confirmation(capability));
        if state.missing.get_mut(&self.address).is_some_and(|missing| missing.remove(&capability)) {
            state.save();
        }
    }

    /// Returns whether the store supports a capability, or `None` if that is not yet known.
    pub(crate) fn supports(&self, capability: MissingCapability) -> Option<bool> {
        if self.is_missing(capability) {
            return Some(false);
        }
        self.all.lock().confirmed.contains(&self.confirmation(capability)).then_some(true)
    }

    fn confirmation(&self, capability: MissingCapability) -> (String, String, MissingCapability) {
        (self.address.clone(), self.bucket.clone(), capability)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn detected_capabilities_are_shared_and_persisted() {
        let directory = tempfile::tempdir().expect("a directory");
        let file = directory.path().join("stores.json");
        let capabilities = CapabilityTable::default();
        capabilities.persist_to(&file, &Clock::system());
        capabilities.for_bucket("http://a", "lake").mark_missing(MissingCapability::Trailers);
        assert!(
            capabilities.for_bucket("http://a", "lake").is_missing(MissingCapability::Trailers)
        );
        assert!(
            !capabilities.for_bucket("http://b", "lake").is_missing(MissingCapability::Trailers)
        );
        assert!(
            !capabilities
                .for_bucket("http://a", "lake")
                .is_missing(MissingCapability::ResponseChecksums)
        );
        let next = CapabilityTable::default();
        next.persist_to(&file, &Clock::system());
        assert_eq!(next.all(), capabilities.all());
        fs::write(&file, "{").expect("written");
        let after = CapabilityTable::default();
        after.persist_to(&file, &Clock::system());
        assert!(after.all().is_empty(), "a corrupt file should be treated as empty");
    }

    #[test]
    fn an_upgraded_store_is_examined_again() {
        use MissingCapability::{BucketInPath, Copies, WriteConditions};
        let directory = tempfile::tempdir().expect("a directory");
        let file = directory.path().join("stores.json");
        let clock = Clock::manual(Clock::system().now());
        let start = || {
            let table = CapabilityTable::default();
            table.persist_to(&file, &clock);
            table.for_bucket("http://a", "lake")
        };
        let all = [BucketInPath, Copies, WriteConditions];
        let missing = |store: &StoreCapabilities| all.map(|it| store.is_missing(it));
        let running = start();
        all.into_iter().for_each(|it| running.mark_missing(it));
        clock.advance(LIFETIME / 2);
        assert_eq!(missing(&running), [true, true, true]);
        assert_eq!(missing(&start()), [true, true, false]);
        clock.advance(LIFETIME);
        assert_eq!(missing(&start()), [true, false, false], "a restart does not renew a finding");
        assert_eq!(missing(&running), [true, false, false]);
        running.mark_missing(Copies);
        assert_eq!(missing(&running), [true, true, false]);
    }
}
