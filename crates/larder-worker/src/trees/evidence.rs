// SPDX-License-Identifier: Apache-2.0
//! Counts the first reads below each directory, and decides how much of its tree they justify
//! loading. No I/O.
//!
//! Nothing is loaded until 1/32 of a tree's files has been read. From there the allowance grows
//! with the square of the further reads, and at most by 64 files for each. So the worst case is a
//! reader that stops at 3/64 of a tree, and has paid for all of it: 22 times its own files.

use std::{collections::HashMap, sync::Arc, time::Duration};

use larder_core::{Key, Path};
use tokio::sync::Notify;

/// The reads after which a tree is examined.
const READS_MIN: u64 = 16;
/// A tree is loaded once its files divided by this have been read. The bytes that are loaded stay
/// below this multiple of those that were read.
const TREE_PER_READ: u64 = 32;
/// The most files that one more read allows.
const FILES_PER_READ_MAX: u64 = 64;
/// The reads that allow one listing page, while a tree's size is unknown.
const READS_PER_PAGE: u64 = 8;
/// A tree is forgotten after this long without a read.
pub(super) const IDLE_TIME: Duration = Duration::from_secs(60);
/// Maximum number of directories, and of those with a run.
const TREES_MAX: usize = 16_384;
const RUNS_MAX: usize = 1_024;
/// Maximum number of directories that one read counts for.
const DEPTH_MAX: usize = 16;

/// A number of files, and their bytes.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, derive_more::AddAssign)]
pub(super) struct Amount {
    pub(super) files: u64,
    pub(super) bytes: u64,
}

/// The directories below which files were read recently.
#[derive(Debug, Default)]
pub(super) struct Trees {
    by_root: HashMap<Path, Tree>,
    runs: usize,
}

/// The reads below one directory.
#[derive(Debug, Default)]
pub(super) struct Tree {
    pub(super) read: Amount,
    /// The reads in the subdirectory that has the most.
    busiest: u64,
    /// The bytes that runs have loaded below the directory.
    loaded: u64,
    /// An estimate of the files that were read from the cache during the run.
    pub(super) hits: u64,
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

impl Trees {
    /// Counts a first read of `file`, and returns the trees whose run must start now.
    pub(super) fn record_read(&mut self, file: &Path, read: Amount, now: Duration) -> Vec<Path> {
        self.make_room();
        let (mut below, mut due) = (0, Vec::new());
        for root in ancestors(file) {
            let tree = self.by_root.entry(root.clone()).or_default();
            if tree.phase == Phase::Unstarted && now > tree.last_read + IDLE_TIME {
                *tree = Tree::default();
            }
            tree.read += read;
            tree.busiest = tree.busiest.max(below);
            (below, tree.last_read) = (tree.read.files, now);
            tree.on_read.notify_waiters();
            match tree.phase {
                Phase::Unstarted if tree.evidence() >= READS_MIN => due.push(root),
                Phase::Loading => due.clear(),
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
    pub(super) fn record_hits(&mut self, file: &Path, hits: u64, now: Duration) {
        for root in ancestors(file) {
            if let Some(tree) = self.by_root.get_mut(&root).filter(|it| it.phase == Phase::Loading)
            {
                (tree.hits, tree.last_read) = (tree.hits + hits, now);
                tree.on_read.notify_waiters();
            }
        }
    }

    /// Counts `bytes` as loaded below `root`, if the reads there and in all trees above it allow
    /// them. Returns whether they do.
    pub(super) fn take_bytes(&mut self, root: &Path, bytes: u64) -> bool {
        let roots: Vec<_> = ancestors(root).chain([root.clone()]).collect();
        let allows = |it: &Tree| it.loaded + bytes <= it.read.bytes.saturating_mul(TREE_PER_READ);
        let is_allowed = roots.iter().filter_map(|it| self.get(it)).all(allows);
        for root in roots.into_iter().filter(|_| is_allowed) {
            self.by_root.entry(root).and_modify(|it| it.loaded += bytes);
        }
        is_allowed
    }

    pub(super) fn get(&self, root: &Path) -> Option<&Tree> {
        self.by_root.get(root)
    }

    pub(super) fn set_phase(&mut self, root: &Path, phase: Phase) {
        self.by_root.entry(root.clone()).or_default().phase = phase;
    }

    /// Forgets a tree whose run has ended.
    pub(super) fn end_run(&mut self, root: &Path) {
        self.by_root.remove(root);
        self.runs -= 1;
    }

    /// Returns whether the readers of a tree mostly read others, which together exceed the cache.
    pub(super) fn is_crowded_out(&self, root: &Path) -> bool {
        let own = self.get(root).map_or(0, |it| it.read.files);
        let mut above = ancestors(root).filter_map(|it| self.get(&it));
        above.any(|it| it.phase == Phase::TooLarge && it.evidence() > 2 * own)
    }

    /// Forgets the directories with the fewest reads, if there are too many.
    fn make_room(&mut self) {
        let (mut reads_min, is_full) = (1, self.by_root.len() >= TREES_MAX);
        while is_full && self.by_root.len() > TREES_MAX / 2 {
            reads_min *= 2;
            self.by_root.retain(|_, it| it.phase != Phase::Unstarted || it.read.files >= reads_min);
        }
    }
}

impl Tree {
    /// Returns whether to list one more page, after `pages` that have shown `files`.
    pub(super) fn may_list(&self, pages: u64, files: u64) -> bool {
        let reads = self.evidence();
        files <= reads * TREE_PER_READ && pages < reads / READS_PER_PAGE
    }

    /// Returns whether the reads justify loading `total` of a tree that has `files`.
    pub(super) fn may_load(&self, files: u64, total: u64) -> bool {
        let further = self.evidence().saturating_sub(READS_MIN.max(files / TREE_PER_READ));
        total <= further * further.min(FILES_PER_READ_MAX)
    }

    /// Returns the reads that speak for the whole tree. Those of one subdirectory say nothing about
    /// its siblings.
    fn evidence(&self) -> u64 {
        self.read.files.saturating_sub(self.busiest)
    }
}

/// Returns the directories above a file or directory, the nearest first.
pub(super) fn ancestors(path: &Path) -> impl Iterator<Item = Path> {
    let key = path.key.as_str();
    let ends = key.rmatch_indices('/').map(|(slash, _)| slash + 1).chain([0]);
    let keys = ends.filter(|end| *end < key.len()).filter_map(|end| Key::new(&key[..end]).ok());
    keys.map(|key| Path::new(path.mount.clone(), key)).take(DEPTH_MAX)
}

#[cfg(test)]
mod tests {
    use std::collections::{BTreeMap, BTreeSet};

    use larder_core::Random;

    use super::*;

    /// Returns the files of `/lake/data/`, in directories of `width` files.
    fn tree(files: usize, width: usize) -> Vec<Path> {
        let path = |at| format!("/lake/data/{:05}/{at:06}", at / width).parse().expect("a path");
        (0..files).map(path).collect()
    }

    fn shuffled(files: &[Path], seed: u64) -> Vec<Path> {
        let (random, mut order) = (Random::seeded(seed), files.to_vec());
        order.sort_by_cached_key(|_| random.next());
        order
    }

    /// Replays a trace with a loader that takes no time. Returns the number of fetched files after
    /// each read, and the misses.
    fn replay(files: &[Path], trace: &[Path]) -> (Vec<usize>, usize) {
        let (mut trees, mut cached, mut runs) =
            (Trees::default(), BTreeSet::new(), BTreeMap::new());
        let (mut fetched, mut misses) = (Vec::new(), 0);
        let one = Amount { files: 1, bytes: 4096 };
        for file in trace {
            misses += usize::from(cached.insert(file));
            for root in trees.record_read(file, one, Duration::ZERO) {
                assert!(!root.key.is_root(), "all reads are in one of its directories");
                let rest = &files[files.partition_point(|it| *it < root)..];
                let count =
                    rest.partition_point(|it| it.key.as_str().starts_with(root.key.as_str()));
                runs.insert(root, (count as u64, rest[..count].iter(), 0));
            }
            for root in ancestors(file) {
                while let Some((count, rest, loaded)) = runs.get_mut(&root)
                    && trees.by_root[&root].may_load(*count, *loaded + 1)
                    && let Some(next) = rest.next()
                {
                    *loaded += u64::from(cached.insert(next));
                }
            }
            fetched.push(cached.len());
        }
        (fetched, misses)
    }

    #[test]
    fn no_reader_pays_for_more_than_22_times_its_files() {
        for (count, width) in [(100, 100), (3_000, 7), (20_000, 1_000), (20_000, 20_000)] {
            let files = tree(count, width);
            let every_30th = files.iter().step_by(30).cloned().collect();
            for trace in [shuffled(&files, 1), files.clone(), every_30th] {
                let (fetched, _) = replay(&files, &trace[..trace.len().min(2_500)]);
                assert!(fetched.iter().zip(1..).all(|(files, reads)| *files <= 22 * reads));
            }
        }
    }

    #[test]
    fn nested_trees_share_the_bytes_that_a_read_allows() {
        let (mut trees, file) = (Trees::default(), &tree(1, 1)[0]);
        trees.record_read(file, Amount { files: 1, bytes: 10 }, Duration::ZERO);
        let roots: Vec<_> = ancestors(file).collect();
        let taken =
            [(0, 100), (1, 221), (1, 220), (0, 1)].map(|it| trees.take_bytes(&roots[it.0], it.1));
        assert_eq!(taken, [true, false, true, false]);
    }

    #[test]
    fn a_shuffled_epoch_misses_a_twentieth_and_a_sample_loads_little() {
        for (seed, width) in (0..).zip([10, 300, 1_000, 20_000]) {
            let files = tree(20_000, width);
            let (fetched, misses) = replay(&files, &shuffled(&files, seed)[..2_000]);
            assert!(fetched[499] <= 2 * 500, "{} for 500 files", fetched[499]);
            assert!(fetched.last() == Some(&20_000) && misses <= 1_000, "{misses} misses");
        }
    }
}
