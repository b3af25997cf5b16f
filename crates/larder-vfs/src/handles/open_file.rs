// SPDX-License-Identifier: Apache-2.0
//! A stored version that is open for reading.

use std::sync::{
    Arc, OnceLock,
    atomic::{AtomicBool, AtomicU64, Ordering},
};

use larder_core::{ContentId, FileStatus, Path};
use larder_staging::{
    StagedFile, StoredFile, journal_field,
    mount_journal::{JournalField, MountJournal, RecordKind, Slot},
};
use parking_lot::Mutex;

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
    /// The thread that opened it, or zero after a restart.
    pub(crate) thread: u32,
    /// The version that is read, or `None` until a file of a previous process is opened again. A
    /// rename or a change of metadata replaces it with another that has the same data.
    stored: Mutex<Option<Arc<StoredFile>>>,
    /// The record of a previous process.
    pub(super) restored: Option<Box<FileRecord>>,
    /// The draft that the inode has become since, which takes the place of the version.
    pub(crate) draft: OnceLock<DraftHold>,
    /// A local copy of the data, made before the version is replaced or removed in the store.
    pub(super) copy: Mutex<Option<Arc<StagedFile>>>,
    pub(super) held: OnceLock<HeldBytes>,
    /// Whether the inode has followed an edit, so that the held bytes are outdated.
    pub(super) is_edited: AtomicBool,
    /// Whether the open expected the kernel to have the pages, and no read has shown otherwise.
    pub(super) relies_on_pages: AtomicBool,
    pub(crate) faults: FaultFilter,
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
    pub(super) fn new(
        stored: Option<Arc<StoredFile>>,
        number: u64,
        inode: u64,
        user: u32,
        thread: u32,
    ) -> Self {
        let (slot, restored, draft, copy, held, is_edited, faults) = Default::default();
        let number = number.into();
        let stored = Mutex::new(stored);
        Self {
            slot,
            number,
            inode,
            user,
            thread,
            stored,
            restored,
            draft,
            copy,
            held,
            is_edited,
            relies_on_pages: AtomicBool::new(false),
            faults,
        }
    }

    pub(super) fn number(&self) -> u64 {
        self.number.load(Ordering::Relaxed)
    }

    pub(super) fn copy(&self) -> Option<Arc<StagedFile>> {
        self.copy.lock().clone()
    }

    pub(super) fn stored(&self) -> Option<Arc<StoredFile>> {
        self.stored.lock().clone()
    }

    pub(super) fn set_stored(&self, stored: &Arc<StoredFile>) {
        *self.stored.lock() = Some(Arc::clone(stored));
    }

    /// Writes the journal record.
    pub(super) fn write(&self, journal: &MountJournal, backing: Option<u32>) -> Slot {
        let stored = self.stored();
        let version = stored
            .as_ref()
            .map(|it| (it.handle.path(), it.handle.status(), it.handle.content_id()));
        let version =
            version.or(self.restored.as_ref().map(|it| (&it.path, &it.status, it.content)));
        let (path, status, content) =
            version.expect("a file was opened by this process or another");
        journal.put(RecordKind::OpenFile, self.number(), 0, |out| {
            // The fields of `FileRecord`, without cloning them for each open.
            (self.inode, self.user).encode(out);
            path.encode(out);
            status.encode(out);
            (content, (backing, self.copy().map(|copy| copy.name()))).encode(out);
        })
    }
}
