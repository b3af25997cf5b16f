// SPDX-License-Identifier: Apache-2.0
//! A stored version that is open for reading.

use std::sync::{
    Arc, OnceLock,
    atomic::{AtomicU64, Ordering},
};

use larder_core::{ContentId, FileStatus, Path};
use larder_staging::{
    StagedFile, StoredFile, journal_field,
    mount_journal::{JournalField, MountJournal, RecordKind, Slot},
};

use super::{
    draft_hold::DraftHold, faults::FaultFilter, small_files::HeldBytes, table::HandleSlot,
};

/// An open version of a stored file.
#[derive(Debug)]
pub(crate) struct OpenFile {
    pub(super) slot: HandleSlot,
    /// The handle number.
    pub(super) number: AtomicU64,
    /// The inode number.
    pub(crate) inode: u64,
    /// The user who opened the file.
    pub(super) user: u32,
    pub(super) version: OpenVersion,
    /// The draft that the inode has become since, which takes the place of the version.
    pub(crate) draft: OnceLock<DraftHold>,
    /// A local copy of the data, made before the version is replaced or removed in the store.
    pub(super) copy: OnceLock<Arc<StagedFile>>,
    pub(super) held: OnceLock<HeldBytes>,
    pub(crate) faults: FaultFilter,
}

/// The version that a file was opened at.
#[derive(Debug)]
pub(super) enum OpenVersion {
    Opened(Arc<StoredFile>),
    /// A previous process opened it, and this one does so at the first read.
    Restored(Box<FileRecord>, OnceLock<Arc<StoredFile>>),
}

/// An [`OpenFile`] as the journal holds it.
#[derive(Debug)]
pub(crate) struct FileRecord {
    pub(crate) inode: u64,
    pub(crate) user: u32,
    pub(crate) path: Path,
    pub(crate) status: FileStatus,
    /// Ties the file to the store location that its mount had.
    pub(crate) content: ContentId,
    /// The backing id, if the kernel reads the file directly.
    pub(crate) backing: Option<u32>,
    /// The name of the local copy in the staging directory.
    pub(crate) copy: Option<String>,
}

journal_field!(struct FileRecord { inode, user, path, status, content, backing, copy });

impl OpenFile {
    pub(super) fn new(version: OpenVersion, (number, inode): (u64, u64), user: u32) -> Self {
        let (slot, draft, copy, held, faults) = Default::default();
        Self { slot, number: number.into(), inode, user, version, draft, copy, held, faults }
    }

    pub(super) fn number(&self) -> u64 {
        self.number.load(Ordering::Relaxed)
    }

    /// Returns the path and metadata of the version.
    pub(super) fn version(&self) -> (&Path, &FileStatus) {
        match &self.version {
            OpenVersion::Opened(file) => (file.handle.path(), file.handle.status()),
            OpenVersion::Restored(record, _) => (&record.path, &record.status),
        }
    }

    /// Writes the journal record.
    pub(super) fn write(&self, journal: &MountJournal, backing: Option<u32>) -> Slot {
        journal.put((RecordKind::OpenFile, self.number()), 0, |out| {
            // The fields of `FileRecord`, without cloning them for each open.
            (self.inode, self.user).encode(out);
            self.version().0.encode(out);
            self.version().1.encode(out);
            match &self.version {
                OpenVersion::Opened(file) => file.handle.content_id().encode(out),
                OpenVersion::Restored(record, _) => record.content.encode(out),
            }
            (backing, self.copy.get().map(|copy| copy.name())).encode(out);
        })
    }
}
