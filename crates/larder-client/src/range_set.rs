// SPDX-License-Identifier: Apache-2.0
//! A set of byte offsets, stored as disjoint ranges.

use std::collections::BTreeMap;

use larder_core::ByteRange;

/// A set of byte offsets. Ranges that touch are merged.
#[derive(Debug, Default)]
pub(crate) struct RangeSet {
    /// Maps the start offset of each range to its end offset.
    ends: BTreeMap<u64, u64>,
    bytes: u64,
}

impl RangeSet {
    pub(crate) fn insert(&mut self, range: ByteRange) {
        if range.is_empty() {
            return;
        }
        let ByteRange { mut start, mut end } = range;
        while let Some((&first, &last)) = self.ends.range(..=end).next_back()
            && last >= start
        {
            self.ends.remove(&first);
            self.bytes -= last - first;
            (start, end) = (start.min(first), end.max(last));
        }
        self.ends.insert(start, end);
        self.bytes += end - start;
    }

    pub(crate) fn remove(&mut self, range: ByteRange) {
        // After this, one stored range contains all of `range`.
        self.insert(range);
        let around = self.ends.range(..=range.start).next_back().filter(|_| !range.is_empty());
        let Some((&start, &end)) = around else { return };
        self.ends.remove(&start);
        self.bytes -= end - start;
        self.insert(ByteRange::new(start, range.start));
        self.insert(ByteRange::new(range.end, end));
    }

    /// Returns the first part of `range` that is not in the set.
    pub(crate) fn first_gap(&self, range: ByteRange) -> Option<ByteRange> {
        let before = self.ends.range(..=range.start).next_back();
        let start = before.map_or(range.start, |(_, end)| range.start.max(*end));
        let end = self.ends.range(start..).next().map_or(u64::MAX, |(next, _)| *next);
        ByteRange::new(start, end).overlap(range)
    }

    /// Returns the number of offsets in the set.
    pub(crate) fn bytes(&self) -> u64 {
        self.bytes
    }

    pub(crate) fn ranges(&self) -> impl ExactSizeIterator<Item = ByteRange> {
        self.ends.iter().map(|(start, end)| ByteRange::new(*start, *end))
    }
}

#[cfg(test)]
mod tests {
    use larder_core::Random;

    use super::*;

    #[test]
    fn agrees_with_a_bitmap() {
        let random = Random::seeded(1);
        let range = || {
            let start = random.below(90);
            ByteRange::new(start, start + random.below(10))
        };
        for _ in 0..100 {
            let mut set = RangeSet::default();
            let mut bitmap = [false; 100];
            for _ in 0..30 {
                let changed = range();
                let asked = range();
                let is_added = random.below(3) > 0;
                if is_added {
                    set.insert(changed);
                } else {
                    set.remove(changed);
                }
                bitmap[changed.start as usize..changed.end as usize].fill(is_added);
                assert_eq!(set.bytes(), bitmap.iter().filter(|it| **it).count() as u64);
                let start = (asked.start..asked.end).find(|at| !bitmap[*at as usize]);
                let end = |start| (start..asked.end).find(|at| bitmap[*at as usize]);
                let gap = start.map(|start| ByteRange::new(start, end(start).unwrap_or(asked.end)));
                assert_eq!(set.first_gap(asked), gap);
            }
        }
    }
}
