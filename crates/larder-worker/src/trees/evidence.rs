// SPDX-License-Identifier: Apache-2.0
//! Counts each reader's first reads below each directory, and decides how much of its tree they
//! justify loading, and which part. No I/O.
//!
//! Nothing is loaded until 1/32 of a tree's files has been read. From there the allowance grows
//! with the square of the further reads, and at most by 64 files for each. So the worst case is a
//! reader that stops at 3/64 of a tree, and has paid for all of it: 22 times its own files.
//!
//! A reader that has not listed the tree, such as a web server, may want only a sample of it. It
//! must read 1/16 first, and never pays for more than 8 times its own files. Once it has left most
//! of the loaded files unread, it must read a quarter first.

use std::{
    collections::{HashMap, HashSet},
    sync::Arc,
    time::Duration,
};

use larder_core::{Key, Path, path::directories};
use tokio::sync::Notify;

use super::{
    sample::Sample,
    spread::{Spread, Visit},
    surveys::Counted,
};
use crate::rules::Room;

/// The reads after which a tree is examined.
pub(super) const READS_MIN: u64 = 16;
/// The most files that one more read allows.
const FILES_PER_READ_MAX: u64 = 64;
/// The reads that allow one listing page, while a tree's size is unknown.
const READS_PER_PAGE: u64 = 8;
/// A bet is confident once the tree's files divided by this have been read.
const TREE_PER_CONFIDENT_READ: u64 = 8;
/// Loading pauses while fewer than a quarter of the expected hits occur, once this many were due.
const EXPECTED_HITS_MIN: f64 = 8.0;
/// A tree is forgotten after this long without a read.
pub(super) const IDLE_TIME: Duration = Duration::from_secs(60);
/// Maximum number of directories, and of those with a run.
const TREES_MAX: usize = 16_384;
const RUNS_MAX: usize = 1_024;
/// Maximum number of directories that one read counts for.
const DEPTH_MAX: usize = 16;

/// How readily a reader is trusted to read a whole tree.
#[derive(Debug, Clone, Copy)]
struct Trust {
    /// A tree is loaded once its files divided by this have been read.
    tree_per_read: u64,
    /// The files and the bytes that are loaded stay below this multiple of those that were read.
    loaded_per_read: u64,
}

const AFTER_LISTING: Trust = Trust { tree_per_read: 32, loaded_per_read: 32 };
const WITHOUT_LISTING: Trust = Trust { tree_per_read: 16, loaded_per_read: 7 };
const AFTER_LOSS: Trust = Trust { tree_per_read: 4, ..WITHOUT_LISTING };

/// A number of files, and their bytes.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, derive_more::AddAssign)]
pub(super) struct Amount {
    pub(super) files: u64,
    pub(super) bytes: u64,
}

/// A directory or a file, as one reader uses it.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(super) struct ReaderPath {
    /// The name of its access key. The node's owner has none.
    pub(super) reader: Option<Arc<str>>,
    pub(super) path: Path,
}

/// A file that was read for the first time, and for the most part.
#[derive(Debug, Clone, Copy)]
pub(super) struct FirstRead {
    pub(super) length: u64,
    /// Whether the reader, or a program beside it, has listed the file.
    pub(super) is_listed: bool,
    pub(super) was_prefetched: bool,
}

/// The directories below which files were read recently.
#[derive(Debug, Default)]
pub(super) struct Trees {
    by_root: HashMap<ReaderPath, Tree>,
    runs: usize,
    /// The number of the latest read.
    reads: u64,
    /// The room that each tree takes once it is loaded.
    reservations: HashMap<ReaderPath, (Room, Amount)>,
}

/// One reader's reads below one directory.
#[derive(Debug, Default)]
pub(super) struct Tree {
    pub(super) read: Amount,
    listed_reads: u64,
    visit: Visit,
    pub(super) spread: Spread,
    /// What runs have loaded below the directory.
    loaded: Amount,
    /// The reads that found their file loaded, and how many would have if all files were equally
    /// likely.
    hits: u64,
    expected_hits: f64,
    /// The loaded files that were read.
    used: u64,
    /// Whether a recent bet on the tree was lost.
    pub(super) follows_loss: bool,
    /// The number of files that the run has counted.
    pub(super) files: u64,
    /// The subdirectories that the run has found not to be small.
    pub(super) large: HashSet<Box<str>>,
    /// The subdirectories that the run has left out. They may have runs of their own.
    pub(super) left_out: HashSet<Box<str>>,
    pub(super) sample: Sample,
    pub(super) last_read: Duration,
    pub(super) phase: Phase,
    /// Wakes the run after each read.
    pub(super) on_read: Arc<Notify>,
}

/// How far the run of a tree has come.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum Phase {
    #[default]
    Unstarted,
    Surveying,
    Loading,
    /// The cache can't keep the tree.
    TooLarge,
}

/// How many files of each directory a pass over a tree has seen, down to the current file.
#[derive(Debug, Default)]
pub(super) struct Positions(Vec<Position>);

/// How far a pass has come in one directory.
#[derive(Debug)]
struct Position {
    directory: Box<str>,
    /// The files that the pass has seen below the directory.
    files: u64,
}

impl Trees {
    /// Counts a first read of `file`, and returns the trees whose run must start now.
    pub(super) fn record_read(
        &mut self,
        file: &ReaderPath,
        read: FirstRead,
        now: Duration,
    ) -> Vec<ReaderPath> {
        self.make_room();
        self.reads += 1;
        let mut child = None;
        let mut due = Vec::new();
        for root in file.ancestors() {
            let tree = self.by_root.entry(root.clone()).or_default();
            if tree.phase == Phase::Unstarted && now > tree.last_read + IDLE_TIME {
                *tree = Tree::default();
            }
            tree.count(&file.path.key, read, now);
            child = Some(tree.record_visit(self.reads, child));
            match tree.phase {
                Phase::Unstarted if tree.evidence() >= READS_MIN => due.push(root),
                _ if tree.serves(&file.path.key) => due.clear(),
                _ => {}
            }
        }
        due.retain(|root| !self.is_crowded_out(root));
        due.truncate(RUNS_MAX - self.runs);
        self.runs += due.len();
        due.iter().for_each(|root| self.set_phase(root, Phase::Surveying));
        due
    }

    /// Counts `hits` next to `file`, which keep the trees above it from being forgotten.
    pub(super) fn record_hits(&mut self, file: &ReaderPath, hits: u64, now: Duration) {
        for root in file.ancestors() {
            if let Some(tree) = self.by_root.get_mut(&root).filter(|it| it.phase == Phase::Loading)
            {
                (tree.hits, tree.last_read) = (tree.hits + hits, now);
                tree.on_read.notify_waiters();
            }
        }
    }

    /// Counts a file of `bytes` as loaded below `root`, if the reads there and in all trees above
    /// it allow that. Returns whether they do.
    pub(super) fn take_file(&mut self, root: &ReaderPath, bytes: u64) -> bool {
        let roots: Vec<_> = root.ancestors().chain([root.clone()]).collect();
        let allows = |it: &Tree| {
            let factor = it.trust().loaded_per_read;
            it.loaded.files < it.read.files * factor
                && it.loaded.bytes + bytes <= it.read.bytes.saturating_mul(factor)
        };
        let is_allowed = roots.iter().filter_map(|it| self.get(it)).all(allows);
        for root in roots.into_iter().filter(|_| is_allowed) {
            self.by_root.entry(root).and_modify(|it| it.loaded += Amount { files: 1, bytes });
        }
        is_allowed
    }

    /// Returns the directory in which the reader is unlikely to read `file`, or `None` if it is
    /// likely to. Call this for the files of `root` in key order, with the same `positions`.
    pub(super) fn unlikely_directory<'a>(
        &self,
        root: &ReaderPath,
        file: &'a Key,
        positions: &mut Positions,
    ) -> Option<&'a str> {
        let top = self.get(root)?;
        let mut parent = top;
        let nested: Vec<_> = positions.advance(&root.path.key, file).collect();
        // A query chooses its partitions by their values, so one says nothing about the others.
        let is_unread = |directory| root.at(directory).is_none_or(|it| self.get(&it).is_none());
        let mut directories_above = nested.iter().map(|(directory, _)| *directory);
        if let Some(pruned) = directories_above.find(|it| is_partition(it) && is_unread(*it)) {
            return Some(pruned);
        }
        for (directory, position) in nested {
            let tree = root.at(directory).and_then(|it| self.get(&it));
            let is_current = tree.is_some_and(|it| !it.visit.has_ended(parent.visit));
            if parent.spread.is_wandering() {
                return (!is_current && top.large.contains(directory)).then_some(directory);
            }
            // At the rate of the whole tree, this many files would have had more reads by now.
            let reads = tree.map_or(0, |it| it.read.files);
            let is_neglected =
                top.files > 0 && position * top.read.files > (2 * reads + 4) * top.files;
            match tree {
                _ if is_neglected => return Some(directory),
                Some(tree) if is_current => parent = tree,
                Some(_) => return Some(directory),
                None => return (!parent.spread.is_widening()).then_some(directory),
            }
        }
        let has_only_nested_reads = parent.spread.reads >= READS_MIN.max(parent.read.files);
        has_only_nested_reads.then(|| directories(file.as_str()).next())?
    }

    /// Returns the outermost directory below `root` that contains `file` and has had no read.
    pub(super) fn unread_directory<'a>(&self, root: &ReaderPath, file: &'a Key) -> Option<&'a str> {
        let nested =
            directories(file.as_str()).take_while(|it| it.len() > root.path.key.as_str().len());
        nested.filter(|it| root.at(it).is_none_or(|it| self.get(&it).is_none())).last()
    }

    /// Reserves room for a tree, if there is enough beside the other trees that are being loaded.
    pub(super) fn reserve(&mut self, root: &ReaderPath, room: Room, size: Amount) -> bool {
        let overlaps = |other: &Path| other.covers(&root.path) || root.path.covers(other);
        let mut total = size;
        for (other, (their_room, reserved)) in &self.reservations {
            if their_room.account == room.account && !overlaps(&other.path) {
                total += *reserved;
            }
        }
        let fits = total.fits(room);
        if fits {
            self.reservations.insert(root.clone(), (room, size));
        }
        fits
    }

    pub(super) fn get(&self, root: &ReaderPath) -> Option<&Tree> {
        self.by_root.get(root)
    }

    pub(super) fn get_mut(&mut self, root: &ReaderPath) -> Option<&mut Tree> {
        self.by_root.get_mut(root)
    }

    pub(super) fn set_phase(&mut self, root: &ReaderPath, phase: Phase) {
        self.by_root.entry(root.clone()).or_default().phase = phase;
    }

    /// Forgets a tree whose run has ended.
    pub(super) fn end_run(&mut self, root: &ReaderPath) {
        self.by_root.remove(root);
        self.reservations.remove(root);
        self.runs -= 1;
    }

    /// Returns whether the reader of a tree mostly reads others, which together exceed the cache.
    pub(super) fn is_crowded_out(&self, root: &ReaderPath) -> bool {
        let own = self.get(root).map_or(0, |it| it.read.files);
        let mut above = root.ancestors().filter_map(|it| self.get(&it));
        above.any(|it| it.phase == Phase::TooLarge && it.evidence() > 2 * own)
    }

    /// Forgets the directories with the fewest reads, if there are too many.
    fn make_room(&mut self) {
        let mut reads_min = 1;
        let is_full = self.by_root.len() >= TREES_MAX;
        while is_full && self.by_root.len() > TREES_MAX / 2 {
            reads_min *= 2;
            self.by_root.retain(|_, it| it.phase != Phase::Unstarted || it.read.files >= reads_min);
        }
    }
}

impl Tree {
    fn count(&mut self, key: &Key, read: FirstRead, now: Duration) {
        let unread = self.files.saturating_sub(self.read.files);
        let loaded = self.loaded.files.saturating_sub(self.hits);
        if unread > 0 {
            self.expected_hits += (loaded as f64 / unread as f64).min(1.0);
        }
        self.hits += u64::from(read.was_prefetched);
        self.used += u64::from(read.was_prefetched);
        self.read += Amount { files: 1, bytes: read.length };
        self.listed_reads += u64::from(read.is_listed);
        self.sample.push(key.clone(), read.length, self.phase != Phase::Unstarted);
        self.last_read = now;
        self.on_read.notify_waiters();
    }

    /// Notes the `number` of the read that was just counted, and the subdirectory that it was in.
    fn record_visit(&mut self, number: u64, child: Option<Visit>) -> Visit {
        let first = if self.read.files == 1 { number } else { self.visit.first };
        self.visit = Visit { reads: self.read.files, first, last: number, has_moved_on: false };
        if let Some(child) = child {
            self.spread.count(&mut self.visit, child);
        }
        self.visit
    }

    /// Returns whether to list one more page, after `pages`, of a tree of which this much is known.
    pub(super) fn may_list(&self, pages: u64, Counted { files, last }: &Counted) -> bool {
        let reads = self.evidence();
        // The listing takes time, so it starts half way to the threshold.
        self.sample.extrapolate(*files, last) <= 2 * reads * self.trust().tree_per_read
            && pages < reads / READS_PER_PAGE
    }

    /// Returns whether the reads justify loading `total` of the tree's files.
    pub(super) fn may_load(&self, total: u64) -> bool {
        let further =
            self.evidence().saturating_sub(READS_MIN.max(self.files / self.trust().tree_per_read));
        let is_useful = self.expected_hits < EXPECTED_HITS_MIN.max(4.0 * self.hits as f64);
        is_useful && total <= further * further.min(FILES_PER_READ_MAX)
    }

    /// Returns whether so much of the tree was read that the rest is worth more than other data
    /// that was read once.
    pub(super) fn is_confident(&self) -> bool {
        self.evidence() >= self.files / TREE_PER_CONFIDENT_READ
    }

    /// Returns whether the reader finds its files by listing. From the listed names, the reader may
    /// derive the names of other files, such as a label or a compiled module.
    pub(super) fn is_listed(&self) -> bool {
        4 * self.listed_reads > self.read.files
    }

    /// Returns the reads that speak for the whole tree. Those of one subdirectory say nothing about
    /// its siblings.
    pub(super) fn evidence(&self) -> u64 {
        self.read.files.saturating_sub(self.spread.busiest)
    }

    /// Returns whether the tree was listed to its end, or loaded, for a reader that has used at
    /// most a quarter of the loaded files.
    pub(super) fn is_lost(&self) -> bool {
        self.files > 0 && self.phase != Phase::TooLarge && self.loaded.files >= 4 * self.used
    }

    fn trust(&self) -> Trust {
        match (self.is_listed(), self.follows_loss) {
            (true, _) => AFTER_LISTING,
            (false, false) => WITHOUT_LISTING,
            (false, true) => AFTER_LOSS,
        }
    }

    /// Returns whether this tree's run takes care of `file`, so that none below it is needed.
    fn serves(&self, file: &Key) -> bool {
        match self.phase {
            Phase::Unstarted => false,
            _ if self.sample.is_ordered() => true,
            Phase::Loading => !directories(file.as_str()).any(|it| self.left_out.contains(it)),
            Phase::Surveying | Phase::TooLarge => false,
        }
    }
}

impl Amount {
    /// Returns whether this much leaves a quarter of the room to others.
    pub(super) fn fits(self, room: Room) -> bool {
        self.files <= room.files && self.bytes <= room.bytes / 4 * 3
    }
}

impl ReaderPath {
    /// Returns the directories above a file or directory, the nearest first.
    pub(super) fn ancestors(&self) -> impl Iterator<Item = Self> {
        let key = self.path.key.as_str();
        directories(key)
            .filter(|it| it.len() < key.len())
            .filter_map(|it| self.at(it))
            .take(DEPTH_MAX)
    }

    /// Returns another key of the same mount, for the same reader.
    fn at(&self, key: &str) -> Option<Self> {
        let path = Path::new(self.path.mount.clone(), Key::new(key).ok()?);
        Some(Self { reader: self.reader.clone(), path })
    }
}

impl Positions {
    /// Counts a `file` of the tree `root`. Returns the directories between the two, the outermost
    /// first, each with its count.
    pub(super) fn advance<'a>(
        &mut self,
        root: &Key,
        file: &'a Key,
    ) -> impl Iterator<Item = (&'a str, u64)> {
        let mut nested: Vec<_> =
            directories(file.as_str()).take_while(|it| it.len() > root.as_str().len()).collect();
        nested.reverse();
        let same =
            self.0.iter().zip(&nested).take_while(|(known, it)| *known.directory == ***it).count();
        self.0.truncate(same);
        self.0.extend(
            nested[same..].iter().map(|it| Position { directory: Box::from(*it), files: 0 }),
        );
        self.0.iter_mut().for_each(|position| position.files += 1);
        let counts = self.0.iter().map(|position| position.files);
        nested.into_iter().zip(counts)
    }
}

/// Returns whether a directory is named like a table's partition, as in `events/day=7/`.
fn is_partition(directory: &str) -> bool {
    let name = directory.rsplit('/').nth(1).unwrap_or_default();
    name.split_once('=').is_some_and(|(column, value)| !column.is_empty() && !value.is_empty())
}
