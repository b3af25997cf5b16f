// SPDX-License-Identifier: Apache-2.0
//! Predicts whether a read follows a stat, so that one store request can serve both.
//!
//! A stat that goes to the store lowers a score, and a read raises it. The two kinds of stat have
//! scores of their own, because they start from opposite assumptions:
//! - A *lookup* is part of every open, so it is expected to be one until `ls -l` or `du` shows
//!   otherwise. Lookups are scored in all directories together, for a walk over many small ones,
//!   and in each directory, for a scan next to a program that does open files.
//! - A *HEAD* request is expected to stand alone until a client, such as Hadoop's, has read
//!   several of the files that it asked for.
//!
//! It also predicts how a large file will be read, for an open that fetches ahead of the reads.
//!
//! Takes no lock. Warm reads and opens write no shared memory.

use std::{
    ops::RangeInclusive,
    sync::atomic::{AtomicBool, AtomicI8, AtomicU32, AtomicU64, Ordering::Relaxed},
};

use super::TAIL;
use crate::{ByteRange, PAGE_SIZE, Path, RangeSpec, crc32c};

/// The scores of lookups. No open is expected at the lowest, and one open restores the highest.
const LOOKUP_SCORES: RangeInclusive<i8> = -8..=0;
/// The scores of HEAD requests; few, so that a new access pattern soon prevails.
const HEAD_SCORES: RangeInclusive<i8> = -12..=12;
/// The score from which a read is expected after a HEAD request.
const HEAD_SCORE_MIN: i8 = 4;
/// Directories are hashed into this many scores.
const DIRECTORIES: usize = 256;
/// The files of HEAD requests are hashed into this many slots. A collision forgets the older file.
const HEADS: usize = 4096;
/// Files up to this size are prefetched entirely. This bounds the waste if no read follows.
const WHOLE_MAX: u64 = 1 << 20;
/// That bound while programs read larger files entirely. Longer reads are split anyway.
const STREAMED_MAX: u64 = 8 << 20;
/// What is prefetched from the start of a file that may be larger.
const PREFIX: RangeSpec = RangeSpec::Range(ByteRange { start: 0, end: 256 << 10 });

/// Tracks recent stats and whether reads followed them.
#[derive(Debug)]
pub struct StatPredictor {
    lookups: AtomicI8,
    lookups_by_directory: [AtomicI8; DIRECTORIES],
    heads: AtomicI8,
    /// The hashes of the files that were not read since their HEAD request.
    unread_heads: Box<[AtomicU32]>,
    /// Whether the latest read that followed a HEAD request started far into its file.
    from_end: AtomicBool,
    /// Whether the file between [`WHOLE_MAX`] and [`STREAMED_MAX`] that was closed last had been
    /// read entirely.
    reads_entirely: AtomicBool,
    /// How much was read from the start of the file above [`WHOLE_MAX`] that was closed last.
    leading_bytes: AtomicU64,
}

impl Default for StatPredictor {
    fn default() -> Self {
        Self {
            lookups: 0.into(),
            lookups_by_directory: [const { AtomicI8::new(0) }; DIRECTORIES],
            heads: 0.into(),
            unread_heads: (0..HEADS).map(|_| 0.into()).collect(),
            from_end: false.into(),
            reads_entirely: false.into(),
            leading_bytes: PAGE_SIZE.into(),
        }
    }
}

impl StatPredictor {
    /// Returns whether the lookup of `file` is likely to be followed by an open.
    pub fn expects_open(&self, file: &Path) -> bool {
        self.lookup_scores(file).iter().all(|score| score.load(Relaxed) > *LOOKUP_SCORES.start())
    }

    /// Records that the lookup of `file` queried the store.
    pub fn record_miss(&self, file: &Path) {
        self.lookup_scores(file).iter().for_each(|score| add(score, -1, LOOKUP_SCORES));
    }

    /// Records that `file` was opened.
    pub fn record_open(&self, file: &Path) {
        self.lookup_scores(file).iter().for_each(|score| add(score, i8::MAX, LOOKUP_SCORES));
    }

    /// Returns the range to fetch with the lookup of a file of this last known length. It is
    /// unknown which part of a large file will be read.
    pub fn lookup_span(length: Option<u64>) -> Option<RangeSpec> {
        length.map_or(Some(PREFIX), |it| (1..=WHOLE_MAX).contains(&it).then_some(RangeSpec::All))
    }

    /// Like [`Self::lookup_span`], but takes in larger files while programs read those entirely.
    pub fn predicted_span(&self, length: Option<u64>) -> Option<RangeSpec> {
        match length {
            _ if !self.reads_entirely.load(Relaxed) => Self::lookup_span(length),
            Some(length) => (1..=STREAMED_MAX).contains(&length).then_some(RangeSpec::All),
            None => Some(RangeSpec::Range(ByteRange::new(0, STREAMED_MAX))),
        }
    }

    /// Returns how many leading bytes of a file its reader is expected to fetch anyway. That is
    /// none while programs begin elsewhere in large files.
    pub fn predicted_prefix(&self, length: u64) -> u64 {
        if length <= WHOLE_MAX { length } else { length.min(self.leading_bytes.load(Relaxed)) }
    }

    /// Returns whether [`Self::record_close`] learns from a file of this length.
    pub fn learns_from(length: u64) -> bool {
        length > WHOLE_MAX
    }

    /// Records that a program has closed a file of `length` bytes, of which it has `read` so many.
    /// The first `leading` bytes were among them.
    pub fn record_close(&self, length: u64, read: u64, leading: u64) {
        // The kernel reads a cached file without this process.
        if read == 0 {
            return;
        }
        let is_entire = read >= length;
        if length <= STREAMED_MAX && self.reads_entirely.load(Relaxed) != is_entire {
            self.reads_entirely.store(is_entire, Relaxed);
        }
        let leading = if is_entire { STREAMED_MAX } else { leading.min(STREAMED_MAX) };
        if self.leading_bytes.load(Relaxed) != leading {
            self.leading_bytes.store(leading, Relaxed);
        }
    }

    /// Records a HEAD request that is about to go to the store, and returns the range to fetch
    /// with it, if any. `length` is the file's length if it is known from a listing.
    pub fn record_head(&self, file: &Path, length: Option<u64>) -> Option<RangeSpec> {
        let (slot, hash) = self.head_slot(file);
        if slot.swap(hash, Relaxed) != hash {
            add(&self.heads, -1, HEAD_SCORES);
        }
        (self.heads.load(Relaxed) >= HEAD_SCORE_MIN).then(|| match length {
            Some(..=WHOLE_MAX) => RangeSpec::All,
            Some(_) if self.from_end.load(Relaxed) => RangeSpec::Last(TAIL),
            _ => PREFIX,
        })
    }

    /// Records a read of a file that is not open.
    pub fn record_read(&self, file: &Path, span: RangeSpec) {
        let (slot, hash) = self.head_slot(file);
        if slot.load(Relaxed) == hash && slot.swap(0, Relaxed) == hash {
            let from_end = span.resolve(u64::MAX).is_some_and(|range| range.start > WHOLE_MAX);
            self.from_end.store(from_end, Relaxed);
            // One point makes up for the HEAD request, and one is for this read.
            add(&self.heads, 2, HEAD_SCORES);
        }
    }

    fn lookup_scores(&self, file: &Path) -> [&AtomicI8; 2] {
        let directory = file.key.as_str().rsplit_once('/').unwrap_or_default().0;
        let bucket = crc32c(directory.as_bytes()) as usize % DIRECTORIES;
        [&self.lookups, &self.lookups_by_directory[bucket]]
    }

    /// Returns the slot of a file, and a hash that differs from the 0 of an empty slot.
    fn head_slot(&self, file: &Path) -> (&AtomicU32, u32) {
        let hash = crc32c(file.key.as_str().as_bytes()) ^ crc32c(file.mount.as_str().as_bytes());
        (&self.unread_heads[hash as usize % HEADS], hash | 1)
    }
}

/// Changes a score within `range`, without a write if it stays the same.
fn add(score: &AtomicI8, points: i8, range: RangeInclusive<i8>) {
    let moved = |old: i8| Some((old + points).clamp(*range.start(), *range.end()));
    let _ = score.try_update(Relaxed, Relaxed, |old| moved(old).filter(|new| *new != old));
}

#[cfg(test)]
mod tests {
    use super::*;

    fn file(directory: impl std::fmt::Display) -> Path {
        format!("/lake/{directory}/file").parse().expect("a legal path")
    }

    #[test]
    fn a_walk_stops_the_prefetch_and_one_open_resumes_it() {
        let predictor = StatPredictor::default();
        let expected = (0..100).filter(|at| {
            let expects = predictor.expects_open(&file(at));
            predictor.record_miss(&file(at));
            expects
        });
        assert_eq!(expected.count(), 8);
        predictor.record_open(&file(0));
        assert!(predictor.expects_open(&file(0)));
    }

    #[test]
    fn a_scan_is_told_from_a_reader_elsewhere() {
        let predictor = StatPredictor::default();
        for _ in 0..8 {
            predictor.record_miss(&file("scanned"));
            predictor.record_open(&file("read"));
        }
        assert!(!predictor.expects_open(&file("scanned")));
        assert!(predictor.expects_open(&file("read")));
    }

    #[test]
    fn heads_prefetch_only_while_reads_follow() {
        let predictor = StatPredictor::default();
        for at in 0..4 {
            assert_eq!(predictor.record_head(&file(at), Some(100)), None);
            predictor.record_read(&file(at), RangeSpec::All);
        }
        predictor.record_read(&file(99), RangeSpec::All);
        assert_eq!(predictor.record_head(&file(4), Some(100)), None, "one more read is needed");
        predictor.record_read(&file(4), RangeSpec::Last(8));
        assert_eq!(predictor.record_head(&file(5), Some(100)), Some(RangeSpec::All));
        predictor.record_read(&file(5), RangeSpec::Last(8));
        assert_eq!(predictor.record_head(&file(6), Some(1 << 30)), Some(RangeSpec::Last(TAIL)));
        assert_eq!(predictor.record_head(&file(7), None), Some(PREFIX));
        let waste = (8..100).filter(|at| predictor.record_head(&file(at), Some(1)).is_some());
        assert!(waste.count() < 4, "prefetching stops soon for a client that never reads");
    }
}
