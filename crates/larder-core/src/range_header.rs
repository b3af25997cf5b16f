// SPDX-License-Identifier: Apache-2.0
//! Parses an HTTP `Range` header with a single byte range.

use crate::{ByteRange, RangeSpec};

impl RangeSpec {
    /// Parses a `Range` header. Returns `None` if the header should be ignored.
    pub fn from_header(line: &str) -> Option<RangeSpec> {
        let (unit, range) = line.split_once('=')?;
        if !unit.trim().eq_ignore_ascii_case("bytes") {
            return None;
        }
        let (first, last) = range.trim().split_once('-')?;
        match (number(first), number(last)) {
            (Some(first), Some(last)) if first <= last => {
                Some(RangeSpec::Range(ByteRange::new(first, last.saturating_add(1))))
            }
            (Some(first), None) if last.is_empty() => Some(RangeSpec::From(first)),
            (None, Some(last)) if first.is_empty() => Some(RangeSpec::Last(last)),
            _ => None,
        }
    }
}

/// Parses a string of digits. Values that overflow saturate to `u64::MAX`, which is past the end of
/// any file.
fn number(text: &str) -> Option<u64> {
    let digits = !text.is_empty() && text.bytes().all(|c| c.is_ascii_digit());
    digits.then(|| text.parse().unwrap_or(u64::MAX))
}

#[cfg(test)]
mod tests {
    use crate::{ByteRange, RangeSpec};

    #[test]
    fn parses_single_ranges_and_ignores_the_rest() {
        let parse = RangeSpec::from_header;
        let range = |first, end| Some(RangeSpec::Range(ByteRange::new(first, end)));
        assert_eq!(parse("bytes=0-0"), range(0, 1));
        assert_eq!(parse("Bytes=5-9"), range(5, 10));
        assert_eq!(parse("bytes=5-"), Some(RangeSpec::From(5)));
        assert_eq!(parse("bytes=-5"), Some(RangeSpec::Last(5)));
        assert_eq!(parse("bytes=-0"), Some(RangeSpec::Last(0)));
        assert_eq!(parse("bytes=0-99999999999999999999999"), range(0, u64::MAX));
        for ignored in
            ["bytes=5-2", "bytes=0-1,3-4", "bytes=-", "bytes=a-b", "lines=1-2", "bytes 1-2", ""]
        {
            assert_eq!(parse(ignored), None, "{ignored}");
        }
    }
}
