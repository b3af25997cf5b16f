// SPDX-License-Identifier: Apache-2.0
//! Looks up a name. On a writable mount, drafts take precedence over stored objects.

use std::{fmt::Debug, sync::Arc, time::Duration};

use larder_client::{LookupGrant, UploadScope, message::ListRequest};
use larder_core::{Error, ErrorKind, Path, Result};
use larder_staging::{Draft, name_conflict};

use super::bulk::BulkChanges;
use crate::{
    context::MountContext,
    directories::first_two,
    foundation::Foundation,
    inodes::{Inode, child_path},
    kernel_caches::{KernelCaches, SystemCall},
    names::{EntryLocation, EntryName, Names},
    request::{current_caller, current_grant, with_grant},
    store::{LISTED_TARGET_MAX, MetadataPrefetcher, Namespace, ResolvedEntry},
    versions::Versions,
};

/// Finds the inode that a name refers to.
#[derive(Debug)]
pub(crate) struct Resolver {
    pub(super) context: Arc<MountContext>,
    pub(super) namespace: Arc<Namespace>,
    pub(super) names: Arc<Names>,
    pub(super) caches: Arc<KernelCaches>,
    pub(super) versions: Arc<Versions>,
    pub(crate) prefetcher: Arc<MetadataPrefetcher>,
    pub(crate) bulk: BulkChanges,
}

impl Resolver {
    pub(crate) fn new(
        foundation: &Foundation,
        caches: &Arc<KernelCaches>,
        versions: &Arc<Versions>,
    ) -> Arc<Self> {
        let Foundation { context, namespace, names, .. } = foundation.clone();
        let filesystem = Arc::clone(&namespace.filesystem);
        let prefetcher = MetadataPrefetcher::new(filesystem, Arc::clone(&names.directories));
        Arc::new(Self {
            context,
            namespace,
            names,
            caches: Arc::clone(caches),
            versions: Arc::clone(versions),
            prefetcher,
            bulk: BulkChanges::default(),
        })
    }

    /// Finds the inode that `name` refers to, whether or not the caller may see it.
    pub(crate) async fn resolve(self: &Arc<Self>, name: &EntryName) -> Result<ResolvedEntry> {
        let parent = self.names.inode(name.parent)?;
        if let Some(entry) = self.names.mount_entry(name) {
            return Ok(entry);
        }
        let is_writable = match &*parent {
            Inode::Directory(directory) => self.namespace.is_writable(directory),
            _ => self.names.trash_of(name).is_some(),
        };
        // The slow paths are boxed to keep the future of every lookup small.
        if is_writable {
            return Box::pin(self.lookup_writable(name)).await;
        }
        // Keys are UTF-8, so any other name cannot exist.
        let name = name.name.to_str();
        let name = name.ok_or_else(|| Error::not_found("the name is not valid UTF-8"))?;
        match &*parent {
            Inode::Directory(directory) => Box::pin(self.lookup_read_only(directory, name)).await,
            _ => self.namespace.resolve(&parent, name).await,
        }
    }

    async fn lookup_read_only(&self, directory: &Path, name: &str) -> Result<ResolvedEntry> {
        if let Ok(path) = child_path(directory, name) {
            if self.namespace.filesystem.has_queues() {
                self.names.recall(UploadScope::Name(&path)).await?;
            }
            // A file that the kernel reads directly follows the edits of other nodes as a draft.
            if let Some(drafts) = &self.names.drafts
                && let Some(draft) = self.versions.current_draft(drafts, &path).await
            {
                return Ok(draft_entry(&draft));
            }
        }
        let resolved = self.namespace.resolve_nofollow(directory, name).await?;
        self.prefetcher.fill_metadata(directory, name, resolved).await
    }

    /// Looks up a name on behalf of a program. The program sees only files that it may list, read
    /// or modify, and their ancestor directories.
    pub(crate) async fn lookup_visible(
        self: &Arc<Self>,
        name: &EntryName,
    ) -> Result<ResolvedEntry> {
        self.discover_snapshot(name).await?;
        if !self.names.is_restricted(&current_grant()) {
            let found = self.resolve(name).await?;
            return Ok(ResolvedEntry { ttl: self.names.shared_ttl(found.ttl), ..found });
        }
        let LookupGrant { grant, shows_file } = Box::pin(self.names.authorize_lookup(name)).await?;
        match Box::pin(with_grant(grant, self.resolve(name))).await? {
            found if shows_file || matches!(found.inode, Inode::Directory(_)) => {
                Ok(ResolvedEntry { ttl: self.names.shared_ttl(found.ttl), ..found })
            }
            _ => Err(Error::not_found("no such directory")),
        }
    }

    /// Mounts the snapshot that `name` stands for, if it is beside its origin's mount point.
    async fn discover_snapshot(&self, name: &EntryName) -> Result<()> {
        let filesystem = &self.namespace.filesystem;
        if !self.names.inodes.lists_mounts(name.parent)
            && filesystem.nested_mount_points().is_none()
        {
            return Ok(());
        }
        let parent = self.names.directory(name.parent)?;
        let parent = parent.map_or_else(|| "/".to_owned(), |it| it.to_string());
        let text = parent + &name.name.to_string_lossy();
        for snapshot in filesystem.mount_points().possible_snapshots(&text) {
            Box::pin(filesystem.discover(snapshot.mount_name().as_str())).await?;
        }
        Ok(())
    }

    /// Looks up `name` on a writable mount.
    pub(crate) async fn lookup_writable(
        self: &Arc<Self>,
        name: &EntryName,
    ) -> Result<ResolvedEntry> {
        let location = self.names.locate(name)?;
        self.names.recall(UploadScope::Name(&location.file)).await?;
        if let Some(draft) = self.versions.current_draft(location.drafts, &location.file).await {
            return Ok(draft_entry(&draft));
        }
        // Keep returning a retired draft until its inode is rebound to the stored version.
        // Otherwise the same file would get a second inode number.
        if let Some(retired) = location.drafts.get_retired(&location.file)
            && self
                .names
                .inodes
                .get(retired.number)
                .is_some_and(|it| matches!(*it, Inode::Draft(_)))
        {
            return Ok(draft_entry(&retired));
        }
        let resolved = self.resolve_stored(&location).await?;
        if self.is_about_to_be_removed(&resolved.inode).await {
            return Ok(ResolvedEntry { ttl: Duration::ZERO, ..resolved });
        }
        self.prefetcher.fill_metadata(&location.directory, &location.name, resolved).await
    }

    /// Returns whether `inode` is looked up only to be removed, and is no link as far as a listing
    /// can tell.
    async fn is_about_to_be_removed(&self, inode: &Inode) -> bool {
        let request = current_caller();
        let Inode::File(_, status) = inode else { return false };
        status.attributes.is_none()
            && status.length > LISTED_TARGET_MAX
            && self.bulk.take_removing(request)
            && self.caches.may_trace(request)
            && self.caches.system_call(request.task()).await == Some(SystemCall::RemoveEntry)
    }

    /// Checks with the store that the name is not in use. An emptied directory that has no marker
    /// yet counts as unused.
    ///
    /// Fails with `AlreadyExists` if the store has a file or directory with this name.
    pub(crate) async fn check_unused(&self, location: &EntryLocation<'_>) -> Result<()> {
        let first = |prefix: &Path| ListRequest { max: 1, now: true, ..first_two(prefix) };
        let filesystem = &self.namespace.filesystem;
        self.names.wait_for_name(&location.file).await?;
        // Usually no key has this prefix, so one request is enough.
        let beginning = filesystem.list(&current_grant(), first(&location.file)).await?.page;
        let Some(entry) = beginning.entries.first() else { return Ok(()) };
        let inside =
            filesystem.list(&current_grant(), first(&location.as_directory()?)).await?.page;
        if entry.key == location.file.key || !inside.entries.is_empty() {
            return Err(name_conflict(&location.file));
        }
        Ok(())
    }

    /// Resolves a name in the store, including directories that exist only on this mount.
    pub(crate) async fn resolve_stored(
        &self,
        location: &EntryLocation<'_>,
    ) -> Result<ResolvedEntry> {
        if let Some(resolved) = resolve_queued(location) {
            return resolved;
        }
        let resolved = self.namespace.resolve_nofollow(&location.directory, &location.name).await;
        if resolved.as_ref().is_err_and(|error| error.kind() == ErrorKind::NotFound) {
            let directory = location.as_directory()?;
            if Box::pin(self.versions.has_local_entries(&directory)).await? {
                let inode = Inode::Directory(directory);
                return Ok(ResolvedEntry { inode, ttl: Duration::ZERO });
            }
        }
        resolved
    }
}

/// Resolves a name by the queued changes, if they decide it.
fn resolve_queued(location: &EntryLocation<'_>) -> Option<Result<ResolvedEntry>> {
    let EntryLocation { drafts, directory: parent, file, .. } = location;
    if !drafts.staging.has_queued_names() {
        return None;
    }
    if let Some(status) = drafts.staging.updated_status(file) {
        return Some(Ok(ResolvedEntry {
            inode: Inode::File(file.clone(), status),
            ttl: Duration::ZERO,
        }));
    }
    let directory = location.as_directory().ok()?;
    if drafts.staging.is_directory_queued(&directory) {
        return Some(Ok(ResolvedEntry { inode: Inode::Directory(directory), ttl: Duration::ZERO }));
    }
    let is_missing = drafts.staging.is_directory_queued(parent)
        || drafts.staging.is_removal_queued(file)
        || drafts.staging.is_removal_queued(&directory);
    is_missing.then(|| Err(Error::not_found(format!("{file} does not exist"))))
}

fn draft_entry(draft: &Arc<Draft>) -> ResolvedEntry {
    ResolvedEntry { inode: Inode::Draft(Arc::clone(draft)), ttl: Duration::ZERO }
}
