// SPDX-License-Identifier: Apache-2.0
//! POSIX mode and modification time stored as object user metadata, in the format of rclone and
//! s3fs.
//!
//! | name | value |
//! |---|---|
//! | `mode` | type and permissions in octal: `0100644`. s3fs writes it in decimal |
//! | `mtime` | seconds since 1970 with nine decimals: `1700000000.123456789` |
//!
//! On Azure and Google, rclone writes times in the format of RFC 3339, which is read too.
//!
//! As in s3fs, a symbolic link is an object whose content is the target and whose mode has the link
//! file type.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use time::{OffsetDateTime, format_description::well_known::Rfc3339};

use crate::{Attributes, Owners, Ownership};

const MODE: &str = "mode";
const MODIFIED: &str = "mtime";
/// The time in whole seconds, from Google's tools. rclone reads it if it can't parse `mtime`.
const GOOGLE_MODIFIED: &str = "goog-reserved-file-mtime";
/// `S_IFMT`, followed by `S_IFREG` and `S_IFLNK`.
const TYPE_MASK: u32 = 0o170_000;
const REGULAR: u32 = 0o100_000;
const LINK: u32 = 0o120_000;
/// Read, write and execute for owner, group and others.
const PERMISSIONS: u32 = 0o777;

/// The POSIX attributes stored in an object's user metadata.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct PosixMetadata {
    /// The permission bits.
    pub permissions: Option<u16>,
    /// The modification time.
    pub modified: Option<SystemTime>,
}

impl PosixMetadata {
    /// Extracts the POSIX attributes from `attributes`, ignoring malformed values.
    pub fn from_attributes(attributes: &Attributes) -> Self {
        Self {
            permissions: attributes.user_value(MODE).and_then(permissions),
            modified: attributes.user_value(MODIFIED).and_then(time),
        }
    }

    /// Returns the attributes of an object that represents a symbolic link.
    pub fn link(modified: SystemTime) -> Attributes {
        let mode = (MODE.to_owned(), (LINK | PERMISSIONS).to_string());
        Attributes {
            user: vec![mode, (MODIFIED.to_owned(), format_time(modified))],
            ..Attributes::default()
        }
    }

    /// Returns whether an object with these attributes represents a symbolic link.
    pub fn is_link(attributes: &Attributes) -> bool {
        attributes.user_value(MODE).and_then(mode).is_some_and(|mode| mode & TYPE_MASK == LINK)
    }

    /// Writes the fields that are set to `attributes`, replacing existing values.
    pub fn apply_to(&self, attributes: &mut Attributes) {
        if let Some(permissions) = self.permissions {
            let upper =
                Ownership::of(attributes, Owners::Larder).mode.unwrap_or(REGULAR) & !PERMISSIONS;
            attributes.set_user_value(MODE, format!("{:07o}", upper | u32::from(permissions)));
        }
        if let Some(modified) = self.modified {
            let text = format_time(modified);
            if attributes.user_value(GOOGLE_MODIFIED).is_some()
                && let Some((seconds, _)) = text.split_once('.')
            {
                attributes.set_user_value(GOOGLE_MODIFIED, seconds.to_owned());
            }
            attributes.set_user_value(MODIFIED, text);
        }
    }
}

/// Parses a mode as octal if it has a leading zero or its octal value denotes a file or a link, and
/// as decimal otherwise.
pub(crate) fn mode(text: &str) -> Option<u32> {
    let octal = u32::from_str_radix(text, 8).ok();
    let octal =
        octal.filter(|mode| text.starts_with('0') || matches!(mode & TYPE_MASK, REGULAR | LINK));
    octal.or_else(|| text.parse().ok())
}

/// Parses the permission bits of a mode. Returns `None` for a symbolic link, because a link's
/// permissions must not be applied when its content is copied to a regular file.
fn permissions(text: &str) -> Option<u16> {
    let mode = mode(text).filter(|mode| mode & TYPE_MASK != LINK)?;
    u16::try_from(mode & PERMISSIONS).ok()
}

pub(crate) fn time(text: &str) -> Option<SystemTime> {
    if text.contains(':') {
        return OffsetDateTime::parse(text, &Rfc3339).ok().map(SystemTime::from);
    }
    let (seconds, fraction) = text.split_once('.').unwrap_or((text, ""));
    let (is_before, seconds) = match seconds.strip_prefix('-') {
        Some(seconds) => (true, seconds),
        None => (false, seconds),
    };
    let distance = Duration::new(seconds.parse().ok()?, nanoseconds(fraction)?);
    if is_before { UNIX_EPOCH.checked_sub(distance) } else { UNIX_EPOCH.checked_add(distance) }
}

/// Parses the decimal places of a second.
fn nanoseconds(digits: &str) -> Option<u32> {
    let padded = digits.bytes().chain(std::iter::repeat(b'0')).take(9);
    let is_number = digits.bytes().all(|digit| digit.is_ascii_digit());
    is_number.then(|| padded.fold(0, |nanos, digit| nanos * 10 + u32::from(digit - b'0')))
}

pub(crate) fn format_time(time: SystemTime) -> String {
    let render = |sign: &str, distance: Duration| {
        format!("{sign}{}.{:09}", distance.as_secs(), distance.subsec_nanos())
    };
    match time.duration_since(UNIX_EPOCH) {
        Ok(since) => render("", since),
        Err(before) => render("-", before.duration()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn round_trip_preserves_other_metadata() {
        let user = [("colour", "blue"), ("Mode", "33188")].map(|(a, b)| (a.into(), b.into()));
        let mut attributes = Attributes { user: user.into(), ..Attributes::default() };
        assert_eq!(PosixMetadata::from_attributes(&attributes).permissions, Some(0o644));
        for time in [(true, 5, 7), (false, 1_700_000_000, 123_456_789), (false, 0, 0)] {
            let distance = Duration::new(time.1, time.2);
            let time = if time.0 { UNIX_EPOCH - distance } else { UNIX_EPOCH + distance };
            let posix = PosixMetadata { permissions: Some(0o750), modified: Some(time) };
            posix.apply_to(&mut attributes);
            assert_eq!(PosixMetadata::from_attributes(&attributes), posix);
        }
        let names: Vec<&str> = attributes.user.iter().map(|(name, _)| name.as_str()).collect();
        assert_eq!(names, ["colour", "mode", "mtime"]);
    }

    #[test]
    fn parses_formats_of_other_tools() {
        for (text, expected) in [
            ("33188", Some(0o644)),
            ("0100644", Some(0o644)),
            ("100755", Some(0o755)),
            ("33261", Some(0o755)),
            ("33152", Some(0o600)),
            ("0640", Some(0o640)),
            ("rw-r--r--", None),
        ] {
            assert_eq!(permissions(text), expected, "{text}");
        }
        let at = |seconds, nanos| Some(UNIX_EPOCH + Duration::new(seconds, nanos));
        assert_eq!(time("1700000000"), at(1_700_000_000, 0));
        assert_eq!(time("1700000000.5"), at(1_700_000_000, 500_000_000));
        assert_eq!(time("1700000000.1234567891"), at(1_700_000_000, 123_456_789));
        assert_eq!(time("2023-11-14T22:13:20Z"), at(1_700_000_000, 0));
        assert_eq!(time("2023-11-15T03:43:20.25+05:30"), at(1_700_000_000, 250_000_000));
        assert_eq!(time("2023-11-14T14:13:20.000000001-08:00"), at(1_700_000_000, 1));
        for malformed in ["2023-11-14T22:13:20", "2023-11-14T22:13:2é0Z", "22:13", "Tue 22:13:20Z"]
        {
            assert_eq!(time(malformed), None, "{malformed}");
        }
        assert_eq!(time("2023-02-30T22:13:20Z"), None);
        assert_eq!(time("99999999999999999999"), None);
        assert_eq!(time(&u64::MAX.to_string()), None);
    }
}
