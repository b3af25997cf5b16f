// SPDX-License-Identifier: Apache-2.0
//! Raw keys within a mount, and paths that combine a mount name with a key.
//!
//! Keys are never normalised: as in an object store, `a//b`, `a/`, `/a` and `a` are four different
//! keys. Keys that a local file system can't represent are rejected by the local adapter and the
//! FUSE front end, not here.

use std::{fmt, str::FromStr, sync::Arc};

use derive_more::{Debug, Display};
use serde::{Deserialize, Serialize};

use crate::{Error, MountName, Result};

/// The maximum key length in bytes, as in S3.
pub const KEY_LENGTH_MAX: usize = 1024;

/// The maximum length of a version id in bytes. Real stores use about 32.
const VERSION_ID_MAX: usize = 512;

/// The directory in which a mount stores its snapshots. Listings of parent directories omit it, and
/// clients that use a named access key can't access it.
pub const SNAPSHOTS: &str = ".snapshots-of-larder/";

/// The bucket that is `/` itself, while a mount is there. No other reaches the files directly in
/// `/`, and a rename between two buckets is none to a client.
pub const ROOT_BUCKET: &str = "larder-root";

/// Returns the snapshot directory that contains `key`, at any depth: the prefix of `key` up to and
/// including [`SNAPSHOTS`].
pub fn snapshot_folder(key: &str) -> Option<&str> {
    let mut starts = key.match_indices(SNAPSHOTS).map(|(start, _)| start);
    let start = starts.find(|start| *start == 0 || key[..*start].ends_with('/'))?;
    Some(&key[..start + SNAPSHOTS.len()])
}

/// A raw key within a mount: UTF-8, at most 1,024 bytes, without NUL. The empty key is the mount's
/// root.
///
/// In a versioned store, the key of a specific version consists of the file's key, a NUL and the
/// store's version id. The cache thus treats each version as a separate file. The NUL ensures that
/// such a key can't collide with a user-supplied key.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
#[derive(Debug)]
#[debug("{:?}", self.0)]
pub struct Key(Arc<str>);

impl Key {
    /// Validates `key`.
    ///
    /// Fails with `Invalid` if it is longer than 1,024 bytes or contains a NUL.
    pub fn new(key: &str) -> Result<Self> {
        if key.len() > KEY_LENGTH_MAX {
            let length = key.len();
            return Err(Error::invalid(format!(
                "the key is {length} bytes long; at most {KEY_LENGTH_MAX} are allowed"
            )));
        }
        if key.contains('\0') {
            return Err(Error::invalid("the key contains a NUL character, which no store allows"));
        }
        Ok(Self(key.into()))
    }

    /// Returns the key as a string.
    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// Returns the key of a specific version of this file. Such a key is read-only.
    ///
    /// Fails with `Invalid` if `id` is empty, too long or contains a NUL.
    pub fn with_version(&self, id: &str) -> Result<Self> {
        if id.is_empty() || id.len() > VERSION_ID_MAX || id.contains('\0') {
            return Err(Error::invalid("invalid version id"));
        }
        Ok(Self(format!("{}\0{id}", self.name()).into()))
    }

    /// Parses the output of [`Key::as_str`], which may include a version id.
    ///
    /// Fails with `Invalid` if the key or the version id is invalid.
    pub fn from_stored(text: &str) -> Result<Self> {
        match text.split_once('\0') {
            Some((name, id)) => Self::new(name)?.with_version(id),
            None => Self::new(text),
        }
    }

    /// Returns the key without its version id.
    pub fn name(&self) -> &str {
        self.0.split_once('\0').map_or(&self.0, |(name, _)| name)
    }

    /// Returns the store's version id, if the key refers to a specific version.
    pub fn version_id(&self) -> Option<&str> {
        self.0.split_once('\0').map(|(_, id)| id)
    }

    /// Returns whether this is the mount's root.
    pub fn is_root(&self) -> bool {
        self.0.is_empty()
    }
}

/// A file or directory in Larder's namespace: `/mount/key`.
///
/// Only [`MountPoints`](crate::MountPoints) knows which mount has a path.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, Display)]
#[display("{}{}", self.mount.directory(), self.key)]
#[debug("Path({self})")]
pub struct Path {
    /// The mount.
    pub mount: MountName,
    /// The raw key within the mount.
    pub key: Key,
}

impl Path {
    /// Creates a path from validated parts.
    pub fn new(mount: MountName, key: Key) -> Self {
        Self { mount, key }
    }

    /// Returns whether `other` is this file, a version of it, or a descendant of this directory.
    pub fn covers(&self, other: &Self) -> bool {
        self.mount == other.mount && other.has_key_within(self.key.as_str())
    }

    /// Returns whether this is at or below the absolute `path`, in whichever mount that is.
    pub fn is_within(&self, path: &str) -> bool {
        self.mount.overlap(path).is_some_and(|key| self.has_key_within(key))
    }

    fn has_key_within(&self, key: &str) -> bool {
        let is_directory = key.is_empty() || key.ends_with('/');
        let rest = self.key.name().strip_prefix(key);
        rest.is_some_and(|rest| is_directory || rest.is_empty() || rest.starts_with('/'))
    }
}

impl FromStr for Path {
    type Err = Error;

    /// Splits a path after its first directory, as S3 and policies do. Everything after the second
    /// slash is the raw key. The result is good for comparing names, but it leads to a file only if
    /// that directory is the file's mount.
    fn from_str(text: &str) -> Result<Self> {
        let bare = text.strip_prefix('/').unwrap_or(text);
        let (first, key) = bare.split_once('/').unwrap_or((bare, ""));
        let mount = match MountName::from_user_input(first) {
            Err(_) if text == "/" || !first.is_empty() => MountName::new(&format!("/{first}"))?,
            plain => plain?,
        };
        Ok(Self { mount, key: Key::new(key)? })
    }
}

impl fmt::Display for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.0.split_once('\0') {
            Some((name, id)) => write!(f, "{name}?versionId={id}"),
            None => f.write_str(&self.0),
        }
    }
}

impl TryFrom<String> for Key {
    type Error = Error;

    fn try_from(text: String) -> Result<Self> {
        Self::from_stored(&text)
    }
}

impl From<Key> for String {
    fn from(key: Key) -> Self {
        key.as_str().to_owned()
    }
}

/// Returns the absolute path of `key` in the mount with the name `mount`.
pub fn join(mount: &str, key: &str) -> String {
    parts(mount).into_iter().chain([key]).collect()
}

/// Returns the pieces of a mount's directory.
pub(crate) fn parts(mount: &str) -> [&str; 3] {
    let bare = mount.trim_start_matches('/');
    ["/", bare, if bare.is_empty() { "" } else { "/" }]
}

/// Returns the directory of the key `name` and the directories above it, each with its slash, the
/// root last.
pub fn directories(name: &str) -> impl Iterator<Item = &str> {
    name.rmatch_indices('/').map(|(slash, _)| &name[..=slash]).chain([""])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_stay_raw() {
        for key in ["a//b", "a/", "/a", "a+b %25 ü?#", "..", "a/./b", ""] {
            let path: Path = format!("/lake/{key}").parse().expect("a legal path");
            assert_eq!(path.key.as_str(), key);
            assert_eq!(path.to_string(), format!("/lake/{key}"));
        }
        assert_eq!("lake".parse::<Path>().expect("legal").key.as_str(), "");
        assert!("//x".parse::<Path>().is_err());
        assert!(Key::new(&"k".repeat(1025)).is_err());
        assert!(Key::new("a\0b").is_err());
    }
}
