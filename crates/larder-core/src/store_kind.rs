// SPDX-License-Identifier: Apache-2.0
//! The kinds of backing store.

use serde::{Deserialize, Serialize};

/// The kind of a mount's store, which determines the namespace operations it supports.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum StoreKind {
    /// A local directory.
    #[default]
    Directory,
    /// An object store: flat keys with metadata.
    Objects,
    /// HDFS: remote directories, without links.
    Hdfs,
    /// A Hugging Face repository.
    Hub,
    /// A web server.
    Site,
    /// A snapshot of another mount.
    Snapshot,
}

impl StoreKind {
    /// Describes the store's limitations, as a phrase that follows "the store".
    pub fn limitations(self) -> Option<&'static str> {
        match self {
            Self::Directory | Self::Objects => None,
            Self::Hdfs => Some("does not support metadata or links, and copies go through Larder"),
            Self::Hub | Self::Snapshot => Some("is read-only"),
            Self::Site => Some("is read-only, and lists only the files in names_file"),
        }
    }
}
