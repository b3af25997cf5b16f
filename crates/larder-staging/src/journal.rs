// SPDX-License-Identifier: Apache-2.0
//! A journal of directory renames, so that a crash never leaves a directory split between two
//! names.
//!
//! An object store can only copy file by file. The old directory is authoritative until all files
//! are copied, and the new one afterwards. Whatever remains of the non-authoritative directory is
//! then removed. After a crash, the next process removes it.
//!
//! A second file holds a line for each copy that was made: its receipt.

use std::{
    collections::HashMap,
    fs,
    io::Write,
    path::PathBuf,
    sync::{Arc, Weak},
    time::{Duration, SystemTime},
};

use larder_atomic_file::{AtomicFile, Durability};
use larder_client::write::Receipt;
use larder_core::{FileStatus, Key, Path, Result, UnixMillis, Validator};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use crate::{
    draft::Draft,
    staging::{Staging, failed, remove},
};

/// The file extension of a journal entry.
const EXTENSION: &str = "rename";
/// The file extension of its receipts.
const RECEIPTS: &str = "receipts";
/// How much earlier than the stored time of a copy the date of its response may be.
const DATE_TOLERANCE: Duration = Duration::from_secs(1);

/// A directory rename in progress.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DirectoryRename {
    /// The old directory. Both keys end with a slash.
    pub from: Path,
    /// The new directory.
    pub to: Path,
    /// Whether all files have been copied to the new directory.
    pub is_copied: bool,
    /// The id of the store location of the mount. Earlier releases did not record one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub location: Option<String>,
}

/// A [`Receipt`] as the journal holds it.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct ReceiptRecord {
    /// The key of the original.
    key: Key,
    pub(crate) source: Validator,
    pub(crate) copy: Validator,
}

/// The journal file of one directory rename.
#[derive(Debug)]
pub struct RenameJournal {
    path: PathBuf,
    /// The drafts that the rename has moved. Until their records have the new paths, recovery takes
    /// those from the journal.
    moved: Mutex<Vec<Weak<Draft>>>,
}

impl Staging {
    /// Journals a rename before it starts.
    ///
    /// Fails if the journal cannot be written to the staging disk.
    pub fn journal_rename(&self, rename: &DirectoryRename) -> Result<RenameJournal> {
        let journal = RenameJournal::at(self.new_path().with_extension(EXTENSION));
        journal.put(rename)?;
        journal.touch(self.now());
        Ok(journal)
    }

    /// Returns the renames that a previous process did not finish.
    pub(crate) fn unfinished_renames(&self) -> Result<Vec<(RenameJournal, DirectoryRename)>> {
        let mut unfinished = Vec::new();
        for path in self.entries()? {
            if path.extension().is_none_or(|extension| extension != EXTENSION) {
                continue;
            }
            match fs::read(&path).ok().and_then(|text| serde_json::from_slice(&text).ok()) {
                // The rename waits until its mount points to the same store again.
                Some(DirectoryRename { location: Some(own), from, .. })
                    if self.location_of(&from).is_some_and(|it| it != own) => {}
                Some(rename) => unfinished.push((RenameJournal::at(path), rename)),
                // The journal was only partly written, so the rename had not started.
                None => RenameJournal::at(path).remove(),
            }
        }
        Ok(unfinished)
    }
}

/// Returns the renames that are in progress or were left unfinished by a previous process.
pub(crate) fn renames_in(staging: &std::path::Path) -> impl Iterator<Item = DirectoryRename> {
    let paths = fs::read_dir(staging).into_iter().flatten().flatten().map(|entry| entry.path());
    let journals = paths.filter(|path| path.extension().is_some_and(|it| it == EXTENSION));
    journals.filter_map(|path| serde_json::from_slice(&fs::read(path).ok()?).ok())
}

impl RenameJournal {
    fn at(path: PathBuf) -> Self {
        Self { path, moved: Mutex::default() }
    }

    /// Atomically records the state of the rename.
    ///
    /// Fails if the journal cannot be written to the staging disk.
    pub fn put(&self, rename: &DirectoryRename) -> Result<()> {
        let text = serde_json::to_vec(rename).map_err(|error| failed(&self.path, error.into()))?;
        let put = AtomicFile::new(&self.path, Durability::Unsynced).write(text);
        put.map_err(|error| failed(&self.path, error))
    }

    /// Appends the receipt for the file `key`. Errors are ignored: without its receipt, a copy is
    /// compared with its original.
    pub(crate) fn add_receipt(&self, key: &Key, receipt: &Receipt, now: SystemTime) {
        let validator = |it: &FileStatus, tolerance| {
            let modified = UnixMillis::from_system_time(it.modified.to_system_time() + tolerance);
            Validator::new(it.version.clone(), Some(modified))
        };
        let record = ReceiptRecord {
            key: key.clone(),
            source: validator(&receipt.source, Duration::ZERO),
            copy: validator(&receipt.copy, DATE_TOLERANCE),
        };
        // The line begins with its break, which ends one that was cut short.
        let line = format!("\n{}", serde_json::to_string(&record).unwrap_or_default());
        let file =
            fs::File::options().append(true).create(true).open(self.path.with_extension(RECEIPTS));
        let _ = file.and_then(|mut file| file.write_all(line.as_bytes()));
        self.touch(now);
    }

    /// Returns the last receipt of each original.
    pub(crate) fn receipts(&self) -> HashMap<Key, ReceiptRecord> {
        let text = fs::read(self.path.with_extension(RECEIPTS)).unwrap_or_default();
        let lines = text.split(|byte| *byte == b'\n');
        let records = lines.filter_map(|line| serde_json::from_slice::<ReceiptRecord>(line).ok());
        records.map(|record| (record.key.clone(), record)).collect()
    }

    /// Updates the journal's modification time to show that the rename is still in progress. Errors
    /// are ignored: at worst, a rollback after a crash leaves some copied files behind.
    pub(crate) fn touch(&self, now: SystemTime) {
        let _ = fs::File::open(&self.path).and_then(|journal| journal.set_modified(now));
    }

    /// Returns when the rename was last known to be in progress.
    pub(crate) fn touched(&self) -> Option<SystemTime> {
        fs::metadata(&self.path).and_then(|journal| journal.modified()).ok()
    }

    /// Notes that the rename has given `draft` a new path.
    pub fn add_moved(&self, draft: &Arc<Draft>) {
        self.moved.lock().push(Arc::downgrade(draft));
    }

    /// Writes the records of the moved drafts, and then removes the journal.
    ///
    /// Fails if the staging disk does. The journal then stays.
    pub(crate) fn complete(&self) -> Result<()> {
        let moved = Vec::from_iter(self.moved.lock().iter().filter_map(Weak::upgrade));
        moved.iter().try_for_each(|draft| draft.record_metadata())?;
        self.remove();
        Ok(())
    }

    /// Ends the rename, so that no later process finishes it or rolls it back.
    pub fn remove(&self) {
        remove(&self.path.with_extension(RECEIPTS));
        remove(&self.path);
    }
}
