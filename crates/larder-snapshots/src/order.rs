// SPDX-License-Identifier: Apache-2.0
//! What can be asked about snapshots, and what is answered.

use larder_core::{ErrorKind, MountName, UnixMillis};
use serde::{Deserialize, Serialize};

/// A snapshot is named as its mount is: `lake--NAME`.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Order {
    /// Makes one.
    Create {
        /// Its name.
        snapshot: MountName,
        /// Of this directory; empty, or ends with a slash.
        path: String,
        /// The store copies each file.
        keep: bool,
    },
    /// Those of a mount.
    List(MountName),
    /// One of them.
    Show(MountName),
    /// What differs in a second one, or in a mount as it is now.
    Diff(MountName, MountName),
    /// Which of its files the store has no more.
    Verify(MountName),
    /// Removes one, with the copies that no other needs.
    Remove(MountName),
    /// What that would take from the store.
    Removal(MountName),
}

/// A line of the answer.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Told {
    /// It goes on.
    Working,
    /// A snapshot.
    Snapshot(About),
    /// Something about a file.
    Finding(Finding),
    /// What a removal would take.
    Removal(Removal),
    /// The last line: why it failed, if it did.
    End(Option<(ErrorKind, String)>),
}

/// What a snapshot is.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct About {
    /// Without that of the mount.
    pub name: String,
    /// The SHA-256 of its manifest's index, which has that of all else.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub id: String,
    /// The directory that it is of.
    pub path: String,
    /// When it was begun.
    pub created: UnixMillis,
    /// Its files.
    pub files: u64,
    /// Their bytes.
    pub bytes: u64,
    /// Those of which the store keeps neither a version nor a copy.
    pub unprotected_files: u64,
    /// Those that changed while it was made,
    pub changed_files: u64,
    /// and the first of them.
    pub changed: Vec<String>,
    /// Where a snapshot of the store's own has the files; else empty.
    pub own: String,
}

impl About {
    /// Whether it may have files that lie below `path`.
    pub(crate) fn overlaps(&self, path: &str) -> bool {
        self.path.starts_with(path) || path.starts_with(&self.path)
    }

    /// Where its file system shows all snapshots of its own, if that is within its directory.
    #[must_use]
    pub fn place_of_own(&self) -> Option<&str> {
        self.own.split_inclusive('/').next().filter(|_| self.path.is_empty())
    }
}

/// The copies of a snapshot that no other needs.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct Removal {
    /// How many they are.
    pub copies: u64,
    /// Their bytes.
    pub bytes: u64,
    /// Whether a snapshot of the store's own goes too.
    pub with_own: bool,
}

/// Something about a file or a table.
#[derive(Debug, Serialize, Deserialize)]
pub struct Finding {
    /// `came`, `went`, `changed`, `schema`, `lost` or `unreadable`.
    pub what: String,
    /// Its key.
    pub path: String,
    /// More of it.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub why: String,
}

/// Who hears the answer. The work goes on without him.
pub(crate) struct Listener(pub(crate) tokio::sync::mpsc::Sender<Told>);

impl Listener {
    pub(crate) async fn tell(&self, told: Told) {
        let _ = self.0.send(told).await;
    }

    pub(crate) async fn found(&self, what: &str, path: &str, why: String) {
        self.tell(Told::Finding(Finding { what: what.to_owned(), path: path.to_owned(), why }))
            .await;
    }
}
