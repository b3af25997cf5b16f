// SPDX-License-Identifier: Apache-2.0
//! What is known about a file: length, version, times, and what the store tells beside the bytes.

use serde::{Deserialize, Serialize};

use crate::{Posix, UnixMillis, Version};

/// The status of one file as its under storage gave it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Status {
    /// Bytes of content.
    pub length: u64,
    /// What identifies this content.
    pub version: Version,
    /// When it was last written, as the store says. Second precision on S3. Right after a write it
    /// may be the time of the store's answer ([`Untold::All`]).
    pub modified: UnixMillis,
    /// What the store tells beside the bytes. `None` when the status came from a listing, which
    /// does not carry it: a caller who needs it asks for it and costs one request.
    pub attributes: Option<Box<Attributes>>,
    /// Who may run the file as a program: the execute bits of its mode, where the store keeps one.
    #[serde(default)]
    pub execute_bits: u8,
}

/// What a store tells about an object beside its bytes; header values verbatim.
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
    /// `x-amz-storage-class`; none means STANDARD.
    pub storage_class: Option<String>,
    /// `x-amz-version-id`, where the bucket keeps versions.
    pub version_id: Option<String>,
    /// `x-amz-website-redirect-location`.
    pub website_redirect: Option<String>,
    /// `x-amz-meta-*` without the prefix, in the store's order and spelling.
    pub user: Vec<(String, String)>,
    /// Headers that are passed on as they came: how the object is encrypted and locked, how many
    /// tags it has, and checksums of all of it.
    pub passed_on: Vec<(String, String)>,
    /// Which of those are not known.
    pub untold: Untold,
    /// Tags for a file that is written, as `x-amz-tagging` has them. A status has none: they cost a
    /// request of their own.
    #[serde(skip)]
    pub tags: Option<String>,
}

impl Status {
    /// Whether it is known to stand for a symbolic link.
    #[must_use]
    pub fn is_link(&self) -> bool {
        self.attributes.as_deref().is_some_and(Posix::is_link)
    }
}

impl Attributes {
    /// Those that a writer sets and HTTP has a header for, by its name.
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

/// What of the headers that are passed on was not asked for.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Untold {
    /// All that the store tells is known.
    #[default]
    Nothing,
    /// Checksums: a store gives them with whole objects only.
    Checksums,
    /// All of them, and what the store has added to what was written: nobody has asked since.
    All,
}
