// SPDX-License-Identifier: Apache-2.0
//! Finds the order of the files for a scan that no directory listing explains: one over S3, across
//! many small directories, or of large files.
//!
//! Once enough first reads below a directory have ascended in key order, its tree is listed from
//! the reader's position. That page goes to the same [`ScanPredictor`] as a directory's. This
//! module does no I/O: it says what to list, and is given the page.
//!
//! Locking: one lock guards all state. Reads of data that was read before don't take it.

use std::{
    collections::{HashMap, VecDeque},
    sync::atomic::{AtomicU64, Ordering::Relaxed},
    time::Duration,
};

use larder_core::{Key, Path, path::directories};
use larder_protocol::wire::{
    message::{CacheOutcome, ListPage, LiveOutcome},
    peer::PIECE_SIZE,
};
use parking_lot::Mutex;

use super::predictor::{PrefetchLimits, PrefetchOutcome, Reach, ScanPredictor, SiblingFile};

/// The ascending reads that allow the first listing page, and how many of them must have been
/// unpredicted.
const READS_MIN: i64 = 32;
const MISSES_MIN: u32 = 16;
/// The reads that allow each further page, for a tenth of their price.
const READS_PER_PAGE: i64 = 125;
/// Each file is compared with the one this many reads earlier, because threads overtake each other.
const ORDER_LAG: usize = 8;
/// A read that descends cancels this many that ascend.
const DESCENT_WEIGHT: i64 = 4;
/// The latest reads that are kept for each directory, and replayed into a new predictor.
const LATEST_MAX: usize = 2 * ORDER_LAG;
/// Reads and scans are forgotten after this long without a read.
const IDLE_TIME: Duration = Duration::from_secs(60);
/// Maximum number of directories whose reads are counted, of those that one read counts for, and
/// of scans.
const DIRECTORIES_MAX: usize = 4_096;
const DEPTH_MAX: usize = 16;
const SCANS_MAX: usize = 32;

/// The trees that are being read in key order.
#[derive(Debug, Default)]
pub(crate) struct TreeScans {
    state: Mutex<State>,
    /// Changes only under the lock.
    ended_loads: AtomicU64,
}

/// The number of prefetches that had ended at some moment.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct LoadCount(u64);

/// The first read of a file, which has taken most of it.
#[derive(Debug, Clone, Copy)]
pub(crate) struct FirstRead<'a> {
    pub(crate) path: &'a Path,
    pub(crate) length: u64,
    pub(crate) was_resident: bool,
    /// Says later whether the data came from the store or from the cache of a peer.
    pub(crate) outcome: &'a LiveOutcome,
    /// The count when the read began, if it may have waited for a prefetch.
    pub(crate) began_at: Option<LoadCount>,
    /// Whether the prefetcher of the file's directory had predicted this read.
    pub(crate) was_predicted: bool,
    pub(crate) now: Duration,
}

/// What a read calls for.
#[derive(Debug, Default)]
pub(crate) struct ScanStep {
    /// Whether a scan serves this reader.
    pub(crate) is_followed: bool,
    pub(crate) files: Vec<Path>,
    pub(crate) listing: Option<DueListing>,
}

/// A tree that must be listed.
#[derive(Debug)]
pub(crate) struct DueListing {
    pub(crate) root: Path,
    /// The lowest key that was read recently.
    pub(crate) after: Key,
}

#[derive(Debug, Default)]
struct State {
    ascents: HashMap<Path, Ascent>,
    /// The newest one last.
    scans: Vec<TreeScan>,
}

/// The first reads below one directory.
#[derive(Debug, Default)]
struct Ascent {
    /// The oldest first.
    latest: VecDeque<(Key, LiveOutcome)>,
    /// The ascending reads, less the price of the pages that were listed for them.
    balance: i64,
    /// The unpredicted reads since the last listing below the directory.
    misses: u32,
    last_read: Duration,
}

#[derive(Debug)]
struct TreeScan {
    root: Path,
    predictor: ScanPredictor,
    /// The key from which the next page is needed, if there is one.
    next_page_from: Option<Key>,
    /// How many bytes the cache keeps until they are read.
    room: u64,
    reads: usize,
    last_read: Duration,
}

impl TreeScans {
    pub(crate) fn ended_loads(&self) -> LoadCount {
        LoadCount(self.ended_loads.load(Relaxed))
    }

    pub(crate) fn record_read(&self, mut read: FirstRead<'_>, limits: PrefetchLimits) -> ScanStep {
        let State { ascents, scans } = &mut *self.state.lock();
        // A read that has joined its prefetch is a miss too, but no sign of an eviction.
        read.was_resident |= read.began_at.is_some_and(|it| it != self.ended_loads());
        scans.retain(|it| read.now <= it.last_read + IDLE_TIME);
        let mut scan = scans.iter_mut().rfind(|it| it.includes(read.path));
        let is_expected = scan.as_ref().is_some_and(|it| it.predictor.expects(&read.path.key));
        let files = scan.as_mut().map(|it| it.record_read(read, limits)).unwrap_or_default();
        if ascents.len() >= DIRECTORIES_MAX {
            let mut kept = 0..DIRECTORIES_MAX / 2;
            let is_busy = |it: &Ascent| it.latest.len() == LATEST_MAX && it.is_current(read.now);
            ascents.retain(|_, it| is_busy(it) && kept.next().is_some());
        }
        let mut listing = None;
        for root in ancestors(read.path) {
            let ascent = ascents.entry(root.clone()).or_default();
            ascent.count(read, is_expected || read.was_predicted);
            let is_needed = match &scan {
                Some(scan) => scan.root == root && scan.is_near_end(&read.path.key),
                None => ascent.misses >= MISSES_MIN,
            };
            if listing.is_some() {
                ascent.misses = 0;
            } else if is_needed && ascent.balance >= READS_MIN && ascent.is_from_store() {
                (ascent.balance, ascent.misses) = (READS_MIN - READS_PER_PAGE, 0);
                let after = ascent.latest.iter().map(|(key, _)| key).min().cloned();
                listing = after.map(|after| DueListing { root, after });
            }
        }
        ScanStep { is_followed: is_expected || !files.is_empty(), files, listing }
    }

    /// Starts or continues the scan of `root` with a page of its tree. The cache has `room` for
    /// this many unread bytes.
    pub(crate) fn record_page(&self, root: Path, page: &ListPage, room: u64) {
        let State { ascents, scans } = &mut *self.state.lock();
        let Some(ascent) = ascents.get(&root) else { return };
        let before = scans.extract_if(.., |it| it.root == root).next();
        // Reading a file ahead is a bet, which must not incur a retrieval fee.
        let entries = page.entries.iter().filter(|it| !it.charges_for_retrieval());
        let files = entries.filter(|it| it.status.length > 0).map(|entry| SiblingFile {
            key: entry.key.clone(),
            length: entry.status.length,
            number: 0,
        });
        let mut predictor =
            ScanPredictor::new(files.collect(), before.as_ref().map(|it| &it.predictor));
        ascent.latest.iter().for_each(|(key, _)| predictor.open(key));
        let last_quarter = page.next.as_ref().and(page.entries.get(page.entries.len() * 3 / 4));
        if scans.len() == SCANS_MAX {
            scans.remove(0);
        }
        scans.push(TreeScan {
            root,
            predictor,
            next_page_from: last_quarter.map(|it| it.key.clone()),
            room,
            reads: before.map_or(READS_MIN as usize, |it| it.reads),
            last_read: ascent.last_read,
        });
    }

    /// Records the result of a file prefetch.
    pub(crate) fn record_outcome(&self, path: &Path, outcome: PrefetchOutcome) {
        let mut state = self.state.lock();
        self.ended_loads.fetch_add(1, Relaxed);
        if let Some(scan) = state.scans.iter_mut().rfind(|it| it.includes(path)) {
            scan.predictor.record_outcome(&path.key, outcome);
        }
    }
}

impl Ascent {
    fn count(&mut self, read: FirstRead<'_>, was_predicted: bool) {
        if !self.is_current(read.now) {
            *self = Self::default();
        }
        let earlier = self.latest.get(self.latest.len().saturating_sub(ORDER_LAG));
        if earlier.is_none_or(|(key, _)| *key < read.path.key) {
            self.balance += 1;
        } else {
            self.balance = (self.balance - DESCENT_WEIGHT).max(self.balance.min(0));
        }
        self.misses = self.misses.saturating_add(u32::from(!was_predicted));
        if self.latest.len() == LATEST_MAX {
            self.latest.pop_front();
        }
        self.latest.push_back((read.path.key.clone(), read.outcome.clone()));
        self.last_read = read.now;
    }

    /// Returns whether the reader's files come from the store. A tree that peers have cached must
    /// cost no request. The outcomes of the latest reads may not be known yet.
    fn is_from_store(&self) -> bool {
        let mut earliest = self.latest.iter().take(2);
        earliest.all(|(_, it)| matches!(*it.lock(), CacheOutcome::Miss | CacheOutcome::Part))
    }

    fn is_current(&self, now: Duration) -> bool {
        now <= self.last_read + IDLE_TIME
    }
}

impl TreeScan {
    fn includes(&self, file: &Path) -> bool {
        file.mount == self.root.mount && self.predictor.includes(&file.key)
    }

    fn is_near_end(&self, key: &Key) -> bool {
        self.next_page_from.as_ref().is_some_and(|it| it <= key)
    }

    fn record_read(&mut self, read: FirstRead<'_>, limits: PrefetchLimits) -> Vec<Path> {
        (self.reads, self.last_read) = (self.reads + 1, read.now);
        let key = &read.path.key;
        // Any other first read was fetched for this reader, even if it has not waited.
        let was_resident = read.was_resident && self.predictor.expects(key);
        let bytes = self.room.max(read.length);
        let reach = Reach { files: self.reads / 2, bytes, length: bytes.min(PIECE_SIZE) };
        self.predictor.open(key);
        let limits = PrefetchLimits { reach, ..limits };
        let next = self.predictor.record_read(key, was_resident, &mut 0, limits);
        next.into_iter().map(|it| Path::new(self.root.mount.clone(), it.key)).collect()
    }
}

/// Returns the directories that contain a file or are this directory, the nearest first.
pub(crate) fn ancestors(path: &Path) -> impl Iterator<Item = Path> {
    let keys = directories(path.key.as_str()).take(DEPTH_MAX).filter_map(|it| Key::new(it).ok());
    keys.map(|key| Path::new(path.mount.clone(), key))
}
