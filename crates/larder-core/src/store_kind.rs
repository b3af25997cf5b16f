// SPDX-License-Identifier: Apache-2.0
//! What kind of store a mount has.

use serde::{Deserialize, Serialize};

/// By what it can do with names.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum StoreKind {
    /// A directory of this machine.
    #[default]
    Directory,
    /// Keys with metadata.
    Objects,
    /// Directories elsewhere, without links.
    Hdfs,
    /// A repository of Hugging Face.
    Hub,
    /// A web server.
    Site,
    /// A named version of another mount.
    Snapshot,
}

impl StoreKind {
    /// What it can't do, to follow "the store".
    #[must_use]
    pub fn lacks(self) -> Option<&'static str> {
        match self {
            Self::Directory | Self::Objects => None,
            Self::Hdfs => Some("keeps no metadata and no links, and copies go through Larder"),
            Self::Hub | Self::Snapshot => Some("can only be read"),
            Self::Site => Some("can only be read, and lists only what names_file names"),
        }
    }
}
