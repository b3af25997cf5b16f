// SPDX-License-Identifier: Apache-2.0
//! The bytes and the mode of a lock.

use larder_staging::journal_field;
use serde::{Deserialize, Serialize};

/// A range of a file that is locked, or that a token covers.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Span {
    /// Whether it is for flock(2), whose locks never meet those of fcntl(2).
    pub is_flock: bool,
    /// Whether it excludes shared locks too.
    pub is_exclusive: bool,
    /// The first byte.
    pub start: u64,
    /// The byte after the last.
    pub end: u64,
}

journal_field!(struct Span { is_flock, is_exclusive, start, end });

impl Span {
    /// An exclusive fcntl(2) lock of a whole file.
    pub const WHOLE: Self = Self { is_flock: false, is_exclusive: true, start: 0, end: 1 << 63 };

    /// Returns whether both spans are of one kind and have a byte in common.
    pub fn overlaps(self, other: Self) -> bool {
        self.is_flock == other.is_flock && self.start < other.end && other.start < self.end
    }

    pub(crate) fn conflicts_with(self, other: Self) -> bool {
        self.overlaps(other) && (self.is_exclusive || other.is_exclusive)
    }

    /// Returns whether the right to lock this span includes the right to lock `other`.
    pub(crate) fn covers(self, other: Self) -> bool {
        self.is_flock == other.is_flock
            && self.is_exclusive >= other.is_exclusive
            && self.start <= other.start
            && other.end <= self.end
    }

    /// Returns the parts before and after `other`, which overlaps this span.
    pub(crate) fn without(self, other: Self) -> impl Iterator<Item = Self> {
        [Self { end: other.start, ..self }, Self { start: other.end, ..self }]
            .into_iter()
            .filter(|it| it.start < it.end)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cut_leaves_exactly_the_bytes_outside_it() {
        let ending_at = |end| (0..end).map(move |start| Span { start, end, ..Span::WHOLE });
        let spans = Vec::from_iter((1..5).flat_map(ending_at));
        let bytes = |span: Span| span.start..span.end;
        for &span in &spans {
            for &cut in spans.iter().filter(|it| it.overlaps(span)) {
                let outside = bytes(span).filter(|it| !bytes(cut).contains(it));
                assert!(span.without(cut).flat_map(bytes).eq(outside), "{span:?} {cut:?}");
            }
        }
    }
}
