// SPDX-License-Identifier: Apache-2.0
//! Resolves a name that is known to be a file and not a directory, without listing its parent.

use std::{sync::Arc, time::Duration};

use larder_core::{Clock, Key, Path, Result, StoreKind, optional, prefetch::StatPredictor};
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
    mount::{Mount, Subject, WorkerMounts},
    open::ResolvedFile,
    resources::Resources,
    rules::RuleEngine,
};

/// How many entries below a name are examined to find out whether it is a directory.
const WITNESSES_MAX: usize = 4;

/// Serves name lookups that need no listing of the parent directory.
#[derive(Debug)]
pub(crate) struct LeafResolver {
    mounts: Arc<WorkerMounts>,
    meta: Arc<MetaStore>,
    clock: Clock,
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
        let (mounts, lister) = (Arc::clone(&resources.mounts), Arc::clone(lister));
        let stats = Arc::clone(stats);
        let (meta, clock) = (Arc::clone(&resources.meta), resources.clock.clone());
        Arc::new(Self { mounts, meta, clock, rules, metadata, invalidator, lister, stats })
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
        if !known.is_leaf && !self.has_no_children(&mount, &path, &known) {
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

    /// Returns the age of the evidence that `name` is a directory: a fresh file below it.
    pub(crate) fn known_directory(&self, name: &Path) -> Option<Duration> {
        let (mount, now) = (self.mounts.get(&name.mount).ok()?, self.clock.steady());
        if mount.record.kind != StoreKind::Objects {
            return None;
        }
        let below = self.meta.statuses(&name.mount, &format!("{}/", name.key), None, WITNESSES_MAX);
        below.ok()?.into_iter().find_map(|(key, known)| {
            known.state.status().filter(|_| key.version_id().is_none())?;
            // The longer freshness of a table's files does not extend to its directories.
            let lifetime =
                mount.verdict((Subject::File, key.name()), known.trusted_at(), now).lifetime?;
            Some(if lifetime == Duration::MAX {
                Duration::ZERO
            } else {
                now.since(known.checked_at)
            })
        })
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
        let Some(listed) = self.lister.expired_page(mount, parent_listing(path)) else {
            return false;
        };
        let (page, key) = (&listed.page, path.key.as_str());
        let Ok(index) = page.entries.binary_search_by(|entry| entry.key.as_str().cmp(key)) else {
            return false;
        };
        let length = page.entries[index].status.length;
        let fetched = StatPredictor::lookup_span(None).and_then(|span| span.resolve(length));
        page.is_leaf(key) == Some(true) && fetched.is_some_and(|range| range.end == length)
    }
}

/// Returns the request for the first page of the directory that contains `path`.
fn parent_listing(path: &Path) -> ListRequest {
    let key = path.key.as_str();
    let directory = Key::new(key.rfind('/').map_or("", |slash| &key[..=slash]));
    let directory = directory.expect("a prefix of a valid key is valid");
    ListRequest::for_directory(&Path::new(path.mount.clone(), directory), ListStart::Beginning)
}
