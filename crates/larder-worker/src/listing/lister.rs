// SPDX-License-Identifier: Apache-2.0
//! Serves listings: one store request per page, cached as long as the mount's freshness allows.
//!
//! The length, version and modification time of each listed key are cached as file metadata, so
//! walking a directory costs one request per thousand files.

use std::{
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use larder_core::{
    Cause, Clock, Error, ErrorKind, Key, Path, Result, Timestamp,
    table_layout::{CommitFile, log_of, may_show_commits},
};
use larder_protocol::wire::message::{ListPage, ListReply, ListRequest, ListStart};
use larder_ufs::{
    priority::{Priority, Urgency},
    skipped::SkipReason,
    under_storage as ufs,
};

use super::consistency::PlanGuard;
use crate::{
    foundation::Foundation,
    interest::Need,
    invalidation::Invalidator,
    listing_cache::{CachedListing, ListKey, ListingCache, ListingState, PageEnds, ServedVersions},
    mount::{LOG_LISTING_AGE_MAX, Mount, Subject, WorkerMounts},
    open::check_length,
    peers::PeerRouter,
    replaced::{PageInheritance, VERIFY_BYTES_MAX},
    resources::Resources,
    rules::RuleEngine,
    single_flight::SingleFlight,
};

/// How recent a listing page must be.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ListingRecency {
    /// The page must not have expired under the mount's freshness setting.
    Fresh,
    /// The page must come from a store request that started at or after this time.
    Since(Timestamp),
    /// The page must be fresh, and no older than this. It may come from its owner's cache.
    Within(Duration),
}

/// What a caller needs of a listing page, beyond what its request says.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum ListingNeed {
    /// What the mount's freshness allows.
    Fresh,
    /// The store's current state, unless the store is unavailable.
    Current,
    /// A page from a request at or after this time, except under `stale_if_error`.
    Since(Timestamp),
}

/// The node whose client gets a listing page. That node shares a rise of the watermark. If the
/// owner did, the rise would reach the requester before the page, and outdate it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Requester {
    ThisNode,
    Peer,
}

/// Serves listing pages from the cache, the owner of the prefix or the store.
#[derive(Debug)]
pub(crate) struct Lister {
    list_flights: SingleFlight<ListKey, CachedListing>,
    mounts: Arc<WorkerMounts>,
    pub(super) clock: Clock,
    pub(super) listings: Arc<ListingCache>,
    pub(crate) page_ends: PageEnds,
    served: Arc<ServedVersions>,
    /// Older pages of peers are not used, because changes before that time are not remembered.
    pub(super) started: Timestamp,
    pub(super) router: Arc<PeerRouter>,
    inheritance: Arc<PageInheritance>,
    pub(super) invalidator: Arc<Invalidator>,
    plans: Arc<PlanGuard>,
    rules: Arc<RuleEngine>,
}

impl Lister {
    pub(crate) fn new(
        resources: &Resources,
        listing: &ListingState,
        foundation: &Foundation,
        plans: &Arc<PlanGuard>,
    ) -> Arc<Self> {
        Arc::new(Self {
            list_flights: SingleFlight::new(),
            mounts: Arc::clone(&resources.mounts),
            clock: resources.clock.clone(),
            listings: Arc::clone(&listing.listings),
            page_ends: PageEnds::default(),
            served: Arc::clone(&listing.served),
            started: resources.clock.timestamp(),
            router: Arc::clone(&foundation.router),
            inheritance: Arc::clone(&foundation.inheritance),
            invalidator: Arc::clone(&foundation.invalidator),
            plans: Arc::clone(plans),
            rules: Arc::clone(&foundation.rules),
        })
    }

    /// Returns one listing page. Versions shown to a query planner are recorded, so that its reads
    /// can be checked against them.
    pub(crate) async fn handle_list(self: &Arc<Self>, request: ListRequest) -> Result<ListReply> {
        let mount = self.mounts.get(&request.mount)?;
        let is_empty = |page: &ListPage| page.first().is_none();
        let need = self.need_of_listing(&mount, &request);
        if !request.current {
            let listed = self.checked_listing(&mount, request, need, is_empty).await?;
            return Ok(self.list_reply(&listed));
        }
        let started = self.clock.timestamp();
        let mut listed = self.checked_listing(&mount, request.clone(), need, is_empty).await?;
        if listed.sent < started && !self.record_served(&mount, &request, &listed) {
            let request = ListRequest { now: true, ..request };
            listed = Box::pin(self.get_or_fetch_listing(&mount, request, need)).await?;
        }
        if listed.sent >= started {
            let keys = listed.page.entries.iter().map(|entry| &entry.key);
            self.served.remove(&mount.record.name, keys);
        }
        let reply = self.list_reply(&listed);
        self.plans.announce_listed(&mount, &reply).await;
        Ok(reply)
    }

    /// Records the versions that a cached page shows to a query engine. Returns `false` if the
    /// page must be fetched again instead.
    fn record_served(&self, mount: &Mount, request: &ListRequest, listed: &CachedListing) -> bool {
        // A change that comes between the lookup and the record would not lift the record.
        let _learning = mount.history.lock();
        let request = ListRequest { current: false, now: false, ..request.clone() };
        let cached = self.listings.get(&list_key(mount, request));
        cached.is_some_and(|it| Arc::ptr_eq(&it.page, &listed.page))
            && self.plans.record_served(mount, listed)
    }

    /// Returns one listing page in which to look up `key`.
    pub(crate) async fn handle_lookup(
        self: &Arc<Self>,
        request: ListRequest,
        key: &str,
    ) -> Result<ListReply> {
        let mount = self.mounts.get(&request.mount)?;
        let lacks_key = |page: &ListPage| lacks(page, key);
        let need = self.need_of_lookup(&mount, &request, key);
        let began = self.clock.timestamp();
        let listed = self.checked_listing(&mount, request, need, lacks_key).await?;
        if listed.sent >= began {
            mount.counters.listing_waits.inc();
        }
        let mut reply = self.list_reply(&listed);
        // The file may be new, and so have escaped `drop_false_prefixes`.
        let prefix = reply.page.prefixes.iter().position(|it| it.strip_suffix('/') == Some(key));
        if let Some(at) = prefix
            && let path = Path::new(mount.record.name.clone(), Key::new(key)?)
            && self.invalidator.was_file(&path)
            && let Ok(below) = Box::pin(self.handle_list(ListRequest::probe_directory(&path))).await
            && below.page.entries.is_empty()
        {
            Arc::make_mut(&mut reply.page).prefixes.remove(at);
        }
        Ok(reply)
    }

    /// A listing that shows the commits of a table must be current.
    fn need_of_listing(&self, mount: &Mount, request: &ListRequest) -> ListingNeed {
        let has_commit = |page: &ListPage| {
            page.entries.iter().any(|entry| CommitFile::of(entry.key.as_str()).is_some())
        };
        let shows_commits = log_of(&request.prefix).is_some()
            || (may_show_commits(&request.prefix) && {
                let cached = ListRequest { current: false, now: false, ..request.clone() };
                self.fresh_page(mount, cached).is_some_and(|it| has_commit(&it.page))
            });
        let is_table = |key| self.rules.may_be_table(mount, &Path::new(request.mount.clone(), key));
        match shows_commits && Key::new(&request.prefix).is_ok_and(is_table) {
            true => ListingNeed::Current,
            false => ListingNeed::Fresh,
        }
    }

    /// A cached page can't show that a table has no newer commit.
    fn need_of_lookup(&self, mount: &Mount, request: &ListRequest, key: &str) -> ListingNeed {
        let path = CommitFile::of(key).and_then(|_| Key::new(key).ok());
        let path = path.map(|key| Path::new(request.mount.clone(), key));
        let Some(file) = path.and_then(|it| self.rules.commit_file(mount, &it)) else {
            return ListingNeed::Fresh;
        };
        let listed = self.fresh_page(mount, request.clone()).filter(|it| !lacks(&it.page, key));
        let age = listed.map(|it| self.age(&it));
        match (file, age) {
            (CommitFile::CatalogTarget, Some(_)) => ListingNeed::Fresh,
            (CommitFile::LogEntry, Some(age)) if age <= LOG_LISTING_AGE_MAX => ListingNeed::Fresh,
            _ => ListingNeed::Current,
        }
    }

    /// Returns whether [`Self::handle_lookup`] would be served from the cache.
    pub(crate) fn has_page(&self, mount: &Mount, request: ListRequest, key: &str) -> bool {
        self.fresh_page(mount, request).is_some_and(|listed| {
            listed.complete_at >= mount.history.watermark.get() || !lacks(&listed.page, key)
        })
    }

    /// Returns a listing page. One that `shows_absence` is no older than the mount's watermark,
    /// unless it is an expired page that bridges an outage.
    async fn checked_listing(
        self: &Arc<Self>,
        mount: &Arc<Mount>,
        request: ListRequest,
        need: ListingNeed,
        shows_absence: impl Fn(&ListPage) -> bool,
    ) -> Result<CachedListing> {
        let watermark = mount.history.watermark.get();
        let listed = self.get_or_fetch_listing(mount, request.clone(), need).await?;
        if listed.complete_at >= watermark
            || !shows_absence(&listed.page)
            || !self.is_fresh(mount, &request, &listed)
        {
            return Ok(listed);
        }
        Box::pin(self.get_or_fetch_listing(mount, request, ListingNeed::Since(watermark))).await
    }

    /// Returns a listing page from the cache or the store. If the caller needs the store's current
    /// state, a request already in flight is too old to join. All such callers wait for the next
    /// request and share it.
    async fn get_or_fetch_listing(
        self: &Arc<Self>,
        mount: &Arc<Mount>,
        request: ListRequest,
        need: ListingNeed,
    ) -> Result<CachedListing> {
        let now = request.now;
        let is_current = now || mount.bypasses_listing_cache(request.current);
        let recency = match need {
            ListingNeed::Fresh if !is_current => ListingRecency::Fresh,
            ListingNeed::Since(time) if !is_current => ListingRecency::Since(time),
            _ => ListingRecency::Since(self.clock.timestamp()),
        };
        let request = ListRequest { current: false, now: false, ..request };
        let key = list_key(mount, request);
        let cached = self.listings.get(&key);
        if let Some(listed) = &cached
            && self.is_recent_enough(mount, &key.request, listed, recency)
        {
            return Ok(listed.clone());
        }
        let cause = Cause::current()
            .or(cached.as_ref().filter(|_| !is_current).map(|_| Cause::Revalidation));
        let fallback = cached.filter(|listed| match need {
            ListingNeed::Since(_) => mount.allows_stale(&key.request.prefix, self.age(listed)),
            ListingNeed::Fresh | ListingNeed::Current => {
                !now && self.may_serve_stale_listing(mount, &key.request.prefix, listed)
            }
        });
        let fetch = self.fetch_listing_shared(mount, &key, recency, Requester::ThisNode);
        let timeout = fallback.as_ref().map(|listed| {
            mount.fallback_timeout(&key.request.prefix, self.age(listed), self.clock.steady())
        });
        let result = tokio::select! {
            biased;
            result = Cause::scope_if(cause, fetch) => result,
            () = self.clock.sleep(timeout.unwrap_or_default()), if timeout.is_some() => {
                Err(Error::unavailable("the store did not respond in time"))
            }
        };
        mount.outage.record(&result, self.clock.steady());
        // Don't cache the continuation pages of a job's recursive listing: they are never requested
        // again, so each run of the job would add new ones.
        if now && key.request.delimiter.is_none() && key.request.start != ListStart::Beginning {
            self.listings.remove(&key);
        }
        match (result, fallback) {
            (Ok(listed), _) => Ok(listed),
            (Err(error), Some(_))
                if matches!(error.kind(), ErrorKind::Unavailable | ErrorKind::Exhausted) =>
            {
                // Fall back to the stale page. Look it up again, since it may have been invalidated
                // while waiting for the store.
                self.listings.get(&key).ok_or(error)
            }
            (Err(error), _) => Err(error),
        }
    }

    /// Returns the result of a sufficiently recent list request, joining one in flight if possible.
    pub(super) async fn fetch_listing_shared(
        self: &Arc<Self>,
        mount: &Arc<Mount>,
        key: &ListKey,
        recency: ListingRecency,
        requester: Requester,
    ) -> Result<CachedListing> {
        let began = self.clock.timestamp();
        loop {
            let mut is_own = false;
            let work = |priority| {
                is_own = true;
                let this = Arc::clone(self);
                let mount = Arc::clone(mount);
                this.fetch_listing(mount, key.clone(), recency, requester, priority)
            };
            // Listings for jobs also run at foreground priority: one request covers a thousand
            // files.
            let urgency = Urgency::Foreground;
            let listed = self.list_flights.run(key.clone(), urgency, work).await?;
            if is_own || listed.sent > began {
                return Ok(listed);
            }
            // The request is older than this call, so its answer counts only if it is still cached.
            let cached = self.listings.get(key);
            if let Some(listed) =
                cached.filter(|it| self.is_recent_enough(mount, &key.request, it, recency))
            {
                return Ok(listed);
            }
        }
    }

    fn is_recent_enough(
        &self,
        mount: &Mount,
        request: &ListRequest,
        listed: &CachedListing,
        recency: ListingRecency,
    ) -> bool {
        self.is_fresh(mount, request, listed)
            && match recency {
                ListingRecency::Fresh => true,
                ListingRecency::Since(time) => listed.sent >= time,
                ListingRecency::Within(age) => self.age(listed) <= age,
            }
    }

    /// Returns the cached page for a request, unless it has expired.
    pub(crate) fn fresh_page(&self, mount: &Mount, request: ListRequest) -> Option<CachedListing> {
        let key = list_key(mount, request);
        self.listings.get(&key).filter(|listed| self.is_fresh(mount, &key.request, listed))
    }

    /// Returns a cached page that is no longer fresh.
    pub(crate) fn expired_page(
        &self,
        mount: &Mount,
        request: ListRequest,
    ) -> Option<CachedListing> {
        let key = list_key(mount, request);
        self.listings.get(&key).filter(|listed| !self.is_fresh(mount, &key.request, listed))
    }

    fn age(&self, listed: &CachedListing) -> Duration {
        self.clock.steady().since(listed.sent.millis())
    }

    pub(super) fn list_reply(&self, listed: &CachedListing) -> ListReply {
        ListReply { page: Arc::clone(&listed.page), age: self.age(listed) }
    }

    /// Returns whether a cached page may be served while the store is unavailable.
    fn may_serve_stale_listing(&self, mount: &Mount, prefix: &str, listed: &CachedListing) -> bool {
        // A page lasts as long as its files do: on an immutable mount, until a change is reported.
        let checked = listed.is_current.then(|| listed.sent.millis());
        mount.verdict(Subject::File, prefix, checked, self.clock.steady()).is_fresh()
            || mount.allows_stale(prefix, self.age(listed))
    }

    pub(super) fn is_fresh(
        &self,
        mount: &Mount,
        request: &ListRequest,
        listed: &CachedListing,
    ) -> bool {
        let checked = listed.is_current.then(|| listed.sent.millis());
        mount.listing_verdict(request, &listed.page, checked, self.clock.steady()).is_fresh()
    }

    async fn fetch_listing(
        self: Arc<Self>,
        mount: Arc<Mount>,
        key: ListKey,
        recency: ListingRecency,
        requester: Requester,
        priority: Priority,
    ) -> Result<CachedListing> {
        // Another caller may have filled the cache since this caller checked it.
        if let Some(listed) = self.listings.get(&key)
            && self.is_recent_enough(&mount, &key.request, &listed, recency)
        {
            return Ok(listed);
        }
        let started = self.clock.timestamp();
        // A page of the owner may be older than a change of which only the registrar knows.
        for recency in [recency, ListingRecency::Since(started)] {
            let relayed = self.fetch_listing_from_owner(&mount, &key.request, recency).await;
            let Some(listed) = relayed else { break };
            let listed = self.cache_listing(&mount, &key, listed, started, requester).await;
            if listed.is_current || listed.sent >= started {
                return Ok(listed);
            }
        }
        let listed = self.fetch_listing_from_store(&mount, &key.request, &priority).await?;
        Ok(self.cache_listing(&mount, &key, listed, started, requester).await)
    }

    /// Caches a page that this node asked for at the time `started`.
    async fn cache_listing(
        &self,
        mount: &Arc<Mount>,
        key: &ListKey,
        mut listed: CachedListing,
        started: Timestamp,
        requester: Requester,
    ) -> CachedListing {
        listed.has_unlisted_markers = mount.storage.has_unlisted_markers();
        self.drop_false_prefixes(mount, &mut listed.page, started).await;
        self.invalidator.interests.hold(&Need::page(mount, &key.request, &listed.page)).await;
        let request = &key.request;
        let before = self.listings.get(key);
        let age = started.since(listed.sent);
        let rise = self.invalidator.observe_page(mount, request, before.as_ref(), &mut listed, age);
        if let Some(rise) = rise.filter(|_| requester == Requester::ThisNode) {
            self.invalidator.share_watermark(mount, rise).await;
        }
        let mut bytes_left = VERIFY_BYTES_MAX;
        for entry in listed.page.entries.iter().filter(|it| it.status.version.is_known()) {
            let path = Path::new(mount.record.name.clone(), entry.key.clone());
            self.inheritance.inherit(mount, &path, &entry.status, &mut bytes_left).await;
        }
        self.page_ends.record(request, &listed.coverage);
        listed.is_current = self.invalidator.cache_page(mount, key.clone(), &listed);
        if listed.is_current {
            self.rules.record_listing(mount, &request.prefix, listed.sent);
        }
        listed
    }

    pub(super) async fn fetch_listing_from_store(
        &self,
        mount: &Mount,
        request: &ListRequest,
        priority: &Priority,
    ) -> Result<CachedListing> {
        let sent = self.clock.timestamp();
        let store_request = ufs::ListRequest {
            prefix: request.prefix.clone(),
            delimiter: request.delimiter.clone(),
            start: request.start.clone(),
            max: request.max.clamp(1, 1_000),
        };
        let storage = mount.storage.with_priority(priority);
        let listed = larder_ufs::list_visible(&*storage, store_request).await;
        let mut page = mount.record_result(listed.map_err(ufs::missing_as_outage))?;
        // One unsupported file must not fail the whole listing. Jobs fail for skipped names.
        page.entries.retain(|entry| {
            let path = Path::new(mount.record.name.clone(), entry.key.clone());
            let is_supported = check_length(&path, &entry.status).is_ok();
            if !is_supported {
                mount.storage.skipped().record(SkipReason::TooLarge, entry.key.as_str());
            }
            is_supported
        });
        Ok(self.listings.listing(request, Arc::new(page), sent))
    }
}

/// Returns the cache key of `request` in the current generation of `mount`.
pub(super) fn list_key(mount: &Mount, request: ListRequest) -> ListKey {
    ListKey { generation: mount.history.generation.load(Ordering::SeqCst), request }
}

/// Returns whether `page` shows that there is neither a file nor a directory named `key`.
fn lacks(page: &ListPage, key: &str) -> bool {
    page.entries.binary_search_by(|entry| entry.key.as_str().cmp(key)).is_err()
        && page.is_leaf(key) == Some(true)
}
