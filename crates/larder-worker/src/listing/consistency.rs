// SPDX-License-Identifier: Apache-2.0
//! Ensures that a query planner reads the same file versions that its listing showed.
//!
//! On a single node, [`ServedVersions`] is sufficient. In a cluster, the listing and the read may
//! reach different nodes. A node therefore announces a file version to its peers before it first
//! lists or serves that version. Each peer expires any other version. If a peer has
//! already listed the older version, it reports a conflict and the read is rejected.
//!
//! Only recently written files are announced, once per version, and only on mounts whose listings
//! are cached. A peer that times out is treated as having no conflict.

use std::{sync::Arc, time::Duration};

use futures::future::join_all;
use larder_core::{
    Clock, Error, FileStatus, Freshness, Key, Path, RangeSpec, Result, StoreKind,
    freshness::DEFAULT_MAX_AGE,
};
use larder_meta::PathState;
use larder_protocol::wire::{
    message::ListReply,
    peer::{Announcement, PeerOperation, PeerResponse},
};

use super::announced::AnnouncedVersions;
use crate::{
    foundation::Foundation,
    interest::Touched,
    invalidation::Invalidator,
    listing_cache::{CachedListing, ListingState, PLAN_LIFETIME, ServedVersions},
    metadata::MetadataCache,
    mount::{Mount, WorkerMounts},
    peers::PeerRouter,
    resources::Resources,
};

/// The pauses before a read is refused. The new version may have been written through Larder, by a
/// node whose notification is still on its way.
const REFUSAL_PAUSES_MS: [u64; 5] = [10, 40, 150, 300, 500];

/// Checks reads against the versions that listings on any node have shown to query planners.
#[derive(Debug)]
pub(crate) struct PlanGuard {
    announced: AnnouncedVersions,
    mounts: Arc<WorkerMounts>,
    clock: Clock,
    served: Arc<ServedVersions>,
    metadata: Arc<MetadataCache>,
    router: Arc<PeerRouter>,
    invalidator: Arc<Invalidator>,
}

impl PlanGuard {
    pub(crate) fn new(
        resources: &Resources,
        listing: &ListingState,
        foundation: &Foundation,
    ) -> Arc<Self> {
        let Resources { mounts, clock, .. } = resources.clone();
        let Foundation { metadata, router, invalidator, .. } = foundation.clone();
        let announced = AnnouncedVersions::default();
        let served = Arc::clone(&listing.served);
        Arc::new(Self { announced, mounts, clock, served, metadata, router, invalidator })
    }

    /// Records the file versions in a cached listing page that is about to be served to a query
    /// planner. Returns `false` if the page must be fetched from the store instead.
    pub(super) fn record_served(&self, mount: &Mount, listed: &CachedListing) -> bool {
        let name = &mount.record.name;
        let entries = &listed.page.entries;
        if self.served.is_invalidated(name, listed.sent) {
            return false;
        }
        let max_age = match mount.record.freshness {
            Freshness::MaxAge(limit) => limit,
            Freshness::Immutable | Freshness::Always => DEFAULT_MAX_AGE,
        };
        mount.record.kind == StoreKind::Snapshot
            || self.served.record(name, entries, max_age, self.clock.now())
    }

    /// Announces the file versions in `reply` to peers, so that they drop older versions before a
    /// query planner receives the listing.
    pub(super) async fn announce_listed(&self, mount: &Mount, reply: &ListReply) {
        let entries = reply.page.entries.iter();
        let files = entries.filter(|entry| self.needs_announcing(mount, &entry.key, &entry.status));
        let files: Vec<_> = files.map(|entry| (entry.key.clone(), entry.status.clone())).collect();
        if !files.is_empty() {
            self.announce(mount, Announcement { files, age: reply.age, is_listed: true }).await;
        }
    }

    /// Fails if a cached listing on any node has shown a query planner a different version of the
    /// file than the one being read.
    pub(crate) async fn check_against_listings(
        &self,
        path: &Path,
        status: &FileStatus,
        span: RangeSpec,
    ) -> Result<()> {
        let mount = self.mounts.get(&path.mount)?;
        let now = self.clock.now();
        if span == RangeSpec::All {
            self.served.remove_replaced(path);
        }
        let mut pauses = REFUSAL_PAUSES_MS.into_iter();
        while self.served.rejects(&path.mount, &path.key, status, now)
            || (self.needs_announcing(&mount, &path.key, status)
                && Box::pin(self.announce_read(&mount, path, status)).await)
        {
            if self.is_older_than_listed(path, status) {
                break;
            }
            let Some(pause) = pauses.next() else {
                self.served.remove_replaced(path);
                return Err(Error::stale(format!(
                    "{path} was overwritten in the store, but cached metadata showed its previous \
                     version; list it again before reading it"
                )));
            };
            Box::pin(self.clock.sleep(Duration::from_millis(pause))).await;
        }
        Ok(())
    }

    /// Returns whether the listed version is newer than `status`, which a read has got. Such a read
    /// began before the listing, so its query plan can't come from that listing.
    fn is_older_than_listed(&self, path: &Path, status: &FileStatus) -> bool {
        let known = self.metadata.cached_metadata(path).filter(|it| !it.is_expired());
        let Some(PathState::Present(newest)) = known.map(|it| it.state) else { return false };
        let differs = |it| self.served.differs(&path.mount, &path.key, it);
        differs(status) && !differs(&newest)
    }

    async fn announce_read(&self, mount: &Mount, path: &Path, status: &FileStatus) -> bool {
        let age = self.clock.steady().since(self.metadata.validated_at(path));
        let files = vec![(path.key.clone(), FileStatus { attributes: None, ..status.clone() })];
        self.announce(mount, Announcement { files, age, is_listed: false }).await
    }

    /// Applies a peer's announcement and reports whether it conflicts with a listing served here.
    pub(crate) fn receive_announcement(
        &self,
        mount: &Mount,
        announced: Announcement,
    ) -> PeerResponse {
        let Announcement { files, is_listed, .. } = announced;
        let name = &mount.record.name;
        let now = self.clock.now();
        let mut has_conflict = false;
        for (key, status) in files {
            let path = Path::new(name.clone(), key);
            self.invalidator.expire_other_versions(mount, &path, status.clone());
            if !is_listed {
                self.served.remove_replaced(&path);
                has_conflict |= self.served.rejects(name, &path.key, &status, now);
                continue;
            }
            self.record_announced(mount, &path.key, &status);
            if self.served.differs(name, &path.key, &status) {
                self.served.remove(name, [&path.key]);
            }
        }
        if has_conflict { PeerResponse::Conflict } else { PeerResponse::Ack }
    }

    /// Returns whether a peer may still be using an older version of this file.
    fn needs_announcing(&self, mount: &Mount, key: &Key, status: &FileStatus) -> bool {
        let Freshness::MaxAge(max_age) = mount.record.freshness else { return false };
        mount.record.is_freshness_chosen
            && self.router.peers(mount).is_some()
            && status.version.is_known()
            && self.clock.now().since(status.modified) <= max_age.saturating_add(PLAN_LIFETIME)
            && self.announced.0.get(&mount.file_id(key))
                != Some(mount.content_id(key, &status.version))
    }

    /// Sends an announcement to the interested peers. Returns whether any reports a conflict.
    async fn announce(&self, mount: &Mount, announcement: Announcement) -> bool {
        let Some(peers) = self.router.peers(mount) else { return false };
        let interests = &self.invalidator.interests;
        let touched = || Touched::by_question(mount, announcement.files.iter().map(|(key, _)| key));
        let nodes =
            interests.select(&interests.audience(mount, &[], touched).await, peers.reachable());
        let ask =
            |node| self.router.tell(mount, node, PeerOperation::Announce(announcement.clone()));
        // An error counts as no conflict, so that a lost peer fails no read.
        let responses = join_all(nodes.into_iter().map(ask)).await;
        let has_conflict = responses.iter().any(|it| matches!(it, Ok(PeerResponse::Conflict)));
        if !has_conflict {
            for (key, status) in &announcement.files {
                self.record_announced(mount, key, status);
            }
        }
        has_conflict
    }

    fn record_announced(&self, mount: &Mount, key: &Key, status: &FileStatus) {
        self.announced.0.insert(mount.file_id(key), mount.content_id(key, &status.version));
    }
}
