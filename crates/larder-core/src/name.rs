// SPDX-License-Identifier: Apache-2.0
//! The names of mounts and of their snapshots.
//!
//! A snapshot is a read-only mount. Users write it as `lake@may`, which is not a valid bucket name,
//! so it is mounted as `lake--may`. Only this module knows that encoding.
//!
//! Ordinary mounts and buckets may also have the `--` separator in their names, and they take
//! precedence. A name that parses as a [`SnapshotName`] is therefore not necessarily a snapshot.
//! The mount table decides whether it is one.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::{Error, Result, path};

/// Separates the origin from the label in a snapshot's mount name.
const SEPARATOR: &str = "--";
/// Separates the origin from the label in user input and output.
const USER_SEPARATOR: char = '@';

/// The maximum length of a mount point in bytes.
const POINT_LENGTH_MAX: usize = 255;

/// The name of a mount, which is its place in the namespace.
///
/// A *plain* name is a top-level directory that is also valid as a bucket: 1 to 63 characters from
/// `a-z 0-9 . - _`, starting with a letter or digit. Any other mount is named by its absolute path,
/// such as `/` or `/data/logs`.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
#[derive(derive_more::Debug, derive_more::Display)]
#[debug("{:?}", self.0)]
pub struct MountName(Arc<str>);

/// The name of a snapshot: the mount that it was taken of (its *origin*), and a non-empty *label*
/// that is unique within that mount. It is displayed as `ORIGIN@LABEL`.
#[derive(Debug, Clone, PartialEq, Eq, derive_more::Display)]
#[display("{origin}{}{}", USER_SEPARATOR, self.label())]
pub struct SnapshotName {
    origin: MountName,
    mount_name: MountName,
}

impl MountName {
    /// Validates `name`. The paths `/lake` and `/lake/` give the plain name `lake`.
    ///
    /// Fails with `Invalid` if it does not follow the rules of [`MountName`].
    pub fn new(name: &str) -> Result<Self> {
        let Some(path) = name.strip_prefix('/') else {
            if !is_plain(name) {
                return Err(Error::invalid(format!(
                    "'{name}' is not a mount name; use 1 to 63 characters from a-z, 0-9, '.', \
                     '-' and '_', starting with a letter or digit, or a path such as /data/logs"
                )));
            }
            return Ok(Self(name.into()));
        };
        let bare = path.strip_suffix('/').unwrap_or(path);
        let reserved = ["", ".", "..", path::SNAPSHOTS.trim_end_matches('/')];
        let is_valid = |it: &str| !reserved.contains(&it) && !it.contains(char::is_control);
        if bare.len() > POINT_LENGTH_MAX || !(path.is_empty() || bare.split('/').all(is_valid)) {
            return Err(Error::invalid(format!(
                "{name:?} is not a mount point; use at most {POINT_LENGTH_MAX} bytes, without \
                 `.`, `..`, `//`, control characters or {}",
                path::SNAPSHOTS
            )));
        }
        Ok(Self(if is_plain(bare) { bare } else { &name[..=bare.len()] }.into()))
    }

    /// Returns the name of a mount at `/`.
    pub fn root() -> Self {
        Self("/".into())
    }

    /// Parses a name as users write it: a mount name, or `ORIGIN@LABEL` for a snapshot.
    pub fn from_user_input(name: &str) -> Result<Self> {
        let (parent, last) = name.split_at(name.trim_end_matches('/').rfind('/').unwrap_or(0));
        Self::new(&[parent, &SnapshotName::encode_user_input(last)].concat())
    }

    /// Returns whether this is a mount at `/`.
    pub fn is_root(&self) -> bool {
        &*self.0 == "/"
    }

    /// Returns whether this is a plain name, and not a path.
    pub fn is_plain(&self) -> bool {
        !self.0.starts_with('/')
    }

    /// Returns the absolute path of `key` in this mount.
    pub fn join(&self, key: &str) -> String {
        path::join(&self.0, key)
    }

    /// Returns the mount point, with a slash at each end.
    pub fn directory(&self) -> String {
        self.join("")
    }

    /// Returns the key at and below which this mount has the files of the absolute `path`. That is
    /// the empty key if the mount point itself is at or below `path`.
    pub fn overlap<'a>(&self, path: &'a str) -> Option<&'a str> {
        let own = self.0.trim_start_matches('/');
        let path = path.strip_prefix('/').unwrap_or(path);
        let directory = path.strip_suffix('/').unwrap_or(path);
        relative(path, own).or_else(|| relative(own, directory).map(|_| ""))
    }

    /// Returns the name as a string.
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl SnapshotName {
    /// Names a new snapshot of `origin`.
    ///
    /// Fails with `Invalid` if `label` is not a valid mount name, contains the separator, or is too
    /// long.
    pub fn new(origin: &MountName, label: &str) -> Result<Self> {
        match MountName::new(&(Self::prefix(origin.as_str()) + label)) {
            Ok(mount_name) if is_plain(label) && !label.contains(SEPARATOR) => {
                Ok(Self { origin: origin.clone(), mount_name })
            }
            _ => Err(Error::invalid(format!(
                "{label:?} is not a valid snapshot name; use a-z, 0-9, '.', '_' and single '-', \
                 with at most 61 characters including the mount name"
            ))),
        }
    }

    /// Parses the name under which a snapshot is mounted.
    ///
    /// Fails with `Invalid` if `mount_name` has no separator, or no label after the last one.
    pub fn parse(mount_name: &MountName) -> Result<Self> {
        match split(mount_name.as_str()) {
            Some((origin, label))
                if !label.is_empty()
                    && !label.contains('/')
                    && let Ok(valid) = MountName::new(origin)
                    && valid.as_str() == origin =>
            {
                Ok(Self { origin: valid, mount_name: mount_name.clone() })
            }
            _ => Err(Self::invalid(mount_name)),
        }
    }

    /// Returns the error for a mount name that was given where a snapshot is required.
    pub fn invalid(mount_name: &MountName) -> Error {
        Error::invalid(format!("invalid snapshot name '{mount_name}'; expected MOUNT@NAME"))
    }

    /// Returns the mount that the snapshot was taken of.
    pub fn origin(&self) -> &MountName {
        &self.origin
    }

    /// Returns the snapshot's name within its origin.
    pub fn label(&self) -> &str {
        &self.mount_name.0[self.origin.0.len() + SEPARATOR.len()..]
    }

    /// Returns the name under which the snapshot is mounted.
    pub fn mount_name(&self) -> &MountName {
        &self.mount_name
    }

    /// Returns the origin mount if `text` has the form of a snapshot's mount name. Does not
    /// validate or allocate, so it is cheap enough to call on every request.
    #[must_use]
    #[inline]
    pub fn origin_in(text: &str) -> Option<&str> {
        split(text).map(|(origin, _)| origin)
    }

    /// Returns the prefix shared by the mount names of all snapshots of `origin`.
    pub fn prefix(origin: &str) -> String {
        [origin, SEPARATOR].concat()
    }

    /// Rewrites `ORIGIN@LABEL` as a mount name, and leaves other text unchanged. Does not validate,
    /// so `text` may be a pattern.
    pub fn encode_user_input(text: &str) -> String {
        text.replacen(USER_SEPARATOR, SEPARATOR, 1)
    }

    /// Rewrites a snapshot's mount name as `ORIGIN@LABEL`.
    pub fn decode_for_user(text: &str) -> Option<String> {
        split(text).map(|(origin, label)| format!("{origin}{USER_SEPARATOR}{label}"))
    }
}

fn is_plain(name: &str) -> bool {
    let legal = |c: u8| c.is_ascii_lowercase() || c.is_ascii_digit() || b".-_".contains(&c);
    let has_valid_start = name.bytes().next().is_some_and(|c| c.is_ascii_alphanumeric());
    name.len() <= 63 && has_valid_start && name.bytes().all(legal)
}

/// Returns what follows `directory` in `name`. Neither has a slash at its start.
fn relative<'a>(name: &'a str, directory: &str) -> Option<&'a str> {
    match name.strip_prefix(directory)? {
        rest if directory.is_empty() || rest.is_empty() => Some(rest),
        rest => rest.strip_prefix('/'),
    }
}

/// Splits a snapshot's mount name into origin and label. Splits at the last separator, because the
/// origin may contain separators but the label may not.
#[inline]
fn split(text: &str) -> Option<(&str, &str)> {
    // Most names have no separator, and `contains` is much cheaper than a reverse search.
    if text.contains(SEPARATOR) { text.rsplit_once(SEPARATOR) } else { None }
}

impl TryFrom<String> for MountName {
    type Error = Error;

    fn try_from(text: String) -> Result<Self> {
        Self::new(&text)
    }
}

impl From<MountName> for String {
    fn from(name: MountName) -> Self {
        name.as_str().to_owned()
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn mount(name: &str) -> MountName {
        MountName::new(name).expect("a valid mount name")
    }

    #[test]
    fn invalid_mount_names_are_rejected() {
        for wrong in ["", "-a", "a b", "é", "lake@may", &"m".repeat(64)] {
            assert!(MountName::new(wrong).is_err(), "{wrong}");
        }
        assert!(MountName::from_user_input("lake@may@june").is_err());
    }

    #[test]
    fn a_mount_point_has_one_name() {
        for (typed, name, directory) in [
            ("/", "/", "/"),
            ("/lake/", "lake", "/lake/"),
            ("/My Data", "/My Data", "/My Data/"),
            ("/data/logs/", "/data/logs", "/data/logs/"),
        ] {
            assert_eq!((mount(typed).as_str(), &*mount(typed).directory()), (name, directory));
        }
        for wrong in ["//", "/a//b", "/a/../b", "/.", "/a\nb", "data/logs"] {
            assert!(MountName::new(wrong).is_err(), "{wrong}");
        }
        for typed in ["/@may", "/a@b/logs@may"] {
            let name = MountName::from_user_input(typed).and_then(|it| SnapshotName::parse(&it));
            assert_eq!(name.expect("a snapshot name").to_string(), typed);
        }
    }

    #[test]
    fn the_last_separator_starts_the_label() {
        for (text, origin, label) in [
            ("lake--may", "lake", "may"),
            ("lake--use1-az4--x-s3--may", "lake--use1-az4--x-s3", "may"),
            ("lake---may", "lake-", "may"),
            ("lake--may-", "lake", "may-"),
        ] {
            let name = SnapshotName::parse(&mount(text)).expect("a snapshot name");
            assert_eq!((name.origin().as_str(), name.label()), (origin, label));
            assert_eq!(name.to_string(), format!("{origin}@{label}"));
            assert_eq!(SnapshotName::origin_in(text), Some(origin));
        }
        for text in ["lake", "la-ke", "lake--", "lake--may--"] {
            assert!(SnapshotName::parse(&mount(text)).is_err(), "{text}");
        }
        assert_eq!(SnapshotName::origin_in("la-ke"), None);
    }

    #[test]
    fn invalid_labels_are_rejected() {
        assert!(SnapshotName::new(&mount("lake"), &"x".repeat(57)).is_ok());
        for wrong in ["", "-a", ".a", "a--b", "May", "a@b", &"x".repeat(58)] {
            assert!(SnapshotName::new(&mount("lake"), wrong).is_err(), "{wrong}");
        }
    }

    proptest! {
        #[test]
        fn snapshot_names_round_trip(origin in "a[a.-]{0,6}", label in "b(-?[b.]){0,3}-?") {
            let name = SnapshotName::new(&mount(&origin), &label).expect("a valid label");
            prop_assert_eq!(&SnapshotName::parse(name.mount_name()).expect("parses"), &name);
            let typed = MountName::from_user_input(&name.to_string()).expect("parses");
            prop_assert_eq!(&typed, name.mount_name());
        }
    }
}
