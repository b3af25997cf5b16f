// SPDX-License-Identifier: Apache-2.0
//! Bytes that came from a store and that nobody has read yet.
//!
//! The first read of such a byte saves nothing, although read-ahead or the rest of a page may have
//! put it into the cache before. Whoever gets it first *claims* it and counts it as a byte from the
//! store; for all later readers it is a hit. A load claims what it loads. A node that is sent bytes
//! is told which of them it claimed, and records them as unread in turn.
//!
//! Ranges are kept in two generations, and the older is dropped when the newer is full. Bytes that
//! stay unread for so long, or across a restart, count as cached.
//!
//! One lock, held for map operations; a warm read only takes it shared.

use std::{
    collections::BTreeMap,
    sync::{PoisonError, RwLock},
};

use larder_core::{ByteRange, ContentId};

/// Ranges of one generation; about a megabyte.
const RANGES_MAX: usize = 16_384;

/// The unread ranges of all contents.
#[derive(Debug, Default)]
pub(crate) struct UnreadBytes(RwLock<Generations>);

/// No byte is in both.
#[derive(Debug, Default)]
struct Generations {
    newer: Ranges,
    older: Ranges,
}

/// The ends of disjoint ranges, by content and start.
#[derive(Debug, Default)]
struct Ranges(BTreeMap<(ContentId, u64), u64>);

impl UnreadBytes {
    /// Records bytes that came from a store. Call it before any reader can have them.
    pub(crate) fn add(&self, content: ContentId, range: ByteRange) {
        let all = &mut *self.0.write().unwrap_or_else(PoisonError::into_inner);
        all.older.remove(content, range);
        all.newer.insert(content, range);
        all.bound();
    }

    /// Marks a range as read; answers the parts of it that were unread, in no order.
    pub(crate) fn claim(&self, content: ContentId, range: ByteRange) -> Vec<ByteRange> {
        {
            let all = self.0.read().unwrap_or_else(PoisonError::into_inner);
            if all.newer.last_in(content, range).or(all.older.last_in(content, range)).is_none() {
                return Vec::new();
            }
        }
        let all = &mut *self.0.write().unwrap_or_else(PoisonError::into_inner);
        let mut claimed = all.newer.remove(content, range);
        claimed.extend(all.older.remove(content, range));
        all.bound();
        claimed
    }

    /// Marks a range as read; answers how many of its bytes were unread.
    pub(crate) fn claim_bytes(&self, content: ContentId, range: ByteRange) -> u64 {
        self.claim(content, range).into_iter().map(ByteRange::length).sum()
    }
}

impl Generations {
    /// A claim in the middle of a range makes two of it, so the older generation can grow too.
    fn bound(&mut self) {
        if self.newer.0.len() > RANGES_MAX || self.older.0.len() > 2 * RANGES_MAX {
            self.older = std::mem::take(&mut self.newer);
        }
    }
}

impl Ranges {
    /// The last range that shares a byte with `range`.
    fn last_in(&self, content: ContentId, range: ByteRange) -> Option<ByteRange> {
        let (&(_, start), &end) = self.0.range((content, 0)..(content, range.end)).next_back()?;
        (end > range.start && !range.is_empty()).then(|| ByteRange::new(start, end))
    }

    fn insert(&mut self, content: ContentId, range: ByteRange) {
        if range.is_empty() {
            return;
        }
        self.remove(content, range);
        // The chunks of a body come in order, and make one range.
        match self.0.range_mut((content, 0)..(content, range.start)).next_back() {
            Some((_, end)) if *end == range.start => *end = range.end,
            _ => drop(self.0.insert((content, range.start), range.end)),
        }
    }

    /// Answers what was there of `range`.
    fn remove(&mut self, content: ContentId, range: ByteRange) -> Vec<ByteRange> {
        let mut removed = Vec::new();
        while let Some(found) = self.last_in(content, range) {
            self.0.remove(&(content, found.start));
            if found.start < range.start {
                self.0.insert((content, found.start), range.start);
            }
            if range.end < found.end {
                self.0.insert((content, range.end), found.end);
            }
            removed.extend(found.overlap(range));
        }
        removed
    }
}

#[cfg(test)]
mod tests {
    use larder_core::Random;

    use super::*;

    #[test]
    fn each_fetched_byte_is_claimed_once() {
        let (unread, random) = (UnreadBytes::default(), Random::seeded(3));
        let mut model = [[false; 300]; 2];
        for _ in 0..5_000 {
            let (file, start) = (random.below(2), random.below(250));
            let (content, end) = (ContentId(file.into()), start + random.below(50));
            let bytes = &mut model[file as usize][start as usize..end as usize];
            let is_fetch = random.below(2) == 0;
            if is_fetch {
                unread.add(content, ByteRange::new(start, end));
            } else {
                let expected = bytes.iter().filter(|is_unread| **is_unread).count() as u64;
                assert_eq!(unread.claim_bytes(content, ByteRange::new(start, end)), expected);
            }
            bytes.fill(is_fetch);
        }
    }

    #[test]
    fn the_oldest_ranges_are_dropped() {
        let (unread, first_byte) = (UnreadBytes::default(), ByteRange::new(0, 1));
        let count = 3 * RANGES_MAX as u128;
        (0..count).for_each(|file| unread.add(ContentId(file), first_byte));
        let is_unread = |file| unread.claim_bytes(ContentId(file), first_byte) == 1;
        assert!(!is_unread(0) && is_unread(count - RANGES_MAX as u128));
    }
}
