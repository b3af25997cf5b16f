// SPDX-License-Identifier: Apache-2.0
//! Opens a file again: after a restart, and after this mount has given its inode another path or
//! version by a rename or a change of metadata.
//!
//! Both happen when the file is read. Right after a restart, its mount may not be known yet.

use std::{collections::HashMap, sync::Arc};

use larder_core::{Error, Result};
use larder_staging::{
    StoredFile,
    mount_journal::{RecordKind, Records},
};

use super::{
    BackingFile,
    open_file::{FileRecord, OpenFile},
    open_files::OpenFiles,
};
use crate::{
    inodes::{Inode, Link},
    refusal::unmounted,
};

impl OpenFiles {
    /// Restores the open files, and returns all backing files.
    pub(crate) fn restore(&self, records: &mut Records) -> Result<Vec<Arc<BackingFile>>> {
        let mut copies = HashMap::new();
        let mut opens = Vec::new();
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
            let user = record.user;
            let mut file = OpenFile::new(None, found.key, record.inode, user, 0);
            file.restored = Some(Box::new(record));
            (file.copy, file.slot) = (copy.into(), found.slot.into());
            self.table.insert(found.key, file);
        }
        Ok(self.io_modes.restore(opens, records.take(RecordKind::Backing)))
    }

    /// Makes `file` read the version that its inode refers to, and returns that.
    pub(crate) fn follow_inode(&self, file: &OpenFile) -> Result<Arc<StoredFile>> {
        let (inode, link) = self.inodes.get_with_link(file.inode).ok_or_else(unmounted)?;
        let (Inode::File(path, status), false) = (&*inode, link == Link::Relocated) else {
            return file.stored().ok_or_else(unmounted);
        };
        let is_same = |it: &Arc<StoredFile>| {
            (it.handle.path(), &it.handle.status().version) == (path, &status.version)
        };
        if let Some(stored) = file.stored().filter(is_same) {
            return Ok(stored);
        }
        let _entered = self.runtime.enter();
        let caller = self.callers.of(file.user);
        let handle = self.filesystem().reopen(&caller, path, status.clone()).map_err(|error| {
            Error::unavailable(format!("cannot open {path} again")).with_source(error)
        })?;
        // A mount that was not known at the restart may point to another store.
        if file.restored.as_ref().is_some_and(|it| {
            (&it.path, &it.status.version) == (path, &status.version)
                && it.content != handle.content_id()
        }) {
            return Err(unmounted());
        }
        let stored = Arc::new(self.stored_file(handle));
        file.set_stored(&stored);
        Ok(stored)
    }
}
