// SPDX-License-Identifier: Apache-2.0
//! Turns the pages of an open directory into the entries of a readdir reply.

use std::{sync::Arc, time::Duration};

use fuser::{FileAttr, INodeNo};
use larder_client::{DirectoryEntry, Node, directory};
use larder_core::{Key, Path, Result};

use crate::{
    attribute::IMMUTABLE_TTL,
    inode::{Inode, ROOT},
    listing::{DOTS, ListingWindow, OpenDirectory},
    tree::Tree,
};

impl Tree {
    /// Returns the page of an open directory that contains `position`.
    pub(crate) async fn list(
        self: Arc<Self>,
        inode: u64,
        handle: u64,
        position: u64,
    ) -> Result<ReaddirPage> {
        let listing = self.current_listing(inode, handle)?;
        let filesystem = self.namespace.filesystem();
        let window = listing.window(&self, position.max(DOTS)).await?;
        let age = window.age(filesystem.clock());
        let directory = listing.directory().cloned();
        Ok(ReaddirPage { tree: self, directory, window, age })
    }

    /// Returns an open directory. If it was renamed, its listing restarts under the new name.
    fn current_listing(&self, inode: u64, handle: u64) -> Result<Arc<OpenDirectory>> {
        let listing = self.listings.get(handle)?;
        match self.inodes.get(inode).as_deref() {
            Some(Inode::Directory(path)) if listing.directory() != Some(path) => {
                let moved = Arc::new(OpenDirectory::new(&self.journal, handle, Some(path.clone())));
                self.listings.insert(handle, Arc::clone(&moved));
                Ok(moved)
            }
            _ => Ok(listing),
        }
    }
}

/// One page of directory entries, ready to be returned to the kernel.
#[derive(Debug)]
pub(crate) struct ReaddirPage {
    tree: Arc<Tree>,
    /// The listed directory; `None` for the root.
    directory: Option<Path>,
    window: Arc<ListingWindow>,
    age: Duration,
}

/// One directory entry in a readdir reply.
#[derive(Debug)]
pub(crate) struct ReaddirEntry {
    pub(crate) name: String,
    /// The position that follows this entry.
    pub(crate) next_position: u64,
    /// The attributes, with the inode number that the entry would get.
    pub(crate) attributes: FileAttr,
    pub(crate) ttl: Duration,
    /// The inode; `None` for `.` and `..`, for which the kernel counts no lookup.
    inode: Option<Inode>,
}

impl ReaddirPage {
    /// Returns the entries from `position` on.
    pub(crate) fn entries_from(&self, position: u64) -> impl Iterator<Item = ReaddirEntry> {
        let this =
            self.directory.as_ref().map_or(Inode::Root, |path| Inode::Directory(path.clone()));
        let parent = self.directory.as_ref().map_or(Inode::Root, parent);
        let dots = [(".", this), ("..", parent)].into_iter().zip(1..);
        let dots = dots.skip(usize::try_from(position).unwrap_or(usize::MAX));
        let dots = dots.map(|((name, inode), next_position)| self.dot(name, &inode, next_position));
        let extra = self.window.extra_from(position.max(DOTS));
        let extra =
            extra.map(|(next_position, name, inode)| self.extra_entry(next_position, name, inode));
        let rest = self.window.entries_from(position.max(DOTS));
        dots.chain(extra)
            .chain(rest.filter_map(|(next_position, entry)| self.entry(next_position, entry)))
    }

    /// Increments the lookup count of `entry` and returns its attributes.
    pub(crate) fn remember(&self, entry: &ReaddirEntry) -> FileAttr {
        match &entry.inode {
            Some(inode) => self.tree.remember(inode),
            None => entry.attributes,
        }
    }

    /// Undoes [`Self::remember`] for an entry that did not fit in the reply.
    pub(crate) fn forget(&self, entry: &ReaddirEntry, number: u64) {
        if entry.inode.is_some() && number != ROOT {
            self.tree.forget(number, 1);
        }
    }

    fn dot(&self, name: &str, inode: &Inode, next_position: u64) -> ReaddirEntry {
        let attributes = self.tree.attributes_of(self.tree.inodes.number(inode), inode);
        ReaddirEntry {
            name: name.to_owned(),
            next_position,
            attributes,
            ttl: IMMUTABLE_TTL,
            inode: None,
        }
    }

    /// Builds an entry that the store's listing omits or misrepresents.
    fn extra_entry(&self, next_position: u64, name: &str, inode: &Inode) -> ReaddirEntry {
        let attributes = self.tree.attributes_of(self.tree.inodes.number(inode), inode);
        let (name, inode) = (name.to_owned(), Some(inode.clone()));
        ReaddirEntry { name, next_position, attributes, ttl: Duration::ZERO, inode }
    }

    /// Builds an entry from the store's listing. Returns `None` if its key would exceed the length
    /// limit.
    fn entry(&self, next_position: u64, listed: &DirectoryEntry) -> Option<ReaddirEntry> {
        let path = match &self.directory {
            Some(directory) => directory::child(directory, &listed.name, &listed.node).ok()?,
            None => directory::root(larder_core::MountName::from_user_input(&listed.name).ok()?),
        };
        let inode = match &listed.node {
            Node::Directory => Inode::Directory(path),
            Node::File(status) => Inode::File(path, status.clone()),
        };
        let attributes: FileAttr = self.tree.attributes_of(self.tree.inodes.number(&inode), &inode);
        debug_assert_ne!(
            attributes.ino,
            INodeNo(0),
            "the kernel treats inode number zero as absent"
        );
        let ttl = match &inode {
            // Listings carry no permissions or times, so force a lookup to get them.
            Inode::File(path, _) if self.tree.shows_posix(path) => Duration::ZERO,
            // Only a lookup tells a directory from an object that is being removed.
            Inode::Directory(path) if self.tree.is_writable(path) => Duration::ZERO,
            _ if self.directory.is_none() => Duration::ZERO,
            inode => self.tree.namespace.listed_ttl(inode, self.age),
        };
        let (name, ttl) = (listed.name.clone(), self.tree.shared_ttl(ttl));
        Some(ReaddirEntry { name, next_position, attributes, ttl, inode: Some(inode) })
    }
}

/// Returns the parent of the directory `path`.
fn parent(path: &Path) -> Inode {
    let Some(bare) = path.key.as_str().strip_suffix('/') else { return Inode::Root };
    let above = bare.rfind('/').map_or("", |slash| &bare[..=slash]);
    let key = Key::new(above).expect("a prefix of a valid key that ends at a slash is valid");
    Inode::Directory(Path::new(path.mount.clone(), key))
}
