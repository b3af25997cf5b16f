// SPDX-License-Identifier: Apache-2.0
//! One range of bytes as the `Range` header writes it.

use crate::{ByteRange, Span};

impl Span {
    /// The span a `Range` header means; `None` when it is to be ignored.
    #[must_use]
    pub fn of_header(line: &str) -> Option<Span> {
        let (unit, range) = line.split_once('=')?;
        if !unit.trim().eq_ignore_ascii_case("bytes") {
            return None;
        }
        let (first, last) = range.trim().split_once('-')?;
        match (number(first), number(last)) {
            (Some(first), Some(last)) if first <= last => {
                Some(Span::Range(ByteRange::new(first, last.saturating_add(1))))
            }
            (Some(first), None) if last.is_empty() => Some(Span::From(first)),
            (None, Some(last)) if first.is_empty() => Some(Span::Last(last)),
            _ => None,
        }
    }
}

/// Digits only; a number above 64 bits counts as the largest, which lies behind every end.
fn number(text: &str) -> Option<u64> {
    let digits = !text.is_empty() && text.bytes().all(|c| c.is_ascii_digit());
    digits.then(|| text.parse().unwrap_or(u64::MAX))
}

#[cfg(test)]
mod tests {
    use crate::{ByteRange, Span};

    #[test]
    fn one_range_or_none() {
        let parse = Span::of_header;
        let range = |first, end| Some(Span::Range(ByteRange::new(first, end)));
        assert_eq!(parse("bytes=0-0"), range(0, 1));
        assert_eq!(parse("Bytes=5-9"), range(5, 10));
        assert_eq!(parse("bytes=5-"), Some(Span::From(5)));
        assert_eq!(parse("bytes=-5"), Some(Span::Last(5)));
        assert_eq!(parse("bytes=-0"), Some(Span::Last(0)));
        assert_eq!(parse("bytes=0-99999999999999999999999"), range(0, u64::MAX));
        for ignored in
            ["bytes=5-2", "bytes=0-1,3-4", "bytes=-", "bytes=a-b", "lines=1-2", "bytes 1-2", ""]
        {
            assert_eq!(parse(ignored), None, "{ignored}");
        }
    }
}
