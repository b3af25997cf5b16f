// SPDX-License-Identifier: Apache-2.0
//! The changes that a draft has made to its base, as far as a `merge` needs to know them.
//!
//! The new bytes are in the staged file. Of the bytes that a write has replaced, a digest is kept,
//! which later shows whether another node has written there too.

use std::ops::Range;

use xxhash_rust::xxh3::xxh3_64;

use crate::{sparse::add_range, staging::StagedFile};

/// With more ranges, the changes can't be merged.
const RANGES_MAX: usize = 1 << 16;
/// The most ranges in the mount journal, whose record is rewritten for each change.
const JOURNALED_MAX: usize = 1_024;

/// How a range of a file is changed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum EditKind {
    /// A write with `O_APPEND`.
    Append,
    /// A write at an offset.
    Write,
    /// Any change under a lock, which keeps other nodes from the range.
    Locked,
    /// The file gets at least this length, and no byte changes.
    Extend(u64),
    /// A truncation, a hole, or what a mapping may have written.
    Other,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum ChangeShape {
    /// All new bytes follow the base, and may move to the end of a later version.
    #[default]
    Appends,
    /// The new bytes must keep their offsets.
    Writes,
    /// The changes apply to no other version.
    Unmergeable,
}

#[derive(Debug, Clone, Default)]
pub(crate) struct ChangeSet {
    pub(crate) shape: ChangeShape,
    /// Sorted and disjoint.
    pub(crate) written: Vec<Range<u64>>,
    /// The parts of `written` that no lock has covered.
    pub(crate) replaced: Vec<ReplacedBytes>,
    pub(crate) length_min: u64,
}

/// What the base has in a range that the draft has written.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct ReplacedBytes {
    pub(crate) range: Range<u64>,
    /// `None` beyond the end of the base.
    pub(crate) digest: Option<u64>,
}

impl ChangeSet {
    pub(crate) fn unmergeable() -> Self {
        Self { shape: ChangeShape::Unmergeable, ..Self::default() }
    }

    /// Returns the changes of a draft that has only appended `tail`.
    pub(crate) fn appended(tail: Range<u64>) -> Self {
        let mut changes = Self::default();
        if !tail.is_empty() {
            changes.written.push(tail.clone());
            changes.replaced.push(ReplacedBytes { range: tail, digest: None });
        }
        changes
    }

    /// Records a change, before it is made to `staged`.
    pub(crate) fn record(
        &mut self,
        kind: EditKind,
        range: Range<u64>,
        base_length: u64,
        staged: &StagedFile,
    ) {
        if self.shape == ChangeShape::Unmergeable || range.is_empty() {
            return;
        }
        if kind != EditKind::Append || range.start < base_length {
            self.shape = ChangeShape::Writes;
        }
        let is_known = match kind {
            EditKind::Extend(length) => {
                self.length_min = self.length_min.max(length);
                return;
            }
            EditKind::Locked => true,
            EditKind::Append | EditKind::Write => self
                .unwritten_in(range.clone())
                .into_iter()
                .all(|part| self.record_replaced(part, base_length, staged)),
            EditKind::Other => false,
        };
        add_range(&mut self.written, range);
        if !is_known || self.written.len().max(self.replaced.len()) > RANGES_MAX {
            *self = Self::unmergeable();
        }
    }

    /// Returns the parts of `range` that still have the bytes of the base.
    pub(crate) fn unwritten_in(&self, range: Range<u64>) -> Vec<Range<u64>> {
        let first = self.written.partition_point(|it| it.end <= range.start);
        let mut start = range.start;
        let mut gaps = Vec::new();
        for written in self.written[first..].iter().take_while(|it| it.start < range.end) {
            gaps.push(start..written.start);
            start = written.end;
        }
        gaps.push(start..range.end);
        gaps.retain(|it| !it.is_empty());
        gaps
    }

    /// Returns the least length of a file with these changes.
    pub(crate) fn end(&self) -> u64 {
        self.written.last().map_or(0, |it| it.end).max(self.length_min)
    }

    /// Returns whether there are writes, and a lock has covered each.
    pub(crate) fn is_locked(&self) -> bool {
        !self.written.is_empty() && self.replaced.is_empty()
    }

    /// Returns what the mount journal keeps: no range for appends, or the locked ranges. It has no
    /// room for digests, so other changes can't be merged after a restart.
    pub(crate) fn to_journal(&self) -> Option<Vec<(u64, u64)>> {
        if self.shape == ChangeShape::Appends {
            return Some(Vec::new());
        }
        let fits = self.is_locked() && self.length_min == 0 && self.written.len() <= JOURNALED_MAX;
        fits.then(|| self.written.iter().map(|it| (it.start, it.end)).collect())
    }

    /// Reverses [`Self::to_journal`] for a draft that has `tail` beyond its base.
    pub(crate) fn from_journal(ranges: Option<Vec<(u64, u64)>>, tail: Range<u64>) -> Self {
        match ranges {
            None => Self::unmergeable(),
            Some(ranges) if ranges.is_empty() => Self::appended(tail),
            Some(ranges) => Self {
                shape: ChangeShape::Writes,
                written: ranges.into_iter().map(|(start, end)| start..end).collect(),
                ..Self::default()
            },
        }
    }

    /// Returns whether the bytes could be read.
    fn record_replaced(
        &mut self,
        range: Range<u64>,
        base_length: u64,
        staged: &StagedFile,
    ) -> bool {
        let base_end = base_length.clamp(range.start, range.end);
        if range.start < base_end {
            let mut bytes = vec![0; (base_end - range.start) as usize];
            if staged.read(&mut bytes, range.start).is_err() {
                return false;
            }
            let digest = Some(xxh3_64(&bytes));
            self.replaced.push(ReplacedBytes { range: range.start..base_end, digest });
        }
        match self.replaced.last_mut() {
            _ if base_end == range.end => {}
            Some(ReplacedBytes { range: last, digest: None }) if last.end == base_end => {
                last.end = range.end;
            }
            _ => self.replaced.push(ReplacedBytes { range: base_end..range.end, digest: None }),
        }
        true
    }
}
