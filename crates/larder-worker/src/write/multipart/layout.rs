// SPDX-License-Identifier: Apache-2.0
//! Decides where the parts of an upload are cached until it completes.
//!
//! A part's whole pages go to the *main* content, at the offset that the part is expected to have,
//! so that a rename commits them. Everything else is appended to the *spill* content and copied at
//! the commit: the ends of a part, which share a page with its neighbour, and a part whose offset
//! is unknown or already taken, as when it is sent twice.

use std::collections::BTreeMap;

use larder_core::{ByteRange, FileContent, PAGE_SIZE};

use crate::reuse::Piece;

/// The length of both temporary contents; some local file systems do not support larger files.
pub(super) const LENGTH_MAX: u64 = 1 << 40;

/// The allocation of an upload's two temporary contents. No page is allocated twice.
pub(super) struct PartLayout {
    pub(super) main: FileContent,
    spill: FileContent,
    /// The start and end of each allocated range of `main`.
    taken: BTreeMap<u64, u64>,
    /// The end of the allocated part of `spill`.
    spill_end: u64,
}

impl PartLayout {
    pub(super) fn new(main: FileContent, spill: FileContent) -> Self {
        Self { main, spill, taken: BTreeMap::new(), spill_end: 0 }
    }

    /// Allocates room for a part that is expected at `offset` in the file. The offsets of the
    /// pieces count from the start of the part. Returns no pieces if there is no room.
    pub(super) fn allocate(&mut self, offset: Option<u64>, length: u64) -> Vec<Piece> {
        if length > LENGTH_MAX || self.spill_end + length + 2 * PAGE_SIZE > LENGTH_MAX {
            return Vec::new();
        }
        let in_main = offset.and_then(|offset| self.take(offset, length));
        let Some(middle) = in_main else { return self.append(0, length).into_iter().collect() };
        let head = self.append(0, middle.offset);
        let tail = self.append(middle.end(), length);
        [head, Some(middle), tail].into_iter().flatten().collect()
    }

    /// Allocates the whole pages of a part in `main`, if it has any and they are free.
    fn take(&mut self, offset: u64, length: u64) -> Option<Piece> {
        let end = offset.checked_add(length).filter(|end| *end <= LENGTH_MAX)?;
        let start = offset.next_multiple_of(PAGE_SIZE);
        let end = end / PAGE_SIZE * PAGE_SIZE;
        let before = self.taken.range(..end).next_back();
        if start >= end || before.is_some_and(|(_, taken_to)| *taken_to > start) {
            return None;
        }
        self.taken.insert(start, end);
        Some(Piece { from: self.main, range: ByteRange::new(start, end), offset: start - offset })
    }

    /// Allocates the bytes `start..end` of a part in `spill`.
    fn append(&mut self, start: u64, end: u64) -> Option<Piece> {
        let range = ByteRange::new(self.spill_end, self.spill_end + (end - start));
        self.spill_end = range.end.next_multiple_of(PAGE_SIZE);
        (start < end).then_some(Piece { from: self.spill, range, offset: start })
    }
}

/// Predicts the offset of part `number` from the lengths of the parts seen so far. A part that has
/// not been seen is assumed to be as long as the next one that has, or else the previous one.
pub(super) fn predict_offset(lengths: &BTreeMap<u32, u64>, number: u32) -> Option<u64> {
    let mut offset = 0_u64;
    let mut counted = 0;
    let mut last = None;
    for (&seen, &length) in lengths.range(..number) {
        offset = offset.checked_add(length.checked_mul(u64::from(seen - counted))?)?;
        (counted, last) = (seen, Some(length));
    }
    match number.checked_sub(counted + 1)? {
        0 => Some(offset),
        unseen => offset.checked_add(last?.checked_mul(u64::from(unseen))?),
    }
}
