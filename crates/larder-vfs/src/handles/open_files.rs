// SPDX-License-Identifier: Apache-2.0
//! The table of the stored versions that are open for reading.

use std::{
    fmt::Debug,
    fs::File,
    sync::{Arc, atomic::Ordering},
};

use larder_client::{FileHandle, Filesystem, ReadMedium};
use larder_core::Result;
use larder_staging::{DataSource, Staging, StoredFile, mount_journal::MountJournal};
use tokio::runtime;

use super::{
    draft_hold::DraftHold,
    faults::DeclinedInodes,
    io_modes::{self, IoMode, IoModes},
    open_file::OpenFile,
    pending_changes::PendingChanges,
    pushes::DropDetector,
    read_permits::ReadPermits,
    small_files::SmallFileMemory,
    table::OpenTable,
};
use crate::{
    context::MountContext,
    inodes::InodeTable,
    kernel::Kernel,
    request::{Callers, Request},
};

/// All stored versions that are open for reading.
#[derive(Debug)]
pub(crate) struct OpenFiles {
    pub(super) table: OpenTable<OpenFile>,
    pub(super) inodes: Arc<InodeTable>,
    pub(crate) io_modes: IoModes,
    pub(crate) permits: ReadPermits,
    pub(crate) declined: DeclinedInodes,
    pub(crate) changes: PendingChanges,
    pub(super) memory: SmallFileMemory,
    pub(super) drops: DropDetector,
    pub(super) callers: Callers,
    pub(super) journal: MountJournal,
    pub(super) runtime: runtime::Handle,
    /// Holds the copies for readers; `None` if no mount is writable.
    pub(super) staging: Option<Arc<Staging>>,
}

/// An open that has not been confirmed to the kernel yet. Dropping it rolls the open back.
#[derive(Debug)]
pub(crate) struct PendingOpen {
    files: Arc<OpenFiles>,
    pub(crate) file: Arc<OpenFile>,
    pub(crate) stored: Arc<StoredFile>,
    is_confirmed: bool,
    /// Set once the open has joined the I/O mode of its inode; holds the backing file, if any.
    mode: Option<IoMode>,
}

impl OpenFiles {
    pub(crate) fn new(
        context: &MountContext,
        kernel: Arc<dyn Kernel>,
        inodes: Arc<InodeTable>,
        staging: Option<Arc<Staging>>,
    ) -> Self {
        Self {
            table: OpenTable::default(),
            inodes,
            io_modes: IoModes::new(kernel, context.journal.clone()),
            permits: ReadPermits::default(),
            declined: DeclinedInodes::default(),
            changes: PendingChanges::default(),
            memory: SmallFileMemory::new(context.callers.filesystem.budget()),
            drops: DropDetector::default(),
            callers: context.callers.clone(),
            journal: context.journal.clone(),
            runtime: context.runtime.clone(),
            staging,
        }
    }

    /// Adds a file to the table, so that a change to its inode or path sees that it is open.
    pub(crate) fn begin_open(
        self: &Arc<Self>,
        request: Request,
        inode: u64,
        handle: FileHandle,
    ) -> PendingOpen {
        let stored = Arc::new(self.stored_file(handle));
        let file = Arc::new(OpenFile::new(
            Some(Arc::clone(&stored)),
            request.id.number(),
            inode,
            request.user,
            request.thread,
        ));
        self.table.insert(file.number(), Arc::clone(&file));
        PendingOpen { files: Arc::clone(self), file, stored, is_confirmed: false, mode: None }
    }

    /// Adds the read permits of its mount to `handle`.
    pub(crate) fn stored_file(&self, handle: FileHandle) -> StoredFile {
        StoredFile { read_permits: self.permits.for_mount(&handle.path().mount), handle }
    }

    pub(crate) fn get(&self, number: u64) -> Result<Arc<OpenFile>> {
        self.table.get(number)
    }

    /// Returns the inodes that are open.
    pub(crate) fn inodes(&self) -> Vec<u64> {
        self.table.find(|_| true).iter().map(|file| file.inode).collect()
    }

    /// Returns where the data of `file` is now.
    pub(crate) fn source(&self, file: &OpenFile) -> Result<DataSource> {
        match (file.draft.get().map(|draft| draft.source()), file.copy()) {
            (Some(staged @ DataSource::Staged(_)), _) => Ok(staged),
            (_, Some(copy)) => Ok(DataSource::Staged(copy)),
            (Some(stored), None) => Ok(stored),
            (None, None) => {
                file.stored().map_or_else(|| self.follow_inode(file), Ok).map(DataSource::Stored)
            }
        }
    }

    /// Makes the files that are open on `inode` read from the draft that `hold` keeps open.
    pub(crate) fn share(&self, inode: u64, hold: impl Fn() -> Option<DraftHold>) {
        for file in self.table.find(|file| file.inode == inode) {
            if let Some(hold) = hold() {
                _ = file.draft.set(hold);
            }
        }
    }

    /// Closes a file, if it is open.
    pub(crate) fn release(&self, number: u64) {
        if let Some(file) = self.table.remove(number) {
            file.slot.remove();
            self.io_modes.release(file.inode);
        }
    }

    pub(super) fn filesystem(&self) -> &Arc<Filesystem> {
        &self.callers.filesystem
    }
}

impl PendingOpen {
    /// Joins the I/O mode of the inode, and returns whether that is passthrough. If this open
    /// decides it, `medium` says where the kernel would read from, or is `None` if it must not.
    pub(crate) async fn choose_mode(
        &mut self,
        medium: Option<ReadMedium>,
        accepts: impl Fn(&File) -> bool,
    ) -> bool {
        let filesystem = self.files.filesystem();
        let modes = &self.files.io_modes;
        let handle = &self.stored.handle;
        let inode = self.file.inode;
        let medium = medium.filter(|it| io_modes::pays_off(handle.status().length, *it));
        let mut local = None;
        let mut is_wanted = medium.is_some();
        if let Some(medium) = medium.filter(|_| modes.is_undecided(inode)) {
            let accepts = |file: &File| {
                is_wanted = accepts(file);
                is_wanted
            };
            local = Box::pin(filesystem.local().local_file(handle, medium, accepts)).await;
            if local.is_some() {
                self.files.inodes.set_exposed(inode, true);
            }
        }
        let is_passthrough = self.mode.insert(modes.acquire(inode, local)).is_some();
        if is_passthrough {
            filesystem.local().count_local(handle).await;
        } else if is_wanted {
            filesystem.local().record_regular_open(handle);
        }
        is_passthrough
    }

    /// Journals the file as the handle `number`, and returns its backing id, if any. Call this just
    /// before the open is answered.
    pub(crate) fn confirm(mut self, number: u64) -> Option<u32> {
        let files = &self.files;
        let file = &self.file;
        // A retried open was begun by its lookup.
        let before = file.number.swap(number, Ordering::Relaxed);
        if before != number {
            files.table.insert(number, Arc::clone(file));
            files.table.remove(before);
        }
        let backing = self.mode.take().flatten().map(|backing| backing.id);
        file.slot.create(|| file.write(&files.journal, backing));
        self.is_confirmed = true;
        backing
    }
}

impl Drop for PendingOpen {
    fn drop(&mut self) {
        if !self.is_confirmed {
            self.files.table.remove(self.file.number());
            if self.mode.is_some() {
                self.files.io_modes.release(self.file.inode);
            }
        }
    }
}
