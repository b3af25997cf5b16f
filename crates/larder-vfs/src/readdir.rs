// SPDX-License-Identifier: Apache-2.0
//! Opens directories, and turns their pages into the entries of a readdir reply.

use std::{fmt::Debug, pin::pin, sync::Arc, time::Duration};

use larder_client::{DirectoryEntry, Node, directory};
use larder_core::{Error, ErrorKind, MountName, Path, Result};

use crate::{
    directories::{SUBDIRECTORIES_MAX, TimeSource},
    inodes::{Entry, Inode, InodeKind, Stat, parent_directory},
    listing::{DOTS, ListingWindow, OpenDirectory},
    refusal::outdated_name,
    rename_locks::{Intent, LockGuard},
    request::Request,
    store::{ResolvedEntry, may_hide_type},
    vfs::Vfs,
};

impl Vfs {
    /// Opens a directory, and returns the handle number.
    pub fn open_directory(&self, request: Request, inode: u64) -> Result<u64> {
        if self.resolver.cached_name_of_detached(inode).is_some() {
            return Err(outdated_name());
        }
        let directory = self.names.directory(inode)?;
        let handle = request.id.number();
        self.listings.insert(handle, OpenDirectory::new(&self.context.journal, handle, directory));
        Ok(handle)
    }

    /// Waits until the store has the changes below a directory, for fsync(2).
    pub async fn sync_directory(&self, inode: u64) -> Result<()> {
        let filesystem = &self.namespace.filesystem;
        let flushed = match self.names.inodes.get(inode).as_deref() {
            Some(Inode::Root) => filesystem.flush_all().await,
            Some(Inode::Directory(directory)) => filesystem.flush(directory).await,
            Some(Inode::File(..) | Inode::Draft(_)) | None => Ok(()),
        };
        // The program gets only an error number.
        flushed.inspect_err(|error| tracing::warn!(%error, "the sync of a directory has failed"))
    }

    /// Closes a directory.
    pub fn release_directory(&self, handle: u64) {
        self.listings.remove(handle);
    }

    /// Returns the entries of an open directory from `position` to the end of their page.
    pub async fn read_directory(
        self: &Arc<Self>,
        request: Request,
        inode: u64,
        handle: u64,
        position: u64,
    ) -> Result<ReaddirPage> {
        let paths = self.names.lock_paths(Intent::Read, &[inode]).await;
        let read = pin!(async {
            let listing = self.current_listing(inode, handle).await?;
            Ok((listing.window(self, position.max(DOTS)).await?, listing))
        });
        // The C library takes `ENOENT` for the end of a directory.
        let (window, listing) = self.context.serve(request, read).await.map_err(|error| {
            if error.kind() == ErrorKind::NotFound { Error::stale(error.message()) } else { error }
        })?;
        let age = window.age(self.context.clock());
        let directory = listing.directory().cloned();
        let directories = window.page.entries.iter().filter(|it| it.node == Node::Directory);
        let is_wide = directories.count() > SUBDIRECTORIES_MAX;
        let vfs = Arc::clone(self);
        Ok(ReaddirPage { is_wide, vfs, request, directory, window, age, position, _paths: paths })
    }

    /// Returns an open directory. If it was renamed, its listing continues under the new name.
    async fn current_listing(&self, inode: u64, handle: u64) -> Result<Arc<OpenDirectory>> {
        let listing = self.listings.get(handle)?;
        match &*self.names.inode(inode)? {
            Inode::Directory(path) if listing.directory() != Some(path) => {
                let moved = Arc::new(Box::pin(listing.moved(self, path)).await?);
                self.listings.insert(handle, Arc::clone(&moved));
                Ok(moved)
            }
            _ => Ok(listing),
        }
    }
}

/// One page of directory entries, ready to be returned to the kernel.
#[derive(Debug)]
pub struct ReaddirPage {
    vfs: Arc<Vfs>,
    request: Request,
    position: u64,
    /// The listed directory; `None` for the root.
    directory: Option<Path>,
    window: Arc<ListingWindow>,
    age: Duration,
    /// Whether the page has so many directories that their times may not be fetched.
    is_wide: bool,
    _paths: Option<LockGuard>,
}

/// One directory entry in a readdir reply.
#[derive(Debug)]
struct ReaddirEntry {
    name: String,
    /// The position that follows this entry.
    next_position: u64,
    inode: Inode,
    ttl: Duration,
}

impl ReaddirPage {
    /// Returns whether the type of every entry is known.
    pub fn has_all_types(&self) -> bool {
        self.window.has_all_types
    }

    /// Calls `add` with the name, the next position, the inode number and the known type of each
    /// entry, until it returns `true` because the reply is full.
    pub fn fill(&self, mut add: impl FnMut(&str, u64, u64, Option<InodeKind>) -> bool) {
        self.entries().any(|it| {
            let is_known = self.has_all_types()
                || !matches!(&it.inode, Inode::File(_, status) if may_hide_type(status));
            let stat = self.stat(&it.inode);
            add(&it.name, it.next_position, stat.inode, is_known.then_some(stat.kind))
        });
    }

    /// Like [`Self::fill`], with attributes, for a page that has all types. The kernel gets a
    /// reference to each inode, except for `.` and `..`.
    pub fn fill_with_lookups(&self, mut add: impl FnMut(&str, u64, &Entry) -> bool) {
        for ReaddirEntry { name, next_position, inode, ttl } in self.entries() {
            let is_dot = next_position <= DOTS;
            let stat = if is_dot {
                self.stat(&inode)
            } else {
                self.vfs.caches.remember(self.request, &inode)
            };
            let ttl = self.vfs.caches.remaining_lease(stat.inode).unwrap_or(ttl);
            if add(
                &name,
                next_position,
                &self.vfs.caches.lease_directory(&inode, Entry { stat, ttl }),
            ) {
                return self.vfs.forget(stat.inode, (!is_dot).into());
            }
        }
    }

    fn stat(&self, inode: &Inode) -> Stat {
        self.vfs.caches.stat_of(self.request, self.vfs.names.inodes.number(inode), inode)
    }

    fn entries(&self) -> impl Iterator<Item = ReaddirEntry> {
        let position = self.position;
        let this =
            self.directory.as_ref().map_or(Inode::Root, |path| Inode::Directory(path.clone()));
        let parent = self.directory.as_ref().and_then(parent_directory);
        let parent = parent.map_or(Inode::Root, Inode::Directory);
        let dots = [(".", this), ("..", parent)].into_iter().zip(1..);
        let dots = dots.skip(usize::try_from(position).unwrap_or(usize::MAX));
        let dots = dots.map(|((name, inode), next_position)| ReaddirEntry {
            name: name.to_owned(),
            next_position,
            inode,
            ttl: Duration::ZERO,
        });
        let extra =
            self.window.extra_from(position.max(DOTS)).map(|(next_position, name, inode)| {
                let name = name.to_owned();
                let inode = inode.clone();
                ReaddirEntry { name, next_position, inode, ttl: Duration::ZERO }
            });
        let rest = self.window.entries_from(position.max(DOTS));
        dots.chain(extra)
            .chain(rest.filter_map(|(next_position, entry)| self.entry(next_position, entry)))
    }

    /// Builds an entry from the store's listing. Returns `None` if its key would exceed the length
    /// limit.
    fn entry(&self, next_position: u64, listed: &DirectoryEntry) -> Option<ReaddirEntry> {
        let mount = self.vfs.namespace.resolve_mount_entry(self.directory.as_ref(), &listed.name);
        if let Some(ResolvedEntry { inode, .. }) = mount {
            let name = listed.name.clone();
            return Some(ReaddirEntry { name, next_position, inode, ttl: Duration::ZERO });
        }
        let path = match &self.directory {
            Some(directory) => directory::child(directory, &listed.name, &listed.node).ok()?,
            None => directory::root(MountName::from_user_input(&listed.name).ok()?),
        };
        let inode = match &listed.node {
            Node::Directory => Inode::Directory(path),
            Node::File(status) => Inode::File(path, status.clone()),
        };
        let ttl = match &inode {
            // Listings carry no types, permissions or times, so force a lookup to get them.
            Inode::File(..) => Duration::ZERO,
            // A lookup gets the time, and tells a directory from an object that is being removed.
            Inode::Directory(path)
                if self.vfs.names.directories.time_source(path) == TimeSource::Always =>
            {
                Duration::ZERO
            }
            _ if self.directory.is_none() => Duration::ZERO,
            Inode::Directory(path) if !self.is_wide => {
                self.vfs.names.directories.want(path);
                Duration::ZERO
            }
            inode => self.vfs.namespace.listed_ttl(inode, self.age),
        };
        let name = listed.name.clone();
        let ttl = self.vfs.names.shared_ttl(ttl);
        Some(ReaddirEntry { name, next_position, inode, ttl })
    }
}
