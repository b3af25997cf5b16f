// SPDX-License-Identifier: Apache-2.0
//! Implements name lookups and directory listings on top of the store's flat key listings.

use std::{sync::Arc, time::Duration};

use futures::{StreamExt, TryStreamExt, stream};
use larder_core::{
    Clock, Error, ErrorKind, Freshness, Key, Path, Result, TaskKind, prefetch::StatPredictor,
    request,
};
use larder_protocol::wire::{
    message::{
        CacheOutcome, LeafRequest, ListPage, ListReply, ListRequest, ListStart, OnExpired,
        StatRequest,
    },
    service::MetadataService,
};

use super::{
    lookup::OnOpaque,
    mount_entries::Position,
    node::{DirectoryEntry, DirectoryPage, LookupResult, Node, child},
    slow_listings::SlowListings,
    strategy::{LookupHistory, LookupStrategy},
};
use crate::{
    Caller, UploadScope, access::Action, auth::Authorizer, mount_table::MountTable,
    names::is_valid_name, prefetch::SiblingPrefetcher, resources::Resources,
    worker_link::WorkerLink,
};

/// Maximum concurrent metadata requests for files that were listed without a version.
const CONCURRENT_STATS: usize = 16;

/// Presents the keys of a mount as files and directories.
#[derive(Debug)]
pub(crate) struct DirectoryTree {
    pub(super) lookup_history: LookupHistory,
    pub(crate) opens: Arc<StatPredictor>,
    pub(super) slow_listings: SlowListings,
    pub(super) worker: Arc<WorkerLink<dyn MetadataService>>,
    mounts: Arc<MountTable>,
    siblings: Arc<SiblingPrefetcher>,
    pub(super) clock: Clock,
    authorizer: Arc<Authorizer>,
}

impl DirectoryTree {
    pub(crate) fn new(
        resources: &Resources,
        authorizer: &Arc<Authorizer>,
        siblings: &Arc<SiblingPrefetcher>,
    ) -> Arc<Self> {
        Arc::new(Self {
            lookup_history: LookupHistory::default(),
            opens: Arc::clone(&resources.metrics.prefetch.stats),
            slow_listings: SlowListings::default(),
            worker: WorkerLink::new(&resources.worker.metadata, &resources.clock),
            mounts: Arc::clone(&resources.mounts),
            siblings: Arc::clone(siblings),
            clock: resources.clock.clone(),
            authorizer: Arc::clone(authorizer),
        })
    }

    /// Looks up `name` in `directory`, whose key is empty or ends with a slash.
    pub(crate) async fn lookup(
        &self,
        caller: &Caller,
        directory: &Path,
        name: &str,
    ) -> Result<Node> {
        Ok(self.resolve(caller, directory, name, OnOpaque::Fail).await?.node)
    }

    /// Like [`Self::lookup`], for one step of a path walk. Also returns the metadata's age, and
    /// passes through names about which the store's policy reveals nothing.
    pub(crate) async fn find(
        &self,
        caller: &Caller,
        directory: &Path,
        name: &str,
    ) -> Result<LookupResult> {
        self.resolve(caller, directory, name, OnOpaque::AssumeDirectory).await
    }

    async fn resolve(
        &self,
        caller: &Caller,
        directory: &Path,
        name: &str,
        on_opaque: OnOpaque,
    ) -> Result<LookupResult> {
        let mut access = self.authorizer.admit(caller, Action::Stat, directory)?;
        request::note_path(directory.mount.as_str(), &[directory.key.as_str(), name]);
        self.mounts.recall(caller, level_of(directory)).await?;
        access.record_result(self.find_name(directory, name, on_opaque).await)
    }

    async fn find_name(
        &self,
        directory: &Path,
        name: &str,
        on_opaque: OnOpaque,
    ) -> Result<LookupResult> {
        if !is_valid_name(name) {
            return Err(not_found(directory, name));
        }
        let wanted = format!("{}{name}", directory.key);
        let freshness = self.mounts.with_mount(&directory.mount, |mount| mount.freshness)?;
        if freshness == Freshness::Always {
            return Box::pin(self.find_revalidated(directory, name, &wanted, on_opaque)).await;
        }
        let is_listed = self.siblings.has_seen(directory, &wanted);
        let strategy = self.lookup_history.choose_strategy(directory, &wanted, is_listed);
        if let Some(found) = self.leaf(directory, &wanted, strategy).await? {
            if strategy == LookupStrategy::Listing {
                self.list_in_background(directory, &wanted);
            }
            return Ok(found);
        }
        if let Some(found) = self.known_directory(directory, &wanted).await {
            return Ok(found);
        }
        self.find_hedged(directory, name, freshness, on_opaque).await
    }

    /// Looks up a directory by the cached files below it, if its parent would have to be listed.
    async fn known_directory(&self, parent: &Path, wanted: &str) -> Option<LookupResult> {
        if self.worker.has_page(ListRequest::for_directory(parent, ListStart::Beginning), wanted) {
            return None;
        }
        let name = Path::new(parent.mount.clone(), Key::new(wanted).ok()?);
        Some(LookupResult { node: Node::Directory, age: self.worker.known_directory(&name).await? })
    }

    /// Looks up a name in a mount that always revalidates. If the name was seen before, as a file
    /// or as a directory with recorded lookups, it is queried individually to avoid listing a
    /// thousand siblings.
    async fn find_revalidated(
        &self,
        directory: &Path,
        name: &str,
        wanted: &str,
        on_opaque: OnOpaque,
    ) -> Result<LookupResult> {
        if let Some(found) = self.leaf(directory, wanted, LookupStrategy::Single).await? {
            return Ok(found);
        }
        self.lookup_history.choose_strategy(directory, wanted, true);
        if self.lookup_history.contains(&child(directory, name, &Node::Directory)?) {
            let path = Path::new(directory.mount.clone(), Key::new(wanted)?);
            let reply = self.optional_page(ListRequest::probe_directory(&path)).await;
            if let Some(reply) = reply.filter(|reply| !reply.page.entries.is_empty()) {
                return Ok(LookupResult { node: Node::Directory, age: reply.age });
            }
        }
        self.find_hedged(directory, name, Freshness::Always, on_opaque).await
    }

    /// Looks up a name in the directory's listing. Returns `None` if the name sorts after the first
    /// page and no recently listed page covers it.
    pub(super) async fn find_listed(
        &self,
        directory: &Path,
        name: &str,
        freshness: Freshness,
    ) -> Result<Option<LookupResult>> {
        let wanted = format!("{}{name}", directory.key);
        let found = |reply: &ListReply| {
            if let Some(node) = find(&reply.page, &wanted) {
                return Ok(Some(LookupResult { node, age: reply.age }));
            }
            // If the store is unreachable, the listing may be an old cached one. Do not return
            // `NotFound` based on it, since the name may have been created since.
            let is_stale_fallback =
                freshness == Freshness::Immutable && !freshness.allows_negative(reply.age);
            if reply.page.reaches(&format!("{wanted}/")) && !is_stale_fallback {
                return Err(not_found(directory, name));
            }
            Ok(None)
        };
        let first = self.lookup_listing(directory, ListStart::Beginning, &wanted).await?;
        if let Some(found) = found(&first)? {
            return Ok(Some(found));
        }
        let Some(start) = self.siblings.page_of(directory, &wanted) else { return Ok(None) };
        match self.lookup_listing(directory, start, &wanted).await {
            Ok(reply) => found(&reply),
            Err(_) => Ok(None),
        }
    }

    /// Looks up a name known to be a file and not a directory, without listing its parent.
    pub(super) async fn leaf(
        &self,
        directory: &Path,
        wanted: &str,
        strategy: LookupStrategy,
    ) -> Result<Option<LookupResult>> {
        let Ok(key) = Key::new(wanted) else { return Ok(None) };
        let path = Path::new(directory.mount.clone(), key);
        let expired = match strategy {
            LookupStrategy::Listing => OnExpired::Skip,
            LookupStrategy::Single if self.opens.expects_open(&path) => OnExpired::Fetch,
            LookupStrategy::Single => OnExpired::Revalidate,
        };
        let request = LeafRequest { path, expired };
        let reply = self.worker.with_timeout(self.worker.stat_leaf(request)).await?;
        if reply.as_ref().is_some_and(|reply| reply.outcome != CacheOutcome::Hit) {
            self.opens.record_miss(&Path::new(directory.mount.clone(), Key::new(wanted)?));
        }
        Ok(reply.map(|reply| LookupResult { node: Node::File(reply.status), age: reply.age }))
    }

    /// Fetches, in the background, the listing page that contains `wanted`, so that its siblings
    /// can be prefetched. Errors are ignored.
    fn list_in_background(&self, directory: &Path, wanted: &str) {
        let start = self.siblings.page_of(directory, wanted).unwrap_or(ListStart::Beginning);
        let request = ListRequest::for_directory(directory, start.clone());
        let worker = Arc::clone(&self.worker);
        let siblings = Arc::clone(&self.siblings);
        let directory = directory.clone();
        TaskKind::Prefetch.spawn(async move {
            if let Ok(reply) = worker.fetch_page(request).await {
                siblings.record_page(&directory, &start, &reply.page);
            }
        });
    }

    /// Returns one page of a directory's entries. `token` is the previous page's continuation
    /// token.
    pub(crate) async fn entries(
        &self,
        caller: &Caller,
        directory: &Path,
        token: Option<String>,
    ) -> Result<DirectoryPage> {
        let (position, token) = Position::split(token);
        let points = self.mounts.nested_points();
        if let Some(points) = &points
            && !points.contains(&directory.mount)
            && !points.inside(directory).is_empty()
        {
            return Ok(position.merge(points, directory, DirectoryPage::default()));
        }
        let mut access = self.authorizer.admit(caller, Action::List, directory)?;
        self.mounts.recall(caller, level_of(directory)).await?;
        let page = access.record_result(self.fetch_entries(directory, token).await)?;
        Ok(match points.filter(|it| it.hides_some(&directory.mount)) {
            Some(points) => position.merge(&points, directory, page),
            None => page,
        })
    }

    async fn fetch_entries(
        &self,
        directory: &Path,
        token: Option<String>,
    ) -> Result<DirectoryPage> {
        let start = token.map_or(ListStart::Beginning, ListStart::Token);
        self.worker.record_listing(&ListRequest::for_directory(directory, start.clone()));
        let reply = self.directory_listing(directory, start).await?;
        let shadowed = self.shadowed_later(directory, &reply.page).await?;
        let mut page = to_page(&reply.page, directory.key.as_str(), &shadowed);
        page.age = reply.age;
        Ok(page)
    }

    /// Returns the file keys in `page` that are shadowed by a directory of the same name on a later
    /// listing page. Fetching the next page, which the caller will need anyway, settles this for
    /// almost all keys. A key is queried individually only if its directory would sort after the
    /// next page too.
    async fn shadowed_later(&self, directory: &Path, page: &ListPage) -> Result<Vec<String>> {
        let (Some(token), undecided) = (&page.next, undecided(page)) else { return Ok(Vec::new()) };
        if undecided.is_empty() {
            return Ok(Vec::new());
        }
        let next = self.directory_listing(directory, ListStart::Token(token.clone())).await?.page;
        let mut shadowed = Vec::new();
        for key in undecided {
            let as_directory = format!("{key}/");
            let found = next.prefixes.binary_search(&as_directory).is_ok();
            if found || (!next.reaches(&as_directory) && self.has_children(directory, key).await?) {
                shadowed.push(key.to_owned());
            }
        }
        Ok(shadowed)
    }

    /// Returns whether any key starts with `key` and a slash.
    async fn has_children(&self, directory: &Path, key: &str) -> Result<bool> {
        let path = Path::new(directory.mount.clone(), Key::new(key)?);
        let reply = self.worker.fetch_page(ListRequest::probe_directory(&path)).await?;
        Ok(!reply.page.entries.is_empty())
    }

    async fn directory_listing(&self, directory: &Path, start: ListStart) -> Result<ListReply> {
        let request = ListRequest::for_directory(directory, start.clone());
        self.record_listing(directory, &start, self.worker.fetch_page(request).await?).await
    }

    /// Returns a listing page that can be trusted if it lacks `wanted`.
    async fn lookup_listing(
        &self,
        directory: &Path,
        start: ListStart,
        wanted: &str,
    ) -> Result<ListReply> {
        let request = ListRequest::for_directory(directory, start.clone());
        let reply = self.worker.with_timeout(self.worker.list(request, Some(wanted))).await?;
        self.record_listing(directory, &start, reply).await
    }

    /// Completes a page with the versions that it lacks, and records it for lookups and prefetch.
    async fn record_listing(
        &self,
        directory: &Path,
        start: &ListStart,
        mut reply: ListReply,
    ) -> Result<ListReply> {
        if reply.page.entries.iter().any(|entry| !entry.status.version.is_known()) {
            reply.page = Arc::new(self.with_versions(directory, &reply.page).await?);
        }
        // Skip prefetch if every open revalidates: prefetched files would be requested again.
        if self.mounts.with_mount(&directory.mount, |mount| mount.freshness)? != Freshness::Always {
            self.siblings.record_page(directory, start, &reply.page);
        }
        Ok(reply)
    }

    /// Fetches metadata for the files listed without a version, since each file in the tree
    /// represents one version. A file is omitted only if it is gone, or has no version at all.
    async fn with_versions(&self, directory: &Path, page: &ListPage) -> Result<ListPage> {
        let entries = stream::iter(page.entries.clone()).map(|mut entry| async move {
            if entry.status.version.is_known() {
                return Ok(Some(entry));
            }
            let path = Path::new(directory.mount.clone(), entry.key.clone());
            match self.worker.fetch_status(StatRequest::new(path.clone())).await {
                Ok(reply) => entry.status = reply.status,
                Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
                Err(error) if error.kind() == ErrorKind::Unsupported => {
                    tracing::warn!(
                        %path,
                        %error,
                        "cannot fetch metadata; omitting file from directory listing"
                    );
                    return Ok(None);
                }
                Err(error) => return Err(error),
            }
            Ok(Some(entry))
        });
        let entries: Vec<_> = entries.buffered(CONCURRENT_STATS).try_collect().await?;
        Ok(ListPage { entries: entries.into_iter().flatten().collect(), ..page.clone() })
    }

    /// Records that a file was opened, which guides sibling prefetch and later lookups.
    pub(crate) fn record_open(&self, path: &Path) {
        self.siblings.record_open(path);
        self.opens.record_open(path);
    }
}

fn not_found(directory: &Path, name: &str) -> Error {
    Error::new(ErrorKind::NotFound, format!("there is no {directory}{name}"))
}

/// Returns the file keys in `page` that a directory of the same name on a later listing page could
/// shadow. Each is a prefix of the page's last key, so there are at most as many as that name has
/// bytes.
fn undecided(page: &ListPage) -> Vec<&str> {
    let Some(last) = page.last() else { return Vec::new() };
    let keys = page.entries.iter().map(|entry| entry.key.as_str());
    keys.filter(|key| last.starts_with(key) && !page.reaches(&format!("{key}/"))).collect()
}

fn find(page: &ListPage, wanted: &str) -> Option<Node> {
    if !page.is_leaf(wanted)? {
        return Some(Node::Directory);
    }
    let found = page.entries.binary_search_by(|entry| entry.key.as_str().cmp(wanted)).ok()?;
    Some(Node::File(page.entries[found].status.clone()))
}

/// Converts a listing page to directory entries: merges keys and prefixes in byte order, and omits
/// directory markers and invalid names. A directory shadows a file of the same name, even if the
/// directory is on a later page.
fn to_page(page: &ListPage, prefix: &str, shadowed_later: &[String]) -> DirectoryPage {
    let directories = page.prefixes.iter().filter_map(|full| {
        let name = full.strip_prefix(prefix)?.strip_suffix('/')?;
        is_valid_name(name).then_some((full.as_str(), name, Node::Directory))
    });
    let files = page.entries.iter().filter_map(|entry| {
        let name = entry.key.as_str().strip_prefix(prefix)?;
        let shadowed = page.prefixes.binary_search(&format!("{}/", entry.key)).is_ok();
        let shadowed = shadowed || shadowed_later.iter().any(|key| key == entry.key.as_str());
        let visible = is_valid_name(name) && !shadowed;
        visible.then(|| (entry.key.as_str(), name, Node::File(entry.status.clone())))
    });
    let mut all: Vec<(&str, &str, Node)> = directories.chain(files).collect();
    all.sort_by_key(|(key, ..)| *key);
    let entries = all
        .into_iter()
        .map(|(_, name, node)| DirectoryEntry { name: name.to_owned(), node })
        .collect();
    DirectoryPage { entries, next: page.next.clone(), age: Duration::ZERO }
}

fn level_of(directory: &Path) -> UploadScope<'_> {
    UploadScope::Level(&directory.mount, directory.key.as_str())
}
