// SPDX-License-Identifier: Apache-2.0
//! Names: a mount, a raw key below it, and the two together.
//!
//! Keys are never normalised: `a//b`, `a/`, `/a` and `a` are four different keys, as they are at
//! an object store. What a local file system can't hold is refused by the local adapter and by
//! the FUSE face, not here.

use std::{fmt, str::FromStr, sync::Arc};

use serde::{Deserialize, Serialize};

use crate::{Error, Result};

/// Bytes of a key at most, as at S3.
pub const KEY_LENGTH_MAX: usize = 1024;

/// Bytes of the id of a version at most; those of stores have some 32.
const VERSION_ID_MAX: usize = 512;

/// The name of a mount: 1 to 63 of `a-z 0-9 . - _`, starting with a letter or digit. A mount is a
/// bucket on the S3 face and a top directory on FUSE.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct MountName(Arc<str>);

/// Where a mount keeps its snapshots. No wider listing shows it, and no named key reaches it.
pub const SNAPSHOTS: &str = ".snapshots-of-larder/";

/// The snapshot folder that `key` lies in, at any depth: `key` up to the end of [`SNAPSHOTS`].
#[must_use]
pub fn snapshot_folder(key: &str) -> Option<&str> {
    let mut starts = key.match_indices(SNAPSHOTS).map(|(start, _)| start);
    let start = starts.find(|start| *start == 0 || key[..*start].ends_with('/'))?;
    Some(&key[..start + SNAPSHOTS.len()])
}

impl MountName {
    /// As people write it: a snapshot is `lake@NAME`, which no bucket can be called.
    ///
    /// # Errors
    /// As [`MountName::new`].
    pub fn typed(name: &str) -> Result<Self> {
        Self::new(&name.replacen('@', "--", 1))
    }

    /// Checks `name`.
    ///
    /// # Errors
    /// `Invalid` when it breaks the rule above.
    pub fn new(name: &str) -> Result<Self> {
        let legal = |c: u8| c.is_ascii_lowercase() || c.is_ascii_digit() || b".-_".contains(&c);
        let starts_well = name.bytes().next().is_some_and(|c| c.is_ascii_alphanumeric());
        if name.len() > 63 || !starts_well || !name.bytes().all(legal) {
            return Err(Error::invalid(format!(
                "'{name}' is not a mount name; use 1 to 63 of a-z, 0-9, '.', '-' and '_', \
                 starting with a letter or digit"
            )));
        }
        Ok(Self(name.into()))
    }

    /// The name itself.
    #[must_use]
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

/// A raw key below a mount: UTF-8, at most 1,024 bytes, no NUL; possibly empty (the mount itself).
///
/// The key of a version that a store keeps is that of its file, a NUL and the store's id for it. So
/// the cache treats it as a file of its own, which no name that somebody writes can stand for.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Key(Arc<str>);

impl Key {
    /// Checks `key`.
    ///
    /// # Errors
    /// `Invalid` when it is longer than 1,024 bytes or holds a NUL.
    pub fn new(key: &str) -> Result<Self> {
        if key.len() > KEY_LENGTH_MAX {
            let length = key.len();
            return Err(Error::invalid(format!(
                "the key has {length} bytes; at most {KEY_LENGTH_MAX} are allowed"
            )));
        }
        if key.contains('\0') {
            return Err(Error::invalid("the key holds a NUL character, which no store allows"));
        }
        Ok(Self(key.into()))
    }

    /// The key itself.
    #[must_use]
    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// The key of one version of this file, by which it can be read and nothing else.
    ///
    /// # Errors
    /// `Invalid` when `id` can't be that of a version.
    pub fn of_version(&self, id: &str) -> Result<Self> {
        if id.is_empty() || id.len() > VERSION_ID_MAX || id.contains('\0') {
            return Err(Error::invalid("that is not the id of a version"));
        }
        Ok(Self(format!("{}\0{id}", self.name()).into()))
    }

    /// A key as [`Key::as_str`] gave it, that of a version too.
    ///
    /// # Errors
    /// `Invalid` when it is none.
    pub fn from_kept(text: &str) -> Result<Self> {
        match text.split_once('\0') {
            Some((name, id)) => Self::new(name)?.of_version(id),
            None => Self::new(text),
        }
    }

    /// The file, whichever version is meant.
    #[must_use]
    pub fn name(&self) -> &str {
        self.0.split_once('\0').map_or(&self.0, |(name, _)| name)
    }

    /// The store's id of the version, if one is meant.
    #[must_use]
    pub fn version_id(&self) -> Option<&str> {
        self.0.split_once('\0').map(|(_, id)| id)
    }

    /// Whether this names the mount itself.
    #[must_use]
    pub fn is_root(&self) -> bool {
        self.0.is_empty()
    }
}

/// A file or directory in Larder's name space: `/mount/key`.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Path {
    /// Which mount.
    pub mount: MountName,
    /// Which key below it, raw.
    pub key: Key,
}

impl Path {
    /// A path from its checked parts.
    #[must_use]
    pub fn new(mount: MountName, key: Key) -> Self {
        Self { mount, key }
    }

    /// Whether `other` is this file, a version of it, or lies below it as a directory.
    #[must_use]
    pub fn covers(&self, other: &Self) -> bool {
        let own = self.key.as_str();
        let is_directory = own.is_empty() || own.ends_with('/');
        let rest = other.key.name().strip_prefix(own).filter(|_| self.mount == other.mount);
        rest.is_some_and(|rest| is_directory || rest.is_empty() || rest.starts_with('/'))
    }
}

impl FromStr for Path {
    type Err = Error;

    /// Reads `/mount/key`; all behind the second slash is the raw key.
    fn from_str(text: &str) -> Result<Self> {
        let bare = text.strip_prefix('/').unwrap_or(text);
        let (mount, key) = bare.split_once('/').unwrap_or((bare, ""));
        Ok(Self { mount: MountName::typed(mount)?, key: Key::new(key)? })
    }
}

impl fmt::Display for Path {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "/{}/{}", self.mount, self.key)
    }
}

/// `Display`, `Debug` and the conversions serde uses, the same for both checked strings.
macro_rules! checked_string {
    ($name:ident, $parse:ident) => {
        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                match self.0.split_once('\0') {
                    Some((name, id)) => write!(f, "{name}?versionId={id}"),
                    None => f.write_str(&self.0),
                }
            }
        }
        impl fmt::Debug for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                write!(f, "{:?}", &self.0)
            }
        }
        impl TryFrom<String> for $name {
            type Error = Error;
            fn try_from(text: String) -> Result<Self> {
                Self::$parse(&text)
            }
        }
        impl From<$name> for String {
            fn from(value: $name) -> Self {
                value.0.to_string()
            }
        }
    };
}

checked_string!(MountName, new);
checked_string!(Key, from_kept);

impl fmt::Debug for Path {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Path({self})")
    }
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
        assert!("/Lake/x".parse::<Path>().is_err());
        assert!(Key::new(&"k".repeat(1025)).is_err());
        assert!(Key::new("a\0b").is_err());
        for wrong in ["", "-a", "a b", "é", &"m".repeat(64)] {
            assert!(MountName::new(wrong).is_err(), "{wrong}");
        }
    }
}
