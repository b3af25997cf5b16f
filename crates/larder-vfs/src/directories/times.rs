// SPDX-License-Identifier: Apache-2.0
//! The modification times of directories. They come from the store, so all mounts agree on them.
//!
//! | the directory | its time |
//! |---|---|
//! | is native, in a `file://` mount | its own |
//! | has a marker with `mtime`, on a mount that shows such metadata | that |
//! | has files or a marker on the first page of its listing | the latest of theirs |
//! | has only subdirectories | that of the first key below it |
//!
//! A listing has no times for subdirectories, so each costs a request. A mount that shows only the
//! store's own metadata therefore gives them a fixed time if there are many in one directory.
//!
//! Locking: one mutex guards the cache, and is held only for a single lookup or update.

use std::{
    collections::HashMap,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::{Duration, SystemTime},
};

use larder_client::{
    Caller, Filesystem, Grant,
    message::{ListRequest, ListStart, StatRequest},
};
use larder_core::{
    ErrorKind, MountName, Path, PosixMetadata, Result, StoreKind, UnixMillis, link::EntryOperation,
};
use larder_staging::mount_journal::MountJournal;
use tokio::runtime;

use super::{
    emptied::{EmptiedDirectories, is_below},
    local_times::{LocalTimes, Saving},
};
use crate::inode::parent_directory;

/// With more subdirectories in one directory, [`TimeSource::Listings`] gives them the fixed time.
pub(crate) const SUBDIRECTORIES_MAX: usize = 100;
/// 2000-01-01, the fixed time. Archivers reject times before 1980.
const FIXED_TIME: UnixMillis = UnixMillis(946_684_800_000);
/// How long a lookup waits for the time. Cached files stay readable while their store is down.
const STORE_WAIT_MAX: Duration = Duration::from_secs(2);
/// How long the store is not asked again after it has failed or taken too long.
const BACKOFF: Duration = Duration::from_secs(30);
/// The least time for which a time is cached.
pub(super) const TTL_MIN: Duration = Duration::from_secs(1);
/// Maximum number of cached times. At the limit the cache is cleared.
const CACHED_MAX: usize = 1 << 16;
/// Number of locks over which the markers of all directories are spread.
const MARKER_LOCKS: usize = 64;

/// The directories of all mounts.
#[derive(Debug)]
pub(crate) struct Directories {
    pub(super) filesystem: Arc<Filesystem>,
    pub(super) runtime: runtime::Handle,
    pub(super) local: LocalTimes,
    pub(crate) emptied: EmptiedDirectories,
    /// One is held while a marker is written or removed.
    pub(super) marker_locks: [tokio::sync::Mutex<()>; MARKER_LOCKS],
    /// The time of a directory about which the store tells nothing.
    mounted: SystemTime,
    cache: Mutex<TimeCache>,
}

#[derive(Debug, Default)]
struct TimeCache {
    /// The time in the store, and when that expires.
    times: HashMap<Path, (SystemTime, Duration)>,
    /// Until when each slow store is avoided.
    slow: HashMap<MountName, Duration>,
}

/// What a mount takes the times of directories from.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum TimeSource {
    /// Listings only.
    Listings,
    /// The metadata of markers too.
    Markers,
}

impl Directories {
    pub(crate) fn new(
        filesystem: Arc<Filesystem>,
        runtime: runtime::Handle,
        journal: &MountJournal,
        mounted: SystemTime,
    ) -> Self {
        Self {
            filesystem,
            runtime,
            local: LocalTimes::new(journal.clone()),
            emptied: EmptiedDirectories::new(journal.clone()),
            marker_locks: std::array::from_fn(|_| tokio::sync::Mutex::default()),
            mounted,
            cache: Mutex::default(),
        }
    }

    /// Returns the last known time of `directory`, and for how long it is valid. If that is zero,
    /// it needs [`Self::refresh`].
    pub(crate) fn time(&self, directory: &Path) -> (SystemTime, Duration) {
        let local = self.local.get(directory);
        if let Some(local) = local.filter(|it| it.saving != Saving::Impossible) {
            return (local.time, TTL_MIN);
        }
        let cached = self.lock().times.get(directory).copied();
        let (time, expires) = cached.unwrap_or((FIXED_TIME.to_system_time(), Duration::ZERO));
        let ttl = expires.saturating_sub(self.filesystem.clock().elapsed());
        (local.map_or(time, |local| local.time.max(time)), ttl)
    }

    /// Gets the time of `directory` from the store, and caches it for `ttl`.
    pub(crate) async fn refresh(&self, directory: &Path, source: TimeSource, ttl: Duration) {
        let clock = self.filesystem.clock();
        let is_slow =
            self.lock().slow.get(&directory.mount).is_some_and(|it| clock.elapsed() < *it);
        let found = tokio::select! {
            biased;
            () = async {}, if is_slow => None,
            found = self.fetch(directory, source) => Some(found),
            () = clock.sleep(STORE_WAIT_MAX) => {
                self.lock().slow.insert(directory.mount.clone(), clock.elapsed() + BACKOFF);
                None
            }
        };
        let known = || self.lock().times.get(directory).map_or(self.mounted, |(time, _)| *time);
        match found {
            Some(Ok(Some(time))) => self.set_stored(directory, time, ttl),
            Some(Ok(None)) => self.set_stored(directory, FIXED_TIME.to_system_time(), ttl),
            Some(Err(error)) if error.kind() == ErrorKind::Denied => {
                self.set_stored(directory, known(), BACKOFF)
            }
            Some(Err(_)) | None => self.set_stored(directory, known(), TTL_MIN),
        }
    }

    async fn fetch(&self, directory: &Path, source: TimeSource) -> Result<Option<SystemTime>> {
        let (filesystem, larder) = (&self.filesystem, Caller::larder());
        let first_page =
            |directory: &Path| ListRequest::for_directory(directory, ListStart::Beginning);
        if source == TimeSource::Listings
            && let Some(parent) = parent_directory(directory)
        {
            let siblings = filesystem.list(&larder, first_page(&parent)).await?;
            if siblings.page.prefixes.len() > SUBDIRECTORIES_MAX {
                return Ok(None);
            }
        }
        if filesystem.kind(&directory.mount) == StoreKind::Directory {
            let (grant, stat) = (Grant::internal(), EntryOperation::StatDirectory);
            let found = filesystem.writer().by_name(&grant, directory.clone(), stat).await?;
            return Ok(found.first().map(|it| it.status.modified.to_system_time()));
        }
        if source == TimeSource::Markers && !directory.key.is_root() {
            let marker =
                filesystem.stat(&larder, StatRequest::with_user_metadata(directory.clone()));
            let attributes = match marker.await {
                Err(error) if error.is_transient() => return Err(error),
                marker => marker.ok().and_then(|it| it.status.attributes),
            };
            if let Some(time) =
                attributes.and_then(|it| PosixMetadata::from_attributes(&it).modified)
            {
                return Ok(Some(time));
            }
        }
        let mut page = filesystem.list(&larder, first_page(directory)).await?.page;
        if page.entries.is_empty() && !page.prefixes.is_empty() {
            let first_key = ListRequest { delimiter: None, max: 1, ..first_page(directory) };
            page = filesystem.list(&larder, first_key).await?.page;
        }
        Ok(page.entries.iter().map(|it| it.status.modified).max().map(UnixMillis::to_system_time))
    }

    pub(super) fn set_stored(&self, directory: &Path, time: SystemTime, ttl: Duration) {
        let (times, expires) =
            (&mut self.lock().times, self.filesystem.clock().elapsed() + ttl.max(TTL_MIN));
        if times.len() >= CACHED_MAX {
            times.clear();
        }
        times.insert(directory.clone(), (time, expires));
    }

    /// Drops the cached time of `directory`.
    pub(super) fn expire(&self, directory: &Path) {
        self.lock().times.remove(directory);
    }

    /// Drops the cached times at and below `directory`.
    pub(super) fn expire_below(&self, directory: &Path) {
        self.lock().times.retain(|path, _| !is_below(path, directory));
    }

    fn lock(&self) -> MutexGuard<'_, TimeCache> {
        self.cache.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
