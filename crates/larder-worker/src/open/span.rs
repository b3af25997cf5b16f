// SPDX-License-Identifier: Apache-2.0
//! Computes the range to request from a store for a read when the file's length is not yet known.

use larder_core::{ByteRange, PAGE_SIZE, RangeSpec};

/// Size of one part of a parallel fetch; large enough to amortize the time to first byte.
pub(crate) const PART_SIZE: u64 = 4 << 20;

/// Widens `span` to page boundaries, as far as possible without knowing the file's length.
pub(crate) fn widen(span: RangeSpec) -> RangeSpec {
    let down = |offset: u64| offset - offset % PAGE_SIZE;
    match span {
        RangeSpec::All => RangeSpec::All,
        RangeSpec::From(start) if start < PAGE_SIZE => RangeSpec::All,
        RangeSpec::From(start) => RangeSpec::From(down(start)),
        RangeSpec::Range(range) => {
            let end = range.end.div_ceil(PAGE_SIZE).saturating_mul(PAGE_SIZE);
            RangeSpec::Range(ByteRange::new(down(range.start), end))
        }
        // Add up to one page, so that the page containing the first requested byte is fetched in
        // full.
        RangeSpec::Last(count) => RangeSpec::Last(count.saturating_add(PAGE_SIZE - 1)),
    }
}

/// Extends `span` to include `part`, a range of the cached version. Never shrinks it, since the
/// file may have grown.
pub(crate) fn extend_to_include(span: RangeSpec, part: ByteRange) -> RangeSpec {
    match span {
        RangeSpec::From(start) => RangeSpec::From(start.min(part.start)),
        RangeSpec::Range(ByteRange { start, end }) => {
            RangeSpec::Range(ByteRange::new(start.min(part.start), end.max(part.end)))
        }
        RangeSpec::All | RangeSpec::Last(_) => span,
    }
}

/// Returns the first part of a long `span`, so that the remainder can be fetched in parallel.
pub(crate) fn first_part(span: RangeSpec) -> RangeSpec {
    let end_of = |start: u64| start.saturating_add(2 * PART_SIZE);
    match span {
        RangeSpec::All => RangeSpec::Range(ByteRange::new(0, end_of(0))),
        RangeSpec::From(start) => RangeSpec::Range(ByteRange::new(start, end_of(start))),
        RangeSpec::Range(range) => {
            RangeSpec::Range(ByteRange::new(range.start, range.end.min(end_of(range.start))))
        }
        RangeSpec::Last(_) => span,
    }
}
