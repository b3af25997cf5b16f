// SPDX-License-Identifier: Apache-2.0
//! State of open files, stored versions and drafts, and their records in the mount journal.

use std::sync::{
    Arc, Mutex, MutexGuard, OnceLock, PoisonError,
    atomic::{AtomicBool, Ordering},
};

use larder_client::{FileHandle, Grant};
use larder_core::{ContentId, FileStatus, Path};
use larder_staging::{
    Draft, OpenMode, StagedFile, StoredFile, journal_field,
    mount_journal::{JournalField, MountJournal, RecordKind, Slot},
};
use tokio::{runtime, sync::Semaphore};

use crate::{
    faults::FaultFilter,
    io_modes::IoMode,
    process::ProcessTask,
    request::Request,
    small_files::HeldBytes,
    vfs::{DRAFT_HANDLE_BASE, Vfs},
};

/// The journal record of a handle. It exists from just before the open is answered until the
/// release, although tasks may refer to the handle for longer.
#[derive(Debug, Default)]
pub(crate) struct HandleSlot(Mutex<Option<Slot>>);

impl HandleSlot {
    fn create(&self, write: impl FnOnce() -> Slot) {
        let mut slot = self.lock();
        *slot = Some(write());
    }

    /// Replaces the record, if there is one.
    fn update(&self, write: impl FnOnce() -> Slot) {
        if let Some(slot) = &mut *self.lock() {
            *slot = write();
        }
    }

    pub(crate) fn remove(&self) {
        *self.lock() = None;
    }

    fn lock(&self) -> MutexGuard<'_, Option<Slot>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl From<Slot> for HandleSlot {
    fn from(slot: Slot) -> Self {
        Self(Mutex::new(Some(slot)))
    }
}

/// An open version of a stored file.
#[derive(Debug)]
pub(crate) struct OpenFile {
    pub(crate) record: HandleSlot,
    pub(crate) stored: Arc<StoredFile>,
    /// The handle number.
    pub(crate) number: u64,
    /// The inode number.
    pub(crate) inode: u64,
    /// The user who opened the file.
    user: u32,
    /// A local copy of the data, made before the version is replaced or removed in the store.
    pub(crate) copy: OnceLock<Arc<StagedFile>>,
    pub(crate) held: OnceLock<HeldBytes>,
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
    pub(crate) fn new(
        handle: FileHandle,
        (number, inode): (u64, u64),
        user: u32,
        permits: Arc<Semaphore>,
    ) -> Self {
        let stored = Arc::new(StoredFile { handle, read_permits: permits });
        let (record, copy, held, faults) = Default::default();
        Self { record, stored, number, inode, user, copy, held, faults }
    }

    /// Journals the file. Call this before the open is answered.
    pub(crate) fn confirm(&self, journal: &MountJournal, backing: Option<u32>) {
        self.record.create(|| self.write(journal, backing));
    }

    /// Makes all further reads use `copy`, unless there is a copy already. Both have the same data.
    pub(crate) fn set_copy(&self, vfs: &Vfs, copy: Arc<StagedFile>) {
        if self.copy.set(copy).is_ok() {
            let backing = || vfs.io_modes.backing(self.inode).map(|backing| backing.id);
            self.record.update(|| self.write(&vfs.journal, backing()));
        }
    }

    fn write(&self, journal: &MountJournal, backing: Option<u32>) -> Slot {
        journal.put((RecordKind::OpenFile, self.number), 0, |out| {
            // The fields of `FileRecord`, without cloning them for each open.
            (self.inode, self.user).encode(out);
            self.handle().path().encode(out);
            self.handle().status().encode(out);
            self.handle().content_id().encode(out);
            (backing, self.copy.get().map(|copy| copy.name())).encode(out);
        })
    }

    pub(crate) fn handle(&self) -> &FileHandle {
        &self.stored.handle
    }
}

/// An open that has not been confirmed to the kernel yet. Dropping it rolls the open back.
#[derive(Debug)]
pub(crate) struct PendingOpen {
    pub(crate) vfs: Arc<Vfs>,
    pub(crate) file: Arc<OpenFile>,
    pub(crate) is_confirmed: bool,
    /// Set once the open has joined the I/O mode of its inode; holds the backing file, if any.
    pub(crate) mode: Option<IoMode>,
}

impl Drop for PendingOpen {
    fn drop(&mut self) {
        if !self.is_confirmed {
            self.vfs.files.remove(self.file.number);
            if self.mode.is_some() {
                self.vfs.io_modes.release(self.file.inode);
            }
        }
    }
}

/// An open handle to a draft.
#[derive(Debug)]
pub(crate) struct DraftHandle {
    pub(crate) record: HandleSlot,
    /// The handle number.
    pub(crate) number: u64,
    /// The user who opened the draft.
    user: u32,
    pub(crate) draft: Arc<Draft>,
    pub(crate) access: OpenMode,
    /// The grant obtained at open. It applies to every user of the descriptor.
    pub(crate) grant: Grant,
    pub(crate) opening_thread: ProcessTask,
    /// The process that `opening_thread` belongs to.
    pub(crate) opener: ProcessTask,
    /// The thread and process of the last write.
    writer: Mutex<Option<(ProcessTask, ProcessTask)>>,
    has_writeback: AtomicBool,
    /// Whether the kernel wrote back mapped pages because the opener was killed.
    is_opener_killed: AtomicBool,
}

/// A [`DraftHandle`] as the journal holds it.
#[derive(Debug)]
pub(crate) struct DraftHandleRecord {
    /// The draft's id.
    pub(crate) draft: u64,
    pub(crate) access: OpenMode,
    pub(crate) user: u32,
    opening_thread: u32,
    opener: u32,
    writer: Option<(u32, u32)>,
    has_writeback: bool,
    is_opener_killed: bool,
}

journal_field!(struct DraftHandleRecord {
    draft, access, user, opening_thread, opener, writer, has_writeback, is_opener_killed,
});

impl DraftHandle {
    /// Creates and journals the handle for the request of `request`.
    pub(crate) fn new(
        journal: &MountJournal,
        (draft, access): (Arc<Draft>, OpenMode),
        request: Request,
        grant: Grant,
    ) -> Self {
        let opener = match access {
            OpenMode::Write => request.task().process(),
            OpenMode::Read => request.task(),
        };
        let record = DraftHandleRecord {
            draft: draft.id,
            access,
            user: request.user,
            opening_thread: request.thread,
            opener: opener.0,
            writer: None,
            has_writeback: false,
            is_opener_killed: false,
        };
        let number = DRAFT_HANDLE_BASE | request.id.number();
        let handle = Self::from_record(number, draft, &record, grant);
        handle.record.create(|| handle.write(journal));
        handle
    }

    pub(crate) fn from_record(
        number: u64,
        draft: Arc<Draft>,
        record: &DraftHandleRecord,
        grant: Grant,
    ) -> Self {
        let writer = record.writer.map(|(thread, of)| (ProcessTask(thread), ProcessTask(of)));
        Self {
            record: HandleSlot::default(),
            number,
            user: record.user,
            draft,
            access: record.access,
            grant,
            opening_thread: ProcessTask(record.opening_thread),
            opener: ProcessTask(record.opener),
            writer: Mutex::new(writer),
            has_writeback: record.has_writeback.into(),
            is_opener_killed: record.is_opener_killed.into(),
        }
    }

    fn write(&self, journal: &MountJournal) -> Slot {
        let writer = *self.writer.lock().unwrap_or_else(PoisonError::into_inner);
        let record = DraftHandleRecord {
            draft: self.draft.id,
            access: self.access,
            user: self.user,
            opening_thread: self.opening_thread.0,
            opener: self.opener.0,
            writer: writer.map(|(thread, process)| (thread.0, process.0)),
            has_writeback: self.has_writeback(),
            is_opener_killed: self.is_opener_killed.load(Ordering::Relaxed),
        };
        journal.put((RecordKind::DraftHandle, self.number), 0, |out| record.encode(out))
    }

    /// Records a write(2) by `request`. The process is looked up only when the writing thread
    /// changes.
    pub(crate) fn record_write(&self, journal: &MountJournal, request: Request) {
        let thread = request.task();
        let mut writer = self.writer.lock().unwrap_or_else(PoisonError::into_inner);
        if writer.is_none_or(|(last, _)| last != thread) {
            let process =
                if thread == self.opening_thread { self.opener } else { thread.process() };
            *writer = Some((thread, process));
            drop(writer);
            self.record.update(|| self.write(journal));
        }
    }

    /// Records that the kernel wrote back memory-mapped pages, and checks whether the opener was
    /// killed. If the descriptor was closed before the file was unmapped, no flush follows, so this
    /// is the last chance to detect the kill.
    pub(crate) fn record_writeback(&self, journal: &MountJournal) {
        let mut is_changed = !self.has_writeback.swap(true, Ordering::Relaxed);
        if self.draft.is_rewrite() && self.opener.is_killed() {
            is_changed |= !self.is_opener_killed.swap(true, Ordering::Relaxed);
        }
        if is_changed {
            self.record.update(|| self.write(journal));
        }
    }

    /// Returns whether the file has been written through a mapping.
    pub(crate) fn has_writeback(&self) -> bool {
        self.has_writeback.load(Ordering::Relaxed)
    }

    /// Returns whether the process that opened this file to rewrite it was killed while only a
    /// memory mapping kept the file open.
    pub(crate) fn was_killed_while_mapped(&self) -> bool {
        self.access == OpenMode::Write
            && self.draft.is_rewrite()
            && (self.is_opener_killed.load(Ordering::Relaxed) || self.opener.is_killed())
    }

    /// Returns the process that last called write(2).
    pub(crate) fn last_writer(&self) -> Option<ProcessTask> {
        self.writer.lock().unwrap_or_else(PoisonError::into_inner).map(|(_, process)| process)
    }
}

/// Keeps a draft from ending, as a program does that has it open for reading.
#[derive(Debug)]
pub(crate) struct DraftHold {
    vfs: Arc<Vfs>,
    pub(crate) draft: Arc<Draft>,
    runtime: runtime::Handle,
}

impl DraftHold {
    /// Returns `None` if the draft has ended.
    pub(crate) fn new(vfs: &Arc<Vfs>, draft: &Arc<Draft>) -> Option<Self> {
        let (vfs, runtime) = (Arc::clone(vfs), runtime::Handle::current());
        draft.hold().then(|| Self { vfs, draft: Arc::clone(draft), runtime })
    }
}

impl Drop for DraftHold {
    fn drop(&mut self) {
        if self.draft.close(OpenMode::Read) {
            self.runtime.spawn(Arc::clone(&self.vfs).finalize(Arc::clone(&self.draft)));
        }
    }
}
