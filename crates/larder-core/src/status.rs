// SPDX-License-Identifier: Apache-2.0
//! File metadata: length, version, modification time and object attributes.

use serde::{Deserialize, Serialize};

use crate::{PosixMetadata, UnixMillis, Version};

/// A file's metadata as reported by its backing store.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FileStatus {
    /// The size in bytes.
    pub length: u64,
    /// The version of the content.
    pub version: Version,
    /// The modification time reported by the store; S3 has one-second precision. Right after a
    /// write, this may be the time of the store's response instead ([`MissingAttributes::All`]).
    pub modified: UnixMillis,
    /// The object's attributes. `None` if the metadata came from a listing, which omits them;
    /// fetching them costs one request.
    pub attributes: Option<Box<Attributes>>,
    /// The execute bits of the file's mode, if the store has modes.
    #[serde(default)]
    pub execute_bits: u8,
}

/// Everything that a file carries besides its content. Values are verbatim. [`crate::attribute`]
/// groups them, and decides what a copy keeps.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Attributes {
    /// `Content-Type`.
    pub content_type: Option<String>,
    /// `Content-Encoding`.
    pub content_encoding: Option<String>,
    /// `Content-Language`.
    pub content_language: Option<String>,
    /// `Content-Disposition`.
    pub content_disposition: Option<String>,
    /// `Cache-Control`.
    pub cache_control: Option<String>,
    /// `Expires`, as it was set.
    pub expires: Option<String>,
    /// `x-amz-storage-class`; `None` means STANDARD.
    pub storage_class: Option<String>,
    /// `x-amz-version-id`, if the bucket is versioned.
    pub version_id: Option<String>,
    /// `x-amz-website-redirect-location`.
    pub website_redirect: Option<String>,
    /// `x-amz-meta-*` without the prefix, in the store's order and spelling.
    pub user: Vec<(String, String)>,
    /// The attributes that only some stores have, named as in [`crate::attribute::field`]:
    /// encryption, lock, ACL, owner and the like, and full-object checksums. A write applies those
    /// that its store knows.
    pub passed_on: Vec<(String, String)>,
    /// Which of the headers in `passed_on` have not been fetched from the store.
    #[serde(rename = "untold")]
    pub missing: MissingAttributes,
    /// The tags, in `x-amz-tagging` format. Like an ACL or an owner, they are present only after a
    /// separate lookup ([`crate::attribute::Lookups`]), and are not cached.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub tags: Option<String>,
}

impl FileStatus {
    /// Returns the execute bits at their places in a mode.
    pub fn execute_permissions(&self) -> u16 {
        (0..3).map(|who| u16::from(self.execute_bits >> who & 1) << (3 * who)).sum()
    }

    /// Returns whether the attributes are known and mark the file as a symbolic link.
    pub fn is_link(&self) -> bool {
        self.attributes.as_deref().is_some_and(PosixMetadata::is_link)
    }

    /// Returns whether this is the response to a write; see [`MissingAttributes::All`].
    pub fn is_from_write(&self) -> bool {
        self.attributes.as_ref().is_some_and(|it| it.missing == MissingAttributes::All)
    }
}

impl Attributes {
    /// Returns the user metadata `name`, in whichever case the store spells it.
    pub fn user_value(&self, name: &str) -> Option<&str> {
        self.user
            .iter()
            .find(|(key, _)| key.eq_ignore_ascii_case(name))
            .map(|(_, value)| value.trim())
    }

    /// Sets the user metadata `name`.
    pub fn set_user_value(&mut self, name: &str, value: String) {
        self.remove_user_value(name);
        self.user.push((name.to_owned(), value));
    }

    /// Removes the user metadata `name`.
    pub fn remove_user_value(&mut self, name: &str) {
        self.user.retain(|(other, _)| !other.eq_ignore_ascii_case(name));
    }

    /// Returns the standard HTTP headers that a writer can set, with their names.
    pub fn headers_mut(&mut self) -> [(&'static str, &mut Option<String>); 6] {
        [
            ("content-type", &mut self.content_type),
            ("content-encoding", &mut self.content_encoding),
            ("content-language", &mut self.content_language),
            ("content-disposition", &mut self.content_disposition),
            ("cache-control", &mut self.cache_control),
            ("expires", &mut self.expires),
        ]
    }
}

/// Which of an object's forwarded headers have not been fetched from the store.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum MissingAttributes {
    /// All attributes are known.
    #[default]
    Nothing,
    /// The checksums are unknown: stores return them only for entire objects.
    Checksums,
    /// The object has not been queried since it was written. Anything that the store added during
    /// the write is unknown, and so are the forwarded headers of a write that Larder forwarded.
    All,
}
