// SPDX-License-Identifier: Apache-2.0
//! Restores open stored files at the version that they had, with their passthrough backing ids and
//! the copies made for their readers.
//!
//! A file is reopened when it is first read, because its mount may not be known before.

use std::{
    collections::HashMap,
    sync::{Arc, OnceLock},
};

use larder_core::{Error, Result};
use larder_staging::{
    StoredFile,
    mount_journal::{RecordKind, Records},
};

use super::{
    open_file::{FileRecord, OpenFile, OpenVersion},
    open_files::OpenFiles,
};
use crate::refusal::unmounted;

impl OpenFiles {
    pub(crate) fn restore(&self, records: &mut Records) -> Result<()> {
        let (mut copies, mut opens) = (HashMap::new(), Vec::new());
        for found in records.take(RecordKind::OpenFile) {
            let record: FileRecord = found.read()?;
            let copy = match record.copy.as_ref().zip(self.staging.as_ref()) {
                Some((name, _)) if copies.contains_key(name) => copies.get(name).cloned(),
                Some((name, staging)) => {
                    let copy = staging.restore_copy(name, &record.path, record.status.length)?;
                    copies.insert(name.clone(), Arc::clone(&copy));
                    Some(copy)
                }
                None => None,
            };
            opens.push((record.inode, record.backing));
            let (numbers, user) = ((found.key, record.inode), record.user);
            let version = OpenVersion::Restored(Box::new(record), OnceLock::new());
            let mut file = OpenFile::new(version, numbers, user);
            (file.copy, file.slot) =
                (copy.map_or_else(OnceLock::new, OnceLock::from), found.slot.into());
            self.table.insert(found.key, file);
        }
        self.io_modes.restore(opens, records.take(RecordKind::Backing));
        Ok(())
    }

    /// Returns the stored version of `file`, which is opened again if necessary.
    pub(super) fn reopen(&self, file: &OpenFile) -> Result<Arc<StoredFile>> {
        let (record, reopened) = match &file.version {
            OpenVersion::Opened(stored) => return Ok(Arc::clone(stored)),
            OpenVersion::Restored(record, reopened) => (record, reopened),
        };
        if let Some(stored) = reopened.get() {
            return Ok(Arc::clone(stored));
        }
        let _entered = self.runtime.enter();
        let (path, caller) = (&record.path, self.callers.of(record.user));
        let handle =
            self.filesystem().reopen(&caller, path, record.status.clone()).map_err(|error| {
                Error::unavailable(format!("cannot reopen {path} after a restart"))
                    .with_source(error)
            })?;
        if handle.content_id() != record.content {
            return Err(unmounted());
        }
        Ok(Arc::clone(reopened.get_or_init(|| Arc::new(self.stored_file(handle)))))
    }
}
