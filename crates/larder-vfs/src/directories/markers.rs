// SPDX-License-Identifier: Apache-2.0
//! Saves the changes to a directory in its *marker*, the empty object `d/`.
//!
//! What a program sets is saved before its call returns. The times that new and removed entries
//! imply are saved a second later, all together. That only updates a marker that exists, so it
//! never brings back a directory that was removed meanwhile.

use std::{
    sync::Arc,
    time::{Duration, SystemTime},
};

use futures::{StreamExt, TryStreamExt, stream};
use larder_client::{
    Caller, Grant,
    message::{ListRequest, ListStart, StatRequest},
    move_lock::NameGuard,
    write::CopyRequest,
};
use larder_core::{
    Attributes, ErrorKind, Key, Owners, Ownership, Path, PosixMetadata, Result, RetryPolicy,
    StoreKind, TaskKind, link::EntryOperation, optional,
};
use larder_staging::{
    DirectoryRename,
    mount_journal::{RecordKind, Records},
};
use tokio::sync::OwnedMutexGuard;

use super::{
    local_times::{LocalTime, Saving},
    times::Directories,
};
use crate::{
    coordinator::Change,
    request::{current_grant, with_grant},
    store::put_small,
    xattr_change::XattrChange,
};

/// The delay before a change is saved, and between the attempts.
const SAVE_BACKOFF: RetryPolicy =
    RetryPolicy::exponential(Duration::from_secs(1), Duration::from_secs(60));
/// Maximum number of directories that one rename saves concurrently.
const CONCURRENCY: usize = 16;
/// Older metadata of a marker is revalidated before it is rewritten.
const MARKER_AGE_MAX: Duration = Duration::from_secs(3);
/// How far the clock of another node may be ahead.
pub(crate) const CLOCK_SKEW_MAX: Duration = Duration::from_secs(30);
/// The content type that object store tools use for directory markers.
const DIRECTORY: &str = "application/x-directory";

/// What a program changes of a directory, apart from its time.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct DirectoryChange<'a> {
    pub(crate) ownership: Ownership,
    pub(crate) xattr: Option<&'a XattrChange>,
}

impl DirectoryChange<'_> {
    fn is_empty(&self) -> bool {
        self.ownership.is_empty() && self.xattr.is_none()
    }

    fn apply_to(&self, marker: &mut Attributes) -> Result<()> {
        self.ownership.apply_to(marker);
        self.xattr.map_or(Ok(()), |it| it.apply_to(marker))
    }
}

impl Directories {
    /// Restores the changes of a previous process, and resumes saving them.
    pub(crate) fn restore(self: &Arc<Self>, records: &mut Records) -> Result<()> {
        self.local
            .restore(records.take(RecordKind::DirectoryTime))?
            .into_iter()
            .for_each(|it| self.save_later(it));
        for directory in self.emptied.restore(records.take(RecordKind::EmptiedDirectory))? {
            let time = self.local.get(&directory).map_or_else(|| self.now(), |local| local.time);
            self.change(&directory, time, Saving::IfMarked);
        }
        Ok(())
    }

    /// Returns the attributes of the marker of a new directory.
    pub(crate) fn marker_of_new(&self, permissions: u16, ownership: Ownership) -> Attributes {
        new_marker(permissions, Some(self.now()), ownership)
    }

    /// Records that `directory` was created with this marker.
    pub(crate) async fn on_created(&self, directory: &Path, marker: &Attributes) -> Result<()> {
        self.forget(directory);
        if self.filesystem.kind(&directory.mount) == StoreKind::Objects {
            self.set_stored(directory, marker);
        } else if self.namespace.owners(directory) != Owners::Off {
            optional(self.reload_native(directory).await)?;
        }
        Ok(())
    }

    /// Saves the time, owners, mode or extended attribute that a program sets.
    pub(crate) async fn set_attributes(
        self: &Arc<Self>,
        directory: &Path,
        mut time: Option<SystemTime>,
        change: DirectoryChange<'_>,
    ) -> Result<()> {
        let is_object_store = self.namespace.is_object_store(directory);
        if let Some(time) = time.take_if(|_| !is_object_store || directory.key.is_root()) {
            self.set_native_time(directory, time).await?;
            self.change(directory, time, Saving::Always);
        }
        match is_object_store {
            _ if time.is_none() && change.is_empty() => Ok(()),
            true => self.set_in_marker(directory, time, change).await,
            false => match change.xattr {
                Some(xattr) => self.change_native_xattr(directory, xattr).await,
                None => self.set_native_ownership(directory, change.ownership).await,
            },
        }
    }

    async fn set_native_ownership(&self, directory: &Path, change: Ownership) -> Result<()> {
        let _lock = self.lock_marker(directory).await;
        // Other users must not change a real mode with Larder's privileges.
        if self.namespace.settings.allows_others {
            self.check_records_owners(directory).await?;
        }
        self.namespace.entry_operation(directory, EntryOperation::SetOwnership(change)).await?;
        self.reload_native(directory).await
    }

    /// Without a `time`, this also saves the time that is waiting.
    async fn set_in_marker(
        &self,
        directory: &Path,
        time: Option<SystemTime>,
        change: DirectoryChange<'_>,
    ) -> Result<()> {
        let mut amended = Ok(());
        let amend = |marker: &mut Attributes| {
            PosixMetadata { permissions: None, modified: time }.apply_to(marker);
            amended = change.apply_to(marker);
        };
        let is_new = self.staging.as_ref().is_some_and(|it| it.is_directory_queued(directory));
        if is_new && self.amend_queued(directory, amend) {
            return amended;
        }
        let marker = Self::marker_of(directory)?;
        let _lock = self.lock_marker(directory).await;
        self.wait_for_queued(directory).await?;
        let _turn = self.exclude_other_nodes(&marker).await?;
        let waiting = self.local.get(directory);
        let local = time.map(LocalTime::set_by_program).or(waiting);
        let write = async {
            let error = match self.update_marker(&marker, local, change).await {
                Err(error) if !error.is_transient() => error,
                updated => return updated,
            };
            let (ownership, xattrs) = match error.kind() {
                ErrorKind::NotFound => Default::default(),
                // Some stores can't copy a marker.
                _ if change.is_empty() => (
                    self.known_ownership(directory).unwrap_or_default(),
                    self.xattrs(directory).await?,
                ),
                _ => return Err(error),
            };
            if !self.exists(directory).await? {
                return Err(error);
            }
            let time = time.unwrap_or_else(|| self.time(directory).0);
            let mut attributes = new_marker(0o755, Some(time), ownership);
            xattrs.apply_to(&mut attributes);
            change.apply_to(&mut attributes)?;
            put_small(&self.filesystem, &marker, &[], attributes.clone(), None).await?;
            Ok(attributes)
        };
        // The caller may write to the directory, which is enough to change its time. No key reaches
        // Larder's own objects.
        let is_root = directory.key.is_root();
        let grant = if is_root || change.is_empty() { Grant::internal() } else { current_grant() };
        self.set_stored(directory, &with_grant(grant, write).await?);
        if let Some(waiting) = waiting.filter(|_| !is_root) {
            self.local.finish(directory, waiting, true, || self.emptied.remove(directory));
        }
        Ok(())
    }

    /// Records that an entry was added to `directory`.
    pub(crate) fn on_added(self: &Arc<Self>, directory: &Path) {
        if !self.touch_queued(directory, self.now()) {
            self.change(directory, self.now(), Saving::IfMarked);
        }
    }

    /// Records that an entry was removed from `directory`, after [`Self::keep`].
    pub(crate) fn on_removed(self: &Arc<Self>, directory: &Path) {
        self.on_added(directory);
    }

    /// Sets the time of `directory` if it is one of a `file://` mount.
    async fn set_native_time(&self, directory: &Path, time: SystemTime) -> Result<()> {
        let name = Key::new(directory.key.as_str().trim_end_matches('/'))?;
        if self.filesystem.kind(&directory.mount) == StoreKind::Directory && !name.is_root() {
            let path = Path::new(directory.mount.clone(), name);
            self.namespace.entry_operation(&path, EntryOperation::SetTime(time)).await?;
        }
        Ok(())
    }

    /// Keeps the marker of `directory` from being written.
    pub(crate) async fn lock_marker(&self, directory: &Path) -> OwnedMutexGuard<()> {
        let lock = {
            let mut locks = self.marker_locks.lock();
            if locks.len() == locks.capacity() {
                locks.retain(|_, lock| Arc::strong_count(lock) > 1);
            }
            Arc::clone(locks.entry(directory.clone()).or_default())
        };
        lock.lock_owned().await
    }

    /// Keeps other nodes from rewriting or removing `marker`. No precondition covers either.
    pub(crate) async fn exclude_other_nodes(&self, marker: &Path) -> Result<Option<NameGuard>> {
        if NameGuard::is_in_scope() || self.filesystem.kind(&marker.mount) != StoreKind::Objects {
            return Ok(None);
        }
        // A node on its own needs the claim too, against the rename of a directory above.
        self.filesystem.claim(Change::Update(marker)).await.map(Some)
    }

    /// Forgets a directory that is gone.
    pub(crate) fn forget(&self, directory: &Path) {
        self.local.remove(directory);
        self.emptied.remove(directory);
        self.spare_entries.forget(directory);
        self.expire(directory);
    }

    /// Forgets all directories at and below `directory`.
    pub(crate) fn forget_below(&self, directory: &Path) {
        self.local.below(directory).iter().for_each(|(path, _)| self.forget(path));
        self.spare_entries.forget_below(directory);
        self.expire_below(directory);
    }

    /// Follows the rename of a directory.
    pub(crate) fn on_renamed(self: &Arc<Self>, rename: &DirectoryRename) {
        for (path, local) in self.local.below(&rename.from) {
            let Ok(moved) = rename.new_path(&path) else { continue };
            // The directory that is replaced may have left its marker.
            let saving = if moved == rename.to { Saving::IfMarked } else { Saving::Impossible };
            self.change(&moved, local.time, local.saving.max(saving));
            if self.emptied.contains(&path) {
                self.emptied.insert(&moved);
            }
        }
        self.forget_below(&rename.from);
        self.expire_below(&rename.to);
    }

    /// Saves the changes at and below `directory` now.
    pub(crate) async fn save_below(self: &Arc<Self>, directory: &Path) -> Result<()> {
        let changed = stream::iter(self.local.below(directory)).map(Ok);
        changed
            .try_for_each_concurrent(CONCURRENCY, |(path, _)| async move { self.save(&path).await })
            .await
    }

    /// Returns whether any change is waiting to be saved.
    pub(crate) fn has_unsaved_changes(&self) -> bool {
        self.local.is_any_pending()
    }

    fn change(self: &Arc<Self>, directory: &Path, time: SystemTime, saving: Saving) {
        if self.local.set(directory, time, saving) && saving != Saving::Impossible {
            self.save_later(directory.clone());
        }
    }

    fn save_later(self: &Arc<Self>, directory: Path) {
        let this = Arc::clone(self);
        TaskKind::Upload.spawn_on(&self.runtime, async move {
            let mut failures = 0;
            loop {
                this.filesystem.clock().sleep(SAVE_BACKOFF.base_delay(failures)).await;
                let saved = this.save(&directory).await;
                failures = if saved.is_ok() { 0 } else { failures + 1 };
                if let Err(error) = saved {
                    tracing::warn!(
                        %directory,
                        %error,
                        "failed to write a directory's marker"
                    );
                }
                if this.local.get(&directory).is_none_or(|it| it.saving == Saving::Impossible) {
                    return;
                }
            }
        });
    }

    async fn save(&self, directory: &Path) -> Result<()> {
        let _lock = self.lock_marker(directory).await;
        let local = self.local.get(directory).filter(|it| it.saving != Saving::Impossible);
        let Some(local) = local else { return Ok(()) };
        self.wait_for_queued(directory).await?;
        let is_native = self.filesystem.kind(&directory.mount) == StoreKind::Directory;
        let saved = self.save_time(directory, local).await;
        if !saved.as_ref().is_err_and(|error| error.is_transient()) {
            self.local.finish(directory, local, is_native || matches!(saved, Ok(true)), || {
                self.emptied.remove(directory);
                self.expire(directory);
            });
        }
        saved.map(drop)
    }

    /// Updates the marker if there is one, and returns whether it then has the time.
    async fn save_time(&self, directory: &Path, local: LocalTime) -> Result<bool> {
        if directory.key.is_root() {
            return Ok(false);
        }
        // Keep the time that programs have seen. Only the directory's owner may do that.
        if let Err(error) = self.set_native_time(directory, local.time).await {
            tracing::debug!(%directory, %error, "cannot set the time of a directory");
        }
        if self.filesystem.kind(&directory.mount) != StoreKind::Objects {
            return Ok(false);
        }
        let _turn = self.exclude_other_nodes(directory).await?;
        match self.update_marker(directory, Some(local), DirectoryChange::default()).await {
            Ok(marker) => {
                self.set_stored(directory, &marker);
                Ok(true)
            }
            Err(error) if error.is_transient() => Err(error),
            Err(error) => {
                tracing::debug!(%directory, %error, "cannot update a marker");
                Ok(false)
            }
        }
    }

    /// Returns whether a directory without a marker is still there. Another node may have moved it.
    async fn exists(&self, directory: &Path) -> Result<bool> {
        Ok(directory.key.is_root()
            || self.emptied.contains(directory)
            || self.has_keys(directory).await?)
    }

    async fn has_keys(&self, directory: &Path) -> Result<bool> {
        let listed = self.filesystem.list(&Caller::larder(), first_two(directory)).await?;
        Ok(!listed.page.entries.is_empty())
    }

    /// Copies the marker onto itself, which fails if another client has removed the directory.
    async fn update_marker(
        &self,
        directory: &Path,
        local: Option<LocalTime>,
        change: DirectoryChange<'_>,
    ) -> Result<Attributes> {
        let grant = current_grant();
        let stat = StatRequest::with_user_metadata(directory.clone());
        let mut found = self.filesystem.stat(&grant, stat.clone()).await?;
        // The copy replaces the owners too, and no precondition covers those.
        if found.age > MARKER_AGE_MAX {
            found = self.filesystem.stat(&grant, StatRequest { now: true, ..stat }).await?;
        }
        let status = found.status;
        let mut attributes = status.attributes.as_deref().cloned().unwrap_or_default();
        let posix = PosixMetadata::from_attributes(&attributes);
        // The copy itself renews a marker that was made without a time.
        let has_no_time = posix.permissions.is_some() && posix.modified.is_none();
        // Another node may have saved a later change. A time far ahead was set by a program.
        let stored = posix.modified.filter(|it| *it < self.now() + CLOCK_SKEW_MAX);
        let is_later = |time| !has_no_time && stored < Some(time);
        let local = local.filter(|it| it.saving == Saving::Always || is_later(it.time));
        PosixMetadata { permissions: None, modified: local.map(|it| it.time) }
            .apply_to(&mut attributes);
        change.apply_to(&mut attributes)?;
        let copy = CopyRequest::new(directory.clone(), directory.clone());
        let copy =
            CopyRequest { attributes: Some(attributes.clone()), source: Some(status), ..copy };
        self.filesystem.copy(&grant, copy).await.map(|_| attributes)
    }

    pub(super) fn now(&self) -> SystemTime {
        self.filesystem.clock().now().to_system_time()
    }
}

/// Without a `time`, the marker counts like a file of its directory, whose time then also shows the
/// files that other clients add.
pub(super) fn new_marker(
    permissions: u16,
    time: Option<SystemTime>,
    ownership: Ownership,
) -> Attributes {
    let mut attributes =
        Attributes { content_type: Some(DIRECTORY.to_owned()), ..Attributes::default() };
    PosixMetadata { permissions: Some(permissions), modified: time }.apply_to(&mut attributes);
    ownership.apply_to(&mut attributes);
    attributes
}

/// Builds an uncached request for the first two keys of `directory`: its marker and one more.
pub(crate) fn first_two(directory: &Path) -> ListRequest {
    let all = ListRequest::for_directory(directory, ListStart::Beginning);
    ListRequest { delimiter: None, max: 2, current: false, now: true, ..all }
}
