// SPDX-License-Identifier: Apache-2.0
//! Owners, file types and the upper mode bits as object user metadata, in the format of rclone and
//! s3fs: `uid` and `gid` in decimal, `mode` in octal, and `rdev` in hexadecimal.
//!
//! Other tools record the owners of whatever machine they ran on, and enforcing those could lock
//! the only user of a mount out. So `larderposix` lists the fields that were set through a mount of
//! Larder.

use std::time::SystemTime;

use serde::{Deserialize, Serialize};

use crate::{Attributes, posix};

const OWN_FIELDS: &str = "larderposix";
/// The store-specific field with the real `UID:GID:MODE` of a local file or directory, in decimal.
/// It describes one stored file, so no copy carries it.
const NATIVE: &str = "native-ownership";

/// Which of the stored owners and upper mode bits a mount shows.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Owners {
    /// The owners and bits that were set through Larder.
    #[default]
    Larder,
    /// Also the owners and bits that other tools have written.
    All,
    /// None, and changes to them are ignored.
    Off,
}

/// What an object records beyond [`crate::PosixMetadata`]. A missing field has the mount's default.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Ownership {
    /// The owner.
    pub uid: Option<u32>,
    /// The group.
    pub gid: Option<u32>,
    /// The file type and all twelve mode bits.
    pub mode: Option<u32>,
    /// The number of a device file.
    pub device: Option<u32>,
    /// The access time that a program has set, as `atime`.
    pub accessed: Option<SystemTime>,
}

impl Ownership {
    /// Extracts the fields that `owners` selects, ignoring malformed values.
    pub fn of(attributes: &Attributes, owners: Owners) -> Self {
        let own = attributes.user_value(OWN_FIELDS).filter(|_| owners != Owners::Off);
        let value = |name| {
            let is_shown = owners == Owners::All || own?.split(',').any(|it| it == name);
            is_shown.then(|| attributes.user_value(name))?
        };
        // The kernel refuses every change to a file whose id is -1.
        let id = |name| value(name)?.parse().ok().filter(|it| *it != u32::MAX);
        let device = value("rdev").and_then(|it| u32::from_str_radix(it, 16).ok());
        let mode = value("mode").and_then(posix::mode);
        let accessed = value("atime").and_then(posix::time);
        Self { uid: id("uid"), gid: id("gid"), mode, device, accessed }
    }

    /// Fills the missing fields with the real owners and mode that a local directory reports.
    #[must_use]
    pub fn or_native(self, attributes: &Attributes, owners: Owners) -> Self {
        let native = attributes.field(NATIVE).filter(|_| owners != Owners::Off);
        let mut values = native.unwrap_or_default().split(':').map(|it| it.parse().ok());
        let mut next = || values.next().flatten();
        Self {
            uid: self.uid.or(next()),
            gid: self.gid.or(next()),
            mode: self.mode.or(next()),
            ..self
        }
    }

    /// Reports these owners and this mode as the real ones, for [`Self::or_native`].
    pub fn report_as_native(&self, attributes: &mut Attributes) {
        if !self.is_empty() {
            let text = |value: Option<u32>| value.map(|it| it.to_string()).unwrap_or_default();
            let value = [self.uid, self.gid, self.mode].map(text).join(":");
            attributes.passed_on.push((NATIVE.to_owned(), value));
        }
    }

    /// Returns whether no field is set.
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    /// Writes the fields that are set to `attributes`, replacing existing values.
    pub fn apply_to(&self, attributes: &mut Attributes) {
        let before = Self::of(attributes, Owners::Larder);
        let mut own = Vec::new();
        for (name, value) in [
            ("mode", self.mode.or(before.mode).map(|it| format!("{it:07o}"))),
            ("uid", self.uid.or(before.uid).map(|it| it.to_string())),
            ("gid", self.gid.or(before.gid).map(|it| it.to_string())),
            ("rdev", self.device.or(before.device).map(|it| format!("{it:x}"))),
            ("atime", self.accessed.or(before.accessed).map(posix::format_time)),
        ] {
            let Some(value) = value else { continue };
            attributes.set_user_value(name, value);
            own.push(name);
        }
        if !own.is_empty() {
            attributes.set_user_value(OWN_FIELDS, own.join(","));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::PosixMetadata;

    #[test]
    fn a_change_of_one_field_does_not_enable_those_of_another_tool() {
        let mut attributes = Attributes::default();
        attributes.set_user_value("Uid", "501".into());
        let group = Ownership { gid: Some(7), ..Ownership::default() };
        group.apply_to(&mut attributes);
        assert_eq!(Ownership::of(&attributes, Owners::Larder), group);
        assert_eq!(Ownership::of(&attributes, Owners::All), Ownership { uid: Some(501), ..group });
        assert!(Ownership::of(&attributes, Owners::Off).is_empty());
    }

    #[test]
    fn new_permissions_keep_the_type_and_the_upper_bits() {
        let mut attributes = Attributes::default();
        Ownership { mode: Some(0o12_644), ..Ownership::default() }.apply_to(&mut attributes);
        PosixMetadata { permissions: Some(0o600), modified: None }.apply_to(&mut attributes);
        assert_eq!(attributes.user_value("mode"), Some("0012600"));
    }
}
