// SPDX-License-Identifier: Apache-2.0
//! Resolves a name that is known to be a file and not a directory, without listing its parent.

use std::sync::Arc;

use larder_core::{Key, Path, Result, optional};
use larder_meta::{MetadataEntry, PathState};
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
        Arc::new(Self { mounts, rules, metadata, invalidator, lister, stats })
    }

    /// Returns a file's metadata if its name can be resolved without listing the directory.
    pub(crate) async fn handle_leaf(&self, request: LeafRequest) -> Result<Option<StatReply>> {
        let LeafRequest { path, expired } = request;
        let mount = self.mounts.get(&path.mount)?;
        let Some(known) = self.metadata.cached_metadata(&path) else { return Ok(None) };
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
        let key = path.key.as_str();
        let directory = Key::new(key.rfind('/').map_or("", |slash| &key[..=slash]));
        let directory = directory.expect("a prefix of a valid key is valid");
        let directory = Path::new(path.mount.clone(), directory);
        let request = ListRequest::for_directory(&directory, ListStart::Beginning);
        let listed = self.lister.fresh_page(mount, request);
        listed.is_some_and(|listed| listed.page.reaches(&format!("{key}/")))
    }
}
