// SPDX-License-Identifier: Apache-2.0
//! Symlinks and native renames. A store backed by a directory has both. An object store represents
//! a symlink as an object, which its listing does not tell from a file.

use std::{sync::Arc, time::Duration};

use futures::future::join_all;
use larder_client::{Caller, DirectoryPage, Node, message::StatRequest, write::Precondition};
use larder_core::{
    FileStatus, Key, Path, Result, StoreKind,
    link::{EntryOperation, SymlinkEntry},
    listing::ListStart,
    tree::{Symlinks, TreeRequest},
};

use super::namespace::{Namespace, ResolvedEntry};
use crate::{
    inodes::{Inode, InodeKind, child_path},
    request::current_grant,
};

/// Maximum size of an object that is checked for being a symlink during a listing. Programs trust
/// the file types in a listing, but object stores do not report types, so each small object is
/// checked, or gets no type. A larger symlink is listed as a file, but `stat` reports it as a link.
pub(crate) const LISTED_TARGET_MAX: u64 = 255;
/// The maximum number of such checks for one page, and their overall timeout.
const DETECTIONS_MAX: usize = 64;
const DETECTION_TIMEOUT: Duration = Duration::from_secs(5);

impl Namespace {
    /// Performs an operation on a native directory entry, and returns the symlink at `path`
    /// afterwards, if any.
    pub(crate) async fn entry_operation(
        &self,
        path: &Path,
        call: EntryOperation,
    ) -> Result<Option<SymlinkEntry>> {
        Ok(self.filesystem.writer().by_name(&current_grant(), path.clone(), call).await?.pop())
    }

    /// Returns the native symlink at `path`, if any. Errors are ignored, because the next call
    /// reports them.
    pub(crate) async fn native_symlink(&self, path: &Path) -> Option<SymlinkEntry> {
        if self.is_object_store(path) {
            None
        } else {
            self.entry_operation(path, EntryOperation::ReadLink).await.ok()?
        }
    }

    /// Resolves `name` without following a symlink.
    pub(crate) async fn resolve_nofollow(
        &self,
        directory: &Path,
        name: &str,
    ) -> Result<ResolvedEntry> {
        if let Some(entry) = self.resolve_mount_entry(Some(directory), name) {
            return Ok(entry);
        }
        let path = child_path(directory, name)?;
        let link = match self.is_object_store(&path) {
            true => None,
            false => unless_transient(self.entry_operation(&path, EntryOperation::ReadLink).await)?,
        };
        let Some(link) = link else {
            return self.resolve(&Inode::Directory(directory.clone()), name).await;
        };
        Ok(ResolvedEntry { inode: Inode::File(path, link.status), ttl: Duration::ZERO })
    }

    /// Returns the native symlinks in `directory`, with their names.
    pub(crate) async fn links_in(&self, directory: &Path) -> Result<Vec<(String, Inode)>> {
        if self.is_object_store(directory) {
            return Ok(Vec::new());
        }
        let writer = self.filesystem.writer();
        let grant = current_grant();
        let links = writer.by_name(&grant, directory.clone(), EntryOperation::ListLinks).await;
        let named =
            unless_transient(links)?.into_iter().map(|SymlinkEntry { key, status, .. }| {
                let name = key.as_str()[directory.key.as_str().len()..].to_owned();
                (name, Inode::File(Path::new(directory.mount.clone(), key), status))
            });
        Ok(named.collect())
    }

    /// Marks the objects in `page` that represent symlinks or special files, and returns whether it
    /// has found them all. That is tried only if it takes one round trip. Otherwise the programs
    /// that need a type ask for it, and one that only lists names costs no request for each.
    pub(crate) async fn detect_types(&self, directory: &Path, page: &mut DirectoryPage) -> bool {
        if !self.is_object_store(directory) {
            return true;
        }
        let files = page.entries.iter_mut().filter_map(|entry| match &mut entry.node {
            Node::File(status) if may_hide_type(status) => Some((&entry.name, status)),
            _ => None,
        });
        let files = Vec::from_iter(files);
        if files.len() > DETECTIONS_MAX {
            return false;
        }
        let detections = files.into_iter().map(|(name, status)| async move {
            let Ok(path) = child_path(directory, name) else { return true };
            let request = self.metadata_request(path, status);
            match self.filesystem.stat(&Caller::larder(), request).await {
                Ok(reply) if InodeKind::of(&reply.status) != InodeKind::File => {
                    *status = reply.status;
                    true
                }
                reply => !reply.is_err_and(|error| error.is_transient()),
            }
        });
        let detected = tokio::time::timeout(DETECTION_TIMEOUT, join_all(detections)).await;
        detected.is_ok_and(|it| !it.contains(&false))
    }

    /// Returns the request for the metadata that the `listed` status of a file lacks.
    pub(crate) fn metadata_request(&self, path: Path, listed: &FileStatus) -> StatRequest {
        // A read-only mount is there to be read, and a GET of so few bytes costs what a HEAD does.
        let expects_read = listed.length <= LISTED_TARGET_MAX && !self.is_writable(&path);
        StatRequest { expects_read, ..StatRequest::with_user_metadata(path) }
    }

    /// Returns whether there is a native symlink below `directory`. Also returns `true` if part of
    /// the tree cannot be listed, since it could contain one.
    pub(crate) async fn contains_symlink(&self, directory: &Path) -> Result<bool> {
        let filesystem = &self.filesystem;
        if filesystem.kind(&directory.mount) != StoreKind::Directory {
            return Ok(false);
        }
        let mut start = ListStart::Beginning;
        loop {
            let prefix = directory.key.to_string();
            let skip = Arc::new(|_: &str| false);
            let request = TreeRequest { prefix, start, symlinks: Symlinks::Keep, skip };
            let page = filesystem.list_tree(&Caller::larder(), &directory.mount, request).await?;
            if !page.omitted.is_empty() || page.entries.iter().any(|(_, it)| it.is_link()) {
                return Ok(true);
            }
            let Some(token) = page.next else { return Ok(false) };
            start = ListStart::Token(token);
        }
    }

    /// Renames an entry with the store's native rename. Returns the new entry if it is a symlink.
    pub(crate) async fn rename_native(
        &self,
        from: &Path,
        to: &Path,
        only_if: Option<&Precondition>,
    ) -> Result<Option<SymlinkEntry>> {
        let bare = |path: &Path| Key::new(path.key.as_str().trim_end_matches('/'));
        let call = EntryOperation::Rename { from: bare(from)?, replaces: only_if.is_none() };
        self.entry_operation(&Path::new(to.mount.clone(), bare(to)?), call).await
    }
}

/// Returns whether a listed object may be a symlink or a special file, although it shows as a file.
pub(crate) fn may_hide_type(status: &FileStatus) -> bool {
    status.length <= LISTED_TARGET_MAX && InodeKind::of(status) == InodeKind::File
}

/// Takes a lasting error for the absence of links. The store has none, or the request for the name
/// or the listing that follows fails too.
fn unless_transient<T: Default>(links: Result<T>) -> Result<T> {
    links.or_else(|error| if error.is_transient() { Err(error) } else { Ok(T::default()) })
}
