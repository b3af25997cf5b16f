// SPDX-License-Identifier: Apache-2.0
//! Resolves the current version of a file.
//!
//! Fresh metadata is served from the metadata cache. Otherwise, concurrent callers share one
//! request to the backing store ([`super::store`]).

use std::sync::{Arc, atomic::Ordering};

use larder_core::{
    Clock, Error, ErrorKind, FileStatus, Freshness, MissingAttributes, Path, Result,
    table_layout::CommitFile::CatalogTarget,
};
use larder_meta::PathState;
use larder_pages::PageStore;
use larder_protocol::{member::WorkerId, wire::message::CacheOutcome};
use larder_ufs::priority::Priority;

use super::opened::{FileToOpen, OpenIntent, ResolvedFile, no_such_file};
use crate::{
    foundation::Foundation, invalidation::Invalidator, metadata::MetadataCache, miss::Fetcher,
    mount::Mount, peers::PeerRouter, replaced::PageInheritance, resources::Resources,
    rules::RuleEngine, single_flight::SingleFlight,
};

/// Maximum attempts to open a file. An open is retried if it joined another caller's request and
/// the result is outdated or lacks the attributes it needs.
const OPEN_ATTEMPTS_MAX: u32 = 3;

/// Resolves a path to its current version, according to the mount's freshness setting.
#[derive(Debug)]
pub(crate) struct Opener {
    /// The opens in flight.
    open_flights: SingleFlight<OpenKey, ResolvedFile>,
    pub(super) pages: Arc<PageStore>,
    pub(super) clock: Clock,
    pub(super) metadata: Arc<MetadataCache>,
    pub(super) router: Arc<PeerRouter>,
    pub(super) rules: Arc<RuleEngine>,
    pub(super) inheritance: Arc<PageInheritance>,
    pub(super) invalidator: Arc<Invalidator>,
    pub(super) fetcher: Arc<Fetcher>,
}

/// What two opens must have in common to share a request.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
struct OpenKey {
    path: Path,
    /// The peer that the open is delegated to, if any. It is part of the key to avoid a deadlock:
    /// an open received from a peer must never join an open that is itself waiting for a peer.
    owner: Option<WorkerId>,
    /// The mount's generation, so that no open joins one from before a purge.
    generation: u64,
}

impl Opener {
    pub(crate) fn new(
        resources: &Resources,
        foundation: &Foundation,
        fetcher: &Arc<Fetcher>,
    ) -> Arc<Self> {
        Arc::new(Self {
            open_flights: SingleFlight::new(),
            pages: Arc::clone(&resources.pages),
            clock: resources.clock.clone(),
            metadata: Arc::clone(&foundation.metadata),
            router: Arc::clone(&foundation.router),
            rules: Arc::clone(&foundation.rules),
            inheritance: Arc::clone(&foundation.inheritance),
            invalidator: Arc::clone(&foundation.invalidator),
            fetcher: Arc::clone(fetcher),
        })
    }

    /// Returns the current version of a file according to the mount's freshness setting.
    pub(crate) async fn open_file(
        self: &Arc<Self>,
        mount: &Arc<Mount>,
        path: &Path,
        intent: OpenIntent,
    ) -> Result<ResolvedFile> {
        if let Some(known) = self.open_from_cache(mount, path, intent) {
            return known;
        }
        // A peer's metadata may rest on a listing, which says nothing about the right to read.
        let from_store = intent.from_store || self.invalidator.is_access_in_doubt(mount, path);
        let needs_own_request = intent.from_store && intent.span.is_none();
        let intent = OpenIntent { from_store, ..intent };
        let owner = self.owner_for_open(mount, path, intent);
        let file = || FileToOpen { mount: Arc::clone(mount), path: path.clone(), intent, owner };
        // Opens for writing and opens that always revalidate never join an in-flight request: they
        // need one that starts after this call.
        let is_commit = self.rules.commit_file(mount, path).is_some_and(|it| it != CatalogTarget);
        let is_always_revalidated = mount.freshness_of(path.key.name()) == Freshness::Always;
        if is_always_revalidated || is_commit || needs_own_request {
            return Arc::clone(self).open_in_store(file(), Priority::new(intent.urgency)).await;
        }
        for attempt in 0..OPEN_ATTEMPTS_MAX {
            let this = Arc::clone(self);
            let file = file();
            let generation = mount.history.generation.load(Ordering::SeqCst);
            let key = OpenKey { path: path.clone(), owner, generation };
            let mut is_own = false;
            let work = |priority| {
                is_own = true;
                async move {
                    // Another open may have completed since this caller checked the cache. Its "not
                    // found" may be too old for the callers that join this one.
                    let intent = OpenIntent { needs_current_absence: true, ..intent };
                    match this.open_from_cache(&file.mount, &file.path, intent) {
                        Some(known) => known,
                        None => this.open_in_store(file, priority).await,
                    }
                }
            };
            let opened = self.open_flights.run(key, intent.urgency, work).await;
            // Only the first request that this open joins can be older than the open.
            if attempt == 0 && !is_own && !self.is_still_cached(mount, path, intent, &opened) {
                continue;
            }
            let opened = opened?;
            // Accept stale metadata even without attributes, since a retry is pointless while the
            // store is unavailable.
            let is_stale = opened.outcome == CacheOutcome::StaleIfError;
            if is_stale || intent.is_satisfied_by(&opened.status) {
                return Ok(opened);
            }
        }
        Err(Error::internal(format!("the store returned no attributes for {path}")))
    }

    /// Waits for a request for the file that is in flight, because its response may bring the data.
    pub(crate) async fn wait_for_open(self: &Arc<Self>, mount: &Arc<Mount>, path: &Path) {
        let generation = mount.history.generation.load(Ordering::SeqCst);
        let key = OpenKey { path: path.clone(), owner: None, generation };
        if self.open_flights.contains(&key) {
            let intent =
                OpenIntent { attributes: Some(MissingAttributes::All), ..OpenIntent::STAT };
            // After an error the read makes its own request.
            _ = self.open_file(mount, path, intent).await;
        }
    }

    /// Returns the result from the metadata cache, if the entry is fresh and satisfies the request.
    pub(crate) fn open_from_cache(
        &self,
        mount: &Mount,
        path: &Path,
        intent: OpenIntent,
    ) -> Option<Result<ResolvedFile>> {
        if intent.from_store {
            return None;
        }
        let known = self
            .metadata
            .cached_metadata(path)
            .filter(|known| self.rules.verdict(mount, path, known).is_fresh())?;
        match known.state {
            PathState::Absent => (!mount.bypasses_listing_cache(intent.needs_current_absence))
                .then(|| Err(no_such_file(path))),
            PathState::Present(status) => intent
                .is_satisfied_by(&status)
                .then(|| Ok(ResolvedFile::new(status, known.checked_at, CacheOutcome::Hit))),
        }
    }

    /// Returns whether the cache would give the answer `opened`, if that came from the store.
    fn is_still_cached(
        &self,
        mount: &Mount,
        path: &Path,
        intent: OpenIntent,
        opened: &Result<ResolvedFile>,
    ) -> bool {
        let needs_current_absence = intent.needs_current_absence;
        let intent = OpenIntent { needs_current_absence, ..OpenIntent::STAT };
        let cached = self.open_from_cache(mount, path, intent);
        match opened {
            Ok(opened) if opened.outcome == CacheOutcome::StaleIfError => true,
            Ok(opened) => {
                matches!(cached, Some(Ok(it)) if it.status.version == opened.status.version)
            }
            Err(error) => error.kind() != ErrorKind::NotFound || matches!(cached, Some(Err(_))),
        }
    }

    /// Returns the version pinned by a file handle, with the validation time of the path's cached
    /// metadata, if any.
    pub(crate) fn open_pinned(&self, path: &Path, status: &FileStatus) -> ResolvedFile {
        ResolvedFile::new(status.clone(), self.metadata.validated_at(path), CacheOutcome::Hit)
    }
}
