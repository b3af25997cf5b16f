// SPDX-License-Identifier: Apache-2.0
//! Resolves a name that is known to be a file and not a directory, without listing its parent.

use std::sync::Arc;

use larder_core::{Key, Path, Result, optional, prefetch::StatPredictor};
use larder_meta::{MetaStore, MetadataEntry, PathState};
use larder_protocol::wire::message::{
    CacheOutcome, LeafRequest, ListRequest, ListStart, OnExpired, StatReply, StatRequest,
};

use super::stat::StatResolver;
use crate::{
    foundation::Foundation,
    invalidation::Invalidator,
    listing::Lister,
    metadata::MetadataCache,
    mount::{Mount, WorkerMounts},
    open::ResolvedFile,
    resources::Resources,
    rules::RuleEngine,
};

/// Serves name lookups that need no listing of the parent directory.
#[derive(Debug)]
pub(crate) struct LeafResolver {
    mounts: Arc<WorkerMounts>,
    meta: Arc<MetaStore>,
    rules: Arc<RuleEngine>,
    metadata: Arc<MetadataCache>,
    invalidator: Arc<Invalidator>,
    lister: Arc<Lister>,
    stats: Arc<StatResolver>,
}

impl LeafResolver {
    pub(crate) fn new(
        resources: &Resources,
        foundation: &Foundation,
        lister: &Arc<Lister>,
        stats: &Arc<StatResolver>,
    ) -> Arc<Self> {
        let Foundation { rules, metadata, invalidator, .. } = foundation.clone();
        let mounts = Arc::clone(&resources.mounts);
        let lister = Arc::clone(lister);
        let stats = Arc::clone(stats);
        let meta = Arc::clone(&resources.meta);
        Arc::new(Self { mounts, meta, rules, metadata, invalidator, lister, stats })
    }

    /// Returns a file's metadata if its name can be resolved without listing the directory.
    pub(crate) async fn handle_leaf(&self, request: LeafRequest) -> Result<Option<StatReply>> {
        let LeafRequest { path, expired } = request;
        let mount = self.mounts.get(&path.mount)?;
        let Some(known) = self.metadata.cached_metadata(&path) else {
            // The request that the open needs anyway is cheaper than another listing.
            if expired == OnExpired::Fetch && self.was_listed_as_small_file(&mount, &path) {
                let request = StatRequest { expects_read: true, ..StatRequest::new(path) };
                return optional(self.stats.handle_stat(request).await);
            }
            return Ok(None);
        };
        if !known.is_leaf
            && !self.has_no_children(&mount, &path, &known)
            && self.length_in_expired_listing(&mount, &path).is_none()
        {
            return Ok(None);
        }
        let is_fresh = self.rules.verdict(&mount, &path, &known).is_fresh();
        let expired = if is_fresh { OnExpired::Revalidate } else { expired };
        if expired == OnExpired::Skip || self.is_listed(&mount, &path) {
            return Ok(None);
        }
        if is_fresh && let PathState::Present(status) = &known.state {
            let opened = ResolvedFile::new(status.clone(), known.checked_at, CacheOutcome::Hit);
            return Ok(Some(self.stats.stat_reply(&mount, &opened)));
        }
        let request =
            StatRequest { expects_read: expired == OnExpired::Fetch, ..StatRequest::new(path) };
        // The name may now refer to a directory.
        optional(self.stats.handle_stat(request).await)
    }

    /// Returns whether a fresh cached listing shows no keys below this name. If so, the file is
    /// marked as a leaf.
    fn has_no_children(&self, mount: &Mount, path: &Path, known: &MetadataEntry) -> bool {
        let listed = self.lister.fresh_page(mount, ListRequest::probe_directory(path));
        let nothing = listed.is_some_and(|listed| listed.page.entries.is_empty());
        // Don't mark an entry that needs revalidation as a leaf: rewriting it would also mark it as
        // validated.
        if nothing
            && !known.needs_revalidation
            && let PathState::Present(_) = &known.state
        {
            self.invalidator.mark_leaf(mount, path, known);
        }
        nothing
    }

    /// Returns whether a fresh cached listing of the parent directory covers this name.
    fn is_listed(&self, mount: &Mount, path: &Path) -> bool {
        let listed = self.lister.fresh_page(mount, parent_listing(path));
        listed.is_some_and(|listed| listed.page.reaches(&format!("{}/", path.key)))
    }

    /// Returns whether an expired listing of the parent directory shows a file of this name, which
    /// the request for its metadata would fetch entirely.
    fn was_listed_as_small_file(&self, mount: &Mount, path: &Path) -> bool {
        self.length_in_expired_listing(mount, path).is_some_and(|length| {
            let fetched = StatPredictor::lookup_span(None).and_then(|span| span.resolve(length));
            fetched.is_some_and(|range| range.end == length)
        })
    }

    /// Returns the length of a file that an expired listing of its directory shows, unless a
    /// directory of the same name was seen there or since.
    fn length_in_expired_listing(&self, mount: &Mount, path: &Path) -> Option<u64> {
        let page = self.lister.expired_page(mount, parent_listing(path))?.page;
        let key = path.key.as_str();
        let index = page.entries.binary_search_by(|entry| entry.key.as_str().cmp(key)).ok()?;
        let below = self.meta.statuses(&path.mount, &format!("{key}/"), None, 1).ok()?;
        (page.is_leaf(key)? && below.is_empty()).then_some(page.entries[index].status.length)
    }
}

/// Returns the request for the first page of the directory that contains `path`.
fn parent_listing(path: &Path) -> ListRequest {
    let key = path.key.as_str();
    let directory = Key::new(key.rfind('/').map_or("", |slash| &key[..=slash]));
    let directory = directory.expect("a prefix of a valid key is valid");
    ListRequest::for_directory(&Path::new(path.mount.clone(), directory), ListStart::Beginning)
}
