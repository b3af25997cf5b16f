// SPDX-License-Identifier: Apache-2.0
//! Symbolic links in the snapshot of a local directory.
//!
//! The store follows links, so a snapshot has the content of their targets, and serves that. Each
//! entry that was reached through a link also records the link, which a restore brings back.

use std::{
    ffi::OsString,
    os::unix::ffi::{OsStrExt, OsStringExt},
    time::SystemTime,
};

use larder_core::{
    Attributes, Error, FileStatus, Owners, Ownership, PosixMetadata, Result, link::SymlinkEntry,
};
use larder_ufs::metadata::mtime;
use serde::{Deserialize, Serialize};

/// The name in [`Attributes::passed_on`] whose value is a [`RecordedLink`] as JSON.
const FIELD: &str = "posix-link";

/// The first symbolic link in the path of a file: the file's own name, or one of its parents.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecordedLink {
    /// The link's key in its mount.
    pub key: String,
    /// The target in hexadecimal, because it need not be UTF-8.
    target: String,
    /// The link's own modification time, in the form of an object's metadata.
    attributes: Attributes,
    /// The link's owner, if the store reports one.
    pub uid: Option<u32>,
    /// The link's group, if the store reports one.
    pub gid: Option<u32>,
}

impl RecordedLink {
    /// Describes `link`, whose key in its mount is `key`.
    pub fn new(key: &str, link: &SymlinkEntry) -> Self {
        let reported = link.status.attributes.as_deref();
        let Ownership { uid, gid, .. } =
            reported.map(|it| Ownership::of(it, Owners::All)).unwrap_or_default();
        let mut attributes = Attributes::default();
        PosixMetadata { permissions: None, modified: mtime(&link.status) }
            .apply_to(&mut attributes);
        let target = hex::encode(link.target.as_bytes());
        Self { key: key.to_owned(), target, attributes, uid, gid }
    }

    /// Returns the link that a snapshot has recorded for a file, given its full metadata.
    ///
    /// Fails with `Corrupt` if the record is malformed.
    pub fn of(status: &FileStatus) -> Result<Option<Self>> {
        let text = status.attributes.as_ref().and_then(|it| it.field(FIELD));
        text.map(serde_json::from_str).transpose().map_err(malformed)
    }

    /// Returns the path that the link holds.
    ///
    /// Fails with `Corrupt` if the record is malformed.
    pub fn target(&self) -> Result<OsString> {
        hex::decode(&self.target).map(OsString::from_vec).map_err(malformed)
    }

    /// Returns the link's own modification time.
    pub fn modified(&self) -> Option<SystemTime> {
        PosixMetadata::from_attributes(&self.attributes).modified
    }

    pub(crate) fn apply_to(&self, attributes: &mut Attributes) {
        let text = serde_json::to_string(self).expect("plain values");
        attributes.passed_on.push((FIELD.to_owned(), text));
    }
}

fn malformed(error: impl std::fmt::Display) -> Error {
    Error::corrupt(format!("the snapshot has a malformed record of a symbolic link: {error}"))
}
