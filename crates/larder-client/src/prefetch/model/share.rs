// SPDX-License-Identifier: Apache-2.0
//! Counts the model files that have unread prefetched data, and so compete for the cache.

use std::sync::{Mutex, MutexGuard, PoisonError};

/// The number of competing files, and their total length.
#[derive(Debug, Default)]
pub(super) struct CompetingFiles(Mutex<(u64, u128)>);

/// One file's entry in [`CompetingFiles`]. Dropping it removes the file.
#[derive(Debug)]
pub(super) struct CacheShare<'a> {
    files: &'a CompetingFiles,
    length: u64,
    is_competing: bool,
}

impl CompetingFiles {
    /// Returns the entry for a file of `length` bytes, which does not compete yet.
    pub(super) fn share(&self, length: u64) -> CacheShare<'_> {
        CacheShare { files: self, length, is_competing: false }
    }

    fn lock(&self) -> MutexGuard<'_, (u64, u128)> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl CacheShare<'_> {
    /// Sets whether this file competes. Returns the number and total length of the others that do.
    pub(super) fn update(&mut self, is_competing: bool) -> (u64, u64) {
        let mut totals = self.files.lock();
        let length = u128::from(self.length);
        let (count, bytes) = *totals;
        let (count, bytes) =
            if self.is_competing { (count - 1, bytes - length) } else { (count, bytes) };
        *totals = if is_competing { (count + 1, bytes + length) } else { (count, bytes) };
        self.is_competing = is_competing;
        (count, u64::try_from(bytes).unwrap_or(u64::MAX))
    }
}

impl Drop for CacheShare<'_> {
    fn drop(&mut self) {
        self.update(false);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_model_competes_until_it_is_read_or_closed() {
        let files = CompetingFiles::default();
        let [mut first, mut second, mut third] = [1, 10, 100].map(|length| files.share(length));
        assert_eq!((first.update(true), first.update(true)), ((0, 0), (0, 0)));
        assert_eq!((second.update(true), third.update(true)), ((1, 1), (2, 11)));
        first.update(false);
        assert_eq!(third.update(true), (1, 10));
        drop(second);
        assert_eq!(third.update(true), (0, 0));
    }
}
