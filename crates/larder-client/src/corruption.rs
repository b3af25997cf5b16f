// SPDX-License-Identifier: Apache-2.0
//! Handling of corrupt pages: which pages to report, and when a read gives up.
//!
//! Corruption tends to cluster, so one bad page makes its entire extent suspect. The worker
//! verifies every page of the extent and drops the bad ones, which saves a round trip per page. An
//! extent that still fails after a refetch is retried a few times. The retry limit applies per
//! extent, so a long file can be read no matter how many of its extents are corrupt.

use larder_core::{ByteRange, Error, PageIndex, Path, Result, page};

/// Maximum number of times a read reports the same extent as corrupt before the read fails.
const REPORTS_MAX: u32 = 3;

/// Counts how many times a read has reported the same extent as corrupt. Resets when the read moves
/// past that extent.
#[derive(Debug, Default)]
pub(crate) struct CorruptionRetries {
    end: u64,
    reports: u32,
}

impl CorruptionRetries {
    /// Counts a checksum failure in `extent`, and returns the pages to report to the worker as
    /// suspect. `position` is the read's current offset.
    ///
    /// Fails with `Corrupt` if the retry limit for this extent is exceeded.
    pub(crate) fn suspects(
        &mut self,
        extent: ByteRange,
        position: u64,
        path: &Path,
    ) -> Result<Vec<PageIndex>> {
        if position >= self.end {
            *self = Self { end: extent.end, reports: 0 };
        }
        self.reports += 1;
        if self.reports > REPORTS_MAX {
            return Err(Error::corrupt(format!("{path} repeatedly failed checksum verification")));
        }
        Ok(page::pages_of(extent).map(PageIndex).collect())
    }
}

#[cfg(test)]
mod tests {
    use larder_core::{ErrorKind, PAGE_SIZE};

    use super::*;

    #[test]
    fn only_repeated_corruption_fails_a_read() {
        let path: Path = "/lake/rotten".parse().expect("legal");
        let extent = |nth: u64| ByteRange::new(nth * 4 * PAGE_SIZE, (nth + 1) * 4 * PAGE_SIZE);
        let mut retries = CorruptionRetries::default();
        for nth in 0..10_000 {
            let suspects = retries
                .suspects(extent(nth), extent(nth).start, &path)
                .expect("the first report is allowed");
            assert_eq!((suspects.len(), suspects[0]), (4, PageIndex::at(extent(nth).start)));
        }
        let last = extent(9_999);
        for reached in [0, PAGE_SIZE] {
            retries.suspects(last, last.start + reached, &path).expect("retries remain");
        }
        let error = retries.suspects(last, last.end - 1, &path).expect_err("retries are exhausted");
        assert_eq!(error.kind(), ErrorKind::Corrupt);
    }
}
