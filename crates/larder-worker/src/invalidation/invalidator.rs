// SPDX-License-Identifier: Apache-2.0
//! Caches the file metadata that a store returns, and invalidates any cached state that contradicts
//! it.

use std::sync::Arc;

use larder_core::{Clock, FileStatus, Path, UnixMillis};
use larder_meta::{MetaStore, MetadataEntry, PathState};
use larder_pages::{ContentClass, PageStore};
use quick_cache::sync::Cache;

use crate::{
    listing_cache::{
        DirectoryChangeTimes, ListingCache, ListingState, ServedVersions, StalePlans,
        is_same_content,
    },
    metadata::{MetadataCache, MetadataSweeper},
    mount::{FileVersion, Mount, WorkerMounts},
    peers::PeerRouter,
    replaced::ReplacedVersions,
    resources::Resources,
};

/// How many of the files that peers have changed are remembered.
const PEER_WRITES_MAX: usize = 16_384;

/// Caches the file metadata that stores return, and invalidates any cached state that contradicts
/// it.
#[derive(Debug)]
pub(crate) struct Invalidator {
    pub(super) mounts: Arc<WorkerMounts>,
    pub(super) meta: Arc<MetaStore>,
    pages: Arc<PageStore>,
    pub(super) clock: Clock,
    pub(super) listings: Arc<ListingCache>,
    pub(super) served: Arc<ServedVersions>,
    pub(super) stale_plans: Arc<StalePlans>,
    pub(super) directory_changes: Arc<DirectoryChangeTimes>,
    pub(super) metadata: Arc<MetadataCache>,
    sweeper: Arc<MetadataSweeper>,
    pub(super) replaced: Arc<ReplacedVersions>,
    pub(super) router: Arc<PeerRouter>,
    pub(super) started: UnixMillis,
    /// When peers reported that they had changed a file.
    pub(super) peer_writes: Cache<Path, UnixMillis>,
}

impl Invalidator {
    pub(crate) fn new(
        resources: &Resources,
        listing: &ListingState,
        metadata: &Arc<MetadataCache>,
        replaced: &Arc<ReplacedVersions>,
        router: &Arc<PeerRouter>,
    ) -> Arc<Self> {
        Arc::new(Self {
            mounts: Arc::clone(&resources.mounts),
            meta: Arc::clone(&resources.meta),
            pages: Arc::clone(&resources.pages),
            clock: resources.clock.clone(),
            listings: Arc::clone(&listing.listings),
            served: Arc::clone(&listing.served),
            stale_plans: Arc::clone(&listing.stale_plans),
            directory_changes: Arc::clone(&listing.directory_changes),
            metadata: Arc::clone(metadata),
            sweeper: MetadataSweeper::new(resources),
            replaced: Arc::clone(replaced),
            router: Arc::clone(router),
            started: resources.clock.now(),
            peer_writes: Cache::new(PEER_WRITES_MAX),
        })
    }

    /// Caches the metadata that the store returned for a request sent at time `checked`. Does
    /// nothing if a newer entry is cached, or if the file was changed or freed after that time.
    pub(crate) fn cache_metadata(
        &self,
        mount: &Mount,
        path: &Path,
        fact: PathState,
        checked: UnixMillis,
    ) {
        if let PathState::Present(status) = &fact {
            self.observe_file(mount, path, status);
        }
        self.cache_metadata_with_leaf((mount, path), fact, None, checked);
    }

    /// Like [`Self::cache_metadata`], but also records whether the file is a leaf, meaning that it
    /// is not also a directory prefix of other keys. `is_leaf` is `None` if that is unknown. The
    /// caller must have raised the watermark ([`Self::observe_page`]).
    pub(crate) fn cache_metadata_with_leaf(
        &self,
        (mount, path): (&Mount, &Path),
        fact: PathState,
        is_leaf: Option<bool>,
        checked: UnixMillis,
    ) {
        let before = self.metadata.cached_metadata(path);
        let now = self.clock.now();
        let is_newer = |b: &MetadataEntry| {
            !b.needs_revalidation && b.checked_at > checked && !b.is_ahead_of(now)
        };
        if before.as_ref().is_some_and(is_newer) {
            return;
        }
        if mount.is_outdated(&path.key, checked) {
            return;
        }
        let is_leaf = is_leaf.or_else(|| before.as_ref().map(|before| before.is_leaf));
        let is_leaf = is_leaf == Some(true) && fact != PathState::Absent;
        self.stale_plans.remove(path);
        let was_known = before.is_some();
        let has_changed = self.invalidate_if_changed(path, before, &fact);
        if has_changed {
            self.directory_changes.record(path.key.as_str(), checked);
        }
        let known =
            MetadataEntry { state: fact, checked_at: checked, is_leaf, needs_revalidation: false };
        let is_lost = !self.metadata.put_metadata(path, known) && was_known && has_changed;
        // A write may have finished since the check above, and this entry has replaced its own.
        if is_lost || mount.is_outdated(&path.key, checked) {
            self.metadata.invalidate_metadata(path);
        }
        self.sweeper.sweep_if_due();
    }

    /// Compares a file's new state `now` with its cached state `before`. If they differ,
    /// invalidates all cached data that conflicts with `now` and returns `true`.
    fn invalidate_if_changed(
        &self,
        path: &Path,
        before: Option<MetadataEntry>,
        now: &PathState,
    ) -> bool {
        let before = before.map(|known| known.state);
        let has_changed = match (&before, now) {
            (Some(PathState::Present(old)), PathState::Present(new)) => !is_same_content(old, new),
            (Some(PathState::Absent), PathState::Absent) => false,
            _ => true,
        };
        if has_changed {
            self.listings.invalidate_conflicting(path, now);
            if let Some(PathState::Present(old)) = before {
                self.served.record_change(path, self.clock.elapsed());
                self.replaced.drop_replaced(path, old);
            }
        }
        has_changed
    }

    /// Invalidates a version that the store no longer has, so that the next open queries the store.
    /// Its pages remain available to open handles until they are evicted.
    pub(crate) fn invalidate_version(&self, file: &FileVersion) {
        self.pages.classify(file.content_id(), ContentClass::NONE);
        let Some(known) = self.metadata.cached_metadata(&file.path) else { return };
        let PathState::Present(status) = &known.state else { return };
        if status.version != file.version {
            return;
        }
        self.replaced.notify(&file.path, status);
        self.record_stale_plan(&file.mount, &file.path, &known);
        self.metadata.invalidate_metadata(&file.path);
    }

    /// Drops the cached metadata of a file and the pages of its version `old`.
    pub(crate) fn drop_version(&self, path: &Path, old: FileStatus) {
        self.replaced.drop_replaced(path, old);
        self.metadata.invalidate_metadata(path);
    }
}
