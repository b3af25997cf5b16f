// SPDX-License-Identifier: Apache-2.0
//! Creates links and renames entries in the stores that can do that themselves, and invalidates the
//! affected keys. The cached pages of a file follow it to its new name.

use std::sync::Arc;

use larder_core::{
    FileStatus, Key, Path, Result,
    link::{EntryOperation, SymlinkEntry},
};
use larder_meta::PathState;
use larder_protocol::wire::move_lock::NameGuard;
use larder_ufs::{ListRequest, ListStart};

use super::{
    copy_proof::CachedSource,
    task::run_to_completion,
    writer::{Writer, fenced, may_have_changed},
};
use crate::{invalidation::NewFileState, mount::Mount};

/// Number of keys per listing page and per change notification.
const BATCH_SIZE: u32 = 500;
/// Maximum number of cached keys invalidated below a changed link. The rest expire by the mount's
/// freshness setting.
const INVALIDATED_MAX: usize = 100_000;

impl Writer {
    pub(crate) async fn handle_by_name(
        self: &Arc<Self>,
        path: Path,
        call: EntryOperation,
    ) -> Result<Vec<SymlinkEntry>> {
        if !call.is_write() {
            return self.mounts.get(&path.mount)?.storage.namespace_call(path.key, call).await;
        }
        let mount = self.mounts.writable_mount(&path.mount)?;
        let this = Arc::clone(self);
        let fence = NameGuard::removal_fence();
        run_to_completion(async move {
            let started = this.clock.timestamp();
            let cached = this.cached_origin(&mount, &call).await;
            let change = mount.storage.namespace_call(path.key.clone(), call.clone());
            let done = fenced(fence, change).await;
            if let EntryOperation::Rename { from, replaces: false } = &call
                && done.as_ref().is_ok_and(Vec::is_empty)
                && let Ok(status) = mount.storage.foreground().stat(&path.key).await
            {
                if let Some(cached) = cached.filter(|it| it.is_same_file(&status)) {
                    cached.link(&mount, &path, &status);
                }
                // A regular file was renamed, so cached listings can be updated in place.
                this.publisher
                    .publish_changes(
                        &mount,
                        &[(from.clone(), NewFileState::Known(PathState::Absent, started))],
                    )
                    .await;
                this.finish_write(&mount, &path, Ok(status), started).await?;
            } else if may_have_changed(&done) {
                let mut names = vec![path.key.clone()];
                if let EntryOperation::HardLink(from) | EntryOperation::Rename { from, .. } = &call
                {
                    if done.is_err() && cached.is_some() {
                        // Keep the file's pages, subject to revalidation: a copy often follows.
                        let file = (from.clone(), NewFileState::AttributesChanged);
                        this.publisher.publish_changes(&mount, &[file]).await;
                    } else {
                        names.push(from.clone());
                    }
                }
                let linked = match done {
                    Ok(_) => this.link_new_names(&mount, &path, &call, cached).await,
                    Err(_) => Vec::new(),
                };
                this.invalidate_with_suffixes(&mount, &names, &["", "/"]).await;
                if !matches!(
                    call,
                    EntryOperation::SetTime(_)
                        | EntryOperation::SetOwnership(_)
                        | EntryOperation::SetXattrs(_)
                ) {
                    this.invalidate_cached_below(&mount, &names).await;
                }
                if matches!(call, EntryOperation::Rename { .. }) {
                    this.invalidate_renamed_tree(&mount, &names).await;
                }
                for (key, FileStatus { version, length, .. }) in linked {
                    let now = NewFileState::Version(version, length);
                    this.publisher.apply_change_locally(&mount, &key, now);
                }
            }
            done
        })
        .await
    }

    /// Returns the file that `call` gives a new name, if its current version is cached.
    async fn cached_origin(
        &self,
        mount: &Arc<Mount>,
        call: &EntryOperation,
    ) -> Option<CachedSource> {
        let (EntryOperation::HardLink(from) | EntryOperation::Rename { from, .. }) = call else {
            return None;
        };
        let cached =
            self.sources.find(mount, &Path::new(mount.record.name.clone(), from.clone()))?;
        cached.is_current().await.then_some(cached)
    }

    /// Lets the files that `call` has named at or below `path` use the pages of their old names.
    /// Returns their keys and versions.
    async fn link_new_names(
        &self,
        mount: &Arc<Mount>,
        path: &Path,
        call: &EntryOperation,
        cached: Option<CachedSource>,
    ) -> Vec<(Key, FileStatus)> {
        if let Some(cached) = cached {
            let found = mount.storage.foreground().stat(&path.key).await;
            let Some(status) = found.ok().filter(|it| cached.is_same_file(it)) else {
                return Vec::new();
            };
            cached.link(mount, path, &status);
            return vec![(path.key.clone(), status)];
        }
        let EntryOperation::Rename { from, .. } = call else { return Vec::new() };
        // The files in a renamed directory keep their versions.
        let name = &path.mount;
        let prefix = format!("{from}/");
        let known = self.meta.statuses(name, &prefix, None, INVALIDATED_MAX).unwrap_or_default();
        let linked = known.into_iter().filter_map(|(old, _)| {
            let key =
                Key::new(&format!("{}/{}", path.key, old.as_str().strip_prefix(&prefix)?)).ok()?;
            let cached = self.sources.find(mount, &Path::new(name.clone(), old))?;
            cached.link(mount, &Path::new(name.clone(), key.clone()), &cached.status);
            Some((key, cached.status.clone()))
        });
        linked.collect()
    }

    /// Invalidates the cached entries below each of `names`. They are stale if the name used to
    /// refer to something else, such as a link to another directory.
    async fn invalidate_cached_below(&self, mount: &Mount, names: &[Key]) {
        for name in names {
            let known =
                self.meta.statuses(&mount.record.name, &format!("{name}/"), None, INVALIDATED_MAX);
            for page in known.unwrap_or_default().chunks(BATCH_SIZE as usize) {
                let files: Vec<_> =
                    page.iter().map(|(key, _)| (key.clone(), NewFileState::Unknown)).collect();
                self.publisher.publish_changes(mount, &files).await;
            }
        }
    }

    /// Invalidates the old and new path of every file in a directory that was renamed from
    /// `names[1]` to `names[0]`.
    async fn invalidate_renamed_tree(&self, mount: &Mount, names: &[Key]) {
        let prefix = format!("{}/", names[0]);
        let mut request = ListRequest { prefix, max: BATCH_SIZE, ..ListRequest::default() };
        // If listing fails, the remaining entries expire by the mount's freshness setting.
        while let Ok(page) = mount.storage.foreground().list(&request).await {
            let suffixes: Vec<&str> =
                page.entries.iter().map(|it| &it.key.as_str()[names[0].as_str().len()..]).collect();
            self.invalidate_with_suffixes(mount, names, &suffixes).await;
            let Some(token) = page.next else { return };
            request.start = ListStart::Token(token);
        }
    }

    /// Invalidates every key formed from one of `names` and one of `suffixes`.
    async fn invalidate_with_suffixes(&self, mount: &Mount, names: &[Key], suffixes: &[&str]) {
        let mut files = Vec::new();
        for name in names {
            let keys =
                suffixes.iter().filter_map(|suffix| Key::new(&format!("{name}{suffix}")).ok());
            files.extend(keys.map(|key| (key, NewFileState::Unknown)));
        }
        self.publisher.publish_changes(mount, &files).await;
    }
}
