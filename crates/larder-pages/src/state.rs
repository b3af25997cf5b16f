// SPDX-License-Identifier: Apache-2.0
//! State shared by the public API, the fill threads and recovery: the catalogue, the directories,
//! the index, and the caches of decoded records and open descriptors. Also implements eviction and
//! removal on disk.
//!
//! Locking: the order is [content lock](crate::content_lock), then catalogue, then queue. Changing
//! a content's files or records requires its content lock, so a file is never unlinked while
//! another thread fills it. The catalogue lock is never held across a system call. Readers take no
//! content lock, because everything they read is verified by checksum.

use std::{
    fmt, io,
    path::Path,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use larder_core::{Clock, ContentId, Error, Metrics, OpenFile, Result, TimedGuard, TimedLock};
use parking_lot::{Condvar, Mutex, MutexGuard};
use quick_cache::{Weighter, sync::Cache};
use rustix::io::Errno;

use crate::{
    IndexKey, RecordIndex, ScrubOptions,
    catalogue::{
        Catalogue,
        class::ClassNumber,
        segment::{EvictedSection, EvictionCandidate, PendingDeletion, ResidentContent},
    },
    content::{Incarnation, IncomingData},
    content_lock::ContentLocks,
    disks::{backing, table::DirectoryTable},
    evict::LaneIndex,
    fill::{FillQueue, FillTimes},
    page_set::PageSet,
    record::{SegmentRecord, marker_key},
    unflushed::UnflushedBytes,
};

/// How long `verify` and `remove` wait for the records to load after startup.
const LOAD_WAIT_MAX: Duration = Duration::from_secs(60);
/// Approximate memory size of the decoded record of a full segment.
const RECORD_BYTES: u64 = 2200;

/// Weighs decoded records by the memory they take.
#[derive(Debug, Clone)]
struct RecordWeighter;

impl Weighter<IndexKey, Arc<SegmentRecord>> for RecordWeighter {
    fn weight(&self, _key: &IndexKey, record: &Arc<SegmentRecord>) -> u64 {
        record.weight()
    }
}

/// The components from which the shared state is built.
pub(crate) struct SharedStateParts {
    pub(crate) directories: DirectoryTable,
    pub(crate) index: Arc<dyn RecordIndex>,
    pub(crate) metrics: Arc<Metrics>,
    pub(crate) catalogue: Catalogue,
    pub(crate) queue: FillQueue,
    pub(crate) unflushed: UnflushedBytes,
    pub(crate) descriptors_max: usize,
    pub(crate) record_cache_bytes_max: u64,
    pub(crate) scrub: ScrubOptions,
    pub(crate) clock: Clock,
}

/// The shared state of a page store.
#[derive(Debug)]
pub(crate) struct SharedState {
    pub(crate) directories: DirectoryTable,
    pub(crate) index: Arc<dyn RecordIndex>,
    pub(crate) metrics: Arc<Metrics>,
    /// Shared with extents, which may schedule a slot sweep when dropped.
    pub(crate) queue: Arc<FillQueue>,
    pub(crate) unflushed: UnflushedBytes,
    pub(crate) scrub: Mutex<ScrubOptions>,
    pub(crate) clock: Clock,
    /// In its own `Arc`, so that extents can hold it without keeping the rest of the state alive.
    pub(crate) catalogue: Arc<Mutex<Catalogue>>,
    /// Notified when the slabs have been loaded, and again when all segment records have been
    /// loaded.
    loaded: Condvar,
    closed: AtomicBool,
    records: Cache<IndexKey, Arc<SegmentRecord>, RecordWeighter>,
    pub(crate) descriptors: Cache<Incarnation, Arc<OpenFile>>,
    pub(crate) content_locks: ContentLocks,
    pub(crate) fill_times: FillTimes,
}

impl SharedState {
    pub(crate) fn new(parts: SharedStateParts) -> Self {
        let record_bytes = parts.record_cache_bytes_max;
        let records = usize::try_from(record_bytes / RECORD_BYTES).unwrap_or(usize::MAX);
        Self {
            directories: parts.directories,
            index: parts.index,
            metrics: parts.metrics,
            queue: Arc::new(parts.queue),
            unflushed: parts.unflushed,
            scrub: Mutex::new(parts.scrub),
            clock: parts.clock,
            catalogue: Arc::new(Mutex::new(parts.catalogue)),
            loaded: Condvar::new(),
            closed: AtomicBool::new(false),
            records: Cache::with_weighter(records.max(1), record_bytes, RecordWeighter),
            descriptors: Cache::new(parts.descriptors_max),
            content_locks: ContentLocks::default(),
            fill_times: FillTimes::default(),
        }
    }

    pub(crate) fn catalogue(&self) -> TimedGuard<MutexGuard<'_, Catalogue>> {
        TimedLock::Catalogue.time(self.catalogue.lock())
    }

    pub(crate) fn root(&self, directory: LaneIndex) -> &Path {
        &self.directories[directory.0 as usize].path
    }

    pub(crate) fn directory_indexes(&self) -> impl Iterator<Item = LaneIndex> + use<> {
        (0..self.directories.count()).map(LaneIndex)
    }

    pub(crate) fn is_closed(&self) -> bool {
        self.closed.load(Ordering::Acquire)
    }

    /// Marks the store as closed: no further reads or changes are served.
    pub(crate) fn set_closed(&self) {
        self.closed.store(true, Ordering::Release);
        let mut catalogue = self.catalogue();
        catalogue.closing = true;
        catalogue.generations.invalidate_all();
        drop(catalogue);
        self.loaded.notify_all();
    }

    /// Signals that all small files have been loaded into the catalogue.
    pub(crate) fn set_slabs_loaded(&self) {
        self.catalogue().loading_slabs = false;
        self.loaded.notify_all();
    }

    /// Waits up to `wait_max` for the slabs to load.
    pub(crate) fn wait_for_slabs(&self, wait_max: Duration) {
        self.loaded.wait_while_for(
            &mut self.catalogue.lock(),
            |found| found.loading_slabs,
            wait_max,
        );
    }

    /// Signals that all records have been loaded into the catalogue.
    pub(crate) fn set_loaded(&self) {
        self.catalogue().loading = false;
        self.loaded.notify_all();
    }

    /// Waits until the records are loaded, after which the store may be modified.
    pub(crate) fn wait_until_loaded(&self) -> Result<()> {
        let is_loading = |catalogue: &mut Catalogue| catalogue.loading && !self.is_closed();
        let timeout =
            self.loaded.wait_while_for(&mut self.catalogue.lock(), is_loading, LOAD_WAIT_MAX);
        if self.is_closed() {
            return Err(Error::unavailable("the page store is closed"));
        }
        if timeout.timed_out() {
            return Err(Error::unavailable("the page store is still loading its records"));
        }
        Ok(())
    }

    /// Returns the record for `key`: the cached copy if it covers all of `pages`, otherwise the one
    /// in the index.
    pub(crate) fn record(
        &self,
        key: IndexKey,
        pages: &PageSet,
    ) -> Result<Option<Arc<SegmentRecord>>> {
        if let Some(record) = self.records.get(&key)
            && pages.minus(&record.pages()).is_empty()
        {
            return Ok(Some(record));
        }
        let bytes = self.index.get(&key)?;
        let record = bytes.and_then(|bytes| SegmentRecord::parse(&key, &bytes)).map(Arc::new);
        match &record {
            Some(record) => self.records.insert(key, Arc::clone(record)),
            None => drop(self.records.remove(&key)),
        }
        Ok(record)
    }

    /// Writes a record. The caller must hold the content lock.
    pub(crate) fn put_record(&self, key: IndexKey, record: SegmentRecord) -> Result<()> {
        fail::fail_point!("pages::record", |_| Err(Error::unavailable("fail point")));
        if record.pages().is_empty() {
            return self.remove_record(key);
        }
        self.index.put(key, record.encode(&key))?;
        self.records.insert(key, Arc::new(record));
        Ok(())
    }

    /// Restricts the record for `key` to the pages in `kept`. The caller must hold the content
    /// lock.
    fn trim_record(&self, key: IndexKey, kept: &PageSet) -> Result<()> {
        if kept.is_empty() {
            return self.remove_record(key);
        }
        let Some(record) = self.record(key, kept)? else { return Ok(()) };
        self.put_record(key, record.retain(kept))
    }

    fn remove_record(&self, key: IndexKey) -> Result<()> {
        self.records.remove(&key);
        self.index.remove(&key)
    }

    /// Returns a cached or newly opened descriptor for a content's backing file.
    pub(crate) fn descriptor(
        &self,
        content: ContentId,
        found: ResidentContent,
    ) -> io::Result<Arc<OpenFile>> {
        if let Some(file) = self.descriptors.get(&found.incarnation) {
            return Ok(file);
        }
        let file = backing::open_for_reading(self.root(found.directory), content)?;
        let file = Arc::new(OpenFile::new(file));
        self.descriptors.insert(found.incarnation, Arc::clone(&file));
        // A removal updates the catalogue and then drops the cached descriptor. If a removal ran
        // between the lookup and the insert above, the new descriptor must be dropped here or it
        // would leak.
        if !self.catalogue().is_current(content, found.incarnation) {
            self.descriptors.remove(&found.incarnation);
        }
        Ok(file)
    }

    /// Evicts one section or small file from `directory`; the segment being filled is chosen last.
    /// Returns `false` if nothing can be evicted.
    pub(crate) fn evict_one(&self, directory: LaneIndex, incoming: IncomingData) -> bool {
        let candidate = self.catalogue().candidate(directory, incoming);
        let Some(candidate) = candidate else { return false };
        self.evict(candidate, Some(directory));
        true
    }

    /// Evicts exactly one section or small file of `class`, from any directory; the segment
    /// `growing` is chosen last. Returns `false` if nothing can be evicted.
    pub(crate) fn evict_from_class(&self, class: ClassNumber, growing: Option<IndexKey>) -> bool {
        let mut catalogue = self.catalogue();
        let Some(candidate) = catalogue.class_candidate(class, growing) else { return false };
        let EvictionCandidate::Small(number) = candidate else {
            drop(catalogue);
            self.evict(candidate, None);
            return true;
        };
        // Evict only this file: others that share its block may belong to another class.
        let freeing = catalogue.evict_single_slot(number);
        drop(catalogue);
        freeing.into_iter().for_each(|freeing| self.free_evicted_slot(freeing));
        true
    }

    /// Evicts `candidate`. Does nothing if another thread has evicted or pinned it in the meantime,
    /// or has cached its content outside the directory `within`; the caller then retries.
    pub(crate) fn evict(&self, candidate: EvictionCandidate, within: Option<LaneIndex>) {
        let (key, section) = match candidate {
            EvictionCandidate::Section(key, section) => (key, section),
            EvictionCandidate::Small(number) => return self.evict_small(number),
        };
        let _guard = self.content_locks.acquire(key.content);
        let mut catalogue = self.catalogue();
        if within.is_some() && catalogue.find(key.content).map(|it| it.directory) != within {
            return;
        }
        let evicted = catalogue.evict(key, section);
        drop(catalogue);
        if let Some(evicted) = evicted {
            self.metrics.pages_evicted.inc_by(u64::from(evicted.pages.count()));
            fail::fail_point!("pages::evict");
            self.free(&evicted);
        }
    }

    /// Frees the disk space of an evicted section. The caller must hold the content lock.
    fn free(&self, evicted: &EvictedSection) {
        let EvictedSection { key, directory, incarnation, pages, rest, .. } = *evicted;
        // A failure here is only logged: the stale record then lists pages that read as zeros, fail
        // their checksum and count as misses.
        if let Err(error) = self.trim_record(key, &rest) {
            tracing::warn!(%error, "failed to update the record of an evicted segment");
        }
        let root = self.root(directory);
        let freed = if evicted.last {
            self.descriptors.remove(&incarnation);
            backing::unlink(root, key.content)
        } else if self.is_exposed(directory, key.content) {
            // Punching a hole is unsafe in a file that may be memory-mapped, so remove the entire
            // content instead.
            if let Err(error) = self.remove_content(key.content) {
                tracing::warn!(%error, "failed to remove content after evicting part of it");
            }
            Ok(())
        } else if rest.is_empty() {
            punch(root, key, &PageSet::all())
        } else {
            punch(root, key, &pages)
        };
        // If the space cannot be freed, take the directory out of service. Its space accounting is
        // then unreliable until its files are reconciled with the records.
        if let Err(error) = freed {
            self.fail_directory(directory, &error);
        }
        self.catalogue().release(directory, evicted.bytes);
    }

    /// Removes a content: its slots, or its records and backing file. Returns the bytes released,
    /// which become free when the last reader finishes. The caller must hold the content lock.
    pub(crate) fn remove_content(&self, content: ContentId) -> Result<u64> {
        let small = self.remove_small(content);
        let Some(removed) = self.catalogue().remove(content) else { return Ok(small) };
        self.delete_removed(content, &removed)
    }

    /// Deletes the records and backing file of a content already removed from the catalogue. The
    /// caller must hold the content lock.
    pub(crate) fn delete_removed(
        &self,
        content: ContentId,
        removed: &PendingDeletion,
    ) -> Result<u64> {
        let mut outcome = Ok(removed.bytes);
        for segment in &removed.segments {
            let key = IndexKey { content, segment: *segment };
            if let Err(error) = self.remove_record(key) {
                outcome = Err(error);
            }
        }
        self.unlink(content, removed).and(outcome)
    }

    fn unlink(&self, content: ContentId, removed: &PendingDeletion) -> Result<u64> {
        self.descriptors.remove(&removed.incarnation);
        let unlinked = backing::unlink(self.root(removed.directory), content);
        if let Err(error) = &unlinked {
            self.fail_directory(removed.directory, error);
        }
        self.catalogue().unlinked(removed);
        unlinked
            .map(|()| removed.bytes)
            .map_err(|error| Error::unavailable("failed to remove backing file").with_source(error))
    }

    /// Drops individual pages and keeps the rest of the segment. The caller must hold the content
    /// lock.
    pub(crate) fn drop_pages(&self, key: IndexKey, pages: &PageSet) -> Result<()> {
        let Some((found, resident)) = ({
            let catalogue = self.catalogue();
            catalogue.find(key.content).map(|found| (found, catalogue.pages(key)))
        }) else {
            return Ok(());
        };
        let pages = pages.and(&resident);
        if pages.is_empty() {
            return Ok(());
        }
        let kept = resident.minus(&pages);
        let is_last = kept.is_empty() && found.segments == 1;
        if is_last || self.is_exposed(found.directory, key.content) {
            return self.remove_content(key.content).map(drop);
        }
        let bytes = self.catalogue().drop_pages(key, &pages);
        self.trim_record(key, &kept)?;
        if let Err(error) = punch(self.root(found.directory), key, &pages) {
            self.fail_directory(found.directory, &error);
        }
        self.catalogue().release(found.directory, bytes);
        Ok(())
    }

    /// Returns whether the content's file was exposed as a whole-file extent and may be
    /// memory-mapped.
    fn is_exposed(&self, directory: LaneIndex, content: ContentId) -> bool {
        let file = backing::open_for_reading(self.root(directory), content);
        file.and_then(|file| backing::is_exposed(&file)).unwrap_or(false)
    }

    /// Drops a content in a failed directory without touching the disk. The caller must hold the
    /// content lock.
    pub(crate) fn abandon_content(&self, content: ContentId) {
        self.remove_small(content);
        let removed = self.catalogue().remove(content);
        let Some(removed) = removed else { return };
        self.descriptors.remove(&removed.incarnation);
        for segment in &removed.segments {
            if let Err(error) = self.remove_record(IndexKey { content, segment: *segment }) {
                tracing::warn!(
                    %error,
                    "failed to remove the record of a segment in a failed cache directory"
                );
            }
        }
        self.catalogue().unlinked(&removed);
    }

    /// Takes a directory out of service, which turns its pages into misses.
    pub(crate) fn fail_directory(&self, directory: LaneIndex, error: &impl fmt::Display) {
        {
            let mut catalogue = self.catalogue();
            let lane = catalogue.directory_mut(directory);
            if lane.fault.is_some() {
                return;
            }
            lane.fault = Some(error.to_string());
            catalogue.generations.invalidate_all();
        }
        self.metrics.cache_directory_faults.inc();
        let path = self.root(directory).display();
        tracing::error!(directory = %path, %error, "a cache directory is out of service");
        self.remove_marker(directory);
    }

    /// Removes the index entry that marks the directory as tracked, so that its files are fully
    /// reconciled with the records when it is next used.
    pub(crate) fn remove_marker(&self, directory: LaneIndex) {
        let id = self.directories[directory.0 as usize].id();
        if let Err(error) = self.index.remove(&marker_key(id)) {
            tracing::warn!(%error, "failed to record that a cache directory is out of service");
        }
    }

    /// Handles a write of `cost` bytes that was within the quota but failed because other programs
    /// have filled the file system. Lowers the directory's limit, and takes the directory out of
    /// service if almost no space is left.
    pub(crate) fn handle_disk_full(&self, directory: LaneIndex, cost: u64, error: &io::Error) {
        let starved = {
            let mut catalogue = self.catalogue();
            let quota = &mut catalogue.directory_mut(directory).quota;
            quota.on_disk_full(cost);
            quota.is_starved()
        };
        if starved {
            self.fail_directory(directory, error);
        }
    }
}

/// Punches holes for pages of a segment. A missing file is not an error.
pub(crate) fn punch(root: &Path, key: IndexKey, pages: &PageSet) -> io::Result<()> {
    let file = match backing::open_for_writing(root, key.content) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        opened => opened?,
    };
    // Do not punch a file that may be memory-mapped. Its blocks are freed when it is unlinked.
    if backing::is_exposed(&file)? {
        return Ok(());
    }
    let first = key.segment.first_page().0;
    for run in pages.runs(larder_core::SEGMENT_PAGES) {
        backing::punch(&file, first + run.start..first + run.end)?;
    }
    Ok(())
}

/// Classifies an I/O error by its consequence for the cache directory.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum IoFailure {
    /// The file system is full because other programs use it too.
    Full,
    /// The error is temporary or affects only one file.
    Transient,
    /// The disk can no longer be trusted.
    Fatal,
}

impl IoFailure {
    pub(crate) fn classify(error: &io::Error) -> Self {
        match Errno::from_io_error(error) {
            Some(Errno::NOSPC | Errno::DQUOT) => Self::Full,
            Some(Errno::MFILE | Errno::NFILE | Errno::NOMEM | Errno::FBIG | Errno::NOENT) => {
                Self::Transient
            }
            _ => Self::Fatal,
        }
    }
}
