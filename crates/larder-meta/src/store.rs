// SPDX-License-Identifier: Apache-2.0
//! The public API: file metadata by path, residency records by key, flush and close.
//!
//! A put returns immediately, is visible to all later reads, and reaches the disk within the flush
//! interval. Puts are asynchronous because metadata is inserted on the read path, where no response
//! should wait for the disk. A process or machine crash loses only unflushed changes, never the
//! whole store.
//!
//! Any call may block on a page fault. Apart from that, a call waits for a slow disk only if its
//! documentation says so, and then with a timeout.

use std::{
    ops::{Bound, ControlFlow},
    path::PathBuf,
    sync::Arc,
    thread::JoinHandle,
    time::Duration,
};

use larder_core::{Error, Key, Metrics, MountName, Path, Result};

use crate::{
    MetadataEntry,
    database::{Database, LastRun, OpenError, convert_error},
    directory::MetaDirectory,
    key,
    overlay::{MetaTable, Overlay, PendingChange, ScanMerge},
    record,
    writer::{self, WriterShared},
};

/// Number of residency records read per transaction during a full iteration.
const VISIT_STEP: usize = 4_096;

/// The location and limits of a [`MetaStore`].
#[derive(Debug, Clone)]
pub struct MetaStoreOptions {
    /// A dedicated directory on a local disk.
    pub directory: PathBuf,
    /// Maximum time a change stays in memory before it is written.
    pub flush_interval: Duration,
    /// Number of pending changes that triggers a write.
    pub batch_records: usize,
    /// Memory limit for unwritten changes. At the limit, metadata puts are rejected and residency
    /// updates block.
    pub overlay_bytes_max: usize,
    /// Maximum size of the store. This reserves address space, not disk or memory.
    pub map_bytes: usize,
}

impl MetaStoreOptions {
    /// Returns the defaults: a flush every second or 4,096 changes, a 64 MiB overlay and a 64 GiB
    /// map.
    pub fn new(directory: impl Into<PathBuf>) -> Self {
        Self {
            directory: directory.into(),
            flush_interval: Duration::from_secs(1),
            batch_records: 4_096,
            overlay_bytes_max: 64 << 20,
            map_bytes: 64 << 30,
        }
    }
}

/// The callback that [`MetaStore::for_each_residency`] calls with each key and record.
pub type ResidencyVisitor<'a> = dyn FnMut([u8; 20], &[u8]) -> Result<()> + 'a;

/// The position of an incremental sweep over all metadata entries. The default is the start.
#[derive(Debug, Default)]
pub struct SweepCursor(Option<Vec<u8>>);

impl SweepCursor {
    /// Returns whether the sweep has not started or has just wrapped around.
    pub fn is_at_start(&self) -> bool {
        self.0.is_none()
    }
}

/// The metadata store of one worker.
#[derive(Debug)]
pub struct MetaStore {
    shared: Arc<WriterShared>,
    writer: Option<JoinHandle<()>>,
    last_run: LastRun,
}

impl MetaStore {
    /// Opens or creates the store and starts its writer thread. A corrupt file is moved aside with
    /// a warning, and the store starts empty.
    ///
    /// Fails with `AlreadyExists` if another process has locked the directory, `Unsupported` on a
    /// network file system or for a file from a newer Larder, `Unavailable` on an I/O error.
    pub fn open(options: MetaStoreOptions, metrics: Arc<Metrics>) -> Result<Arc<Self>> {
        let directory = MetaDirectory::lock(&options.directory)?;
        let (database, last_run) = open_database(&directory, options.map_bytes)?;
        let shared = Arc::new(WriterShared::new(database, directory, &options, metrics));
        let writer = Some(writer::spawn(Arc::clone(&shared))?);
        Ok(Arc::new(Self { shared, writer, last_run }))
    }

    /// Returns the cached entry for `path`. An undecodable record counts as a miss.
    pub fn status(&self, path: &Path) -> Result<Option<MetadataEntry>> {
        let key = key::encode_path(path);
        let decode = |bytes: &[u8]| self.decode_or_warn(&key, bytes);
        Ok(self.get(MetaTable::Statuses, &key, decode)?.flatten())
    }

    /// Caches the entry for `path`, without waiting for the disk. If the entry has no attributes,
    /// it inherits those cached for the same file version. Concurrent puts of one path may lose the
    /// attributes, which costs one extra request to the backing store.
    ///
    /// Fails with `Exhausted` if the disk cannot keep up (logged once, not per call), `Unavailable`
    /// if the store is closed. The entry is then not cached.
    pub fn put_status(&self, path: &Path, entry: MetadataEntry) -> Result<()> {
        // Failing to read the previous entry must not prevent caching the new one.
        let before = if entry.is_incomplete() { self.status(path).unwrap_or(None) } else { None };
        self.replace_status(path, before, entry)
    }

    /// Like [`MetaStore::put_status`], for a caller that has read the entry `before`.
    pub fn replace_status(
        &self,
        path: &Path,
        before: Option<MetadataEntry>,
        entry: MetadataEntry,
    ) -> Result<()> {
        let entry = match before.filter(|_| entry.is_incomplete()) {
            Some(before) => entry.merged(before),
            None => entry,
        };
        let key = key::encode_path(path);
        let put = PendingChange::Put(record::encode(&key, &entry, self.shared.database.runs.run));
        self.shared.try_enqueue(MetaTable::Statuses, key, put)
    }

    /// Removes the cached entry for `path`. This never waits for the disk, so bulk removals should
    /// call [`MetaStore::wait_for_capacity`] periodically.
    ///
    /// Fails with `Unavailable` when the store is closed.
    pub fn remove_status(&self, path: &Path) -> Result<()> {
        self.shared.enqueue(MetaTable::Statuses, key::encode_path(path), PendingChange::Remove)
    }

    /// Waits up to ten seconds until the in-memory buffer of unwritten changes has capacity for
    /// more.
    ///
    /// Fails with `Exhausted` if the disk cannot keep up.
    pub fn wait_for_capacity(&self) -> Result<()> {
        self.shared.wait_for_capacity()
    }

    /// Returns up to `limit` entries of `mount` whose keys start with the raw `prefix` and sort
    /// after `after`, in byte order. A shorter result means there are no more.
    pub fn statuses(
        &self,
        mount: &MountName,
        prefix: &str,
        after: Option<&Key>,
        limit: usize,
    ) -> Result<Vec<(Key, MetadataEntry)>> {
        let prefix = key::encode_prefix(mount, prefix);
        let mut last = after.map(|after| key::encode_prefix(mount, after.as_str()));
        let mut found = Vec::new();
        while found.len() < limit {
            let wanted = limit - found.len();
            let records = self.scan(MetaTable::Statuses, &prefix, last.as_deref(), wanted)?;
            let is_end = records.len() < wanted;
            last = records.last().map(|(key, _)| key.clone());
            for (bytes, record) in records {
                let Some(entry) = self.decode_or_warn(&bytes, &record) else { continue };
                let Some(key) = key::raw_key(&bytes) else { continue };
                found.push((key, entry));
            }
            if is_end {
                break;
            }
        }
        Ok(found)
    }

    /// Returns the mounts that have cached entries and whose names begin with `start`.
    pub fn mounts(&self, start: &str) -> Result<Vec<MountName>> {
        let mut names = Vec::new();
        let mut after = None::<Vec<u8>>;
        while let Some((key, _)) =
            self.scan(MetaTable::Statuses, start.as_bytes(), after.as_deref(), 1)?.pop()
        {
            let name = key.split(|byte| *byte == 0).next().unwrap_or_default();
            names.extend(str::from_utf8(name).ok().and_then(|it| MountName::new(it).ok()));
            after = Some([name, &[1]].concat().max(key.clone()));
        }
        Ok(names)
    }

    /// Returns the approximate number of entries. Every unwritten put counts as a new entry.
    pub fn count(&self) -> u64 {
        let balance = self.shared.in_overlay(|overlay| overlay.status_count_delta()).unwrap_or(0);
        let on_disk = self.shared.database.len(MetaTable::Statuses).unwrap_or(0);
        on_disk.saturating_add_signed(balance)
    }

    /// Returns whether the records use more than half of the store's maximum size.
    pub fn is_half_full(&self) -> bool {
        self.shared.database.usage().is_ok_and(|(used, total)| used > total / 2)
    }

    /// Advances the sweep by at most `limit` entries, removing those that `wanted` rejects or that
    /// cannot be decoded. An entry that is written concurrently may be removed too, which costs one
    /// extra request to the backing store.
    ///
    /// Fails on a disk error, or if the disk has not caught up after ten seconds.
    pub fn sweep(
        &self,
        cursor: &mut SweepCursor,
        limit: usize,
        mut wanted: impl FnMut(&Path, &MetadataEntry) -> bool,
    ) -> Result<()> {
        self.shared.wait_for_capacity()?;
        let records = self.scan(MetaTable::Statuses, &[], cursor.0.as_deref(), limit)?;
        cursor.0 = match records.last() {
            Some((last, _)) if records.len() == limit => Some(last.clone()),
            _ => None,
        };
        for (key, record) in records {
            let entry = key::decode_path(&key).zip(self.decode(&key, &record));
            if entry.is_some_and(|(path, entry)| wanted(&path, &entry)) {
                continue;
            }
            let is_pending = |overlay: &Overlay| overlay.get(MetaTable::Statuses, &key).is_some();
            if !self.shared.in_overlay(is_pending).unwrap_or(false) {
                self.shared.enqueue(MetaTable::Statuses, key, PendingChange::Remove)?;
            }
        }
        Ok(())
    }

    /// Returns the residency record under `key`.
    pub fn residency(&self, key: &[u8; 20]) -> Result<Option<Vec<u8>>> {
        self.get(MetaTable::Residency, key, <[u8]>::to_vec)
    }

    /// Stores a residency record. Waits up to ten seconds if the disk cannot keep up.
    ///
    /// Fails with `Exhausted` if the disk has not caught up after ten seconds, `Unavailable` if the
    /// store is closed. The record is then not stored.
    pub fn put_residency(&self, key: [u8; 20], record: Vec<u8>) -> Result<()> {
        self.shared.wait_for_capacity()?;
        self.shared.enqueue(MetaTable::Residency, key.to_vec(), PendingChange::Put(record))
    }

    /// Removes a residency record.
    pub fn remove_residency(&self, key: &[u8; 20]) -> Result<()> {
        self.shared.wait_for_capacity()?;
        self.shared.enqueue(MetaTable::Residency, key.to_vec(), PendingChange::Remove)
    }

    /// Calls `visit` with every residency record, in key order. For a record modified concurrently,
    /// either value may be seen. `visit` may call back into this store.
    ///
    /// Fails on a disk error, or with the error that `visit` returns.
    pub fn for_each_residency(&self, visit: &mut ResidencyVisitor<'_>) -> Result<()> {
        let mut last: Option<Vec<u8>> = None;
        loop {
            let records = self.scan(MetaTable::Residency, &[], last.as_deref(), VISIT_STEP)?;
            let is_end = records.len() < VISIT_STEP;
            for (key, record) in &records {
                match <[u8; 20]>::try_from(key.as_slice()) {
                    Ok(key) => visit(key, record)?,
                    Err(_) => tracing::warn!(
                        bytes = key.len(),
                        "skipping residency record with a malformed key"
                    ),
                }
            }
            if is_end {
                return Ok(());
            }
            last = records.into_iter().next_back().map(|(key, _)| key);
        }
    }

    /// Waits up to ten seconds until all earlier changes are on disk.
    ///
    /// Fails if a change since the last flush could not be written, or on timeout.
    pub fn flush(&self) -> Result<()> {
        self.shared.flush()
    }

    /// Rewrites the file so that no bytes of deleted records remain in the directory. This needs
    /// time and disk space for a copy of all records. Reads and writes continue meanwhile.
    ///
    /// Fails if the disk fails or is full, leaving the file unchanged.
    pub fn rewrite(&self) -> Result<()> {
        self.shared.flush()?;
        self.shared.rewrite()
    }

    /// Stops accepting changes, flushes pending ones, and records a clean shutdown.
    pub fn close(&self) -> Result<()> {
        self.shared.close();
        self.shared.flush()?;
        let marked = self.shared.database.mark_clean();
        marked.map_err(|error| self.shared.handle_error("closing the metadata store", error))
    }

    /// Returns whether the previous run closed the store cleanly, or the store is new.
    pub fn opened_clean(&self) -> bool {
        self.last_run == LastRun::Closed
    }

    /// Returns whether the previous run changed `mount` and did not close the store.
    pub fn was_interrupted(&self, mount: &MountName) -> bool {
        self.shared.database.runs.interrupted.iter().any(|it| it == mount.as_str().as_bytes())
    }

    /// Records that `mount` is modified in this run, so that its entries are revalidated after a
    /// crash. Call this before acknowledging the mount's first change. Blocks on the disk.
    pub fn record_mount_change(&self, mount: &MountName) -> Result<()> {
        let noted = self.shared.database.record_mount_change(mount);
        noted.map_err(|error| self.shared.handle_error("writing metadata", error))
    }

    /// Binds each mount name to a store location. If a name was bound to another location, in this
    /// run or an earlier one, its entries are removed first. Blocks on the disk.
    ///
    /// Fails on a disk error. All entries then need revalidation.
    pub fn bind_locations(&self, mounts: &[(MountName, String)]) -> Result<()> {
        let failed = |error| self.shared.handle_error("recording the store of a mount", error);
        let mut unbound = Vec::new();
        let bound = mounts.iter().try_for_each(|binding @ (mount, location)| {
            let before = self.shared.database.location(mount).map_err(failed)?;
            if before.as_deref() != Some(location.as_bytes()) {
                unbound.push(binding);
                before.map(|_| self.remove_mount(mount)).transpose()?;
            }
            Ok(())
        });
        bound.inspect_err(|_: &Error| self.shared.database.runs.distrust_all())?;
        if unbound.is_empty() {
            return Ok(());
        }
        self.shared.database.record_locations(&unbound).map_err(failed)
    }

    fn remove_mount(&self, mount: &MountName) -> Result<()> {
        let prefix = key::encode_prefix(mount, "");
        let mut last = None::<Vec<u8>>;
        loop {
            self.shared.wait_for_capacity()?;
            let records = self.scan(MetaTable::Statuses, &prefix, last.as_deref(), VISIT_STEP)?;
            let Some((key, _)) = records.last() else { return self.flush() };
            last = Some(key.clone());
            for (key, _) in records {
                self.shared.enqueue(MetaTable::Statuses, key, PendingChange::Remove)?;
            }
        }
    }

    /// Marks the entries that earlier runs cached for `mount` as needing revalidation. Used when
    /// its files may have changed while this node was down.
    pub fn distrust_earlier_runs(&self, mount: &MountName) {
        self.shared.database.runs.distrust_mount(mount);
    }

    fn decode_or_warn(&self, key: &[u8], bytes: &[u8]) -> Option<MetadataEntry> {
        let entry = self.decode(key, bytes);
        if entry.is_none() && record::is_corrupt(bytes) {
            let key = String::from_utf8_lossy(key);
            tracing::warn!(%key, bytes = bytes.len(), "skipping corrupt metadata record");
        }
        entry
    }

    fn decode(&self, key: &[u8], bytes: &[u8]) -> Option<MetadataEntry> {
        record::decode(key, bytes, |run| self.shared.database.runs.needs_revalidation(key, run))
    }

    fn get<R>(&self, table: MetaTable, key: &[u8], read: impl Fn(&[u8]) -> R) -> Result<Option<R>> {
        let pending = self.shared.in_overlay(|overlay| {
            overlay.get(table, key).map(|change| match change {
                PendingChange::Put(record) => Some(read(record)),
                PendingChange::Remove => None,
            })
        });
        if let Some(Some(answer)) = pending {
            return Ok(answer);
        }
        let found = self.shared.database.get(table, key, read);
        found.map_err(|error| self.shared.handle_error("reading metadata", error))
    }

    /// Returns the first `limit` records after `after` whose keys start with `prefix`, merging the
    /// overlay with the database.
    fn scan(
        &self,
        table: MetaTable,
        prefix: &[u8],
        after: Option<&[u8]>,
        limit: usize,
    ) -> Result<Vec<(Vec<u8>, Vec<u8>)>> {
        let start = match after {
            Some(after) if after >= prefix => Bound::Excluded(after),
            // LMDB rejects empty keys, even as the start of a range.
            _ if prefix.is_empty() => Bound::Unbounded,
            _ => Bound::Included(prefix),
        };
        let window = |overlay: &Overlay| overlay.window(table, start, prefix, limit);
        let mut merge = ScanMerge::new(self.shared.in_overlay(window).unwrap_or_default(), limit);
        let scanned = self.shared.database.scan(table, start, |key, record| {
            if key.starts_with(prefix) { merge.push(key, record) } else { ControlFlow::Break(()) }
        });
        scanned.map_err(|error| self.shared.handle_error("reading metadata", error))?;
        Ok(merge.finish())
    }
}

impl Drop for MetaStore {
    fn drop(&mut self) {
        self.shared.stop();
        if self.writer.take().is_some_and(|writer| writer.join().is_err()) {
            tracing::error!("the metadata writer thread panicked");
        }
    }
}

fn open_database(directory: &MetaDirectory, map_bytes: usize) -> Result<(Database, LastRun)> {
    let path = directory.path().display();
    // LMDB needs a multiple of the OS page size, and 64 KiB is one on every platform.
    let map_bytes = map_bytes.next_multiple_of(1 << 16);
    if directory.is_marked_corrupt() {
        tracing::warn!(
            directory = %path,
            "a previous run found the metadata corrupt; starting empty"
        );
        directory.quarantine()?;
    }
    let why = match Database::open(directory, map_bytes) {
        Ok(opened) => return Ok(opened),
        Err(OpenError::Newer(format)) => {
            return Err(Error::unsupported(format!(
                "the metadata in {path} has format {format}, from a newer Larder; upgrade, or \
                 remove the directory (it is only a cache)"
            )));
        }
        Err(OpenError::Failed(error)) => {
            return Err(convert_error(&format!("opening the metadata in {path}"), error));
        }
        Err(OpenError::Damaged(error)) => error.to_string(),
        Err(OpenError::Outdated) => "unsupported old format".to_owned(),
    };
    tracing::warn!(directory = %path, why, "cannot read metadata; starting empty");
    directory.quarantine()?;
    let opened = Database::open(directory, map_bytes);
    opened.map_err(|error| {
        Error::unavailable(format!("failed to create a metadata store in {path}: {error:?}"))
    })
}
