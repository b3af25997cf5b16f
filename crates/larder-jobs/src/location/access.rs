// SPDX-License-Identifier: Apache-2.0
//! The mode and the owners that the FUSE mount shows for a directory, however its store records
//! them.

use larder_core::{
    Attributes, ErrorKind, Owners, Ownership, Result, StoreKind, attribute::StoreFamily,
    link::EntryOperation, optional,
};

use crate::location::directory::{Entry, Location};

/// The mode of a directory whose store records none.
pub(crate) const DEFAULT_MODE: u16 = 0o755;
/// The bits with which the group and others list and enter a directory.
const OPEN_TO_ALL: u16 = 0o055;
/// `S_IFDIR`.
const DIRECTORY: u32 = 0o040_000;

/// Who may use a directory. A missing owner or group is that of Larder's process.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct DirectoryAccess {
    pub(crate) mode: u16,
    pub(crate) uid: Option<u32>,
    pub(crate) gid: Option<u32>,
}

impl Default for DirectoryAccess {
    fn default() -> Self {
        Self { mode: DEFAULT_MODE, uid: None, gid: None }
    }
}

impl DirectoryAccess {
    /// Reads a marker or a local directory. Some mount may enforce what other tools have stored, so
    /// that counts too.
    pub(crate) fn of(directory: &Entry) -> Self {
        let Some(attributes) = &directory.status.attributes else { return Self::default() };
        let Ownership { uid, gid, mode, .. } =
            Ownership::of(attributes, Owners::All).or_native(attributes, Owners::All);
        // Some tools give a marker the default mode of a file, which nobody could enter.
        let mode = mode.filter(|it| it & (DIRECTORY | 0o100) != 0);
        Self { mode: mode.map_or(DEFAULT_MODE, |it| (it & 0o7777) as u16), uid, gid }
    }

    /// Returns whether some users may not list or enter the directory.
    pub(crate) fn is_private(self) -> bool {
        self.mode & OPEN_TO_ALL != OPEN_TO_ALL
    }

    /// Returns whether the mode admits users whom that of `other` keeps out.
    pub(crate) fn is_wider_than(self, other: Self) -> bool {
        self.mode & !other.mode & OPEN_TO_ALL != 0
    }

    pub(crate) fn ownership(self) -> Ownership {
        let Self { mode, uid, gid } = self;
        Ownership { uid, gid, mode: Some(DIRECTORY | u32::from(mode)), ..Ownership::default() }
    }

    /// Replaces the mode and the owners in the attributes of a marker.
    pub(crate) fn apply_to(self, marker: &mut Attributes) {
        marker.user.retain(|(name, _)| !matches!(&*name.to_ascii_lowercase(), "uid" | "gid"));
        self.ownership().apply_to(marker);
    }
}

impl Location {
    /// Returns this location without the file that may have the directory's name.
    pub(crate) fn as_directory(&self) -> Self {
        let mut directory = self.clone();
        let (Self::Mount { with_file, .. } | Self::Local { with_file, .. }) = &mut directory;
        *with_file = false;
        directory
    }

    /// Returns whether a directory has a marker only if a listing shows it.
    pub(crate) fn lists_all_markers(&self) -> bool {
        self.kind() == StoreKind::Objects
            && self.store_profile().is_ok_and(|it| it.family != StoreFamily::Azure)
    }

    /// Returns what holds the access of the directory `key`: its marker, or the local directory.
    pub(crate) async fn stat_directory(&self, key: &str) -> Result<Option<Entry>> {
        if self.is_directory() {
            let found = optional(self.by_name(key, EntryOperation::StatDirectory).await)?;
            let status = found.and_then(|mut it| it.pop()).map(|it| it.status);
            return Ok(status.map(|status| Entry { key: key.to_owned(), status }));
        }
        if (key.is_empty() && self.is_mount_root())
            || self.store_profile()?.family == StoreFamily::Plain
        {
            return Ok(None);
        }
        match self.stat(key).await {
            // Without the right to list, the lookup of a missing key is denied. The mount shows no
            // mode for such a directory either.
            Err(error) if matches!(error.kind(), ErrorKind::Invalid | ErrorKind::Denied) => {
                Ok(None)
            }
            found => found,
        }
    }
}
