// SPDX-License-Identifier: Apache-2.0
//! Predicts which of the files in a listing will be read next.
//!
//! Programs scan a directory by name or, like `cp -r`, by inode number. Several readers may share
//! one scan, so readers are not tracked individually. Instead, when a file is opened, the files
//! that precede it in each order are examined. If they were opened recently and in sequence, the
//! files that follow it are prefetched. The longer this run, the more files are prefetched.
//! Otherwise nothing is predicted, so random readers get only what they request. A run may also
//! take every n-th file, as one rank of a job does.
//!
//! In a tree of small directories, a run that reaches the end of one directory carries over to the
//! next. This module does no I/O.

use larder_core::Key;

/// Files that must be opened in sequence before prefetch starts.
const RUN_MIN: usize = 3;
/// Maximum number of predecessors examined.
const RUN_MAX: usize = 32;
/// The number of files prefetched is this multiple of the number of files opened in sequence so
/// far.
const GROWTH: usize = 2;
/// The bytes prefetched are at most this multiple of the total size of the files opened in sequence
/// so far.
const GROWTH_BYTES: u64 = 4;
/// Lower bound of the byte limit for prefetch, which applies when the files opened so far are very
/// small.
const BYTES_MIN: u64 = 256 << 10;
/// Maximum bytes prefetched for one run in a directory.
const BYTES_MAX: u64 = 8 << 20;
/// Larger files are not prefetched for such a run.
const SMALL: u64 = 1 << 20;
/// The greatest distance between the files of a run that skips some, and the fewest files in it.
const STRIDE_MAX: usize = 64;
const STRIDED_RUN_MIN: usize = 8;
/// Maximum number of readers assumed to share one scan.
const READERS: u32 = 8;
/// How many positions out of order a file may be opened and still count as part of a sequential
/// scan.
const REORDER_TOLERANCE: u32 = 2;
/// A scan is assumed to have at most one concurrent reader per this many files in the directory.
/// Otherwise random reads in a small directory would look like a scan by several readers.
const FILES_PER_READER: usize = 16;
/// A file that was among this many most recent opens is not prefetched again.
const RECENT_OPENS: u32 = 256;
/// After a wasted prefetch, prefetching pauses for this many opens.
const PAUSE: u32 = 256;

/// A listed file.
#[derive(Debug, Clone)]
pub(crate) struct SiblingFile {
    pub(crate) key: Key,
    pub(crate) length: u64,
    /// The inode number in the directory tree, or 0 if only the order of the keys counts.
    pub(crate) number: u64,
}

/// A file with its open and prefetch state.
#[derive(Debug)]
struct Entry {
    file: SiblingFile,
    /// The sequence number of the file's latest open; 0 if it was never opened.
    opened: u32,
    ahead: PrefetchState,
}

/// The prefetch state of a file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum PrefetchState {
    No,
    Requested,
    /// The file was opened before its prefetch completed.
    OpenedInFlight,
    /// The prefetch has completed.
    Fetched,
    /// The file was already resident.
    AlreadyCached,
}

/// A scan order: `files` maps a rank to an entry index, and `ranks` is the inverse.
#[derive(Debug)]
struct ScanOrder {
    files: Vec<u32>,
    ranks: Vec<u32>,
    /// The number of files opened in sequence at the end of the previous directory, which count
    /// toward a run at the start of this one.
    credit: usize,
}

/// A run of files opened in sequence.
#[derive(Debug, Clone, Copy, Default)]
struct Streak {
    files: usize,
    bytes: u64,
    /// The distance between its files in the scan order.
    stride: usize,
}

/// The result of a file prefetch.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum PrefetchOutcome {
    Fetched,
    /// The file was already resident.
    AlreadyCached,
    /// The file could not be cached.
    NotCached,
}

/// Limits on how much may be prefetched.
#[derive(Debug, Clone, Copy)]
pub(crate) struct PrefetchLimits {
    pub(crate) files: usize,
    /// Maximum bytes prefetched ahead of one sequential scan, including fetches in flight.
    pub(crate) bytes: u64,
    pub(crate) reach: Reach,
}

/// How far the evidence for a scan justifies going ahead of it.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Reach {
    pub(crate) files: usize,
    pub(crate) bytes: u64,
    /// The length of the longest file that is prefetched.
    pub(crate) length: u64,
}

impl Reach {
    /// The reach in a listed directory, where prefetch starts after a few files.
    pub(crate) const DIRECTORY: Self = Self { files: usize::MAX, bytes: BYTES_MAX, length: SMALL };
}

/// Predicts reads among the files of a directory or a tree, or of the part that has been listed.
#[derive(Debug)]
pub(crate) struct ScanPredictor {
    /// Sorted by key.
    entries: Vec<Entry>,
    /// The scan orders by key and by inode number.
    orders: [ScanOrder; 2],
    /// The number of opens so far.
    opens: u32,
    /// The sequence number of the open at which the current prefetch pause ends. Opens up to it do
    /// not count as part of a scan.
    paused_to: u32,
}

impl ScanPredictor {
    /// Creates a predictor for `files`, which must be sorted by key. Inherits the state of the
    /// previous predictor `before`, except for any prefetch pause.
    pub(crate) fn new(files: Vec<SiblingFile>, before: Option<&Self>) -> Self {
        let entry = |file: SiblingFile| {
            let known = before.and_then(|before| Some(&before.entries[before.find(&file.key)?]));
            let known = known.filter(|known| known.file.number == file.number);
            let (opened, ahead) =
                known.map_or((0, PrefetchState::No), |known| (known.opened, known.ahead));
            Entry { file, opened, ahead }
        };
        let entries: Vec<Entry> = files.into_iter().map(entry).collect();
        let mut orders =
            [ScanOrder::by(&entries, |_| 0), ScanOrder::by(&entries, |file| file.number)];
        for (order, before) in orders.iter_mut().zip(before.iter().flat_map(|it| &it.orders)) {
            order.credit = before.credit;
        }
        Self { entries, orders, opens: before.map_or(0, |before| before.opens), paused_to: 0 }
    }

    fn find(&self, key: &Key) -> Option<usize> {
        self.entries.binary_search_by(|entry| entry.file.key.cmp(key)).ok()
    }

    pub(crate) fn includes(&self, key: &Key) -> bool {
        self.find(key).is_some()
    }

    /// Returns whether a file was prefetched, and has not been read since.
    pub(crate) fn expects(&self, key: &Key) -> bool {
        self.find(key).is_some_and(|at| self.entries[at].ahead.is_expected())
    }

    pub(crate) fn is_paused(&self) -> bool {
        self.opens <= self.paused_to
    }

    /// Records that a file was opened.
    pub(crate) fn open(&mut self, key: &Key) {
        if let Some(at) = self.find(key) {
            self.opens = self.opens.wrapping_add(1).max(1);
            let entry = &mut self.entries[at];
            entry.opened = self.opens;
            if entry.ahead == PrefetchState::Requested {
                entry.ahead = PrefetchState::OpenedInFlight;
            }
        }
    }

    /// Records a read and returns the files to prefetch. If the file was already cached without
    /// being prefetched, its siblings are assumed to be cached too, and nothing is prefetched.
    /// `carried_run` is the number of files opened in sequence up to the end of the previous
    /// directory.
    pub(crate) fn record_read(
        &mut self,
        key: &Key,
        was_resident: bool,
        carried_run: &mut usize,
        limits: PrefetchLimits,
    ) -> Vec<SiblingFile> {
        let Some(at) = self.find(key) else { return Vec::new() };
        let ahead = std::mem::replace(&mut self.entries[at].ahead, PrefetchState::No);
        if !was_resident && ahead == PrefetchState::Fetched {
            self.pause();
        }
        if self.is_paused() || (was_resident && !ahead.is_expected()) {
            return Vec::new();
        }
        for order in self.orders.iter_mut().filter(|order| order.ranks[at] == 0) {
            // Consume the carried run, so that reading only the first file of each directory does
            // not keep triggering prefetch.
            order.credit = std::mem::take(carried_run);
        }
        let by_key = self.longest_run(&self.orders[0], at);
        let by_number = self.run(&self.orders[1], at, 1);
        let (order, run) =
            if by_number.files > by_key.files { (1, by_number) } else { (0, by_key) };
        if run.files < RUN_MIN {
            return Vec::new();
        }
        if self.orders[order].ranks[at] as usize + 1 == self.entries.len() {
            *carried_run = run.files.min(RUN_MAX);
        }
        self.select_files(order, at, run, limits)
    }

    /// Records the result of a file prefetch.
    pub(crate) fn record_outcome(&mut self, key: &Key, outcome: PrefetchOutcome) {
        if outcome == PrefetchOutcome::NotCached {
            self.pause();
        }
        let Some(at) = self.find(key) else { return };
        let ahead = &mut self.entries[at].ahead;
        if *ahead == PrefetchState::Requested {
            *ahead = if outcome == PrefetchOutcome::AlreadyCached {
                PrefetchState::AlreadyCached
            } else {
                PrefetchState::Fetched
            };
        }
    }

    /// Pauses prefetch. Called when prefetched files do not stay cached until they are read, and so
    /// would be fetched twice.
    fn pause(&mut self) {
        self.paused_to = self.opens.saturating_add(PAUSE);
        self.orders.iter_mut().for_each(|order| order.credit = 0);
    }

    /// Returns whether a scan has reached `key`: one of the last few files that sort at or before
    /// it has been opened.
    pub(crate) fn is_read_up_to(&self, key: &str) -> bool {
        let end = self.entries.partition_point(|entry| entry.file.key.as_str() <= key);
        self.entries[..end].iter().rev().take(RUN_MIN).any(|entry| entry.opened > 0)
    }

    /// Returns the longest run at any stride that ends at the file with index `at`.
    fn longest_run(&self, order: &ScanOrder, at: usize) -> Streak {
        let mut longest = self.run(order, at, 1);
        for stride in 2..=STRIDE_MAX {
            if longest.files > RUN_MAX {
                break;
            }
            let run = self.run(order, at, stride);
            if run.files >= STRIDED_RUN_MIN.max(longest.files + 1) {
                longest = run;
            }
        }
        longest
    }

    /// Returns the count and total size of the files recently opened in sequence, `stride` apart
    /// and ending at the file with index `at`.
    fn run(&self, order: &ScanOrder, at: usize, stride: usize) -> Streak {
        let own = &self.entries[at];
        let rank = order.ranks[at] as usize;
        let mut run = Streak { files: 1, bytes: own.file.length, stride };
        for distance in 1..=(rank / stride).min(RUN_MAX) {
            let entry = &self.entries[order.files[rank - distance * stride] as usize];
            if entry.opened > self.paused_to
                && own.opened.abs_diff(entry.opened) <= self.max_open_gap(distance)
            {
                run.files += 1;
                run.bytes += entry.file.length;
            } else if run.files * 4 < (distance + 1) * 3 {
                // The run ends here, because more than a quarter of the files examined were not
                // opened in sequence.
                return run;
            }
        }
        if rank < RUN_MAX && stride == 1 {
            run.files += order.credit;
        }
        run
    }

    /// Returns the maximum difference between the open sequence numbers of two files that are
    /// `distance` positions apart in scan order, for them to belong to the same run.
    fn max_open_gap(&self, distance: usize) -> u32 {
        let distance = u32::try_from(distance).unwrap_or(u32::MAX);
        let others = u32::try_from(self.entries.len() / FILES_PER_READER).unwrap_or(u32::MAX);
        (distance * READERS).min(others).max(distance) + REORDER_TOLERANCE
    }

    /// Selects the files after `at` in a scan order to prefetch now, and marks them as requested.
    fn select_files(
        &mut self,
        order: usize,
        at: usize,
        run: Streak,
        limits: PrefetchLimits,
    ) -> Vec<SiblingFile> {
        let order = &self.orders[order];
        let Reach { files, bytes, length: max_length } = limits.reach;
        let following = order.files[order.ranks[at] as usize..].iter().step_by(run.stride).skip(1);
        let max_files = (run.files.min(RUN_MAX) * GROWTH).min(files);
        let max_bytes = (run.bytes * GROWTH_BYTES).max(BYTES_MIN).min(bytes).min(limits.bytes);
        let mut bytes = 0;
        let mut requested = Vec::new();
        for index in following.take(max_files) {
            let entry = &mut self.entries[*index as usize];
            let is_open = entry.opened > 0 && self.opens.wrapping_sub(entry.opened) <= RECENT_OPENS;
            let length = entry.file.length;
            if is_open
                || entry.ahead == PrefetchState::AlreadyCached
                || !(1..=max_length).contains(&length)
            {
                continue;
            }
            bytes += length;
            if bytes > max_bytes || requested.len() == limits.files {
                break;
            }
            if entry.ahead == PrefetchState::No {
                entry.ahead = PrefetchState::Requested;
                requested.push(entry.file.clone());
            }
        }
        requested
    }
}

impl PrefetchState {
    fn is_expected(self) -> bool {
        matches!(self, Self::Requested | Self::OpenedInFlight | Self::Fetched)
    }
}

impl ScanOrder {
    fn by(entries: &[Entry], number: impl Fn(&SiblingFile) -> u64) -> Self {
        let count = u32::try_from(entries.len()).expect("the number of files is bounded");
        let mut files: Vec<u32> = (0..count).collect();
        files.sort_by_key(|at| number(&entries[*at as usize].file));
        let mut ranks = vec![0; files.len()];
        for (rank, at) in (0..).zip(&files) {
            ranks[*at as usize] = rank;
        }
        Self { files, ranks, credit: 0 }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::HashSet;

    use larder_core::Random;

    use super::*;

    const KIB: u64 = 1 << 10;
    const UNLIMITED: PrefetchLimits =
        PrefetchLimits { files: usize::MAX, bytes: u64::MAX, reach: Reach::DIRECTORY };

    /// Builds a directory whose inode numbers are unrelated to name order.
    fn predictor(count: u64, length: u64) -> ScanPredictor {
        let random = Random::seeded(count);
        let file = |at| SiblingFile { key: key(at), length, number: random.next() };
        ScanPredictor::new((0..count).map(file).collect(), None)
    }

    fn key(at: u64) -> Key {
        Key::new(&format!("d/{at:05}")).expect("a legal key")
    }

    /// Simulated readers and cache contents.
    #[derive(Default)]
    struct Simulation {
        resident: HashSet<Key>,
        habit: usize,
        /// Files that were not cached when read.
        missed: u64,
        /// Files fetched ahead.
        ahead: u64,
    }

    impl Simulation {
        fn read(&mut self, scan: &mut ScanPredictor, key: &Key) {
            scan.open(key);
            let is_cached = !self.resident.insert(key.clone());
            self.missed += u64::from(!is_cached);
            for file in scan.record_read(key, is_cached, &mut self.habit, UNLIMITED) {
                self.ahead += 1;
                let is_new = self.resident.insert(file.key.clone());
                let outcome =
                    if is_new { PrefetchOutcome::Fetched } else { PrefetchOutcome::AlreadyCached };
                scan.record_outcome(&file.key, outcome);
            }
        }
    }

    fn shuffled(mut keys: Vec<Key>) -> Vec<Key> {
        let random = Random::seeded(7);
        for at in (1..keys.len()).rev() {
            let other = usize::try_from(random.below(at as u64 + 1)).expect("below a length");
            keys.swap(at, other);
        }
        keys
    }

    #[test]
    fn scan_by_name_or_inode_misses_three_files() {
        for number in [false, true] {
            let mut scan = predictor(1000, 8 * KIB);
            let mut simulation = Simulation::default();
            let mut files: Vec<SiblingFile> =
                scan.entries.iter().map(|entry| entry.file.clone()).collect();
            if number {
                files.sort_by_key(|file| file.number);
            }
            files.iter().for_each(|file| simulation.read(&mut scan, &file.key));
            assert_eq!((simulation.missed, simulation.ahead), (3, 997), "by number: {number}");
        }
    }

    #[test]
    fn parallel_scan_is_detected() {
        // Each takes the next file, or the next batch of 32.
        for (readers, batch) in [(4, 1), (8, 1), (4, 32), (8, 32)] {
            let mut scan = predictor(4096, 8 * KIB);
            let mut simulation = Simulation::default();
            for round in 0..4096 / (readers * batch) {
                for at in 0..batch {
                    for reader in 0..readers {
                        let file = (round * readers + reader) * batch + at;
                        simulation.read(&mut scan, &key(file));
                    }
                }
            }
            let missed = simulation.missed;
            assert!(missed * 10 <= 4096, "{missed} missed by {readers} with {batch} each");
        }
    }

    #[test]
    fn ranks_that_take_every_nth_file_get_no_others() {
        // The ranks of one node, and those of the whole job.
        for (own, all) in [(1, 2), (1, 7), (2, 16)] {
            let mut scan = predictor(1000, 8 * KIB);
            let mut simulation = Simulation::default();
            let files: Vec<_> = (0..1000).filter(|at| at % all < own).map(key).collect();
            files.iter().for_each(|key| simulation.read(&mut scan, key));
            let expected = (own * STRIDED_RUN_MIN as u64, files.len());
            assert_eq!((simulation.missed, simulation.resident.len()), expected, "{own} of {all}");
        }
    }

    #[test]
    fn random_reads_rarely_trigger_prefetch() {
        for count in [20, 100, 1000, 10_000] {
            let mut scan = predictor(count, 8 * KIB);
            let mut simulation = Simulation::default();
            let mut files = shuffled((0..count).map(key).collect());
            files.truncate(files.len() / 4);
            files.iter().for_each(|key| simulation.read(&mut scan, key));
            let read = files.len() as u64;
            let ahead = simulation.ahead;
            assert!(ahead * 50 <= read, "{ahead} ahead of {read} among {count}");
        }
    }

    #[test]
    fn aborted_scan_wastes_at_most_twice_its_reads() {
        for (read, length) in [(2, KIB), (3, KIB), (10, 8 * KIB), (100, 8 * KIB), (100, 900 * KIB)]
        {
            let mut scan = predictor(1000, length);
            let mut simulation = Simulation::default();
            (0..read).for_each(|at| simulation.read(&mut scan, &key(at)));
            let wasted = simulation.resident.len() as u64 - read;
            assert!(wasted <= (2 * read).min(2 * RUN_MAX as u64), "{wasted} for {read}");
            assert!(wasted * length <= BYTES_MAX);
            assert_eq!(wasted > 0, read > 2);
        }
    }

    #[test]
    fn prefetch_starts_after_resident_files() {
        let mut scan = predictor(1000, 8 * KIB);
        let mut simulation = Simulation::default();
        simulation.resident.extend((0..500).map(key));
        (0..500).for_each(|at| simulation.read(&mut scan, &key(at)));
        assert_eq!(simulation.ahead, 0);
        (500..1000).for_each(|at| simulation.read(&mut scan, &key(at)));
        assert_eq!((simulation.missed, simulation.ahead), (1, 499));
    }

    #[test]
    fn eviction_before_read_pauses_prefetch() {
        let mut scan = predictor(1000, 8 * KIB);
        let mut simulation = Simulation::default();
        for at in 0..1000 {
            simulation.read(&mut scan, &key(at));
            simulation.resident.clear();
        }
        // Six files are prefetched before each pause.
        assert_eq!(simulation.ahead, 6 * 1000_u64.div_ceil(PAUSE.into()));
    }

    #[test]
    fn catching_up_with_prefetch_does_not_pause_it() {
        let mut scan = predictor(1000, 8 * KIB);
        let mut carried_run = 0;
        let mut requested = 0;
        for at in 0..1000 {
            scan.open(&key(at));
            // The prefetch completes during the read, so the file was not resident.
            scan.record_outcome(&key(at), PrefetchOutcome::Fetched);
            requested += scan.record_read(&key(at), false, &mut carried_run, UNLIMITED).len();
        }
        assert_eq!(requested, 997);
    }

    #[test]
    fn long_files_are_fetched_when_they_are_read() {
        let lengths = |at| if at % 10 == 5 { 8 * SMALL } else { 8 * KIB };
        let file = |at| SiblingFile { key: key(at), length: lengths(at), number: at };
        let mut scan = ScanPredictor::new((0..100).map(file).collect(), None);
        let mut simulation = Simulation::default();
        (0..100).for_each(|at| simulation.read(&mut scan, &key(at)));
        assert_eq!((simulation.missed, simulation.ahead), (3 + 10, 87));
    }

    #[test]
    fn run_carries_over_between_small_directories() {
        let mut simulation = Simulation::default();
        for directory in 0..50 {
            simulation.resident.clear();
            let mut scan = predictor(5, 8 * KIB);
            let before = simulation.missed;
            (0..5).for_each(|at| simulation.read(&mut scan, &key(at)));
            assert_eq!(simulation.missed - before, if directory == 0 { 3 } else { 1 });
        }
        // Reading only first files from now on wastes one directory's prefetch.
        let before = simulation.ahead;
        for _ in 0..50 {
            simulation.resident.clear();
            simulation.read(&mut predictor(5, 8 * KIB), &key(0));
        }
        assert_eq!(simulation.ahead - before, 4);
    }

    #[test]
    fn new_listing_does_not_disturb_a_scan() {
        let mut scan = predictor(1000, 8 * KIB);
        let mut simulation = Simulation::default();
        (0..100).for_each(|at| simulation.read(&mut scan, &key(at)));
        let mut files: Vec<SiblingFile> =
            scan.entries.iter().map(|entry| entry.file.clone()).collect();
        files.push(SiblingFile { key: Key::new("d/new").expect("legal"), length: 1, number: 1 });
        let mut scan = ScanPredictor::new(files, Some(&scan));
        (100..1000).for_each(|at| simulation.read(&mut scan, &key(at)));
        assert_eq!(simulation.missed, 3);
    }

    #[test]
    fn reaching_a_key_is_detected() {
        let mut scan = predictor(1000, KIB);
        scan.open(&key(499));
        let reached = [400, 500, 999].map(|at| scan.is_read_up_to(key(at).as_str()));
        assert_eq!(reached, [false, true, false]);
    }
}
