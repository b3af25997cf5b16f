// SPDX-License-Identifier: Apache-2.0
//! The fill thread: makes space, writes pages, updates the record, and only then publishes the
//! pages to readers.
//!
//! Quota is reserved before anything is written. The record is stored in the index before the
//! catalogue lists the pages, so every page returned to a reader has a checksum.
//!
//! Writes are buffered. `O_DIRECT` takes a quarter of the CPU time, but runs at the disk's pace, so
//! a burst from a fast link would be dropped. The blocks of evicted files are not reused in place:
//! that needs eviction by whole files, and would leave old data in the new file.

use std::{
    collections::BTreeMap,
    io,
    panic::{AssertUnwindSafe, catch_unwind},
    sync::Arc,
    time::Duration,
};

use larder_core::{ContentId, Error, Result, SegmentIndex, TaskKind, TimedLock};

use super::{
    FillBatch, FillJob, OnIdle, QueuedPage,
    placement::{self, FillAbort, reject},
    small,
};
use crate::{
    ContentClass, IndexKey, PutOutcome, PutRejection,
    catalogue::{
        SEGMENT_OVERHEAD,
        class::{AdmissionInfo, AdmissionTime, ClassNumber},
        segment::{BeginFillOutcome, FillResult, NewSegment, PinnedSegment},
    },
    content::{IncomingData, Ownership},
    disks::backing,
    evict::{LaneIndex, SECTION_PAGES},
    maintenance::expire,
    open,
    page_set::PageSet,
    record::SegmentRecord,
    state::{IoFailure, SharedState, punch},
};

/// Maximum number of evictions to make space for one batch. The limit is reached only if concurrent
/// fills keep taking the freed space.
const EVICTIONS_MAX: u32 = 4096;
/// Maximum placement attempts when a content is concurrently removed, fails or changes length.
const PLACEMENT_ATTEMPTS_MAX: u32 = 4;
/// How long a fill waits to lock a content in an unwritable directory. The lock's holder may be
/// stuck on that disk.
const RELOCATE_WAIT_MAX: Duration = Duration::from_millis(200);

/// Sets up the queue and threads for a new directory, before it becomes visible.
pub(crate) fn add_directory(shared: &Arc<SharedState>, lane: LaneIndex) -> Result<()> {
    let discarded = shared.queue.add_directory(lane);
    discarded.into_iter().for_each(|queued| reject(shared, queued, PutRejection::QueueFull));
    spawn(shared, lane)
}

/// Starts the threads that write to a directory.
pub(crate) fn spawn(shared: &Arc<SharedState>, lane: LaneIndex) -> Result<()> {
    let work = move |shared: &SharedState| _ = run(shared, lane, OnIdle::Wait);
    (0..shared.queue.threads_per_directory())
        .try_for_each(|_| open::spawn(shared, "larder-fill", work))
}

/// Runs jobs until the queue yields no more, and returns their number.
pub(crate) fn run(shared: &SharedState, lane: LaneIndex, on_idle: OnIdle) -> usize {
    let mut jobs = 0;
    while let Some((job, bytes)) = shared.queue.next(lane, on_idle) {
        let _busy = TaskKind::CacheFill.begin();
        jobs += 1;
        let result = catch_unwind(AssertUnwindSafe(|| match job {
            FillJob::Write(batch) => fill(shared, lane, batch),
            FillJob::WriteSmall(files) => small::fill(shared, lane, files),
            FillJob::Sweep => shared.sweep_slots(lane),
            FillJob::Check(key) => {
                if let Err(error) = check(shared, key) {
                    tracing::warn!(%error, "failed to recheck segment");
                }
            }
        }));
        shared.queue.finished(lane, bytes);
        if result.is_err() {
            tracing::error!("a fill thread panicked; its pages were not cached");
        }
    }
    jobs
}

/// The pages of a batch to write, keyed by their index in the segment.
type Pages = BTreeMap<u32, QueuedPage>;

fn fill(shared: &SharedState, directory: LaneIndex, batch: FillBatch) {
    let resident = {
        let catalogue = shared.catalogue();
        let found = catalogue.find_readable(batch.key.content, batch.length);
        found.map_or(PageSet::default(), |_| catalogue.pages(batch.key))
    };
    let mut pages = Pages::new();
    let mut duplicates = Vec::new();
    for queued in batch.pages {
        let page = queued.page.index.in_segment();
        if resident.contains(page) {
            queued.complete(PutOutcome::Cached);
        } else if let Some(former) = pages.insert(page, queued) {
            duplicates.push(former);
        }
    }
    if pages.is_empty() {
        return;
    }
    let set: PageSet = pages.keys().copied().collect();
    let class = pages.values().next().map_or(ContentClass::NONE, |queued| queued.page.class);
    let is_replica = pages.values().all(|queued| queued.page.ownership == Ownership::Replica);
    let job = BatchWrite {
        shared,
        directory,
        key: batch.key,
        length: batch.length,
        class,
        ownership: if is_replica { Ownership::Replica } else { Ownership::Owned },
        set,
        cost: set.cost(batch.key.segment, batch.length) + SEGMENT_OVERHEAD,
    };
    let outcome = match job.execute(&pages) {
        Ok(()) => {
            shared.metrics.pages_filled.inc_by(u64::from(set.count()));
            PutOutcome::Cached
        }
        Err(FillAbort::Rejected(reason)) => {
            shared.metrics.pages_not_kept.inc_by(u64::from(set.count()));
            PutOutcome::Rejected(reason)
        }
        Err(FillAbort::OtherDirectory(home)) => {
            let all = pages.into_values().chain(duplicates);
            return all.for_each(|queued| placement::enqueue(shared, home, queued));
        }
    };
    for queued in pages.into_values().chain(duplicates) {
        queued.complete(outcome);
    }
}

/// The reason why a batch was not written.
#[derive(derive_more::From)]
enum WriteError {
    Disk(io::Error),
    Index(Error),
}

/// The write of one batch to disk.
struct BatchWrite<'a> {
    shared: &'a SharedState,
    /// The target directory.
    directory: LaneIndex,
    key: IndexKey,
    length: u64,
    class: ContentClass,
    ownership: Ownership,
    set: PageSet,
    /// The most space that the batch can need: its pages, plus the overhead of a new segment.
    cost: u64,
}

impl BatchWrite<'_> {
    fn execute(&self, pages: &Pages) -> Result<(), FillAbort> {
        if let Err(error) = self.shared.unflushed.begin_write(self.cost) {
            tracing::warn!(%error, "failed to flush the index; pages will not be cached");
            return Err(PutRejection::DiskFault.into());
        }
        let placed = self.reserve_and_write(pages);
        self.shared.unflushed.end_write(self.cost);
        placed
    }

    /// Makes space and writes the batch, if the content belongs to this directory. If no victim is
    /// found, retries once, because another thread may have just evicted the last victim.
    fn reserve_and_write(&self, pages: &Pages) -> Result<(), FillAbort> {
        let directory = self.directory;
        let mut is_last_attempt = false;
        for _ in 0..PLACEMENT_ATTEMPTS_MAX {
            self.check_placement()?;
            let class = self.reserve_class_quota()?;
            if let Err(reason) = self.reserve_space() {
                self.shared.catalogue().classes.unreserve(class, self.cost);
                return Err(reason.into());
            }
            let guard =
                TimedLock::CacheFile.time(self.shared.content_locks.acquire(self.key.content));
            expire::remove_if_expired(self.shared, self.key.content);
            let begun = {
                let mut catalogue = self.shared.catalogue();
                let admitted = AdmissionTime::at(catalogue.clock.now());
                let origin = AdmissionInfo { class: self.class, admitted };
                let is_replica = self.ownership == Ownership::Replica;
                let key = self.key;
                let length = self.length;
                let new = NewSegment { key, length, directory, origin, is_replica };
                catalogue.begin_fill(new, &self.set)
            };
            match begun {
                BeginFillOutcome::Ready { pinned, fresh } => {
                    let filled = FillResult::empty(pinned, fresh, self.cost, class);
                    return self.write_or_undo(pages, pinned, filled).map_err(FillAbort::from);
                }
                BeginFillOutcome::OtherDirectory => {}
                BeginFillOutcome::OtherLength => {
                    // The content is already cached with a different length. Remove that copy, so
                    // that the new pages replace it.
                    if let Err(error) = self.shared.remove_content(self.key.content) {
                        tracing::warn!(
                            %error,
                            "failed to remove cached content with a different length"
                        );
                    }
                }
                BeginFillOutcome::FileQuotaFull(_) => {}
            }
            drop(guard);
            let mut catalogue = self.shared.catalogue();
            catalogue.release(directory, self.cost);
            catalogue.classes.unreserve(class, self.cost);
            drop(catalogue);
            if let BeginFillOutcome::FileQuotaFull(class) = begun {
                if is_last_attempt {
                    return Err(PutRejection::QuotaFull.into());
                }
                fail::fail_point!("pages::too_many");
                is_last_attempt =
                    !expire::drop_one_file(self.shared, class, Some(self.key.content));
            }
        }
        Err(PutRejection::NoSpace.into())
    }

    /// Reserves the batch's cost in its class, evicting from the class while its quota is full.
    fn reserve_class_quota(&self) -> Result<ClassNumber, PutRejection> {
        let mut is_last_attempt = false;
        for _ in 0..EVICTIONS_MAX {
            let class = {
                let mut catalogue = self.shared.catalogue();
                let class = catalogue.classes.number(self.class);
                if catalogue.classes.try_reserve(class, self.cost) {
                    return Ok(class);
                }
                if is_last_attempt || !catalogue.classes.could_hold(class, self.cost) {
                    return Err(PutRejection::QuotaFull);
                }
                class
            };
            is_last_attempt = !self.shared.evict_from_class(class, Some(self.key));
        }
        Err(PutRejection::QuotaFull)
    }

    /// Checks that the content is in this directory, or is new and can be placed here.
    fn check_placement(&self) -> Result<(), FillAbort> {
        let content = self.key.content;
        let mut catalogue = self.shared.catalogue();
        if let Some(home) = placement::current_directory(&catalogue, content)
            && home != self.directory
        {
            return Err(FillAbort::OtherDirectory(home));
        }
        if let Some(found) = catalogue.find(content) {
            if catalogue.directory_mut(found.directory).accepts_pages() {
                return Ok(());
            }
            drop(catalogue);
            self.remove_for_relocation(content)?;
            catalogue = self.shared.catalogue();
        }
        placement::stay_or_choose(self.shared, &catalogue, content, self.directory)
    }

    /// Removes a content from a directory that no longer accepts pages, so that it can be cached
    /// elsewhere. A content is never split across directories.
    fn remove_for_relocation(&self, content: ContentId) -> Result<(), PutRejection> {
        fail::fail_point!("pages::leave");
        let guard = self.shared.content_locks.acquire_timeout(content, RELOCATE_WAIT_MAX);
        let _guard = guard.ok_or(PutRejection::DiskFault)?;
        let found = {
            let mut catalogue = self.shared.catalogue();
            let found =
                catalogue.find(content).map(|found| catalogue.directory_mut(found.directory));
            // Do nothing if another fill has already moved the content to a directory that accepts
            // pages.
            found.filter(|lane| !lane.accepts_pages()).map(|lane| lane.fault.is_some())
        };
        match found {
            Some(true) => self.shared.abandon_content(content),
            Some(false) => {
                if let Err(error) = self.shared.remove_content(content) {
                    tracing::warn!(
                        %error,
                        "failed to remove content from a draining cache directory"
                    );
                }
            }
            None => {}
        }
        Ok(())
    }

    /// Reserves the batch's cost in the directory's quota, evicting just enough.
    fn reserve_space(&self) -> Result<(), PutRejection> {
        let directory = self.directory;
        let mut is_last_attempt = false;
        for _ in 0..EVICTIONS_MAX {
            let mut catalogue = self.shared.catalogue();
            if !catalogue.directory_mut(directory).accepts_pages() {
                return Err(PutRejection::DiskFault);
            }
            let is_new = catalogue.slot_of(self.key).is_none();
            let memory_target = if is_new { catalogue.memory_eviction_target() } else { None };
            if memory_target.is_none() && catalogue.try_reserve(directory, self.cost) {
                return Ok(());
            }
            if is_last_attempt
                || !catalogue.directory_mut(directory).quota.can_make_space(self.cost)
            {
                return Err(PutRejection::NoSpace);
            }
            let guess = catalogue.class_if_guessed(self.key.content, self.class);
            drop(catalogue);
            let incoming =
                IncomingData { ownership: self.ownership, growing: Some(self.key), guess };
            is_last_attempt = !self.shared.evict_one(memory_target.unwrap_or(directory), incoming);
        }
        Err(PutRejection::NoSpace)
    }

    /// Writes into the pinned segment, rolling back on failure.
    fn write_or_undo(
        &self,
        pages: &Pages,
        pinned: PinnedSegment,
        mut filled: FillResult,
    ) -> Result<(), PutRejection> {
        let directory = pinned.directory;
        let failed = match self.write(pages, pinned, &filled) {
            Ok(()) => {
                filled.added = self.set;
                let mut catalogue = self.shared.catalogue();
                catalogue.directory_mut(directory).quota.on_write_success(self.cost);
                catalogue.finish_fill(filled);
                return Ok(());
            }
            Err(failed) => failed,
        };
        let reason = self.handle_error(directory, &failed);
        self.shared.catalogue().invalidate_readers(self.key.content);
        // Punch out the partially written pages. The reservation is released even if this fails,
        // because the directory then goes out of service.
        if let Err(error) = punch(self.shared.root(directory), self.key, &self.set) {
            self.shared.fail_directory(directory, &error);
        }
        self.shared.catalogue().finish_fill(filled);
        Err(reason)
    }

    fn write(
        &self,
        pages: &Pages,
        pinned: PinnedSegment,
        filled: &FillResult,
    ) -> Result<(), WriteError> {
        let content = self.key.content;
        let file = backing::create(self.shared.root(pinned.directory), content, self.length)?;
        let is_first = filled.fresh
            && self.shared.catalogue().find(content).is_some_and(|it| it.segments == 1);
        let begun = match is_first {
            true => Some(self.shared.clock.elapsed()),
            false => self.shared.fill_times.begun(content, &file),
        };
        let first = self.key.segment.first_page();
        // Write one section at a time. The kernel caches longer writes in folios of up to 2 MiB.
        // Evicting a section would then punch a hole in part of a folio, which costs more than
        // writing the section did.
        for run in self.set.runs(SECTION_PAGES) {
            let parts: Vec<&[u8]> =
                pages.range(run.clone()).flat_map(|(_, page)| page.page.bytes.parts()).collect();
            let offset = larder_core::PageIndex(first.0 + run.start).start();
            backing::write(&file, offset, &parts)?;
        }
        self.shared.fill_times.record(content, &file, begun);
        let mut record = self.record(pinned)?;
        for (page, queued) in pages {
            record.insert(*page, queued.page.checksum);
        }
        self.shared.put_record(self.key, record)?;
        Ok(())
    }

    /// Returns the segment's record, restricted to the currently resident pages.
    fn record(&self, pinned: PinnedSegment) -> Result<SegmentRecord> {
        let found = self.shared.catalogue().find(self.key.content);
        let directory = self.shared.directories[pinned.directory.0 as usize].id();
        let known = self.shared.record(self.key, &pinned.pages)?;
        let known =
            known.filter(|record| record.directory == directory && record.length == self.length);
        // Keep only the resident pages: the stored record may list pages that have since been
        // dropped or lost.
        let mut record = known.map_or_else(
            || SegmentRecord::new(directory, self.length),
            |record| record.retain(&pinned.pages),
        );
        record.origin = found.map_or(record.origin, |found| found.origin);
        Ok(record)
    }

    fn handle_error(&self, directory: LaneIndex, failed: &WriteError) -> PutRejection {
        let error = match failed {
            WriteError::Disk(error) => error,
            WriteError::Index(error) => {
                tracing::warn!(%error, "failed to write segment record; pages will not be cached");
                return PutRejection::DiskFault;
            }
        };
        placement::handle_write_error(self.shared, directory, error, self.cost)
    }
}

/// Rechecks a segment that a reader found inconsistent: compares the catalogue with the record and
/// the file, and drops missing pages.
fn check(shared: &SharedState, key: IndexKey) -> Result<()> {
    if key.segment == SegmentIndex(0) {
        shared.check_small(key.content);
    }
    let _guard = shared.content_locks.acquire(key.content);
    let (found, pages) = {
        let catalogue = shared.catalogue();
        let Some(found) = catalogue.find(key.content) else { return Ok(()) };
        (found, catalogue.pages(key))
    };
    let root = shared.root(found.directory);
    match backing::open_for_writing(root, key.content) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            tracing::warn!(
                content = %key.content,
                "a backing file is missing; treating its pages as cache misses"
            );
            return shared.remove_content(key.content).map(drop);
        }
        Err(error) if IoFailure::classify(&error) == IoFailure::Fatal => {
            shared.fail_directory(found.directory, &error);
            return Ok(());
        }
        _ => {}
    }
    let id = shared.directories[found.directory.0 as usize].id();
    let record = shared.record(key, &pages)?;
    let record = record.filter(|record| record.directory == id && record.length == found.length);
    let recorded = record.map_or(PageSet::default(), |record| record.pages());
    shared.drop_pages(key, &pages.minus(&recorded))
}
