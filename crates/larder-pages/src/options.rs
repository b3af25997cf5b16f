// SPDX-License-Identifier: Apache-2.0
//! Page store configuration.

use std::{path::PathBuf, time::Duration};

use larder_core::{ByteSize, Clock, Error, PAGE_SIZE, Result};

use crate::catalogue::class::ClassRule;

/// Minimum capacity of a cache directory. A smaller value is rejected as a configuration mistake.
pub(crate) const CAPACITY_MIN: ByteSize = ByteSize(1 << 20);

/// The directories and limits of a page store.
#[derive(Debug, Clone)]
pub struct PageStoreOptions {
    /// The cache directories with their capacities. At least one is required.
    pub directories: Vec<DirectoryOptions>,
    /// Maximum number of backing files kept open for readers, capped at half the process's limit.
    pub descriptors_max: usize,
    /// Number of fill threads per directory. With 0 the store starts no thread, and the caller
    /// calls [`crate::PageStore::run_fills`]. That makes a simulation deterministic.
    pub fill_threads: usize,
    /// Maximum bytes queued for writing. Pages that would exceed this limit are not cached. With
    /// several directories, no directory's queue may grow larger than the unused part of the limit.
    pub fill_queue_bytes_max: ByteSize,
    /// Maximum bytes written between index flushes, which bounds what a crash can leave on disk
    /// without a record. Capped at a quarter of the smallest directory.
    pub unflushed_bytes_max: ByteSize,
    /// Memory limit for decoded segment records (about 2 KiB per 16 MiB of pages).
    pub record_cache_bytes_max: ByteSize,
    /// Memory limit for the catalogue: about 64 bytes per small file and 256 per segment. At the
    /// limit, every new entry evicts another regardless of free disk space, and startup drops the
    /// excess.
    pub index_bytes_max: ByteSize,
    /// The percentage of each disk that the cache frees for other data.
    pub keep_free_percent: Option<u32>,
    /// Settings for background verification of cached pages.
    pub scrub: ScrubOptions,
    /// The initial rules for content classes.
    pub classes: Vec<ClassRule>,
    /// The time source.
    pub clock: Clock,
}

impl Default for PageStoreOptions {
    fn default() -> Self {
        Self {
            directories: Vec::new(),
            descriptors_max: 1024,
            fill_threads: 2,
            fill_queue_bytes_max: ByteSize(64 << 20),
            unflushed_bytes_max: ByteSize(256 << 20),
            record_cache_bytes_max: ByteSize(32 << 20),
            index_bytes_max: ByteSize(u64::MAX),
            keep_free_percent: None,
            scrub: ScrubOptions::default(),
            classes: Vec::new(),
            clock: Clock::system(),
        }
    }
}

/// Configuration of one cache directory.
#[derive(Debug, Clone)]
pub struct DirectoryOptions {
    /// The directory's path. It is created if missing.
    pub path: PathBuf,
    /// Maximum disk space that pages may occupy, in allocated bytes.
    pub capacity: ByteSize,
}

impl DirectoryOptions {
    /// Validates the capacity, without looking at the directory.
    ///
    /// Fails with `Invalid` if it is too small.
    pub fn check(&self) -> Result<()> {
        if self.capacity >= CAPACITY_MIN {
            return Ok(());
        }
        Err(Error::invalid(format!(
            "cache directory {} has a size of {}; the minimum is {CAPACITY_MIN}",
            self.path.display(),
            self.capacity
        )))
    }
}

/// Settings for the scrubber, which verifies cached pages in the background.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ScrubOptions {
    /// Read rate per directory; 0 disables scrubbing.
    pub bytes_per_second: ByteSize,
    /// Minimum interval between the starts of two passes.
    pub pass_interval: Duration,
}

impl Default for ScrubOptions {
    /// Scrubbing is disabled by default.
    fn default() -> Self {
        Self { bytes_per_second: ByteSize(0), pass_interval: Duration::from_secs(3600) }
    }
}

impl ScrubOptions {
    pub(crate) fn is_enabled(&self) -> bool {
        self.bytes_per_second.0 > 0
    }

    /// Returns how long to sleep after reading `bytes`. A smaller read counts as one page, because
    /// it costs the disk about as much.
    pub(crate) fn delay_after(&self, bytes: u64) -> Duration {
        let bytes = bytes.max(PAGE_SIZE);
        let seconds = bytes as f64 / self.bytes_per_second.0.max(1) as f64;
        Duration::try_from_secs_f64(seconds).unwrap_or(Duration::MAX)
    }
}
