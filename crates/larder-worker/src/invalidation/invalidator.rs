// SPDX-License-Identifier: Apache-2.0
//! The [`Invalidator`], and what it does with a version that the store no longer has.

use std::sync::Arc;

use larder_core::{Clock, FileStatus, Path, UnixMillis, Version};
use larder_meta::{MetaStore, MetadataEntry, PathState};
use larder_pages::{ContentClass, PageStore};
use quick_cache::sync::Cache;

use super::{access_checks::AccessChecks, latest_files::LatestFiles};
use crate::{
    interest::Interests,
    listing_cache::{ListingCache, ListingState, ServedVersions},
    metadata::{MetadataCache, MetadataSweeper},
    mount::{FileVersion, Mount, Subject},
    peers::PeerRouter,
    replaced::ReplacedVersions,
    resources::Resources,
    rules::RuleEngine,
};

/// How many of the files that peers have changed are remembered.
const PEER_WRITES_MAX: usize = 16_384;

/// Caches the file metadata that stores return, and invalidates any cached state that contradicts
/// it.
#[derive(Debug)]
pub(crate) struct Invalidator {
    pub(super) meta: Arc<MetaStore>,
    pub(super) pages: Arc<PageStore>,
    pub(super) clock: Clock,
    pub(super) listings: Arc<ListingCache>,
    pub(crate) served: Arc<ServedVersions>,
    pub(super) metadata: Arc<MetadataCache>,
    pub(super) sweeper: Arc<MetadataSweeper>,
    pub(super) replaced: Arc<ReplacedVersions>,
    pub(super) router: Arc<PeerRouter>,
    pub(super) rules: Arc<RuleEngine>,
    pub(crate) interests: Arc<Interests>,
    pub(super) access_checks: AccessChecks,
    pub(crate) latest_files: LatestFiles,
    /// When peers reported that they had changed a file.
    pub(crate) peer_writes: Cache<Path, UnixMillis>,
}

impl Invalidator {
    pub(crate) fn new(
        resources: &Resources,
        listing: &ListingState,
        metadata: &Arc<MetadataCache>,
        rules: &Arc<RuleEngine>,
        replaced: &Arc<ReplacedVersions>,
        interests: &Arc<Interests>,
    ) -> Arc<Self> {
        Arc::new(Self {
            meta: Arc::clone(&resources.meta),
            pages: Arc::clone(&resources.pages),
            clock: resources.clock.clone(),
            listings: Arc::clone(&listing.listings),
            served: Arc::clone(&listing.served),
            metadata: Arc::clone(metadata),
            sweeper: MetadataSweeper::new(resources),
            replaced: Arc::clone(replaced),
            router: Arc::clone(&interests.router),
            rules: Arc::clone(rules),
            interests: Arc::clone(interests),
            access_checks: AccessChecks::default(),
            latest_files: LatestFiles::default(),
            peer_writes: Cache::new(PEER_WRITES_MAX),
        })
    }

    /// Replaces a file's entry. If that fails, the old one must not stay.
    pub(super) fn put_entry(&self, path: &Path, entry: MetadataEntry) {
        if !self.metadata.put_metadata(path, entry) && self.metadata.cached_metadata(path).is_some()
        {
            self.metadata.invalidate_metadata(path);
        }
        self.sweeper.sweep_if_due();
    }

    /// Has the next access revalidate the entry `known`. Its pages stay.
    pub(super) fn expire_entry(&self, path: &Path, known: MetadataEntry) {
        if let PathState::Present(status) = &known.state {
            self.replaced.notify(path, status);
        }
        self.put_entry(path, MetadataEntry::new(known.state, UnixMillis(0), false));
    }

    /// Invalidates a version that the store no longer has, so that the next open queries the store.
    /// Its pages remain available to open handles until they are evicted.
    pub(crate) fn invalidate_version(&self, file: &FileVersion) {
        self.pages.classify(file.content_id(), ContentClass::NONE);
        let _learning = file.mount.history.lock();
        let Some(status) = self.record_gone(&file.mount, &file.path, &file.version) else { return };
        self.replaced.notify(&file.path, &status);
        let now = self.clock.timestamp();
        file.mount.history.timeline.record_change(&file.path.key, now);
        self.listings.expire_contradicted(&file.path, &PathState::Absent, now);
        self.metadata.invalidate_metadata(&file.path);
    }

    /// Records that a range read has found the version `old` replaced.
    pub(crate) fn record_replaced(&self, mount: &Mount, path: &Path, old: &FileStatus) {
        let _learning = mount.history.lock();
        self.record_gone(mount, path, &old.version);
    }

    /// Records that a version is gone from whose length a client may have computed its ranges.
    /// Returns its metadata, or `None` if a change has removed that from the cache already.
    fn record_gone(&self, mount: &Mount, path: &Path, version: &Version) -> Option<FileStatus> {
        let known = self.metadata.cached_metadata(path)?;
        let verdict = mount.verdict(
            Subject::Listing,
            path.key.name(),
            known.trusted_at(),
            self.clock.steady(),
        );
        let PathState::Present(status) = known.state else { return None };
        if status.version != *version {
            return None;
        }
        self.served.record_change(path, self.clock.timestamp());
        if let Some(lifetime) = verdict.lifetime.filter(|_| !mount.bypasses_listing_cache(true)) {
            self.served.record_replaced(path, &status, lifetime, self.clock.now());
        }
        Some(status)
    }

    /// Drops the cached metadata of a file and the pages of its version `old`.
    pub(crate) fn drop_version(&self, path: &Path, old: FileStatus) {
        self.replaced.drop_replaced(path, old);
        self.metadata.invalidate_metadata(path);
    }
}
