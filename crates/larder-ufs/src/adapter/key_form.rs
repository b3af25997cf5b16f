// SPDX-License-Identifier: Apache-2.0
//! The forms of a key that a store, or a proxy in front of it, may resolve to another key.

use std::borrow::Cow;

use percent_encoding::percent_decode_str;

/// How many servers in a row may each decode a path once too often.
const DECODINGS_MAX: usize = 3;

/// A part of a key that S3 keeps as it is, and that file systems and web servers may not.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum KeyForm {
    /// A segment `.` or `..`.
    Dots,
    /// Such a segment after further percent-decoding, or before a path parameter: `%2e%2e`, `..;`.
    DisguisedDots,
    /// `a//b` or `/a`.
    EmptySegment,
    Backslash,
}

impl KeyForm {
    pub(crate) const ALL: [Self; 4] =
        [Self::Dots, Self::DisguisedDots, Self::EmptySegment, Self::Backslash];

    pub(crate) fn is_in(self, key: &str) -> bool {
        let segments = || key.split(['/', '\\']);
        match self {
            Self::Dots => segments().any(is_dots),
            Self::DisguisedDots => {
                key.contains(['%', ';']) && segments().any(|it| !is_dots(it) && hides_dots(it))
            }
            Self::EmptySegment => key.starts_with('/') || key.contains("//"),
            Self::Backslash => key.contains('\\'),
        }
    }

    /// Describes the form for a message.
    pub(crate) fn description(self) -> &'static str {
        match self {
            Self::Dots => "a `.` or `..` segment",
            Self::DisguisedDots => "a segment such as `%2e%2e` or `..;`",
            Self::EmptySegment => "an empty segment",
            Self::Backslash => "a backslash",
        }
    }
}

/// Returns whether `key` has a `.` or `..` segment in any spelling. A server that resolves it could
/// escape the mount.
pub(crate) fn has_dot_segment(key: &str) -> bool {
    KeyForm::Dots.is_in(key) || KeyForm::DisguisedDots.is_in(key)
}

fn is_dots(segment: &str) -> bool {
    matches!(segment, "." | "..")
}

fn hides_dots(segment: &str) -> bool {
    let mut text = Cow::Borrowed(segment);
    for _ in 0..DECODINGS_MAX {
        if text.contains('%') {
            text = percent_decode_str(&text).decode_utf8_lossy().into_owned().into();
        }
    }
    text.split(['/', '\\']).any(|it| it.split(';').next().is_some_and(is_dots))
}

#[cfg(test)]
mod tests {
    use super::{KeyForm::*, *};

    #[test]
    fn forms_are_recognised_in_every_spelling() {
        for (key, expected) in [
            ("a/..b/.c/d../", &[][..]),
            ("time=10%3A00/url=a%2Fb;c/100%", &[]),
            ("a/./b", &[Dots]),
            ("a\\..", &[Dots, Backslash]),
            ("/a", &[EmptySegment]),
            ("a/%2E./b", &[DisguisedDots]),
            ("a/%252e%252e/b", &[DisguisedDots]),
            ("a/b%2f..%5cc", &[DisguisedDots]),
            ("a/..;x=1//b", &[DisguisedDots, EmptySegment]),
        ] {
            let found: Vec<_> = KeyForm::ALL.into_iter().filter(|it| it.is_in(key)).collect();
            assert_eq!(found, expected, "{key}");
        }
    }
}
