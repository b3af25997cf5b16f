// SPDX-License-Identifier: Apache-2.0
//! Symbolic and hard links. A store backed by a directory has native symlinks, and an object store
//! represents symlinks as objects. Both kinds appear here as files whose metadata marks them as
//! links. A hard link is native in a directory, and a copy in an object store (`object_links`).

use std::{ffi::OsString, os::unix::ffi::OsStringExt, pin::pin, sync::Arc, time::Duration};

use futures::{StreamExt, TryStreamExt, stream};
use larder_client::{
    Caller, DirectoryPage, Node, ReadOptions, message::StatRequest, write::Precondition,
};
use larder_core::{
    Error, Key, Path, PosixMetadata, Result, StoreKind,
    link::{EntryOperation, SymlinkEntry},
    tree::{Symlinks, TreeRequest, TreeStart},
};
use larder_staging::SaveTrigger;

use super::{names::child_path, object_links::refused};
use crate::{
    attribute::Entry,
    authorization::EntryAction,
    inode::Inode,
    namespace::ResolvedEntry,
    request::{Request, current_grant, with_grant},
    small_objects::put_small,
    vfs::{EntryName, Vfs},
};

/// Maximum length of a symlink target in bytes, as in Linux.
const TARGET_MAX: u64 = 4_095;
/// Maximum size of an object that is checked for being a symlink during a listing. Programs trust
/// the file types in a listing, but object stores do not report types, so each small object is
/// checked individually. A larger symlink is listed as a file, but `stat` reports it as a link.
const LISTED_TARGET_MAX: u64 = 255;
/// Concurrency and overall timeout of the symlink checks for one page.
const CONCURRENCY: usize = 64;
const DETECTION_TIMEOUT: Duration = Duration::from_secs(5);

impl Vfs {
    /// Returns whether `path` is in an object store or snapshot, which has no native directory
    /// entries.
    pub(crate) fn is_object_store(&self, path: &Path) -> bool {
        matches!(
            self.namespace.filesystem().kind(&path.mount),
            StoreKind::Objects | StoreKind::Snapshot
        )
    }

    /// Performs an operation on a native directory entry, and returns the symlink at `path`
    /// afterwards, if any.
    pub(super) async fn entry_operation(
        &self,
        path: &Path,
        call: EntryOperation,
    ) -> Result<Option<SymlinkEntry>> {
        Ok(self
            .namespace
            .filesystem()
            .writer()
            .by_name(&current_grant(), path.clone(), call)
            .await?
            .pop())
    }

    /// Returns the native symlink at `path`, if any. Errors are ignored, because the next call
    /// reports them.
    pub(super) async fn native_symlink(&self, path: &Path) -> Option<SymlinkEntry> {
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
        let path = child_path(directory, name)?;
        let Some(link) = self.native_symlink(&path).await else {
            return self.namespace.resolve(&Inode::Directory(directory.clone()), name).await;
        };
        Ok(ResolvedEntry { inode: Inode::File(path, link.status), ttl: Duration::ZERO })
    }

    /// Returns the native symlinks in `directory`, with their names.
    pub(crate) async fn links_in(&self, directory: &Path) -> Vec<(String, Inode)> {
        if !self.shows_posix(directory) || self.is_object_store(directory) {
            return Vec::new();
        }
        let links = self
            .namespace
            .filesystem()
            .writer()
            .by_name(&current_grant(), directory.clone(), EntryOperation::ListLinks)
            .await;
        let named =
            links.unwrap_or_default().into_iter().map(|SymlinkEntry { key, status, .. }| {
                let name = key.as_str()[directory.key.as_str().len()..].to_owned();
                (name, Inode::File(Path::new(directory.mount.clone(), key), status))
            });
        named.collect()
    }

    /// Returns `page` with the objects that represent symlinks marked as such.
    pub(crate) async fn detect_symlinks(
        &self,
        directory: &Path,
        mut page: DirectoryPage,
    ) -> DirectoryPage {
        if !self.shows_posix(directory) || !self.is_object_store(directory) {
            return page;
        }
        let (filesystem, larder) = (self.namespace.filesystem(), &Caller::larder());
        let detection =
            stream::iter(&mut page.entries).for_each_concurrent(CONCURRENCY, |entry| async move {
                if let Node::File(status) = &mut entry.node
                    && (1..=LISTED_TARGET_MAX).contains(&status.length)
                    && let Ok(path) = child_path(directory, &entry.name)
                    && let Ok(reply) =
                        filesystem.stat(larder, StatRequest::with_user_metadata(path)).await
                    && reply.status.is_link()
                {
                    *status = reply.status;
                }
            });
        // On timeout, return the names anyway, without exact types.
        let _ = tokio::time::timeout(DETECTION_TIMEOUT, detection).await;
        page
    }

    /// Returns whether there is a native symlink below `directory`. Also returns `true` if part of
    /// the tree cannot be listed, since it could contain one.
    pub(crate) async fn contains_symlink(&self, directory: &Path) -> Result<bool> {
        let filesystem = self.namespace.filesystem();
        if filesystem.kind(&directory.mount) != StoreKind::Directory {
            return Ok(false);
        }
        let mut start = TreeStart::Beginning;
        loop {
            let (prefix, skip) = (directory.key.to_string(), Arc::new(|_: &str| false));
            let request = TreeRequest { prefix, start, symlinks: Symlinks::Keep, skip };
            let page = filesystem.list_tree(&Caller::larder(), &directory.mount, request).await?;
            if !page.omitted.is_empty() || page.entries.iter().any(|(_, it)| it.is_link()) {
                return Ok(true);
            }
            let Some(token) = page.next else { return Ok(false) };
            start = TreeStart::Token(token);
        }
    }

    /// Returns the target of a symlink.
    pub async fn read_link(&self, request: Request, number: u64) -> Result<Vec<u8>> {
        self.serve(request, pin!(self.link_target(number))).await
    }

    /// Creates a symlink.
    pub async fn symlink(
        self: &Arc<Self>,
        request: Request,
        name: &EntryName,
        target: OsString,
    ) -> Result<Entry> {
        let create = pin!(self.create_once(name, Box::pin(self.make_link(name, target))));
        let inode = self.change_entry(request, (EntryAction::Link, name), create).await?;
        Ok(self.new_entry(request, &inode))
    }

    /// Creates a hard link to the inode `number`. The new name has its own inode.
    pub async fn link(
        self: &Arc<Self>,
        request: Request,
        number: u64,
        name: &EntryName,
    ) -> Result<Entry> {
        let create = pin!(self.make_hard_link(number, name, request.user));
        let inode = self.change_entry(request, (EntryAction::Link, name), create).await?;
        Ok(self.new_entry(request, &inode))
    }

    async fn link_target(&self, number: u64) -> Result<Vec<u8>> {
        let inode = self.inode(number)?;
        let (path, status) = match &*inode {
            Inode::File(path, status) if status.is_link() && status.length <= TARGET_MAX => {
                (path, status)
            }
            _ => return Err(Error::invalid("not a symbolic link")),
        };
        if !self.is_object_store(path) {
            let grant = self.namespace.filesystem().authorize_known(&current_grant(), path).await?;
            let link =
                with_grant(grant, self.entry_operation(path, EntryOperation::ReadLink)).await?;
            return Ok(link.ok_or_else(|| stale_link(path))?.target.into_vec());
        }
        let options = ReadOptions { pinned: Some(status.clone()), ..ReadOptions::default() };
        let stream = self.namespace.filesystem().read(&current_grant(), path, options).await?;
        Ok(stream.into_stream().try_collect::<Vec<_>>().await?.concat())
    }

    async fn make_link(&self, name: &EntryName, target: OsString) -> Result<Inode> {
        let location = self.locate(name)?;
        let path = location.file.clone();
        let status = if self.is_object_store(&path) {
            let mut attributes = PosixMetadata::link(self.now());
            attributes.content_type = Some("application/octet-stream".to_owned());
            put_small(
                self.namespace.filesystem(),
                &path,
                (&target.into_vec(), attributes),
                Some(Precondition::Absent),
            )
            .await?
        } else {
            self.entry_operation(&path, EntryOperation::CreateLink(target))
                .await?
                .ok_or_else(|| stale_link(&path))?
                .status
        };
        self.directories.on_added(&location.directory);
        Ok(Inode::File(location.file, status))
    }

    async fn make_hard_link(
        self: &Arc<Self>,
        number: u64,
        name: &EntryName,
        user: u32,
    ) -> Result<Inode> {
        let (location, source) = (self.locate(name)?, self.inode(number)?);
        let from = match &*source {
            Inode::File(path, _) => path.clone(),
            Inode::Draft(draft) => draft.path(),
            Inode::Root | Inode::Directory(_) => {
                return Err(refused("a directory cannot be linked"));
            }
        };
        if from.mount != location.file.mount {
            return Err(super::rename::cross_device());
        }
        let inode = if self.is_object_store(&from) {
            let status = Box::pin(self.link_object(&source, &location, user)).await?;
            Inode::File(location.file.clone(), status)
        } else {
            let creation = async {
                if let Inode::Draft(draft) = &*source {
                    self.save(draft, SaveTrigger::Program).await?;
                }
                self.entry_operation(&location.file, EntryOperation::HardLink(from.key)).await?;
                Ok(self.lookup_writable(name).await?.inode)
            };
            self.create_once(name, Box::pin(creation)).await?
        };
        self.touch_ctime(number);
        self.directories.on_added(&location.directory);
        Ok(inode)
    }

    /// Renames an entry with the store's native rename. Returns the new entry if it is a symlink.
    pub(super) async fn rename_native(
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

fn stale_link(path: &Path) -> Error {
    Error::stale(format!("{path} is no longer a symbolic link"))
}
