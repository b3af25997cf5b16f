// SPDX-License-Identifier: Apache-2.0
//! How a reader's files are spread over the subdirectories of one directory, and what that says
//! about those that it has not entered. No I/O.
//!
//! A reader in random order soon enters every subdirectory that it will ever read. A *wandering*
//! reader, such as an interpreter that imports packages, takes the subdirectories one after the
//! other. Such a reader leaves a small subdirectory before the subdirectory has a run of its own. A
//! large subdirectory can wait until the reader enters it.

/// The reads in a subdirectory from which their rate is known.
const VISIT_READS: u64 = 4;
/// A visit is late if it begins after this many times its own duration. In random order, one visit
/// in 125 is.
const LATE_FACTOR: u64 = 4;
/// A reader wanders after this many late visits, unless those at all depths are further apart than
/// the second number.
const LATE_VISITS_MIN: u64 = 2;
const READS_PER_VISIT_MAX: u64 = 64;
/// The most files of a small subdirectory.
pub(super) const SMALL_FILES_MAX: u64 = 2 * READS_PER_VISIT_MAX;
/// A subdirectory has been left once it has missed this many of the reads that its share promises.
const MISSED_READS_MAX: u64 = 24;

/// The reads below a directory so far. Reads are numbered in the order in which they arrive.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Visit {
    pub(super) reads: u64,
    pub(super) first: u64,
    pub(super) last: u64,
    /// Whether the last read has shown a late visit, at any depth.
    pub(super) has_moved_on: bool,
}

/// The reads in all subdirectories of a directory.
#[derive(Debug, Default)]
pub(super) struct Spread {
    pub(super) reads: u64,
    /// The reads in the subdirectory that has the most.
    pub(super) busiest: u64,
    /// The subdirectories that have had just one read.
    singletons: u64,
    /// Those that have had any.
    pub(super) entered: u64,
    visits: u64,
    late_visits: u64,
    /// The late visits at all depths.
    moves: u64,
}

impl Visit {
    /// Returns whether the reader has left this subdirectory of `parent`.
    pub(super) fn has_ended(self, parent: Self) -> bool {
        let silence = parent.last.saturating_sub(self.last);
        silence.saturating_mul(self.reads) > MISSED_READS_MAX * (parent.last - parent.first)
    }
}

impl Spread {
    /// Counts the latest read of a `child` of the directory `parent`.
    pub(super) fn count(&mut self, parent: &mut Visit, child: Visit) {
        parent.has_moved_on = child.has_moved_on;
        self.reads += 1;
        self.busiest = self.busiest.max(child.reads);
        match child.reads {
            1 => {
                self.singletons += 1;
                self.entered += 1;
            }
            2 => self.singletons = self.singletons.saturating_sub(1),
            VISIT_READS => {
                let wait = child.first.saturating_sub(parent.first);
                let is_late = wait > LATE_FACTOR * (child.last - child.first);
                self.visits += 1;
                self.late_visits += u64::from(is_late);
                parent.has_moved_on |= is_late;
            }
            _ => {}
        }
        self.moves += u64::from(parent.has_moved_on);
    }

    /// Returns whether reads still reach new subdirectories often. The share of those that have had
    /// just one read estimates that (Good and Turing).
    pub(super) fn is_widening(&self) -> bool {
        self.singletons > 0 && 4 * self.singletons >= self.reads
    }

    /// Returns whether the reader keeps moving on from one small subdirectory to another.
    pub(super) fn is_wandering(&self) -> bool {
        self.late_visits >= LATE_VISITS_MIN
            && 4 * self.late_visits >= self.visits
            && self.moves * READS_PER_VISIT_MAX >= self.reads
    }
}
