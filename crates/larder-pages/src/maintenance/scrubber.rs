// SPDX-License-Identifier: Apache-2.0
//! The scrubber rereads cached pages at a configured rate, to find and drop corrupt pages before a
//! reader needs them. Dropped pages are fetched again on the next read.
//!
//! Each directory has one scrubber thread. A pass is divided into 256 parts, called *shares*, by
//! content id and slab index. The current share and the time of the last complete pass are saved in
//! the directory, so a restart repeats at most one share.
//!
//! Pages are read with direct I/O, because the kernel's page cache would hide corruption on disk,
//! and scrubbing should not displace the data that readers use. A checksum mismatch is not
//! conclusive, since the page may be changing concurrently. [`verify::pages`] therefore rechecks
//! the page under the content lock.
//!
//! Reads and fills take priority: while there are any, the scrubber sleeps longer after each step.
//! A pass takes at most [`YIELD_FACTOR`] + 1 times as long as on an idle disk. Directories that are
//! out of service, draining or being reconciled are not scrubbed.

use std::{
    io::{self, ErrorKind},
    ops::Range,
    sync::Arc,
    time::Duration,
};

use larder_core::{ContentId, FileContent, PAGE_SIZE, PageIndex, Result, UnixMillis, crc32c};

use crate::{
    IndexKey, ScrubOptions,
    catalogue::{directory::ScrubProgress, segment::PinTarget},
    disks::backing,
    evict::LaneIndex,
    maintenance::verify,
    open,
    page_set::PageSet,
    pin::Pin,
    record::SegmentRecord,
    slab::{self, SlabScan, SlotLocation},
    state::{IoFailure, SharedState},
};

/// Number of parts (*shares*) into which a scrub pass is divided. Contents are assigned to a share
/// by the first byte of their id, and slabs by their index.
const SHARES: u16 = 256;
/// Number of catalogue slots scanned per lock acquisition.
const WINDOW: usize = 1024;
/// Maximum pages read per step (1 MiB).
const STEP_PAGES: u32 = 32;
/// While the disk is busy, the delay after a step is extended by up to this multiple.
const YIELD_FACTOR: u32 = 3;
/// Interval for checking whether the disk is still busy.
const YIELD_STEP: Duration = Duration::from_millis(50);
/// Interval for rechecking a directory that currently cannot be scrubbed.
const IDLE_INTERVAL: Duration = Duration::from_secs(1);
/// Minimum interval between saves of the progress.
const SAVE_INTERVAL: Duration = Duration::from_secs(30);

/// Starts a directory's scrubber thread, which idles while scrubbing is disabled.
pub(crate) fn spawn(shared: &Arc<SharedState>, lane: LaneIndex) -> Result<()> {
    open::spawn(shared, "larder-scrub", move |shared| Scrubber::new(shared, lane).run())
}

/// Why a pass stops.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum StopReason {
    /// The store is closing.
    Closing,
    /// The directory can't be scrubbed now.
    Unusable,
}

/// The result of reading a run of pages.
struct ScrubbedRun {
    /// The length of the content.
    length: u64,
    /// The bytes that were read.
    bytes: u64,
    /// The pages that fail their checksum.
    suspects: PageSet,
}

struct Scrubber<'a> {
    shared: &'a SharedState,
    lane: LaneIndex,
    buffer: backing::AlignedBuffer,
    /// The catalogue's read counter at the last check.
    reads_seen: u64,
    /// When the progress was last saved.
    saved_at: Duration,
}

impl<'a> Scrubber<'a> {
    fn new(shared: &'a SharedState, lane: LaneIndex) -> Self {
        let buffer = backing::AlignedBuffer::new(STEP_PAGES as usize * PAGE_SIZE as usize);
        let saved_at = shared.clock.elapsed();
        Self { shared, lane, buffer, reads_seen: 0, saved_at }
    }

    /// Runs until the store closes.
    fn run(mut self) {
        let mut stopped = StopReason::Unusable;
        while stopped != StopReason::Closing {
            if self.shared.queue.sleep_or_closed(IDLE_INTERVAL.min(self.options().pass_interval)) {
                return;
            }
            if self.is_usable() {
                self.load_progress();
                stopped = self.run_passes();
                self.save_progress();
            }
        }
    }

    /// Runs passes for as long as the directory is usable.
    fn run_passes(&mut self) -> StopReason {
        loop {
            let started = self.shared.clock.elapsed();
            if let Err(stop) = self.finish_pass() {
                return stop;
            }
            let took = self.shared.clock.elapsed().saturating_sub(started);
            let mut left = self.options().pass_interval.saturating_sub(took);
            while !left.is_zero() {
                let delay = left.min(IDLE_INTERVAL);
                left -= delay;
                if let Err(stop) = self.sleep(delay) {
                    return stop;
                }
            }
        }
    }

    /// Runs the remainder of the current pass.
    fn finish_pass(&mut self) -> std::result::Result<(), StopReason> {
        while self.progress(|progress| progress.shares_done) < SHARES {
            let share = self.progress(|progress| progress.shares_done);
            for content in self.contents(share)? {
                self.scrub_content(content)?;
            }
            self.scrub_slabs(share)?;
            self.progress(|progress| progress.shares_done = share + 1);
            if self.shared.clock.elapsed().saturating_sub(self.saved_at) >= SAVE_INTERVAL {
                self.save_progress();
            }
        }
        let now = self.shared.clock.now();
        self.progress(|progress| {
            *progress = ScrubProgress { shares_done: 0, last_pass: Some(now), ..*progress };
        });
        self.save_progress();
        Ok(())
    }

    /// Returns the directory's contents that belong to part `share` of the scrub pass.
    fn contents(&self, share: u16) -> std::result::Result<Vec<ContentId>, StopReason> {
        let mut found = Vec::new();
        let mut start = 0;
        loop {
            self.check_running()?;
            let window = start..start + WINDOW;
            let (contents, more) = self.shared.catalogue().contents(self.lane, window);
            found.extend(contents.into_iter().filter(|content| share_of(*content) == share));
            if !more {
                return Ok(found);
            }
            start += WINDOW;
        }
    }

    /// Scrubs the slabs in one share.
    fn scrub_slabs(&mut self, share: u16) -> std::result::Result<(), StopReason> {
        let shared = self.shared;
        let mut from = u32::from(share);
        loop {
            self.check_running()?;
            let Some(scan) = SlabScan::begin(shared, self.lane, from) else { return Ok(()) };
            let at = scan.file.at;
            let shares = u32::from(SHARES);
            let share = u32::from(share);
            if at % shares == share {
                self.scrub_slab(&scan)?;
            }
            // Skip to the next slab index in this share.
            from = at + 1 + (share + shares - (at + 1) % shares) % shares;
        }
    }

    fn scrub_slab(&mut self, scan: &SlabScan<'_>) -> std::result::Result<(), StopReason> {
        for run in scan.runs(u64::from(STEP_PAGES) * PAGE_SIZE) {
            let all = scan.files[run.clone()].to_vec();
            let (bytes, suspects) = match scan.read(run, self.buffer.bytes()) {
                Ok(read) => read,
                Err(error) if is_transient(&error) => (0, Vec::new()),
                Err(_) => (0, all),
            };
            self.shared.metrics.pages_scrubbed_bytes.inc_by(bytes);
            for suspect in &suspects {
                let SlotLocation { page, length, .. } = *suspect;
                scan.drop_page_cache(suspect);
                self.record_dropped(slab::verify_page(self.shared, page, length).map(u32::from));
            }
            self.pace(bytes)?;
        }
        Ok(())
    }

    fn scrub_content(&mut self, content: ContentId) -> std::result::Result<(), StopReason> {
        let segments = self.shared.catalogue().segments(content);
        for (segment, pages) in segments {
            for run in pages.runs(STEP_PAGES) {
                self.step(IndexKey { content, segment }, run)?;
            }
        }
        Ok(())
    }

    /// Reads a run of pages, rechecks those that fail their checksum, and sleeps to keep to the
    /// rate limit.
    fn step(&mut self, key: IndexKey, run: Range<u32>) -> std::result::Result<(), StopReason> {
        let Some(ScrubbedRun { length, bytes, suspects }) = self.read(key, run) else {
            return self.check_running();
        };
        self.shared.metrics.pages_scrubbed_bytes.inc_by(bytes);
        if !suspects.is_empty() {
            self.verify_suspects(key, length, &suspects);
        }
        self.pace(bytes)
    }

    /// Reads the pages of `run` that are still resident.
    fn read(&mut self, key: IndexKey, run: Range<u32>) -> Option<ScrubbedRun> {
        let (length, pinned) = {
            let mut catalogue = self.shared.catalogue();
            let found = catalogue.find(key.content)?;
            if found.directory != self.lane || !catalogue.directory_mut(self.lane).accepts_pages() {
                return None;
            }
            (found.length, catalogue.pin_untracked(key, run)?)
        };
        // The pin prevents eviction, and keeps a drain from finishing during the read.
        let _hold = Pin::new(self.shared, PinTarget::Segment(pinned.slot));
        let pages = pinned.pages;
        let record = match self.shared.index.get(&key) {
            Ok(record) => record.and_then(|bytes| SegmentRecord::parse(&key, &bytes)),
            Err(error) => {
                tracing::warn!(
                    %error,
                    "failed to read segment record; skipping the segment in this scrub"
                );
                return None;
            }
        };
        let first = key.segment.first_page().0;
        let mut bytes = 0;
        let mut suspects = PageSet::default();
        for run in pages.runs(STEP_PAGES) {
            let offset = PageIndex(first + run.start).start();
            let buffer_length = run.len() * PAGE_SIZE as usize;
            let buffer = &mut self.buffer.bytes()[..buffer_length];
            let path = backing::path(self.shared.root(self.lane), key.content);
            let got = match backing::read_direct(&path, offset, buffer) {
                Ok(got) => got,
                Err(error) if is_transient(&error) => return None,
                // Treat the error as an empty read. All pages then fail their checksum, and the
                // recheck handles the error.
                Err(_) => 0,
            };
            bytes += got as u64;
            for page in run.clone() {
                let range = PageIndex(first + page).range(length);
                let at = (range.start - offset) as usize;
                let page_bytes = self.buffer.bytes()[..got].get(at..at + range.length() as usize);
                let checksum = record.as_ref().and_then(|record| record.checksum(page));
                if checksum.is_none() || page_bytes.map(crc32c) != checksum {
                    suspects.insert(page);
                }
            }
        }
        Some(ScrubbedRun { length, bytes, suspects })
    }

    fn verify_suspects(&self, key: IndexKey, length: u64, suspects: &PageSet) {
        let first = key.segment.first_page().0;
        let pages: Vec<PageIndex> = suspects.iter().map(|page| PageIndex(first + page)).collect();
        // Drop the pages from the kernel's page cache first, or an intact copy there would hide the
        // corruption on disk.
        let ranges: Vec<Range<u64>> =
            pages.iter().map(|page| page.start()..page.start() + PAGE_SIZE).collect();
        let path = backing::path(self.shared.root(self.lane), key.content);
        backing::drop_page_cache(&path, &ranges);
        let content = FileContent { id: key.content, length };
        self.record_dropped(verify::pages(self.shared, content, &pages));
    }

    /// Counts and logs the pages that verification dropped as corrupt.
    fn record_dropped(&self, verified: Result<u32>) {
        match verified {
            Ok(0) => {}
            Ok(dropped) => {
                let dropped = u64::from(dropped);
                self.shared.metrics.pages_rotten.inc_by(dropped);
                self.progress(|progress| progress.corrupt_pages += dropped);
                let directory = self.shared.root(self.lane).display();
                tracing::warn!(%directory, pages = dropped, "the scrubber found corrupt pages");
            }
            Err(error) => tracing::warn!(%error, "failed to verify suspect pages"),
        }
    }

    /// Sleeps after a step to keep to the configured rate, and longer while the disk is busy.
    fn pace(&mut self, bytes: u64) -> std::result::Result<(), StopReason> {
        let options = self.options();
        let delay = options.delay_after(bytes);
        let mut left = delay;
        while !left.is_zero() {
            self.sleep(left.min(IDLE_INTERVAL))?;
            left = left.saturating_sub(IDLE_INTERVAL);
            if self.options() != options {
                return Ok(());
            }
        }
        let mut yielding = YieldBudget { left: delay.saturating_mul(YIELD_FACTOR) };
        while let Some(delay) = yielding.next(self.is_disk_busy()) {
            self.sleep(delay)?;
        }
        Ok(())
    }

    fn is_disk_busy(&mut self) -> bool {
        let reads = self.shared.catalogue().reads;
        let read = std::mem::replace(&mut self.reads_seen, reads) != reads;
        read || self.shared.queue.is_busy(self.lane)
    }

    fn sleep(&self, delay: Duration) -> std::result::Result<(), StopReason> {
        if self.shared.queue.sleep_or_closed(delay) {
            return Err(StopReason::Closing);
        }
        self.check_running()
    }

    fn check_running(&self) -> std::result::Result<(), StopReason> {
        if self.shared.queue.is_closed() {
            return Err(StopReason::Closing);
        }
        if self.is_usable() { Ok(()) } else { Err(StopReason::Unusable) }
    }

    fn options(&self) -> ScrubOptions {
        *self.shared.scrub.lock()
    }

    fn is_usable(&self) -> bool {
        let is_enabled = self.options().is_enabled();
        let mut catalogue = self.shared.catalogue();
        let loading = catalogue.loading;
        let lane = catalogue.directory_mut(self.lane);
        is_enabled && !loading && !lane.reconciling && lane.accepts_pages()
    }

    fn progress<T>(&self, change: impl FnOnce(&mut ScrubProgress) -> T) -> T {
        change(&mut self.shared.catalogue().directory_mut(self.lane).scrub_progress)
    }

    /// Loads the progress saved in the directory.
    fn load_progress(&self) {
        let directory = &self.shared.directories[usize::from(self.lane.0)];
        let (shares_done, last_pass) =
            directory.read_scrub_progress().as_deref().and_then(parse_progress).unwrap_or_default();
        self.progress(|progress| *progress = ScrubProgress { shares_done, last_pass, ..*progress });
    }

    /// Saves the progress for the next process.
    fn save_progress(&mut self) {
        self.saved_at = self.shared.clock.elapsed();
        // The lock keeps the directory from being released, so this never writes to a removed disk.
        let _change = self.shared.directories.lock_changes();
        if !self.is_usable() {
            return;
        }
        let ScrubProgress { shares_done, last_pass, .. } = self.progress(|progress| *progress);
        let directory = &self.shared.directories[usize::from(self.lane.0)];
        let last_pass = last_pass.unwrap_or_default().0;
        if let Err(error) = directory.write_scrub_progress(&format!("{shares_done} {last_pass}\n"))
        {
            tracing::debug!(%error, "failed to save scrubber progress");
        }
    }
}

/// A bounded budget of extra sleep time for yielding to other disk users.
struct YieldBudget {
    left: Duration,
}

impl YieldBudget {
    fn next(&mut self, others: bool) -> Option<Duration> {
        let delay = self.left.min(YIELD_STEP);
        self.left -= delay;
        (others && !delay.is_zero()).then_some(delay)
    }
}

fn share_of(content: ContentId) -> u16 {
    (content.0 >> 120) as u16
}

fn is_transient(error: &io::Error) -> bool {
    error.kind() != ErrorKind::NotFound && IoFailure::classify(error) == IoFailure::Transient
}

/// Parses the saved scrub progress: the number of completed parts of the current pass, and the end
/// time of the last pass. Returns `None` unless `text` is in the format that
/// [`Scrubber::save_progress`] writes.
fn parse_progress(text: &str) -> Option<(u16, Option<UnixMillis>)> {
    let (shares, last_pass) = text.trim_end().split_once(' ')?;
    let shares = shares.parse().ok().filter(|shares| *shares < SHARES)?;
    let last_pass: i64 = last_pass.parse().ok()?;
    Some((shares, (last_pass > 0).then_some(UnixMillis(last_pass))))
}

#[cfg(test)]
mod tests {
    use larder_core::{ByteSize, Metrics};

    use super::*;
    use crate::{
        ContentClass, DirectoryOptions, NewPage, PageBytes, PageStoreOptions, ScrubOptions,
        fill::{PushOutcome, PutCallback, QueuedPage},
        memory_index::MemoryIndex,
    };

    #[test]
    fn delay_follows_the_rate_with_a_one_page_minimum() {
        let scrub = ScrubOptions { bytes_per_second: ByteSize(8 << 20), ..ScrubOptions::default() };
        assert_eq!(scrub.delay_after(1 << 20), Duration::from_millis(125));
        assert_eq!(scrub.delay_after(1), scrub.delay_after(PAGE_SIZE));
        let slowest = ScrubOptions { bytes_per_second: ByteSize(1), ..scrub };
        assert_eq!(slowest.delay_after(PAGE_SIZE), Duration::from_secs(PAGE_SIZE));
    }

    #[test]
    fn yielding_is_bounded() {
        let delay = Duration::from_millis(125);
        let mut busy = YieldBudget { left: delay * YIELD_FACTOR };
        let yielded: Duration = std::iter::from_fn(|| busy.next(true)).sum();
        assert_eq!(yielded, delay * YIELD_FACTOR);
        let mut idle = YieldBudget { left: delay * YIELD_FACTOR };
        assert_eq!(idle.next(false), None);
    }

    #[test]
    fn reads_and_fills_are_noticed() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().to_path_buf();
        let capacity = ByteSize(1 << 20);
        let directories = vec![DirectoryOptions { path, capacity }];
        let options = PageStoreOptions { directories, ..PageStoreOptions::default() };
        let index = Arc::new(MemoryIndex::new());
        let shared = open::open(&options, index, Arc::new(Metrics::new())).unwrap();
        let mut scrubber = Scrubber::new(&shared, LaneIndex(0));
        assert!(!scrubber.is_disk_busy());
        shared.catalogue().reads += 1;
        assert!(scrubber.is_disk_busy(), "a read should mark the disk as busy");
        assert!(!scrubber.is_disk_busy(), "there was no read since the last check");
        let content = ContentId(1);
        let index = PageIndex(0);
        let bytes = PageBytes::from(bytes::Bytes::from_static(b"x"));
        let page = NewPage {
            ownership: crate::Ownership::Owned,
            content,
            length: 1,
            index,
            bytes,
            checksum: 0,
            class: ContentClass::NONE,
            hold: None,
        };
        let queued = QueuedPage { page, done: PutCallback::new(drop) };
        assert!(matches!(shared.queue.push(LaneIndex(0), queued), PushOutcome::Accepted));
        assert!(scrubber.is_disk_busy(), "a queued page should mark the disk as busy");
    }

    #[test]
    fn saved_progress_is_parsed_or_rejected() {
        assert_eq!(parse_progress("7 1800\n"), Some((7, Some(UnixMillis(1800)))));
        assert_eq!(parse_progress("0 0\n"), Some((0, None)));
        for wrong in ["", "7", "256 1", "-1 1", "x 1", "1 1 1"] {
            assert_eq!(parse_progress(wrong), None, "{wrong}");
        }
    }
}
