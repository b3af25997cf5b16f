// SPDX-License-Identifier: Apache-2.0
//! Open directories. Entries are fetched one page at a time, as the reader reaches them.
//!
//! An entry's position is the number of entries before it. Positions are stable while the directory
//! is open and read forward. At most one page is kept, regardless of the directory's size; seeking
//! back before that page restarts the listing.
//!
//! Drafts and other entries missing from the store's listing come first. They are captured when the
//! listing starts, and store entries with the same names are skipped, so a file that is uploaded in
//! the meantime appears once.
//!
//! The page is an immutable snapshot that is replaced atomically; the lock is held only to copy a
//! pointer. Each page is journaled, so that positions mean the same to the next process even if the
//! directory has changed.

use std::{collections::BTreeMap, fmt::Debug, sync::Arc, time::Duration};

use larder_client::{DirectoryEntry, DirectoryPage, Filesystem, MountRecord, Node, UploadScope};
use larder_core::{Clock, Path, Result};
use larder_staging::mount_journal::{JournalField, MountJournal, Record, RecordKind, Slot};
use parking_lot::Mutex;

use crate::{
    inodes::{Inode, RestoredDrafts, child_path},
    request::{current_grant, with_grant},
    vfs::Vfs,
};

/// The number of positions taken by `.` and `..`, which precede the first page.
pub(crate) const DOTS: u64 = 2;
/// The age of a page that was fetched by a previous process or under a previous name. The kernel
/// does not cache names this old.
const RESTORED_AGE: Duration = Duration::from_secs(365 * 86_400);

/// A directory that a program has open.
#[derive(Debug)]
pub(crate) struct OpenDirectory {
    /// The handle number.
    number: u64,
    /// The directory; `None` for the root.
    directory: Option<Path>,
    window: Mutex<RecordedWindow>,
}

/// The current page of an open directory, with its record in the mount journal.
#[derive(Debug, Default)]
struct RecordedWindow {
    /// Removes the record when it is dropped.
    _slot: Slot,
    window: Option<Arc<ListingWindow>>,
}

/// One page of a listing and its position.
#[derive(Debug)]
pub(crate) struct ListingWindow {
    /// Entries missing from the store's listing, sorted by name.
    extra: Arc<[(String, Inode)]>,
    /// The position of the first entry.
    pub(crate) start: u64,
    pub(crate) page: DirectoryPage,
    /// Whether the page's small objects were checked for being links or special files.
    pub(crate) has_all_types: bool,
    /// When the page was requested, on the monotonic clock.
    fetched: Duration,
}

impl ListingWindow {
    /// Returns the time since the store returned this page.
    pub(crate) fn age(&self, clock: &Clock) -> Duration {
        self.page.age + clock.elapsed().saturating_sub(self.fetched)
    }

    fn encode(&self, out: &mut Vec<u8>) {
        (self.extra.len() as u64).encode(out);
        for (name, inode) in self.extra.iter() {
            name.encode(out);
            inode.encode(out);
        }
        self.start.encode(out);
        self.page.entries.encode(out);
        self.page.next.encode(out);
    }

    fn decode(input: &mut &[u8], drafts: &RestoredDrafts) -> Option<Self> {
        let extra = (0..u64::decode(input)?)
            .map(|_| Some((String::decode(input)?, Inode::decode(input, drafts)?)))
            .collect::<Option<_>>()?;
        let (start, (entries, next)) = JournalField::decode(input)?;
        let page = DirectoryPage { entries, next, age: RESTORED_AGE };
        Some(Self { extra, start, page, has_all_types: false, fetched: Duration::ZERO })
    }

    fn end(&self) -> u64 {
        self.start + self.page.entries.len() as u64
    }

    /// Returns whether the listing can continue from this window to `position` without restarting.
    fn can_reach(&self, position: u64) -> bool {
        self.start <= position || self.start == DOTS + self.extra.len() as u64
    }

    /// Returns the extra entries from `position` on, each with the position that follows it.
    pub(crate) fn extra_from(&self, position: u64) -> impl Iterator<Item = (u64, &str, &Inode)> {
        let skip = usize::try_from(position.saturating_sub(DOTS)).unwrap_or(usize::MAX);
        let numbered = self.extra.iter().enumerate().skip(skip);
        numbered.map(|(index, (name, inode))| (DOTS + 1 + index as u64, name.as_str(), inode))
    }

    /// Returns the store's entries from `position` on, each with the position that follows it.
    pub(crate) fn entries_from(
        &self,
        position: u64,
    ) -> impl Iterator<Item = (u64, &DirectoryEntry)> {
        let skip = usize::try_from(position.saturating_sub(self.start)).unwrap_or(usize::MAX);
        let first = self.start + 1;
        let numbered = self.page.entries.iter().enumerate().skip(skip);
        let numbered = numbered.map(move |(index, entry)| (first + index as u64, entry));
        numbered.filter(|(_, entry)| {
            self.extra.binary_search_by(|(name, _)| name.cmp(&entry.name)).is_err()
        })
    }
}

impl OpenDirectory {
    pub(crate) fn new(journal: &MountJournal, number: u64, directory: Option<Path>) -> Self {
        let listing = Self { number, directory, window: Mutex::default() };
        listing.set_window(journal, None);
        listing
    }

    /// Restores a directory that was opened by a previous process.
    pub(crate) fn restore(
        journal: &MountJournal,
        record: Record,
        drafts: &RestoredDrafts,
    ) -> Result<Self> {
        let (directory, window) = record.read_with(|input| {
            let (directory, has_window): (_, bool) = JournalField::decode(input)?;
            let window =
                if has_window { Some(ListingWindow::decode(input, drafts)?) } else { None };
            Some((directory, window))
        })?;
        let listing = Self { number: record.key, directory, window: Mutex::default() };
        // The old record may refer to a retired draft, which is about to be dropped.
        listing.set_window(journal, window.map(Arc::new));
        Ok(listing)
    }

    /// Returns this listing for the directory's new path `to`. It keeps its page, and continues
    /// after that page's last name, because the store's token belongs to the old path.
    pub(crate) async fn moved(&self, vfs: &Vfs, to: &Path) -> Result<Self> {
        let moved =
            Self { number: self.number, directory: Some(to.clone()), window: Mutex::default() };
        let Some(old) = self.cached_window() else {
            moved.set_window(&vfs.context.journal, None);
            return Ok(moved);
        };
        let rebase = |(name, inode): &(String, Inode)| {
            let inode = match inode {
                Inode::File(_, status) => Inode::File(child_path(to, name)?, status.clone()),
                Inode::Directory(_) => Inode::Directory(child_path(to, &format!("{name}/"))?),
                Inode::Root | Inode::Draft(_) => inode.clone(),
            };
            Ok((name.clone(), inode))
        };
        let extra: Arc<[_]> = old.extra.iter().map(rebase).collect::<Result<_>>()?;
        let key = |it: &DirectoryEntry| {
            [it.name.as_str(), if it.node == Node::Directory { "/" } else { "" }].concat()
        };
        let mut page = DirectoryPage { next: None, age: RESTORED_AGE, ..old.page.clone() };
        let last = page.entries.last().map(key).unwrap_or_default();
        let mut has_more = old.page.next.is_some();
        while has_more {
            let fetched = moved.fetch(vfs, 0, Arc::default(), page.next).await?.page;
            page.entries.extend(fetched.entries.into_iter().filter(|it| key(it) > last));
            page.next = fetched.next;
            has_more = page.next.is_some() && page.entries.len() == old.page.entries.len();
        }
        let window = ListingWindow { extra, page, has_all_types: false, ..*old };
        moved.set_window(&vfs.context.journal, Some(Arc::new(window)));
        Ok(moved)
    }

    fn cached_window(&self) -> Option<Arc<ListingWindow>> {
        self.window.lock().window.clone()
    }

    fn set_window(&self, journal: &MountJournal, window: Option<Arc<ListingWindow>>) {
        let slot = journal.put(RecordKind::OpenDirectory, self.number, 0, |out| {
            self.directory.encode(out);
            window.is_some().encode(out);
            window.iter().for_each(|window| window.encode(out));
        });
        *self.window.lock() = RecordedWindow { _slot: slot, window };
    }

    /// Returns the directory, or `None` for the root.
    pub(crate) fn directory(&self) -> Option<&Path> {
        self.directory.as_ref()
    }

    /// Returns the listing page that contains `position`. If that page has no entries at or after
    /// `position`, the listing has ended.
    pub(crate) async fn window(&self, vfs: &Vfs, position: u64) -> Result<Arc<ListingWindow>> {
        let cached = self.cached_window();
        // Reading from the start refreshes the listing, as rewinddir(3) requires.
        let cached = cached.filter(|cached| position > DOTS && cached.can_reach(position));
        let mut window = match cached.clone() {
            Some(window) => window,
            None => {
                let mut extra = BTreeMap::new();
                if let Some(directory) = &self.directory {
                    let grant = vfs.names.authorize_listing(directory).await?;
                    let level = UploadScope::Level(&directory.mount, directory.key.as_str());
                    vfs.names.recall(level).await?;
                    extra.extend(with_grant(grant, vfs.namespace.links_in(directory)).await?);
                    vfs.versions.displace_replaced_in(directory).await;
                    extra.extend(vfs.versions.peer_entries_in(directory).await);
                    extra.extend(vfs.names.extra_entries(directory));
                    extra.retain(|name, _| {
                        vfs.namespace.resolve_mount_entry(Some(directory), name).is_none()
                    });
                    extra.retain(|name, it| {
                        vfs.names.is_name_visible(
                            Some(directory),
                            name,
                            matches!(it, Inode::Directory(_)),
                        )
                    });
                }
                let extra: Arc<[_]> = extra.into_iter().collect();
                let start = DOTS + extra.len() as u64;
                Arc::new(self.fetch(vfs, start, extra, None).await?)
            }
        };
        while position >= window.end()
            && let Some(token) = window.page.next.clone()
        {
            let start = window.end();
            let extra = Arc::clone(&window.extra);
            window = Arc::new(self.fetch(vfs, start, extra, Some(token)).await?);
        }
        if !cached.is_some_and(|cached| Arc::ptr_eq(&cached, &window)) {
            self.set_window(&vfs.context.journal, Some(Arc::clone(&window)));
        }
        Ok(window)
    }

    async fn fetch(
        &self,
        vfs: &Vfs,
        start: u64,
        extra: Arc<[(String, Inode)]>,
        token: Option<String>,
    ) -> Result<ListingWindow> {
        let filesystem = &vfs.namespace.filesystem;
        let fetched = filesystem.clock().elapsed();
        let mut has_all_types = true;
        let mut page = match &self.directory {
            Some(directory) if vfs.names.is_directory_queued(directory) => DirectoryPage::default(),
            Some(directory) => {
                let is_first = token.is_none();
                // A removal that ends later may still be missing from the page.
                let removed = vfs.names.directories.removed_names(directory);
                let mut page = filesystem.entries(&current_grant(), directory, token).await?;
                page.entries.retain(|it| !removed.contains(&it.name));
                vfs.resolver.prefetcher.prefetch_listings(directory, is_first, &page);
                has_all_types = vfs.namespace.detect_types(directory, &mut page).await;
                page
            }
            None => mounts(filesystem),
        };
        page.entries.retain(|it| {
            vfs.names.is_name_visible(
                self.directory(),
                &it.name,
                matches!(it.node, Node::Directory),
            )
        });
        Ok(ListingWindow { extra, start, page, has_all_types, fetched })
    }
}

/// Returns the entries of the root directory while no mount is at `/`.
fn mounts(filesystem: &Filesystem) -> DirectoryPage {
    let entry = |name| DirectoryEntry { name, node: Node::Directory };
    let entries = MountRecord::top_names(&filesystem.mounts()).into_iter().map(entry).collect();
    DirectoryPage { entries, ..DirectoryPage::default() }
}
