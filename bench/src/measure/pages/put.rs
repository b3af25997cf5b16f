// SPDX-License-Identifier: Apache-2.0
//! Compares puts into a full page store, where every put causes eviction, with the raw disk write
//! rate: `pwrite` of the same number of bytes to a preallocated file.
//!
//! Neither side syncs while writing. Both sync at the end of a round, and that time is included.
//! The page store uses its real on-disk index.

use std::{
    fs::File,
    os::unix::fs::FileExt as _,
    path::Path,
    sync::{
        Arc, Condvar, Mutex, PoisonError,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use anyhow::{Context as _, Result, bail};
use bytes::Bytes;
use larder_core::{ByteSize, Clock, ContentId, Metrics, PAGE_SIZE, PageIndex, Random, crc32c};
use larder_meta::MetaStore;
use larder_pages::{
    ContentClass, DirectoryOptions, NewPage, Ownership, PageStore, PageStoreOptions, PutOutcome,
};
use larder_worker::ResidencyIndex;
use rustix::fs::{FallocateFlags, fallocate, syncfs};

use crate::{
    measure::plan::{Effort, Plan},
    report::row::{Bound, Row},
};

/// Minimum write rate, as a fraction of the disk's. A fast disk that is mounted with `discard`
/// reaches only 0.4 to 0.8, and fails this floor.
const RATE_FLOOR: f64 = 0.85;
const RATE_GOAL: f64 = 0.9;
const PAUSE_CEILING_MS: f64 = 50.0;
/// Length of each file that is put: four segments.
const CONTENT: u64 = 64 << 20;
/// Maximum bytes in flight; the page store rejects puts above 64 MiB.
const IN_FLIGHT_MAX: u64 = 32 << 20;
/// Number of distinct pages, reused under different content ids.
const POOL: usize = 1024;
/// Size of each `pwrite` of the reference.
const WRITE: usize = 1 << 20;

/// The measurements of one round on one side.
#[derive(Debug, Clone, Copy)]
struct WriteResult {
    bytes: u64,
    wall: Duration,
    /// Duration of the slowest call.
    call: Duration,
    /// The longest interval without progress.
    pause: Duration,
}

pub(super) fn measure(plan: &Plan) -> Result<Vec<Row>> {
    // The kernel buffers up to a tenth of memory before writeback starts. A round several times
    // that size shows the sustained rate, and a cache that large evicts only data that is already
    // on disk.
    let (capacity, round_bytes): (u64, u64) = match plan.effort {
        Effort::Quick => (1 << 30, 1 << 30),
        Effort::Full => (6 << 30, 10 << 30),
    };
    let folder = plan.scratch_folder()?;
    let mut side = PutWorkload::start(folder.path(), capacity)?;
    let disk = Disk::start(folder.path(), round_bytes)?;
    // Fill the store until eviction has started.
    side.round(capacity)?;
    side.round(capacity / 4)?;
    let row =
        |figure| Row { bench: "pages", case: "put, cache full".into(), figure, ..Row::default() };
    let bound = Some(Bound::AtLeast(RATE_FLOOR));
    let goal = Some(Bound::AtLeast(RATE_GOAL));
    let mut rate = Row { bound, goal, ..row("MB / s, synced") };
    let mut call = Row { bound: Some(Bound::AtMost(PAUSE_CEILING_MS)), ..row("longest put, ms") };
    let mut pause = row("longest time without a completed put, ms");
    let mut disk_pause = row("longest pwrite of the reference, ms");
    for round in 0..plan.rounds() {
        for turn in 0..2 {
            if (round + turn) % 2 == 0 {
                let written = side.round(round_bytes)?;
                rate.larder.push(megabytes_per_s(&written));
                call.larder.push(written.call.as_secs_f64() * 1e3);
                pause.larder.push(written.pause.as_secs_f64() * 1e3);
            } else {
                let written = disk.round(round_bytes)?;
                rate.reference.push(megabytes_per_s(&written));
                disk_pause.larder.push(written.call.as_secs_f64() * 1e3);
            }
        }
    }
    side.store.close()?;
    Ok(vec![rate, call, pause, disk_pause])
}

/// Generates the pages to put, with their checksums.
fn pool() -> Vec<(Bytes, u32)> {
    let pages = (0..POOL).map(|seed| {
        let bytes = Bytes::from(Random::seeded(seed as u64).bytes(PAGE_SIZE as usize));
        let checksum = crc32c(&bytes);
        (bytes, checksum)
    });
    pages.collect()
}

/// A page store under continuous puts.
struct PutWorkload {
    store: Arc<PageStore>,
    metrics: Arc<Metrics>,
    root: File,
    capacity: u64,
    pool: Vec<(Bytes, u32)>,
    contents: u64,
    gate: Arc<InFlightLimiter>,
}

impl PutWorkload {
    fn start(folder: &Path, capacity: u64) -> Result<Self> {
        let metrics = Arc::new(Metrics::new());
        let meta = larder_meta::MetaStoreOptions::new(folder.join("meta"));
        let meta = MetaStore::open(meta, Arc::clone(&metrics))?;
        let path = folder.join("cache");
        let directory = DirectoryOptions { path: path.clone(), capacity: ByteSize(capacity) };
        let options =
            PageStoreOptions { directories: vec![directory], ..PageStoreOptions::default() };
        let index = Arc::new(ResidencyIndex::new(meta));
        let store = PageStore::open(options, index, Arc::clone(&metrics))?;
        let root = File::open(&path)?;
        let pool = pool();
        let gate = Arc::default();
        Ok(Self { store, metrics, root, capacity, pool, contents: 0, gate })
    }

    /// Puts at least `bytes`, in whole files, and syncs the disk.
    fn round(&mut self, bytes: u64) -> Result<WriteResult> {
        let clock = Clock::system();
        let evicted = self.metrics.pages_evicted.get();
        self.gate.begin(&clock);
        let mut put = 0;
        let mut call = Duration::ZERO;
        while put < bytes {
            for index in 0..CONTENT / PAGE_SIZE {
                self.gate.enter()?;
                let page = self.page(PageIndex(u32::try_from(index)?));
                let gate = Arc::clone(&self.gate);
                let timer = clock.clone();
                let start = clock.elapsed();
                self.store.put(page, move |outcome| gate.leave(outcome, timer.elapsed()));
                call = call.max(clock.elapsed() - start);
            }
            self.contents += 1;
            put += CONTENT;
        }
        let pause = self.gate.finish()?;
        syncfs(&self.root)?;
        let wall = clock.elapsed();
        let used: u64 = self.store.usage().iter().map(|disk| disk.resident.0).sum();
        if used > self.capacity {
            bail!("{used} bytes are cached, but the capacity is {}", self.capacity);
        }
        let full = self.contents * CONTENT > 2 * self.capacity;
        if full && self.metrics.pages_evicted.get() == evicted {
            bail!("nothing was evicted, so the cache was not full");
        }
        Ok(WriteResult { bytes: put, wall, call, pause })
    }

    fn page(&self, index: PageIndex) -> NewPage {
        let (bytes, checksum) = self.pool[index.0 as usize % POOL].clone();
        // Any unique id works; the page store distributes files by id.
        let random = Random::seeded(self.contents);
        let content = ContentId(u128::from(random.next()) << 64 | u128::from(random.next()));
        let bytes = bytes.into();
        let class = ContentClass::NONE;
        let host = Ownership::Owned;
        NewPage {
            content,
            length: CONTENT,
            index,
            bytes,
            checksum,
            class,
            ownership: host,
            hold: None,
        }
    }
}

/// Limits the bytes in flight, and records the longest gap between completions.
#[derive(Debug, Default)]
struct InFlightLimiter {
    state: Mutex<InFlightState>,
    completed: Condvar,
    rejected: AtomicU64,
}

#[derive(Debug, Default)]
struct InFlightState {
    in_flight: u64,
    last: Duration,
    pause: Duration,
}

impl InFlightLimiter {
    /// Longer than any working disk needs.
    const TIMEOUT: Duration = Duration::from_secs(60);

    fn begin(&self, clock: &Clock) {
        let mut state = self.state.lock().unwrap_or_else(PoisonError::into_inner);
        *state = InFlightState { last: clock.elapsed(), ..InFlightState::default() };
    }

    /// Waits until another page may be put.
    fn enter(&self) -> Result<()> {
        self.wait_until_at_most(IN_FLIGHT_MAX - PAGE_SIZE)?;
        self.state.lock().unwrap_or_else(PoisonError::into_inner).in_flight += PAGE_SIZE;
        Ok(())
    }

    fn leave(&self, outcome: PutOutcome, now: Duration) {
        if outcome != PutOutcome::Cached {
            self.rejected.fetch_add(1, Ordering::Relaxed);
        }
        let mut state = self.state.lock().unwrap_or_else(PoisonError::into_inner);
        state.in_flight -= PAGE_SIZE;
        state.pause = state.pause.max(now.saturating_sub(state.last));
        state.last = state.last.max(now);
        drop(state);
        self.completed.notify_all();
    }

    /// Waits for all puts to complete. Returns the longest gap between completions.
    fn finish(&self) -> Result<Duration> {
        self.wait_until_at_most(0)?;
        let lost = self.rejected.swap(0, Ordering::Relaxed);
        if lost > 0 {
            bail!("{lost} pages were not cached, so the put rate is meaningless");
        }
        Ok(self.state.lock().unwrap_or_else(PoisonError::into_inner).pause)
    }

    fn wait_until_at_most(&self, bytes: u64) -> Result<()> {
        let state = self.state.lock().unwrap_or_else(PoisonError::into_inner);
        let waited = self
            .completed
            .wait_timeout_while(state, Self::TIMEOUT, |state| state.in_flight > bytes);
        let (_state, timeout) = waited.unwrap_or_else(PoisonError::into_inner);
        if timeout.timed_out() {
            bail!("the page store completed no put within {:?}", Self::TIMEOUT);
        }
        Ok(())
    }
}

/// The reference: a preallocated file.
struct Disk {
    file: File,
    bytes: Vec<u8>,
}

impl Disk {
    fn start(folder: &Path, length: u64) -> Result<Self> {
        let file = File::options()
            .create_new(true)
            .read(true)
            .write(true)
            .open(folder.join("reference"))?;
        fallocate(&file, FallocateFlags::empty(), 0, length)
            .context("failed to allocate the reference file")?;
        let bytes = Random::seeded(1).bytes(WRITE);
        let disk = Self { file, bytes };
        // Write once before measuring: the file system zeroes unwritten blocks on first write.
        disk.round(length)?;
        Ok(disk)
    }

    fn round(&self, bytes: u64) -> Result<WriteResult> {
        let clock = Clock::system();
        let mut call = Duration::ZERO;
        for offset in (0..bytes).step_by(WRITE) {
            let start = clock.elapsed();
            self.file.write_all_at(&self.bytes, offset)?;
            call = call.max(clock.elapsed() - start);
        }
        syncfs(&self.file)?;
        Ok(WriteResult { bytes, wall: clock.elapsed(), call, pause: call })
    }
}

#[expect(clippy::cast_precision_loss, reason = "measured values stay far below 2^52")]
fn megabytes_per_s(written: &WriteResult) -> f64 {
    written.bytes as f64 / 1e6 / written.wall.as_secs_f64()
}
