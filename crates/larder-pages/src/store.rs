// SPDX-License-Identifier: Apache-2.0
//! The public API of the page store.
//!
//! `get` takes one short lock, and opens a backing file if its descriptor is not cached. `put` only
//! enqueues. `verify`, `remove`, `open` and `close` do blocking disk I/O and must run on a thread
//! that may block.

use std::{
    path::{Path, PathBuf},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use larder_core::{
    ByteRange, ByteSize, ContentId, Error, Extent, FileContent, Metrics, PageIndex, Result,
    TaskKind, UnixMillis,
};

use crate::{
    ClassRule, ClassUsage, ContentClass, DrainState, RecordIndex,
    catalogue::{
        directory::ScrubProgress,
        replicas::{self, CachedPrefix},
    },
    content::{AccessKind, Ownership},
    disks::disk::ShutdownState,
    evict::{Confidence, LoadKind},
    fill::{self, CloseMode, OnIdle, PutCallback, QueuedPage},
    lookup,
    maintenance::{
        directories, expire, free_space,
        inventory::{self, UnaccountedDirectory},
        recover, rename, scrubber, verify,
    },
    open,
    options::{DirectoryOptions, PageStoreOptions},
    page::{NewPage, Presence, PutOutcome, PutRejection, RangePart},
    state::SharedState,
    whole_file::{self, WholeFileUsage},
};

/// How long `close` waits for pending disk I/O.
const CLOSE_WAIT_MAX: Duration = Duration::from_secs(10);

/// How long `open` waits for the slabs to load. Small files are misses until their slab is loaded.
const SLABS_WAIT_MAX: Duration = Duration::from_secs(1);

/// Usage and health of one cache directory.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DiskUsage {
    /// The directory's path.
    pub path: PathBuf,
    /// The directory's capacity.
    pub capacity: ByteSize,
    /// Allocated bytes in use, including fills in progress.
    pub resident: ByteSize,
    /// Number of resident segments; each page of a small file counts as one.
    pub segments: u64,
    /// Number of small-file pages included in `segments`. A small file has one or two.
    pub small_files: u64,
    /// The effective size limit. It is lower than the capacity while other programs use up the file
    /// system's space.
    pub limit: ByteSize,
    /// Why the directory is out of service, if it is.
    pub fault: Option<String>,
    /// Whether the directory is serving, draining or drained.
    pub drain_state: DrainState,
    /// Whether the directory's files are being reconciled with the records.
    pub reconciling: bool,
    /// The scrubber's progress; `None` if scrubbing is disabled.
    pub scrub_progress: Option<ScrubProgress>,
}

/// The page store of one machine.
#[derive(Debug)]
pub struct PageStore {
    shared: Arc<SharedState>,
    open: AtomicBool,
    whole_file_usage: Arc<WholeFileUsage>,
}

impl PageStore {
    /// Opens or creates the directories and locks them. The store serves reads immediately; a
    /// background thread loads the records and, after a crash, reconciles the files with them.
    ///
    /// Fails if a directory is locked, unwritable, too small or not a Larder cache directory.
    pub fn open(
        options: PageStoreOptions,
        index: Arc<dyn RecordIndex>,
        metrics: Arc<Metrics>,
    ) -> Result<Arc<Self>> {
        let shared = open::open(&options, index, metrics)?;
        let store = Arc::new(Self {
            shared: Arc::clone(&shared),
            open: AtomicBool::new(true),
            whole_file_usage: Arc::default(),
        });
        if options.fill_threads == 0 {
            recover::run(&shared);
            return Ok(store);
        }
        open::spawn_tracked(&shared, "larder-recover", TaskKind::Recovery, recover::run)?;
        shared.directory_indexes().try_for_each(|lane| fill::spawn(&shared, lane))?;
        open::spawn(&shared, "larder-expire", expire::run)?;
        if let Some(percent) = options.keep_free_percent {
            open::spawn(&shared, "larder-space", move |shared| free_space::run(shared, percent))?;
        }
        shared.directory_indexes().try_for_each(|lane| scrubber::spawn(&shared, lane))?;
        shared.wait_for_slabs(SLABS_WAIT_MAX);
        Ok(store)
    }

    /// Returns the cached parts and gaps that exactly cover `range` (clamped to the content
    /// length), in order. May open a file, but never uses the network or waits for fills.
    pub fn get(&self, content: FileContent, range: ByteRange) -> Vec<RangePart> {
        lookup::get(&self.shared, content, range, AccessKind::Read)
    }

    /// Like [`PageStore::get`], but does not count as an access for the eviction policy.
    pub fn peek(&self, content: FileContent, range: ByteRange) -> Vec<RangePart> {
        lookup::get(&self.shared, content, range, AccessKind::Peek)
    }

    /// Like [`PageStore::get`], for any kind of access.
    pub fn look_up(
        &self,
        content: FileContent,
        range: ByteRange,
        access: AccessKind,
    ) -> Vec<RangePart> {
        lookup::get(&self.shared, content, range, access)
    }

    /// Until the guard is dropped, the pages of `content` that are put or read displace others.
    #[must_use]
    pub fn begin_load(&self, content: ContentId, kind: LoadKind) -> impl Send + use<'_> {
        self.shared.catalogue().loads.push((content, kind));
        scopeguard::guard((), move |()| {
            self.shared.catalogue().loads.extract_if(.., |it| *it == (content, kind)).next();
        })
    }

    /// Returns how many bytes of `class` can be prefetched on a guess. That spares pins, other
    /// classes of high priority, and the data that [`Confidence`] names.
    pub fn room_for_guess(&self, class: ContentClass, confidence: Confidence) -> u64 {
        self.shared.catalogue().room_for_guess(class, confidence)
    }

    /// Returns the length of the cached prefix of `range` and of the gap after it. Does no disk
    /// I/O.
    pub fn cached_prefix(&self, content: FileContent, range: ByteRange) -> CachedPrefix {
        replicas::cached_prefix(&self.shared, content, range)
    }

    /// Marks the resident segments in `range` as owned or as replicas.
    pub fn set_ownership(&self, content: FileContent, range: ByteRange, ownership: Ownership) {
        replicas::set_ownership(&self.shared, content, range, ownership);
    }

    /// Returns the entire content as one extent at offset 0 of a local file that is an exact copy
    /// of it. Returns `None` unless every page is resident, the content is longer than two pages,
    /// and the directory's limit for such extents allows it. Checksums are not verified, and the
    /// eviction policy is not updated.
    pub fn whole_file(&self, content: FileContent) -> Option<Extent> {
        whole_file::get(&self.shared, &self.whole_file_usage, content)
    }

    /// Returns the age of the oldest page in `file`, which is from [`Self::whole_file`], if this
    /// process has written all of its pages and nothing else has changed it.
    pub fn fill_age(&self, content: ContentId, file: &std::fs::File) -> Option<Duration> {
        let begun = self.shared.fill_times.begun(content, file)?;
        Some(self.shared.clock.elapsed().saturating_sub(begun))
    }

    /// Writes the queued pages on this thread. Returns whether there was work.
    pub fn run_fills(&self) -> bool {
        let lanes = self.shared.directory_indexes();
        lanes.map(|lane| fill::run(&self.shared, lane, OnIdle::Return)).sum::<usize>() > 0
    }

    /// Queues a page for the fill threads without blocking. `done` is called exactly once, either
    /// immediately or from a fill thread.
    pub fn put(&self, page: NewPage, done: impl FnOnce(PutOutcome) + Send + 'static) {
        let queued = QueuedPage { page, done: PutCallback::new(done) };
        if queued.page.is_valid() {
            fill::put(&self.shared, queued);
        } else {
            tracing::debug!(page = ?queued.page, "rejecting page with an invalid length");
            fill::reject(&self.shared, queued, PutRejection::Invalid);
        }
    }

    /// Returns whether the write queue of this content's directory is backlogged. While it is,
    /// callers should delay further puts if they can, because the queue will soon reject pages.
    ///
    /// Pass `None` for a new content. The result is then `true` only if every directory that could
    /// take the content is backlogged.
    pub fn is_backlogged(&self, content: Option<ContentId>) -> bool {
        // Neither jobs nor replicas use the queue's reserve.
        fill::is_half_full(&self.shared, content, Ownership::Replica)
    }

    /// Returns whether the queue for `content` is over halfway to rejecting its pages.
    pub fn is_queue_half_full(&self, content: ContentId, ownership: Ownership) -> bool {
        fill::is_half_full(&self.shared, Some(content), ownership)
    }

    /// Rereads `pages`, drops those that fail their checksum, and returns the number dropped.
    ///
    /// Fails if the index fails or the file temporarily cannot be opened.
    pub fn verify(&self, content: FileContent, pages: &[PageIndex]) -> Result<u32> {
        self.shared.wait_until_loaded()?;
        verify::pages(&self.shared, content, pages)
    }

    /// Removes a content and returns the number of bytes released. The space becomes free when the
    /// last reader finishes. Pages of this content that are still in the fill queue are not
    /// cancelled, and will be cached later.
    pub fn remove(&self, content: ContentId) -> Result<u64> {
        self.shared.wait_until_loaded()?;
        let _guard = self.shared.content_locks.acquire(content);
        self.shared.remove_content(content)
    }

    /// Returns whether any extent refers to a content that has a backing file of its own.
    pub fn is_pinned(&self, content: ContentId) -> bool {
        self.shared.catalogue().is_pinned(content)
    }

    /// Removes the content of a file from [`Self::whole_file`], so that the caller may change that
    /// file. Returns `false` while any extent refers to it, or if it was removed before.
    pub fn give_up(&self, file: &std::fs::File) -> Result<bool> {
        whole_file::give_up(&self.shared, file)
    }

    /// Returns all contents that have a resident page, in ascending order.
    pub fn contents(&self) -> Result<Vec<ContentId>> {
        self.shared.wait_until_loaded()?;
        Ok(inventory::contents(&self.shared))
    }

    /// Returns the directories (failed, draining or being reconciled) that may hold data which
    /// [`PageStore::remove`] cannot delete.
    pub fn unaccounted_directories(&self) -> Vec<UnaccountedDirectory> {
        inventory::unaccounted(&self.shared)
    }

    /// Transfers the cached pages of `old` to `new`, which must have the same data in those pages.
    /// Returns `false` and changes nothing if `new` already has pages, or if `old` is a small file
    /// or not cached.
    ///
    /// Fails on a disk or index error, in which case the pages are lost.
    pub fn rename(&self, old: ContentId, new: FileContent) -> Result<bool> {
        self.shared.wait_until_loaded()?;
        rename::rename(&self.shared, old, new)
    }

    /// Drops the pages of a content that do not start within one of `ranges`, which are sorted and
    /// do not overlap. Small files are not affected.
    ///
    /// Fails on an index error, in which case some of those pages may remain.
    pub fn retain(&self, content: ContentId, ranges: &[ByteRange]) -> Result<()> {
        self.shared.wait_until_loaded()?;
        rename::retain(&self.shared, content, ranges)
    }

    /// Returns when the content's first page was cached; `None` if unknown, as for small files.
    pub fn admitted_at(&self, content: ContentId) -> Option<UnixMillis> {
        let found = self.shared.catalogue().find(content)?;
        Some(UnixMillis(i64::from(found.origin.admitted.0) * 1000))
    }

    /// Returns how much of a content is resident.
    pub fn presence(&self, content: FileContent) -> Presence {
        lookup::presence(&self.shared, content)
    }

    /// Returns the usage of each directory.
    pub fn usage(&self) -> Vec<DiskUsage> {
        let is_scrubbing = self.shared.scrub.lock().is_enabled();
        let catalogue = self.shared.catalogue();
        let lanes = self.shared.directories.iter().zip(&catalogue.directories);
        let usage = lanes.map(|(directory, lane)| DiskUsage {
            path: directory.path.clone(),
            capacity: ByteSize(lane.quota.capacity()),
            resident: ByteSize(lane.quota.used()),
            segments: lane.segments + lane.small_files,
            small_files: lane.small_files,
            limit: ByteSize(lane.quota.limit()),
            fault: lane.fault.clone(),
            drain_state: lane.drain_state,
            reconciling: lane.reconciling,
            scrub_progress: is_scrubbing.then_some(lane.scrub_progress),
        });
        usage.collect()
    }

    /// Replaces all class rules. A content whose class is no longer listed has no rule until
    /// [`PageStore::classify`] assigns it a new class.
    ///
    /// Fails with `Exhausted` if more than 254 classes have a rule or still have contents from an
    /// earlier rule.
    pub fn set_classes(&self, rules: &[ClassRule]) -> Result<()> {
        self.shared.catalogue().set_classes(rules)
    }

    /// Waits up to a minute for the records to load.
    ///
    /// Fails with `Unavailable` on timeout or if the store is closed.
    pub fn wait_until_loaded(&self) -> Result<()> {
        self.shared.wait_until_loaded()
    }

    /// Moves a content to `class`, if any of it is resident.
    pub fn classify(&self, content: ContentId, class: ContentClass) {
        self.shared.catalogue().classify(content, class);
    }

    /// Returns the rule of the class in which `content` is cached.
    pub fn rule_of(&self, content: ContentId) -> Option<ClassRule> {
        self.shared.catalogue().rule_of(content)
    }

    /// Returns the usage of each class that has a rule.
    pub fn class_usage(&self) -> Vec<ClassUsage> {
        self.shared.catalogue().classes.usage()
    }

    /// Adds a cache directory at runtime.
    ///
    /// Fails like [`PageStore::open`], or if the directory was already added.
    pub fn add_directory(&self, options: &DirectoryOptions) -> Result<()> {
        self.shared.wait_until_loaded()?;
        directories::add(&self.shared, options)
    }

    /// Stops writing to a directory and drops its pages in the background, at a bounded rate. It
    /// stays drained across restarts, until [`PageStore::resume_directory`] is called.
    ///
    /// Fails if the directory is unknown or not writable.
    pub fn drain_directory(&self, path: &Path) -> Result<()> {
        self.shared.wait_until_loaded()?;
        directories::drain(&self.shared, path, ShutdownState::Drained)
    }

    /// Like [`PageStore::drain_directory`], for a directory that has left the configuration: a
    /// process that is configured with it later puts it into service.
    ///
    /// Fails if the directory is unknown or not writable.
    pub fn remove_directory(&self, path: &Path) -> Result<()> {
        self.shared.wait_until_loaded()?;
        directories::drain(&self.shared, path, ShutdownState::Unknown)
    }

    /// Changes the capacity of a directory. Any excess is evicted in the background.
    ///
    /// Fails if the directory is unknown or the capacity is too small.
    pub fn resize_directory(&self, options: &DirectoryOptions) -> Result<()> {
        self.shared.wait_until_loaded()?;
        directories::resize(&self.shared, options)
    }

    /// Changes how many bytes per second are scrubbed in each directory; 0 disables scrubbing.
    pub fn set_scrub_rate(&self, rate: ByteSize) {
        self.shared.scrub.lock().bytes_per_second = rate;
    }

    /// Returns a drained, failed or full directory to service.
    ///
    /// Fails if the directory is unknown or its disk is still unusable.
    pub fn resume_directory(&self, path: &Path) -> Result<()> {
        self.shared.wait_until_loaded()?;
        directories::resume(&self.shared, path)
    }

    /// Writes queued pages, stops the threads, flushes the index and marks the directories clean.
    /// Afterwards every lookup is a gap and every put is rejected. Idempotent.
    ///
    /// Fails on a timeout or I/O error; the next startup then reconciles the files with the
    /// records.
    pub fn close(&self) -> Result<()> {
        if !self.open.swap(false, Ordering::AcqRel) {
            return Ok(());
        }
        let ended = self.shared.queue.close(CloseMode::Flush, CLOSE_WAIT_MAX);
        self.shared.set_closed();
        if !ended {
            return Err(Error::unavailable(format!(
                "a cache directory did not respond within {} seconds; its files will be checked \
                 against the index at the next start",
                CLOSE_WAIT_MAX.as_secs()
            )));
        }
        let closed = self.shared.index.flush().and_then(|()| recover::mark_closed(&self.shared));
        self.shared.directories.unlock();
        closed
    }
}

impl Drop for PageStore {
    /// Without a prior [`PageStore::close`], leaves the directories in the same state as a crash.
    fn drop(&mut self) {
        if self.open.swap(false, Ordering::AcqRel) {
            let ended = self.shared.queue.close(CloseMode::Discard, CLOSE_WAIT_MAX);
            self.shared.set_closed();
            // Unlock only if all threads have exited. A hung thread may still write, so the
            // directories then stay locked until that thread drops the shared state.
            if ended {
                self.shared.directories.unlock();
            }
        }
    }
}
