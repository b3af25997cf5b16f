// SPDX-License-Identifier: Apache-2.0
//! The [`Worker`]'s cache settings that a reload changes, its capacity, and the state of stores.

use std::path::Path;

use larder_core::{ByteSize, Result};
use larder_pages::{DirectoryOptions, DiskUsage, DrainState};

use super::Worker;

impl Worker {
    /// Returns the state of every cache directory.
    pub fn cache_directories(&self) -> Vec<DiskUsage> {
        self.pages.usage()
    }

    /// Returns the total capacity, in bytes, of the directories that accept pages.
    pub fn serving_capacity(&self) -> u64 {
        let is_serving =
            |disk: &DiskUsage| disk.fault.is_none() && disk.drain_state == DrainState::Serving;
        let serving = self.pages.usage().into_iter().filter(is_serving);
        serving.fold(0, |sum, disk| sum.saturating_add(disk.capacity.0))
    }

    /// Changes the capacity of a cache directory. This call blocks the current thread.
    ///
    /// Fails if the directory is unknown or the capacity is too small.
    pub fn resize_cache_directory(&self, options: &DirectoryOptions) -> Result<()> {
        self.pages.resize_directory(options)?;
        self.directories.update_advisor_capacity();
        Ok(())
    }

    /// Drains a directory that has left the configuration. This call blocks the current thread.
    ///
    /// Fails if the directory is unknown or not writable.
    pub fn remove_cache_directory(&self, path: &Path) -> Result<()> {
        self.pages.remove_directory(path)
    }

    /// Changes how many bytes per second are scrubbed in each directory; 0 disables scrubbing.
    pub fn set_scrub_rate(&self, rate: ByteSize) {
        self.pages.set_scrub_rate(rate);
    }
}
