// SPDX-License-Identifier: Apache-2.0
//! A set of byte positions.

use std::ops::Range;

/// A set of byte positions, as sorted ranges that don't touch.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct RangeSet(Vec<Range<u64>>);

/// All positions.
pub(super) const ALL: Range<u64> = 0..u64::MAX;

impl RangeSet {
    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns the position after the last one.
    pub(super) fn end(&self) -> u64 {
        self.0.last().map_or(0, |it| it.end)
    }

    /// Returns the pieces of `range` that are in the set.
    pub(super) fn within(&self, range: &Range<u64>) -> impl Iterator<Item = Range<u64>> + use<'_> {
        let Range { start, end } = *range;
        let rest = self.0[self.0.partition_point(|it| it.end <= start)..].iter();
        rest.map(move |it| it.start.max(start)..it.end.min(end)).take_while(|it| !it.is_empty())
    }

    pub(super) fn overlaps(&self, range: &Range<u64>) -> bool {
        self.within(range).next().is_some()
    }

    pub(super) fn contains(&self, range: &Range<u64>) -> bool {
        self.within(range).next().as_ref() == Some(range)
    }

    pub(super) fn insert(&mut self, range: Range<u64>) {
        if !range.is_empty() {
            add_range(&mut self.0, range);
        }
    }

    pub(super) fn remove(&mut self, range: &Range<u64>) {
        if !self.overlaps(range) {
            return;
        }
        let first = self.0.partition_point(|it| it.end <= range.start);
        let last = self.0.partition_point(|it| it.start < range.end);
        let rest = [self.0[first].start..range.start, range.end..self.0[last - 1].end];
        self.0.splice(first..last, rest.into_iter().filter(|it| !it.is_empty()));
    }
}

impl Extend<Range<u64>> for RangeSet {
    fn extend<T: IntoIterator<Item = Range<u64>>>(&mut self, ranges: T) {
        ranges.into_iter().for_each(|it| self.insert(it));
    }
}

impl FromIterator<Range<u64>> for RangeSet {
    fn from_iter<T: IntoIterator<Item = Range<u64>>>(ranges: T) -> Self {
        let mut set = Self::default();
        set.extend(ranges);
        set
    }
}

/// Adds `range` to sorted, disjoint `ranges`.
pub(crate) fn add_range(ranges: &mut Vec<Range<u64>>, range: Range<u64>) {
    let first = ranges.partition_point(|it| it.end < range.start);
    let last = ranges.partition_point(|it| it.start <= range.end);
    let joined = ranges
        .drain(first..last)
        .fold(range, |all, it| all.start.min(it.start)..all.end.max(it.end));
    ranges.insert(first, joined);
}

#[cfg(test)]
mod tests {
    use larder_core::Random;

    use super::*;

    #[test]
    fn it_holds_the_same_positions_as_a_bitmap() {
        let random = Random::seeded(0);
        let any_range = || random.below(40)..random.below(40);
        let mut set = RangeSet::default();
        let mut bitmap = [false; 40];
        for step in 0..2_000 {
            let range = any_range();
            let is_insert = step % 2 == 0;
            range.clone().for_each(|it| bitmap[it as usize] = is_insert);
            if is_insert {
                set.insert(range)
            } else {
                set.remove(&range)
            }
            let asked = any_range();
            let expected = Vec::from_iter(asked.clone().filter(|it| bitmap[*it as usize]));
            assert_eq!(Vec::from_iter(set.within(&asked).flatten()), expected);
            let is_full = !asked.is_empty() && asked.clone().eq(expected);
            assert_eq!(set.contains(&asked), is_full);
        }
    }
}
