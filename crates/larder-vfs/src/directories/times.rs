// SPDX-License-Identifier: Apache-2.0
//! The times and owners of directories. They come from the store, so all mounts agree on them.
//!
//! | the directory | its time |
//! |---|---|
//! | is native, in a `file://` mount | its own |
//! | has a marker with `mtime` | that |
//! | has files or a marker on the first page of its listing | the latest of theirs |
//! | has only subdirectories | that of the first key below it |
//!
//! A listing has no times for subdirectories, so each costs a request, and the kernel wants one for
//! every directory on a path. A read-only mount needs the marker for the owners and the mode, but
//! lists a directory for its time only after a program has listed the parent, and only if the
//! parent does not have many subdirectories. Until then it shows a fixed time.
//!
//! Locking: one mutex guards the cache, and is held only for a single lookup or update.

use std::{
    collections::HashMap,
    fmt::Debug,
    sync::Arc,
    time::{Duration, SystemTime},
};

use larder_client::{
    Caller, Filesystem, Grant, directory,
    message::{CacheOutcome, ListPage, StatRequest},
};
use larder_core::{
    Attributes, Error, FileStatus, Key, MountName, Owners, Ownership, Path, PosixMetadata, Result,
    StoreKind, UnixMillis, Xattrs,
    link::{EntryOperation, RECORDS_OWNERS},
    optional,
    path::SNAPSHOTS,
};
use larder_staging::Staging;
use parking_lot::Mutex;
use tokio::runtime;

use super::{
    emptied::EmptiedDirectories,
    keeping::SpareEntries,
    local_times::{LocalTimes, Saving},
};
use crate::{
    context::MountContext, coordinator::Coordinator, inodes::Inode, refusal::not_kept,
    rename_locks::is_at_or_below, store::Namespace,
};

/// With more subdirectories in one page, [`TimeSource::OnDemand`] does not list them.
pub(crate) const SUBDIRECTORIES_MAX: usize = 100;
/// 2000-01-01, the fixed time. Archivers reject times before 1980.
const FIXED_TIME: UnixMillis = UnixMillis(946_684_800_000);
/// How long a lookup waits for the time. Cached files stay readable while their store is down.
const STORE_WAIT_MAX: Duration = Duration::from_secs(3);
/// How long the store is not asked again after it has taken too long.
const BACKOFF: Duration = Duration::from_secs(30);
/// The least time for which a time is cached.
const TTL_MIN: Duration = Duration::from_secs(1);
/// Maximum number of cached times. At the limit the cache is cleared.
const CACHED_MAX: usize = 1 << 16;

/// The directories of all mounts.
#[derive(Debug)]
pub(crate) struct Directories {
    pub(crate) namespace: Arc<Namespace>,
    pub(super) coordinator: Arc<dyn Coordinator>,
    pub(super) filesystem: Arc<Filesystem>,
    pub(super) staging: Option<Arc<Staging>>,
    pub(super) runtime: runtime::Handle,
    pub(super) local: LocalTimes,
    pub(crate) emptied: EmptiedDirectories,
    pub(super) spare_entries: SpareEntries,
    /// A directory's lock is held while its marker is written or removed.
    pub(super) marker_locks: Mutex<HashMap<Path, Arc<tokio::sync::Mutex<()>>>>,
    /// The time of a directory about which the store tells nothing.
    mounted: SystemTime,
    cache: Mutex<TimeCache>,
}

#[derive(Debug, Default)]
struct TimeCache {
    times: HashMap<Path, CachedTime>,
    /// Until when each slow store is avoided.
    slow: HashMap<MountName, Duration>,
}

#[derive(Debug, Clone, Copy, Default)]
struct CachedTime {
    /// The time in the store, if it is known.
    time: Option<SystemTime>,
    /// `None` until the store has been asked.
    ownership: Option<Ownership>,
    /// Whether the store has, or may have, extended attributes beside the owners.
    may_have_xattrs: bool,
    /// Whether the marker was looked for since it last changed.
    is_checked: bool,
    expires: Duration,
    /// How long before the refresh the store had reported the marker, or its absence.
    age: Duration,
    /// Whether the time came from a listing that had no marker.
    is_unmarked: bool,
    /// Whether a marker was found.
    is_marked: bool,
    /// Whether a request for the marker found it. A hierarchical store lists no marker for a
    /// directory that has entries, although it keeps the directory's metadata.
    is_marker_readable: bool,
    /// Whether the marker has changed or vanished, and the directory was not found since.
    may_be_removed: bool,
    /// Whether a program has listed the parent since the time was fetched.
    is_wanted: bool,
    /// Counts the changes of the marker, so that a refresh notices one that has overtaken it.
    changes: u64,
}

/// When a mount finds the time of a directory that has no marker.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum TimeSource {
    /// After a program has listed the parent.
    OnDemand,
    /// With each lookup.
    Always,
}

impl Directories {
    pub(crate) fn new(
        namespace: Arc<Namespace>,
        coordinator: Arc<dyn Coordinator>,
        staging: Option<Arc<Staging>>,
        context: &MountContext,
        mounted: SystemTime,
    ) -> Self {
        Self {
            filesystem: Arc::clone(&namespace.filesystem),
            namespace,
            coordinator,
            staging,
            runtime: context.runtime.clone(),
            local: LocalTimes::new(context.journal.clone()),
            emptied: EmptiedDirectories::new(context.journal.clone()),
            spare_entries: SpareEntries::default(),
            marker_locks: Mutex::default(),
            mounted,
            cache: Mutex::default(),
        }
    }

    /// Returns the last known time of `directory`, and for how long it is valid. If that is zero,
    /// it needs [`Self::refresh`].
    pub(crate) fn time(&self, directory: &Path) -> (SystemTime, Duration) {
        let local = self.local.get(directory);
        let cached = self.cached(directory);
        if let Some(local) = local.filter(|it| it.saving != Saving::Impossible) {
            return (local.time, if cached.is_checked { TTL_MIN } else { Duration::ZERO });
        }
        let time = cached.time.unwrap_or(FIXED_TIME.to_system_time());
        let ttl = cached.expires.saturating_sub(self.filesystem.clock().elapsed());
        (local.map_or(time, |local| local.time.max(time)), ttl)
    }

    /// Returns the last known owners and mode of `directory`. Until the store has told them, other
    /// users are kept out.
    pub(crate) fn ownership(&self, directory: &Path) -> Ownership {
        let closed = || Ownership {
            mode: self.is_guarded(directory).then_some(0o700),
            ..Ownership::default()
        };
        self.known_ownership(directory).unwrap_or_else(closed)
    }

    pub(super) fn known_ownership(&self, directory: &Path) -> Option<Ownership> {
        self.cached(directory).ownership
    }

    /// Returns whether `directory` is known to have no extended attributes.
    pub(super) fn lacks_xattrs(&self, directory: &Path) -> bool {
        matches!(
            self.cached(directory),
            CachedTime { ownership: Some(_), may_have_xattrs: false, .. }
        )
    }

    pub(crate) fn has_marker(&self, directory: &Path) -> bool {
        matches!(self.cached(directory), CachedTime { is_marked: true, is_checked: true, .. })
    }

    pub(crate) fn may_be_removed(&self, directory: &Path) -> bool {
        self.coordinator.follows_renames() && self.cached(directory).may_be_removed
    }

    /// Returns whether the mode of `directory` decides about the access of other users.
    fn is_guarded(&self, directory: &Path) -> bool {
        self.namespace.settings.allows_others && self.namespace.owners(directory) != Owners::Off
    }

    /// Returns the object that holds the owners of `directory`. The root of a mount can have no
    /// marker, and so has a substitute.
    pub(super) fn marker_of(directory: &Path) -> Result<Path> {
        match directory.key.is_root() {
            true => Ok(Path::new(directory.mount.clone(), Key::new(&format!("{SNAPSHOTS}root"))?)),
            false => Ok(directory.clone()),
        }
    }

    /// Makes the next call read the marker again if `path`, which has changed, is one. Returns its
    /// directory.
    pub(crate) fn on_changed(&self, path: &Path) -> Option<Path> {
        let directory = match path.key.as_str() {
            key if key.is_empty() || key.ends_with('/') => path.clone(),
            key if key.strip_prefix(SNAPSHOTS) == Some("root") => {
                directory::root(path.mount.clone())
            }
            _ => return None,
        };
        // Another client has written or removed the marker, which must then not return.
        let is_own = self.marker_locks.lock().get(path).is_some_and(|it| Arc::strong_count(it) > 1);
        if !is_own && self.namespace.is_object_store(path) {
            self.emptied.remove(path);
            self.spare_entries.forget(path);
        }
        // The kernel may have attributes that this cache has dropped, as after a rename.
        self.update(&directory, |it| CachedTime {
            expires: Duration::ZERO,
            is_checked: false,
            may_be_removed: true,
            changes: it.changes + 1,
            ..it
        });
        Some(directory)
    }

    pub(crate) fn time_source(&self, directory: &Path) -> TimeSource {
        let is_native = || self.filesystem.kind(&directory.mount) == StoreKind::Directory;
        if self.namespace.is_writable(directory) || is_native() {
            TimeSource::Always
        } else {
            TimeSource::OnDemand
        }
    }

    /// Records that a program has listed the parent of `directory`, and may ask for its time.
    pub(crate) fn want(&self, directory: &Path) {
        self.update(directory, |it| CachedTime { is_wanted: true, expires: Duration::ZERO, ..it });
    }

    /// Gets the time of `directory` from the store, and caches it.
    pub(crate) async fn refresh(&self, directory: &Path) {
        if self.show_queued(directory) {
            return;
        }
        let ttl = |age| self.namespace.listed_ttl(&Inode::Directory(directory.clone()), age);
        let source = self.time_source(directory);
        let clock = self.filesystem.clock();
        let cached = self.update(directory, |it| it);
        let expiry = |ttl: Duration| clock.elapsed() + ttl.max(TTL_MIN);
        let is_slow =
            self.cache.lock().slow.get(&directory.mount).is_some_and(|it| clock.elapsed() < *it);
        let is_optional = cached.ownership.is_some() || !self.is_guarded(directory);
        let found = tokio::select! {
            biased;
            () = async {}, if is_slow && is_optional => None,
            found = self.fetch(directory, source, &cached) => found,
            () = clock.sleep(STORE_WAIT_MAX), if is_optional => {
                self.cache.lock().slow.insert(directory.mount.clone(), expiry(BACKOFF));
                None
            }
        };
        let (mut next, ttl) = match found {
            Some(found) => (
                CachedTime { ownership: found.ownership.or(Some(Ownership::default())), ..found },
                ttl(if source == TimeSource::OnDemand { found.age } else { Duration::ZERO }),
            ),
            None => (CachedTime { time: cached.time.or(Some(self.mounted)), ..cached }, TTL_MIN),
        };
        let is_empty = next.is_unmarked && next.time.is_none();
        next.may_be_removed |= is_empty && (cached.is_marked || cached.may_be_removed);
        // The removal of its latest file must not take a directory back in time.
        if cached.is_unmarked && next.is_unmarked {
            next.time = next.time.max(cached.time);
        }
        self.update(directory, |now| match now.changes == cached.changes {
            true => CachedTime { expires: expiry(ttl), is_checked: true, ..next },
            false if now.is_checked => now,
            false => CachedTime {
                expires: Duration::ZERO,
                is_checked: false,
                may_be_removed: true,
                ..next
            },
        });
    }

    /// Returns `None` if the store fails.
    async fn fetch(
        &self,
        directory: &Path,
        source: TimeSource,
        cached: &CachedTime,
    ) -> Option<CachedTime> {
        if self.filesystem.kind(&directory.mount) == StoreKind::Directory {
            return self.fetch_native(directory).await.ok();
        }
        let was_unmarked = cached.is_unmarked && !cached.is_marker_readable;
        let mut marked = match source {
            TimeSource::OnDemand => self.read_marker_if_present(directory).await.ok()?,
            TimeSource::Always if was_unmarked && !directory.key.is_root() => CachedTime::default(),
            TimeSource::Always => self.read_marker(directory).await.ok()?,
        };
        if marked.time.is_some() {
            return Some(marked);
        }
        if source == TimeSource::OnDemand && !cached.is_wanted {
            let CachedTime { time, is_unmarked, may_be_removed, .. } = *cached;
            return Some(CachedTime { time, is_unmarked, may_be_removed, ..marked });
        }
        let Some(page) = self.filesystem.leading_keys(directory, true).await else {
            let time = self.cached(directory).time.or(Some(self.mounted));
            return marked
                .ownership
                .filter(|_| self.is_guarded(directory))
                .map(|_| CachedTime { time, ..marked });
        };
        let is_unmarked = page.entries.first().is_none_or(|it| it.key != directory.key);
        if source == TimeSource::Always && was_unmarked && !is_unmarked {
            marked = self.read_marker(directory).await.ok()?;
        }
        let listed = latest_time(&page);
        let is_marked = !is_unmarked && self.namespace.is_object_store(directory);
        Some(CachedTime { time: marked.time.or(listed), is_marked, is_unmarked, ..marked })
    }

    /// Caches a directory of a `file://` mount that was just changed.
    pub(super) async fn reload_native(&self, directory: &Path) -> Result<()> {
        let found = self.fetch_native(directory).await;
        found.map(|it| self.put(directory, CachedTime { is_checked: true, ..it }))
    }

    /// Fails if the file system of such a directory can't record owners.
    pub(crate) async fn check_records_owners(&self, directory: &Path) -> Result<()> {
        self.records_metadata(directory).await?.ok_or_else(not_kept)
    }

    /// Returns whether that file system can record owners and extended attributes.
    pub(crate) async fn records_metadata(&self, directory: &Path) -> Result<bool> {
        let attributes =
            optional(self.native_status(directory).await)?.and_then(|it| it.attributes);
        Ok(attributes.is_none_or(|it| it.user_value(RECORDS_OWNERS).is_some()))
    }

    async fn fetch_native(&self, directory: &Path) -> Result<CachedTime> {
        let FileStatus { attributes, modified, .. } = self.native_status(directory).await?;
        let owners = self.namespace.owners(directory);
        let may_have_xattrs = attributes.as_ref().is_some_and(|it| !Xattrs::of(it).is_empty());
        let ownership = attributes.map(|it| Ownership::of(&it, owners).or_native(&it, owners));
        Ok(CachedTime {
            time: Some(modified.to_system_time()),
            ownership,
            may_have_xattrs,
            ..CachedTime::default()
        })
    }

    pub(super) async fn native_status(&self, directory: &Path) -> Result<FileStatus> {
        let grant = Grant::internal();
        let stat = EntryOperation::StatDirectory;
        let mut found = self.filesystem.writer().by_name(&grant, directory.clone(), stat).await?;
        Ok(found.pop().ok_or_else(|| Error::not_found("the directory is gone"))?.status)
    }

    /// Like [`Self::read_marker`], but sends no request for a marker that is known to be missing.
    async fn read_marker_if_present(&self, directory: &Path) -> Result<CachedTime> {
        let plain = CachedTime { ownership: Some(Ownership::default()), ..CachedTime::default() };
        if self.namespace.owners(directory) == Owners::Off {
            return Ok(CachedTime { may_have_xattrs: true, ..plain });
        }
        match self.filesystem.lacks_marker(&Self::marker_of(directory)?).await {
            Some(age) => Ok(CachedTime { age, ..plain }),
            None => self.read_marker(directory).await,
        }
    }

    async fn read_marker(&self, directory: &Path) -> Result<CachedTime> {
        let marker = Self::marker_of(directory)?;
        let known = self.cached(directory);
        // Few roots have one, and looking again is worth a request only if there are other users.
        let is_absent = known.is_checked
            && known.ownership.is_some_and(|it| it.is_empty())
            && !known.may_have_xattrs;
        if directory.key.is_root() && is_absent && !self.is_guarded(directory) {
            return Ok(CachedTime::default());
        }
        let request = StatRequest::with_user_metadata(marker);
        let reply = match self.filesystem.stat(&Caller::larder(), request).await {
            Err(error) if error.is_transient() => return Err(error),
            // Metadata that bridges an outage may lack the mode.
            Ok(it)
                if it.status.attributes.is_none() && it.outcome == CacheOutcome::StaleIfError =>
            {
                return Err(Error::unavailable("the store is unreachable"));
            }
            reply => reply.ok(),
        };
        let age = reply.as_ref().map_or(Duration::ZERO, |it| it.age);
        let attributes = reply.and_then(|it| it.status.attributes);
        let is_marker_readable = attributes.is_some() && self.namespace.is_object_store(directory);
        let marked = self.parse_marker(directory, &attributes.unwrap_or_default());
        Ok(CachedTime { is_marker_readable, age, ..marked })
    }

    fn parse_marker(&self, directory: &Path, marker: &Attributes) -> CachedTime {
        let time =
            PosixMetadata::from_attributes(marker).modified.filter(|_| !directory.key.is_root());
        let ownership = Some(Ownership::of(marker, self.namespace.owners(directory)));
        let is_marked = time.is_some() && self.namespace.is_object_store(directory);
        let may_have_xattrs = !Xattrs::of(marker).is_empty();
        let known = CachedTime { time, ownership, may_have_xattrs, ..CachedTime::default() };
        CachedTime { is_marked, is_checked: true, ..known }
    }

    /// Caches a marker that was just written.
    pub(super) fn set_stored(&self, directory: &Path, marker: &Attributes) {
        let expires = self.filesystem.clock().elapsed() + TTL_MIN;
        let marked = self.parse_marker(directory, marker);
        let time = marked.time.or(self.cached(directory).time);
        self.put(directory, CachedTime { time, expires, ..marked });
    }

    fn cached(&self, directory: &Path) -> CachedTime {
        self.cache.lock().times.get(directory).copied().unwrap_or_default()
    }

    fn put(&self, directory: &Path, cached: CachedTime) {
        self.update(directory, |_| cached);
    }

    fn update(&self, directory: &Path, with: impl FnOnce(CachedTime) -> CachedTime) -> CachedTime {
        let times = &mut self.cache.lock().times;
        if times.len() >= CACHED_MAX {
            times.clear();
        }
        let cached = times.entry(directory.clone()).or_default();
        let next = with(*cached);
        *cached = CachedTime { changes: next.changes.max(cached.changes), ..next };
        *cached
    }

    /// Expires the cached time of `directory`.
    pub(super) fn expire(&self, directory: &Path) {
        let times = &mut self.cache.lock().times;
        times.entry(directory.clone()).and_modify(|it| it.expires = Duration::ZERO);
    }

    /// Drops the cached times at and below `directory`.
    pub(super) fn expire_below(&self, directory: &Path) {
        self.cache.lock().times.retain(|path, _| !is_at_or_below(path, directory));
    }
}

pub(super) fn latest_time(page: &ListPage) -> Option<SystemTime> {
    page.entries.iter().map(|it| it.status.modified.to_system_time()).max()
}

/// Returns the names on a page of the listing of `directory`. That of its marker is empty.
pub(super) fn names_in<'a>(directory: &Path, page: &'a ListPage) -> Vec<&'a str> {
    let files = page.entries.iter().map(|it| it.key.as_str());
    let keys = files.chain(page.prefixes.iter().map(String::as_str));
    let names = keys.filter_map(|it| it.strip_prefix(directory.key.as_str()));
    names.map(|it| it.strip_suffix('/').unwrap_or(it)).collect()
}
