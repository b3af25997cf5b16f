// SPDX-License-Identifier: Apache-2.0
//! Tells without a request that a directory has no marker, and so no owners or mode of its own.
//!
//! A mount needs those for every directory on a path, and most directories of a dataset have none.
//! The absence is an attribute of the directory, so it is as fresh as the attributes of a file.

use std::time::Duration;

use larder_core::{Path, StoreKind};
use larder_meta::{MetaStore, PathState};
use larder_protocol::wire::{
    message::{ListRequest, ListStart},
    service::KnownMarker,
};

use super::stat::StatResolver;
use crate::{
    listing::Lister,
    listing_cache::CachedListing,
    mount::{Mount, Subject},
};

/// A page this young belongs to the lookup that found the directory, so it serves even where
/// nothing stays fresh.
const LOOKUP_DURATION: Duration = Duration::from_secs(1);

impl StatResolver {
    /// Returns what the cached metadata and listings tell of `marker`.
    pub(super) async fn known_marker(
        &self,
        marker: &Path,
        lister: &Lister,
        meta: &MetaStore,
    ) -> KnownMarker {
        let Ok(mount) = self.mounts.get(&marker.mount) else { return KnownMarker::Unknown };
        let key = marker.key.as_str();
        let now = self.clock.steady();
        if let Some(known) = self.metadata.cached_metadata(marker) {
            if known.state != PathState::Absent {
                return KnownMarker::Unknown;
            }
            let age = now.since(known.checked_at);
            match mount.verdict(Subject::File, key, known.trusted_at(), now).lifetime {
                Some(Duration::MAX) => return KnownMarker::Absent(Duration::ZERO),
                Some(_) => return KnownMarker::Absent(age),
                None if mount.outage.is_ongoing(now) && mount.allows_stale(key, age) => {
                    return KnownMarker::Absent(age);
                }
                None => {}
            }
        }
        let lists_markers =
            mount.record.kind == StoreKind::Objects && !mount.storage.has_unlisted_markers();
        if !lists_markers || !key.ends_with('/') {
            return KnownMarker::Unknown;
        }
        let Some(listed) = self.first_keys(&mount, marker, lister) else {
            // Without freshness, no listing is kept for the lookup that follows.
            let is_unvisited = !mount.bypasses_listing_cache(false)
                && meta.statuses(&marker.mount, key, None, 1).is_ok_and(|it| it.is_empty());
            return if is_unvisited { KnownMarker::Unvisited } else { KnownMarker::Unknown };
        };
        if listed.page.entries.first().is_some_and(|it| it.key == marker.key) {
            return KnownMarker::Unknown;
        }
        // The entry outlasts the page, and a restart.
        self.invalidator.hold_and_cache(&mount, marker, PathState::Absent, listed.sent).await;
        KnownMarker::Absent(now.since(listed.sent.millis()))
    }

    /// Returns a cached page that starts where the marker would be.
    fn first_keys(&self, mount: &Mount, marker: &Path, lister: &Lister) -> Option<CachedListing> {
        let page = ListRequest::for_directory(marker, ListStart::Beginning);
        let probe = ListRequest { delimiter: None, max: 1, ..page.clone() };
        let is_of_this_lookup = |it: &CachedListing| {
            it.is_current && self.clock.steady().since(it.sent.millis()) < LOOKUP_DURATION
        };
        [page, probe].into_iter().find_map(|request| {
            let fresh = lister.fresh_page(mount, request.clone());
            fresh.or_else(|| lister.expired_page(mount, request).filter(is_of_this_lookup))
        })
    }
}
