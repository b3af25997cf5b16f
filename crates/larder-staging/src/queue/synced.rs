// SPDX-License-Identifier: Apache-2.0
//! Lets an upload queue survive a reboot.
//!
//! Staged files are not synced, so after a reboot they may be incomplete. But a server that is told
//! to stop syncs its queue, and then writes `queue.synced`: a digest of each queued change, with
//! the length and the holes of its data. If the machine goes down before the uploads are done,
//! the next start resumes the queue.
//!
//! A queued file changes only by appends, so an equal digest means equal data. The queue counts
//! only as a whole, because a removal must not outlive an upload that it has to follow.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs::{self, File},
    io,
    path::{Path as LocalPath, PathBuf},
    sync::Arc,
};

use larder_atomic_file::{AtomicFile, Durability, remove_if_exists};
use larder_core::{Result, unblock};
use serde_json::Value;
use xxhash_rust::xxh3::xxh3_64;

use super::name_record::{NAME_RECORD, files_with_extension};
use crate::{
    backlog::StagingBacklog,
    key_directories::staging_directories,
    sparse::log_of,
    staging::{RECORD, failed, read_boot_id, read_record},
};

/// The file that lists the digests.
const SYNCED: &str = "queue.synced";
/// The field of a record that has the id of the boot in which it was written.
const BOOT_ID_FIELD: &str = "system";

/// The record of a queued change. It stays plain JSON, so that every release finds the same digest.
struct QueuedRecord {
    file: PathBuf,
    /// All fields but the boot id.
    fields: BTreeMap<String, Value>,
    boot_id: String,
    digest: u64,
}

impl StagingBacklog {
    /// Writes the upload queues to the disk, so that a start after a reboot resumes them.
    pub async fn sync_queues(&self) -> Result<()> {
        let guard = Arc::clone(&self.sync_lock).lock_owned().await;
        let staging = self.staging.clone();
        let sync = move || {
            let _guard = guard;
            let directories = staging_directories(&staging);
            directories.iter().try_for_each(|it| sync_queue(it).map_err(|error| failed(it, error)))
        };
        unblock(sync).await?
    }
}

/// Gives the records of a synced queue the current boot id, so that recovery resumes them.
pub(crate) fn adopt_synced_queue(directory: &LocalPath) -> io::Result<()> {
    let Some(synced) = read_synced(directory) else { return Ok(()) };
    let Some(records) = Option::<Vec<_>>::from_iter(queued_records(directory)) else {
        return Ok(());
    };
    if records.is_empty() {
        return remove_if_exists(&directory.join(SYNCED));
    }
    let boot_id = read_boot_id();
    if !records.iter().all(|it| it.is_intact(&boot_id, &synced)) {
        return Ok(());
    }
    for mut record in records.into_iter().filter(|it| it.boot_id != boot_id) {
        record.fields.insert(BOOT_ID_FIELD.to_owned(), boot_id.as_str().into());
        let text = serde_json::to_vec(&record.fields)?;
        AtomicFile::new(&record.file, Durability::Unsynced).write(text)?;
    }
    Ok(())
}

fn sync_queue(directory: &LocalPath) -> io::Result<()> {
    let file = directory.join(SYNCED);
    // Read before the sync, so that a digest never stands for data that was written after it.
    let records = queued_records(directory);
    if records.is_empty() {
        return remove_if_exists(&file);
    }
    // Without a mount, a directory still has the records of an earlier boot.
    let earlier = read_synced(directory).unwrap_or_default();
    let boot_id = read_boot_id();
    let intact = records.iter().flatten().filter(|it| it.is_intact(&boot_id, &earlier));
    let digests = serde_json::to_vec(&Vec::from_iter(intact.map(|it| it.digest)))?;
    rustix::fs::syncfs(File::open(directory)?)?;
    AtomicFile::new(&file, Durability::SyncFileAndDirectory).write(digests)
}

fn read_synced(directory: &LocalPath) -> Option<BTreeSet<u64>> {
    serde_json::from_slice(&fs::read(directory.join(SYNCED)).ok()?).ok()
}

/// Returns the queued changes, and `None` for each unreadable record, which may have been one.
fn queued_records(directory: &LocalPath) -> Vec<Option<QueuedRecord>> {
    let mut records = Vec::new();
    for file in files_with_extension(directory, RECORD) {
        // A record without data belongs to a file that was stored, removed or set aside.
        let Ok(data) = fs::metadata(file.with_extension("")) else { continue };
        if read_record(&file).is_none_or(|it| it.queued.is_some()) {
            records.push(QueuedRecord::read(file, data.len()));
        }
    }
    let names = files_with_extension(directory, NAME_RECORD);
    records.extend(names.map(|file| QueuedRecord::read(file, 0)));
    records
}

impl QueuedRecord {
    /// Reads the record in `file`, whose change has `length` bytes of data.
    fn read(file: PathBuf, length: u64) -> Option<Self> {
        let mut fields: BTreeMap<String, Value> =
            serde_json::from_slice(&fs::read(&file).ok()?).ok()?;
        let boot_id = fields.remove(BOOT_ID_FIELD)?.as_str()?.to_owned();
        let mut text = serde_json::to_vec(&(file.file_name()?.to_str()?, &fields, length)).ok()?;
        text.extend(fs::read(log_of(&file)).unwrap_or_default());
        Some(Self { file, fields, boot_id, digest: xxh3_64(&text) })
    }

    /// Returns whether the machine has stayed up since it was written, or it was `synced`.
    fn is_intact(&self, boot_id: &str, synced: &BTreeSet<u64>) -> bool {
        (!boot_id.is_empty() && self.boot_id == boot_id) || synced.contains(&self.digest)
    }
}
