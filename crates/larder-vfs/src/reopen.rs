// SPDX-License-Identifier: Apache-2.0
//! Restores open stored files at the version that they had, with their passthrough backing ids and
//! the copies made for their readers.
//!
//! A file whose mount is not known yet, or points to another store, stays *dormant*. Each read
//! tries to reopen it.

use std::{
    collections::HashMap,
    sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError},
};

use larder_core::{Error, Result};
use larder_staging::{
    StagedFile,
    mount_journal::{RecordKind, Records, Slot},
};
use tokio::runtime;

use crate::{
    mount_changes::unmounted,
    open_file::{FileRecord, OpenFile},
    vfs::Vfs,
};

/// The open files that have not been reopened, by handle number.
#[derive(Debug)]
pub(crate) struct DormantFiles {
    runtime: runtime::Handle,
    files: Mutex<HashMap<u64, DormantFile>>,
}

#[derive(Debug)]
struct DormantFile {
    slot: Slot,
    record: FileRecord,
    copy: Option<Arc<StagedFile>>,
}

impl DormantFiles {
    pub(crate) fn new(runtime: runtime::Handle) -> Self {
        Self { runtime, files: Mutex::default() }
    }

    /// Returns whether the file with this handle number is dormant.
    pub(crate) fn contains(&self, number: u64) -> bool {
        self.lock().contains_key(&number)
    }

    /// Removes a dormant file, and returns its inode number.
    pub(crate) fn remove(&self, number: u64) -> Option<u64> {
        self.lock().remove(&number).map(|file| file.record.inode)
    }

    fn lock(&self) -> MutexGuard<'_, HashMap<u64, DormantFile>> {
        self.files.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Vfs {
    pub(crate) fn restore_files(&self, records: &mut Records) -> Result<()> {
        let (mut copies, mut opens) = (HashMap::new(), Vec::new());
        for found in records.take(RecordKind::OpenFile) {
            let record: FileRecord = found.read()?;
            let copy = match record.copy.as_ref().zip(self.drafts.as_ref()) {
                Some((name, _)) if copies.contains_key(name) => copies.get(name).cloned(),
                Some((name, drafts)) => {
                    let length = record.status.length;
                    let copy = drafts.staging.restore_copy(name, &record.path, length)?;
                    copies.insert(name.clone(), Arc::clone(&copy));
                    Some(copy)
                }
                None => None,
            };
            opens.push((record.inode, record.backing));
            self.dormant.lock().insert(found.key, DormantFile { slot: found.slot, record, copy });
            if let Err(error) = self.wake(found.key) {
                tracing::debug!(%error, "cannot reopen a file yet");
            }
        }
        self.io_modes.restore(opens, records.take(RecordKind::Backing));
        Ok(())
    }

    /// Reopens a dormant file.
    pub(crate) fn wake(&self, number: u64) -> Result<Arc<OpenFile>> {
        let mut dormant = self.dormant.lock();
        let Some(DormantFile { record, copy, .. }) = dormant.get(&number) else {
            return self.files.get(number);
        };
        let _entered = self.dormant.runtime.enter();
        let (path, caller) = (&record.path, self.callers.of(record.user));
        let handle = self.namespace.filesystem().reopen(&caller, path, record.status.clone());
        let handle = handle.map_err(|error| {
            Error::unavailable(format!("cannot reopen {path} after a restart")).with_source(error)
        })?;
        // A file with a copy never reads from the store.
        if handle.content_id() != record.content && copy.is_none() {
            return Err(unmounted());
        }
        let permits = self.read_permits.for_mount(&path.mount);
        let DormantFile { slot, record, copy } = dormant.remove(&number).expect("found above");
        let mut file = OpenFile::new(handle, (number, record.inode), record.user, permits);
        (file.copy, file.record) = (copy.map_or_else(OnceLock::new, OnceLock::from), slot.into());
        let file = Arc::new(file);
        self.files.insert(number, Arc::clone(&file));
        Ok(file)
    }
}
