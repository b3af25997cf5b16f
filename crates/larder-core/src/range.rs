// SPDX-License-Identifier: Apache-2.0
//! Byte ranges: concrete ranges, and range requests made before the file length is known.

use serde::{Deserialize, Serialize};

/// Bytes `start..end` of a file; `start <= end`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize, derive_more::Display)]
#[serde(from = "RawRange")]
#[display("{}..{}", self.start, self.end)]
pub struct ByteRange {
    /// The start offset, inclusive.
    pub start: u64,
    /// The end offset, exclusive.
    pub end: u64,
}

impl ByteRange {
    /// Creates `start..end`. An inverted range becomes the empty range at `start`.
    pub fn new(start: u64, end: u64) -> Self {
        Self { start, end: end.max(start) }
    }

    /// Returns the length in bytes.
    pub fn length(self) -> u64 {
        self.end - self.start
    }

    /// Returns whether the range is empty.
    pub fn is_empty(self) -> bool {
        self.start >= self.end
    }

    /// Returns the intersection of two ranges, or `None` if they are disjoint.
    #[must_use]
    pub fn overlap(self, other: Self) -> Option<Self> {
        let both = Self { start: self.start.max(other.start), end: self.end.min(other.end) };
        (both.start < both.end).then_some(both)
    }

    /// Returns whether this range fully contains `other`.
    pub fn contains(self, other: Self) -> bool {
        self.start <= other.start && other.end <= self.end
    }
}

/// A deserialized range that has not been validated: `end` may be less than `start`.
#[derive(Deserialize)]
struct RawRange {
    start: u64,
    end: u64,
}

impl From<RawRange> for ByteRange {
    fn from(RawRange { start, end }: RawRange) -> Self {
        Self::new(start, end)
    }
}

/// The requested part of a file whose length is not yet known (RFC 9110 §14.1.2).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum RangeSpec {
    /// The entire file.
    #[default]
    All,
    /// From this offset to the end.
    From(u64),
    /// This range, clamped to the end of the file.
    Range(ByteRange),
    /// The last N bytes, or the entire file if it is shorter.
    Last(u64),
}

impl RangeSpec {
    /// Resolves the range for a file of `length` bytes. Returns `None` if it is unsatisfiable, such
    /// as entirely past the end (HTTP 416). `All` resolves to the empty range for an empty file.
    pub fn resolve(self, length: u64) -> Option<ByteRange> {
        match self {
            Self::All => Some(ByteRange { start: 0, end: length }),
            Self::From(start) => (start < length).then_some(ByteRange { start, end: length }),
            Self::Range(range) => (range.start < length && !range.is_empty())
                .then_some(ByteRange { start: range.start, end: range.end.min(length) }),
            Self::Last(count) => (count > 0 && length > 0)
                .then_some(ByteRange { start: length.saturating_sub(count), end: length }),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn range_specs_resolve_per_rfc_9110() {
        let range = |start, end| Some(ByteRange { start, end });
        assert_eq!(RangeSpec::All.resolve(0), range(0, 0));
        assert_eq!(RangeSpec::From(5).resolve(5), None);
        assert_eq!(RangeSpec::From(4).resolve(5), range(4, 5));
        assert_eq!(RangeSpec::Range(ByteRange::new(2, 99)).resolve(5), range(2, 5));
        assert_eq!(RangeSpec::Range(ByteRange::new(5, 6)).resolve(5), None);
        assert_eq!(RangeSpec::Last(0).resolve(5), None);
        assert_eq!(RangeSpec::Last(9).resolve(5), range(0, 5));
        assert_eq!(RangeSpec::Last(2).resolve(5), range(3, 5));
    }
}
