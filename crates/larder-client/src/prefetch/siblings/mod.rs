// SPDX-License-Identifier: Apache-2.0
//! Prefetch for programs that read files in order.
//!
//! A scan reads one file after another, and would wait for the store each time. `predictor`
//! determines which files come next. They are loaded in the background, and a read of one joins its
//! fetch. That happens on the reader's node, which sees the whole scan. An owner would see only its
//! part, and so start later the larger the cluster is.
//!
//! The order comes from the listings that the directory tree has already fetched, which this module
//! keeps. `trees` finds it for the scans that those don't explain.
//!
//! Locking: one lock guards all state, and is held while a single directory is examined.

mod predictor;
mod trees;

use std::sync::Arc;

use larder_core::{Key, Path};
use larder_protocol::wire::message::{ListPage, ListStart};
use parking_lot::Mutex;

use self::predictor::{ScanPredictor, SiblingFile};
pub(super) use self::{
    predictor::{PrefetchLimits, PrefetchOutcome, Reach},
    trees::{DueListing, FirstRead, LoadCount, ScanStep, TreeScans, ancestors},
};
use crate::names;

/// Maximum directories tracked; a new one replaces the least recently used.
const DIRECTORIES_MAX: usize = 32;
/// Maximum listing pages retained in total, each with up to a thousand files.
const PAGES_MAX: usize = 64;
/// Maximum pages retained per directory: the first page and the latest ones.
const PAGES_PER_DIRECTORY_MAX: usize = 16;
/// Number of file opens in a directory after which a scan predictor is built for it.
const OPENS_MIN: usize = 3;

/// Prefetch state for recently listed directories.
#[derive(Debug, Default)]
pub(crate) struct SiblingPrefetcher(Mutex<SiblingState>);

#[derive(Debug, Default)]
struct SiblingState {
    /// Ordered from least to most recently used.
    directories: Vec<TrackedDirectory>,
    /// The number of files opened in sequence up to the end of the previous directory. A scan of
    /// the next directory continues from this count.
    carried_run: usize,
}

#[derive(Debug)]
struct TrackedDirectory {
    path: Path,
    /// The pages seen so far, in listing order.
    pages: Vec<SeenPage>,
    /// The files opened in this directory before its predictor was built. They are replayed into
    /// the predictor.
    first: Vec<Key>,
    predictor: Option<ScanPredictor>,
    /// Whether the listing pages have changed since the predictor was built.
    is_outdated: bool,
}

/// A page of a listing and where it starts.
#[derive(Debug)]
struct SeenPage {
    start: ListStart,
    page: Arc<ListPage>,
}

impl SiblingPrefetcher {
    /// Records a page of a directory's listing.
    pub(crate) fn record_page(&self, directory: &Path, start: &ListStart, page: &Arc<ListPage>) {
        let mut state = self.0.lock();
        if !state.touch(|known| known == directory) {
            state.directories.push(TrackedDirectory::new(directory.clone()));
        }
        if state.directories.last_mut().is_some_and(|last| last.record_page(start, page)) {
            state.evict_oldest();
        }
    }

    /// Returns the start position of the listing page that contains `key`, or `None` if that page
    /// is the first one or is unknown.
    pub(crate) fn page_of(&self, directory: &Path, key: &str) -> Option<ListStart> {
        self.0.lock().directories.iter().find(|known| known.path == *directory)?.page_of(key)
    }

    /// Returns whether the listing page that would contain `key` was recorded recently.
    pub(crate) fn has_seen(&self, directory: &Path, key: &str) -> bool {
        let state = self.0.lock();
        let known = state.directories.iter().find(|known| known.path == *directory);
        let is_around = |seen: &SeenPage| seen.page.first() <= Some(key) && seen.page.reaches(key);
        known.is_some_and(|known| known.pages.iter().any(is_around))
    }

    /// Records that a file was opened.
    pub(crate) fn record_open(&self, path: &Path) {
        let mut state = self.0.lock();
        let carried_run = state.carried_run;
        if let Some(directory) = state.parent(path) {
            directory.open(&path.key, carried_run);
        }
    }

    /// Returns whether a file was prefetched, or would have been if the cache kept such files.
    pub(super) fn has_predicted(&self, path: &Path) -> bool {
        self.0.lock().predictor(path).is_some_and(|it| it.is_paused() || it.expects(&path.key))
    }

    /// Records a read of a file and returns the files to prefetch.
    pub(super) fn record_read(
        &self,
        path: &Path,
        was_resident: bool,
        limits: PrefetchLimits,
    ) -> Vec<Path> {
        let mut state = self.0.lock();
        let mut carried_run = state.carried_run;
        let Some(predictor) = state.predictor(path) else { return Vec::new() };
        let next = predictor.record_read(&path.key, was_resident, &mut carried_run, limits);
        state.carried_run = carried_run;
        next.into_iter().map(|file| Path::new(path.mount.clone(), file.key)).collect()
    }

    /// Records the result of a file prefetch.
    pub(super) fn record_outcome(&self, path: &Path, outcome: PrefetchOutcome) {
        if let Some(predictor) = self.0.lock().predictor(path) {
            predictor.record_outcome(&path.key, outcome);
        }
    }
}

impl SiblingState {
    /// Marks a directory as most recently used; returns whether it is tracked.
    fn touch(&mut self, is_wanted: impl Fn(&Path) -> bool) -> bool {
        let found = self.directories.iter().rposition(|known| is_wanted(&known.path));
        if let Some(at) = found {
            self.directories[at..].rotate_left(1);
        }
        found.is_some()
    }

    /// Returns the tracked parent directory of a file.
    fn parent(&mut self, path: &Path) -> Option<&mut TrackedDirectory> {
        let key = path.key.as_str();
        let above = key.rfind('/').map_or("", |slash| &key[..=slash]);
        let is_parent = |known: &Path| known.key.as_str() == above && known.mount == path.mount;
        if self.touch(is_parent) { self.directories.last_mut() } else { None }
    }

    fn predictor(&mut self, path: &Path) -> Option<&mut ScanPredictor> {
        self.parent(path)?.predictor.as_mut()
    }

    fn evict_oldest(&mut self) {
        let pages = |state: &Self| -> usize {
            state.directories.iter().map(|directory| directory.pages.len()).sum()
        };
        while self.directories.len() > DIRECTORIES_MAX || pages(self) > PAGES_MAX {
            self.directories.remove(0);
        }
    }
}

impl TrackedDirectory {
    fn new(path: Path) -> Self {
        Self { path, pages: Vec::new(), first: Vec::new(), predictor: None, is_outdated: false }
    }

    /// Records a listing page; returns `false` if it was already recorded.
    fn record_page(&mut self, start: &ListStart, page: &Arc<ListPage>) -> bool {
        if self.pages.iter().any(|seen| Arc::ptr_eq(&seen.page, page)) {
            return false;
        }
        let continues = |seen: &SeenPage| match start {
            ListStart::Token(token) => seen.page.next.as_ref() == Some(token),
            ListStart::Beginning | ListStart::After(_) => false,
        };
        let same = self.pages.iter().position(|seen| seen.start == *start);
        let after = || self.pages.iter().position(continues).map(|before| before + 1);
        let at = same.or_else(after).unwrap_or(0);
        // If the new listing page ends at the same key as the page that it replaces, keep the later
        // pages. Otherwise discard them.
        let old = self.pages.get(at);
        let ends_alike = old.is_some_and(|old| old.page.last() == page.last());
        let end = if ends_alike { at + 1 } else { self.pages.len() };
        self.pages.splice(at..end, [SeenPage { start: start.clone(), page: Arc::clone(page) }]);
        if self.pages.len() > PAGES_PER_DIRECTORY_MAX {
            // Evict the second page rather than the first: every lookup requests the first page, so
            // it would be added again at once.
            self.pages.remove(1);
        }
        self.is_outdated = true;
        true
    }

    /// Returns the start of the listing page that contains `key`. Returns `None` for the first
    /// page, and for a page that has not been seen and is not the next one in the scan.
    fn page_of(&self, key: &str) -> Option<ListStart> {
        let is_before = |seen: &SeenPage| seen.page.last().is_some_and(|last| last < key);
        let at = self.pages.partition_point(is_before);
        let before = &self.pages[at.checked_sub(1)?];
        let next = ListStart::Token(before.page.next.clone()?);
        let is_shown = self.pages.get(at).is_some_and(|seen| seen.start == next);
        // Also accept the next page, not seen yet, if a reader has reached the end of the page
        // before it.
        let continues = || {
            let last = before.page.last().unwrap_or_default();
            self.predictor.as_ref().is_some_and(|predictor| predictor.is_read_up_to(last))
        };
        (is_shown || continues()).then_some(next)
    }

    /// Records an open. See [`ScanPredictor::record_read`] for `carried_run`.
    fn open(&mut self, key: &Key, carried_run: usize) {
        if self.predictor.is_none() && self.first.len() + 1 + carried_run < OPENS_MIN {
            self.first.push(key.clone());
            return;
        }
        if self.predictor.is_none() || self.is_outdated {
            self.is_outdated = false;
            let mut predictor = self.build_predictor();
            self.first.drain(..).for_each(|key| predictor.open(&key));
            self.predictor = Some(predictor);
        }
        if let Some(predictor) = &mut self.predictor {
            predictor.open(key);
        }
    }

    /// Builds a predictor from the pages seen so far.
    fn build_predictor(&self) -> ScanPredictor {
        let is_shown = |key: &Key| {
            let name = key.as_str().strip_prefix(self.path.key.as_str());
            name.is_some_and(names::is_valid_name)
        };
        let entries = self.pages.iter().flat_map(|seen| &seen.page.entries);
        // Reading a file ahead is a bet, which must not incur a retrieval fee.
        let entries = entries.filter(|entry| !entry.charges_for_retrieval());
        let files = entries.filter(|entry| is_shown(&entry.key)).map(|entry| {
            let path = Path::new(self.path.mount.clone(), entry.key.clone());
            let number = names::inode_number(&path, &entry.status);
            SiblingFile { key: entry.key.clone(), length: entry.status.length, number }
        });
        ScanPredictor::new(files.collect(), self.predictor.as_ref())
    }
}
