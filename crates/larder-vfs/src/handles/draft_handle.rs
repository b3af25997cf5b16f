// SPDX-License-Identifier: Apache-2.0
//! An open handle to a draft, and the processes that write through it.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use larder_client::Grant;
use larder_staging::{
    Draft, OpenMode, journal_field,
    mount_journal::{JournalField, MountJournal, RecordKind, Slot},
};
use parking_lot::Mutex;

use super::table::HandleSlot;
use crate::{process::ProcessTask, request::Request};

/// The bit that marks the handle of a draft. Request numbers never reach it.
pub(crate) const DRAFT_HANDLE_BASE: u64 = 1 << 62;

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
    /// The backing id, if the kernel reads the staged file directly.
    pub(crate) backing: Option<u32>,
    /// Whether the handle allows a writable mapping of that file.
    pub(crate) may_map_backing: bool,
    /// Whether only such mappings keep it open. That is the counter of its record.
    is_lingering: AtomicBool,
    /// The grant obtained at open. It applies to every user of the descriptor.
    pub(crate) grant: Grant,
    pub(crate) opening_thread: ProcessTask,
    /// The process that `opening_thread` belongs to.
    pub(crate) opener: ProcessTask,
    writer: Mutex<Option<LastWriter>>,
    /// Whether the opener has truncated the file to zero, and not saved it since.
    pub(crate) has_emptied: Mutex<bool>,
    /// Whether a program that is still alive has changed the data through it since the last save.
    pub(crate) is_dirty: Mutex<bool>,
    /// Whether the opener has written through it.
    pub(crate) has_opener_written: Mutex<bool>,
    /// Whether the opener may have closed a descriptor of it while the file was unsaved.
    pub(crate) has_opener_closed: Mutex<bool>,
    pub(crate) deferred_close: Mutex<Option<DeferredClose>>,
    has_writeback: AtomicBool,
    /// Whether the kernel wrote back mapped pages because the opener was killed.
    is_opener_killed: AtomicBool,
}

/// Who made the last write through a handle.
#[derive(Debug, Clone, Copy)]
struct LastWriter {
    thread: ProcessTask,
    /// The process that `thread` belongs to.
    process: ProcessTask,
}

/// A close under a lock that may have been the last one, and has left the upload to the release.
#[derive(Debug, Clone, Copy)]
pub(crate) enum DeferredClose {
    /// The close came at the time `at`, under a lock of the process `holder`.
    AwaitingRelease { at: Duration, holder: ProcessTask },
    /// The release has come, and is uploading the file.
    Saving,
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
        draft: Arc<Draft>,
        access: OpenMode,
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
        let mut handle = Self::from_record(number, draft, &record, grant);
        handle.has_opener_closed = false.into();
        handle.record.create(|| handle.write(journal));
        handle
    }

    pub(crate) fn from_record(
        number: u64,
        draft: Arc<Draft>,
        record: &DraftHandleRecord,
        grant: Grant,
    ) -> Self {
        let writer = record.writer.map(|(thread, process)| LastWriter {
            thread: ProcessTask(thread),
            process: ProcessTask(process),
        });
        Self {
            record: HandleSlot::default(),
            number,
            user: record.user,
            draft,
            access: record.access,
            backing: None,
            may_map_backing: false,
            is_lingering: false.into(),
            has_emptied: false.into(),
            has_opener_written: writer
                .is_some_and(|last| last.process == ProcessTask(record.opener))
                .into(),
            // The journal does not tell.
            has_opener_closed: true.into(),
            deferred_close: Mutex::default(),
            is_dirty: writer.is_some().into(),
            grant,
            opening_thread: ProcessTask(record.opening_thread),
            opener: ProcessTask(record.opener),
            writer: Mutex::new(writer),
            has_writeback: record.has_writeback.into(),
            is_opener_killed: record.is_opener_killed.into(),
        }
    }

    fn write(&self, journal: &MountJournal) -> Slot {
        let writer = *self.writer.lock();
        let record = DraftHandleRecord {
            draft: self.draft.id,
            access: self.access,
            user: self.user,
            opening_thread: self.opening_thread.0,
            opener: self.opener.0,
            writer: writer.map(|last| (last.thread.0, last.process.0)),
            has_writeback: self.has_writeback(),
            is_opener_killed: self.is_opener_killed.load(Ordering::Relaxed),
        };
        journal.put(RecordKind::DraftHandle, self.number, self.is_lingering().into(), |out| {
            record.encode(out)
        })
    }

    /// Records a write(2) by `request`. The process is looked up only when the writing thread
    /// changes.
    pub(crate) fn record_write(&self, journal: &MountJournal, request: Request) {
        let thread = request.task();
        let mut writer = self.writer.lock();
        if writer.is_none_or(|last| last.thread != thread) {
            let process =
                if thread == self.opening_thread { self.opener } else { thread.process() };
            *writer = Some(LastWriter { thread, process });
            *self.has_opener_written.lock() |= process == self.opener;
            drop(writer);
            self.record.update(|| self.write(journal));
        }
    }

    /// Records that the kernel wrote back memory-mapped pages, and checks whether the opener was
    /// killed. If the descriptor was closed before the file was unmapped, no flush follows, so this
    /// is the last chance to detect the kill.
    pub(crate) fn record_writeback(&self, journal: &MountJournal) {
        let mut is_changed = !self.has_writeback.swap(true, Ordering::Relaxed);
        if self.draft.is_rewrite() && self.opener.is_killed().unwrap_or(true) {
            is_changed |= !self.is_opener_killed.swap(true, Ordering::Relaxed);
        }
        if is_changed {
            self.record.update(|| self.write(journal));
        }
    }

    /// Records that the kernel has released the handle, although its file may still be mapped.
    pub(crate) fn linger(&self, journal: &MountJournal) {
        self.is_lingering.store(true, Ordering::Relaxed);
        self.record.update(|| self.write(journal));
    }

    pub(crate) fn is_lingering(&self) -> bool {
        self.is_lingering.load(Ordering::Relaxed)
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
            && (self.is_opener_killed.load(Ordering::Relaxed)
                || self.opener.is_killed().unwrap_or(true))
    }

    /// Returns the process that last called write(2).
    pub(crate) fn last_writer(&self) -> Option<ProcessTask> {
        self.writer.lock().map(|last| last.process)
    }
}
