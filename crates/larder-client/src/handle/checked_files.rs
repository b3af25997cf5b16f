// SPDX-License-Identifier: Apache-2.0
//! Remembers the results of verifying local files.
//!
//! A result belongs to an inode and its times, so any later write invalidates it. A good one also
//! expires after [`VERIFIED_TTL`], so that silent disk corruption is detected.

use std::{
    collections::HashMap,
    os::unix::fs::MetadataExt,
    sync::{Arc, Weak},
    time::Duration,
};

use larder_core::{ByteRange, Error, Extent, Result, UnixMillis};
use parking_lot::Mutex;
use tokio::sync::{Mutex as AsyncMutex, OwnedMutexGuard};

use super::local::ReadMedium;

/// How long a verification is trusted while the file is unmodified.
pub(super) const VERIFIED_TTL: Duration = Duration::from_secs(600);
/// How long no open waits for a file whose verification was given up. Otherwise every open could
/// read much of the file, only to give up again.
const DEFERRED_TTL: Duration = Duration::from_secs(5);
/// Maximum cached results. When full, the cache is cleared and files are verified again.
const REMEMBERED_MAX: usize = 16_384;
/// A file's modification time must be at least this old to guarantee that a new write would alter
/// it. Kernels record it in ticks of up to 10 ms.
const TICK: Duration = Duration::from_millis(50);

/// A device and an inode number.
type LocalFileId = (u64, u64);

/// The results of verifications, and the locks of those that are running.
#[derive(Debug, Default)]
pub(super) struct CheckedFiles {
    known: Mutex<HashMap<LocalFileId, CheckRecord>>,
    locks: Mutex<HashMap<LocalFileId, Weak<AsyncMutex<()>>>>,
}

#[derive(Debug, Clone, Copy)]
struct CheckRecord {
    times: FileTimes,
    checked: Duration,
    found: CachedCheck,
}

/// The cached result of a verification.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum CachedCheck {
    Good(ReadMedium),
    /// It was not worth waiting for.
    Deferred,
}

/// A local file as it is now.
#[derive(Debug, Clone, Copy)]
pub(super) struct LocalFileIdentity {
    pub(super) file: LocalFileId,
    times: FileTimes,
    /// Whether any new write would alter the times.
    settled: bool,
}

/// Seconds and nanoseconds.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct FileTimes {
    modified: (i64, i64),
    changed: (i64, i64),
}

impl CheckedFiles {
    /// Returns the cached result for the file, unless the file has changed or the result has
    /// expired at `now`.
    pub(super) fn recall(
        &self,
        identity: &LocalFileIdentity,
        now: Duration,
    ) -> Option<CachedCheck> {
        let known = self.known.lock().get(&identity.file).copied()?;
        let ttl = match known.found {
            CachedCheck::Good(_) => VERIFIED_TTL,
            CachedCheck::Deferred => DEFERRED_TTL,
        };
        let is_valid = known.times == identity.times && now.saturating_sub(known.checked) < ttl;
        is_valid.then_some(known.found)
    }

    pub(super) fn remember(
        &self,
        identity: LocalFileIdentity,
        checked: Duration,
        found: CachedCheck,
    ) {
        if !identity.settled {
            return;
        }
        let mut known = self.known.lock();
        if known.len() >= REMEMBERED_MAX {
            known.clear();
        }
        known.insert(identity.file, CheckRecord { times: identity.times, checked, found });
    }

    /// Waits until no other caller is verifying the file.
    pub(super) async fn lock(&self, identity: &LocalFileIdentity) -> OwnedMutexGuard<()> {
        let lock = {
            let mut locks = self.locks.lock();
            locks.retain(|_, lock| lock.strong_count() > 0);
            let lock = locks.get(&identity.file).and_then(Weak::upgrade).unwrap_or_default();
            locks.insert(identity.file, Arc::downgrade(&lock));
            lock
        };
        lock.lock_owned().await
    }
}

impl LocalFileIdentity {
    /// Returns the identity of the extent's local file, or `None` unless the extent covers an
    /// entire regular file of `length` bytes.
    pub(super) fn of(extent: &Extent, length: u64, now: UnixMillis) -> Result<Option<Self>> {
        let whole = extent.is_consistent()
            && extent.offset == 0
            && extent.range == ByteRange::new(0, length);
        let unreadable = |error| Error::unavailable("cannot stat local file").with_source(error);
        let metadata = extent.file.metadata().map_err(unreadable)?;
        if !whole || !metadata.is_file() || metadata.len() != length {
            return Ok(None);
        }
        let modified @ (seconds, nanos) = (metadata.mtime(), metadata.mtime_nsec());
        let times = FileTimes { modified, changed: (metadata.ctime(), metadata.ctime_nsec()) };
        let millis = seconds.saturating_mul(1000).saturating_add(nanos / 1_000_000);
        let settled = now.since(UnixMillis(millis)) > TICK;
        Ok(Some(Self { file: (metadata.dev(), metadata.ino()), times, settled }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn results_expire_and_end_with_a_change() {
        let checked = CheckedFiles::default();
        let times = FileTimes { modified: (3, 4), changed: (3, 4) };
        let identity = LocalFileIdentity { file: (1, 2), times, settled: true };
        let start = Duration::from_secs(1000);
        assert_eq!(checked.recall(&identity, start), None);
        checked.remember(identity, start, CachedCheck::Deferred);
        let almost = start + DEFERRED_TTL - Duration::from_millis(1);
        assert_eq!(checked.recall(&identity, almost), Some(CachedCheck::Deferred));
        assert_eq!(checked.recall(&identity, start + DEFERRED_TTL), None);
        for times in
            [FileTimes { changed: (3, 5), ..times }, FileTimes { modified: (3, 5), ..times }]
        {
            assert_eq!(checked.recall(&LocalFileIdentity { times, ..identity }, start), None);
        }
        let good = CachedCheck::Good(ReadMedium::Memory);
        checked.remember(identity, start, good);
        assert_eq!(checked.recall(&identity, start + DEFERRED_TTL), Some(good));
        assert_eq!(checked.recall(&identity, start + VERIFIED_TTL), None);
    }
}
