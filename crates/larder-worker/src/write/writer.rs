// SPDX-License-Identifier: Apache-2.0
//! Writes and removes files in their store, then publishes the change.

use std::sync::Arc;

use futures::{FutureExt, future::BoxFuture};
use larder_core::{
    Clock, Error, ErrorKind, Fence, FileStatus, Key, Path, RemovalCondition, Result, Timestamp,
};
use larder_meta::{MetaStore, PathState};
use larder_protocol::{
    member::WorkerId,
    wire::{
        move_lock::{MoveKind, NameGuard},
        write::{Precondition, Removal, WriteRequest},
    },
};
use larder_ufs::{
    NewFile,
    mount::PreconditionKind,
    priority::{Priority, Urgency},
};

use super::{
    change::ChangePublisher,
    condition::{PreconditionChecker, store_precondition},
    copy_proof::CopySources,
    exposed_removals::{Reach, RemovalBarrier},
    lock_table::ChangeKind,
    move_locks::MoveLocks,
    task::run_to_completion,
    write_through::WriteCache,
};
use crate::{
    invalidation::NewFileState,
    mount::{Mount, WorkerMounts},
    resources::Resources,
};

/// Changes files in their backing stores.
#[derive(Debug)]
pub(crate) struct Writer {
    pub(super) mounts: Arc<WorkerMounts>,
    pub(super) meta: Arc<MetaStore>,
    pub(super) clock: Clock,
    pub(super) publisher: Arc<ChangePublisher>,
    pub(super) preconditions: Arc<PreconditionChecker>,
    pub(super) write_cache: Arc<WriteCache>,
    pub(super) sources: Arc<CopySources>,
    pub(crate) locks: Arc<MoveLocks>,
}

impl Writer {
    pub(crate) fn new(
        resources: &Resources,
        publisher: &Arc<ChangePublisher>,
        preconditions: &Arc<PreconditionChecker>,
        write_cache: &Arc<WriteCache>,
        sources: &Arc<CopySources>,
        locks: &Arc<MoveLocks>,
    ) -> Arc<Self> {
        Arc::new(Self {
            mounts: Arc::clone(&resources.mounts),
            meta: Arc::clone(&resources.meta),
            clock: resources.clock.clone(),
            publisher: Arc::clone(publisher),
            preconditions: Arc::clone(preconditions),
            write_cache: Arc::clone(write_cache),
            sources: Arc::clone(sources),
            locks: Arc::clone(locks),
        })
    }

    pub(crate) async fn handle_write(
        self: &Arc<Self>,
        request: WriteRequest,
    ) -> Result<FileStatus> {
        let mount = self.mounts.writable_mount(&request.path.mount)?;
        let this = Arc::clone(self);
        self.run_change(&Arc::clone(&mount), request.path.key.clone(), async move {
            let WriteRequest { path, length, body, attributes, only_if, is_bulk } = request;
            let guard = PreconditionKind::for_create(path.key.as_str(), length);
            // Skip the precondition check for a job that writes to a mounted directory. That
            // backend does its own check, which ignores changes to the hard link count.
            let precondition =
                only_if.as_ref().filter(|_| !(is_bulk && mount.storage.is_directory()));
            let check = this
                .preconditions
                .local_precondition(&mount, &path, precondition, guard, is_bulk)
                .await;
            let is_first = PreconditionChecker::must_check_before_upload(
                &mount,
                check.as_ref(),
                guard,
                length,
            )
            .await;
            let (cacher, body) = match is_bulk {
                true => (None, body),
                false => this.write_cache.cache_written_body(&mount, &path, length, body),
            };
            let _permit = mount.storage.acquire_write_permit().await;
            let urgency = urgency(is_bulk);
            let store = mount.storage.with_priority(&Priority::new(urgency));
            let started = this.clock.timestamp();
            let over = store_precondition(only_if.as_ref());
            let (first, at_end) = if is_first { (check, None) } else { (None, check) };
            let written = async {
                let _lock = this
                    .preconditions
                    .lock_and_check(&mount, &path, first.as_ref(), urgency)
                    .await?;
                // Unless the check has already run, lock the key at the end of the body. This also
                // applies without a precondition to check, as in a job's write to a mounted
                // directory.
                let (body, _lock_at_end) = match is_first {
                    true => (body, Arc::default()),
                    false => this.preconditions.check_at_end_of_body(&mount, &path, body, at_end),
                };
                let file = NewFile { length, body, attributes: &attributes, precondition: over };
                mount.record_result(store.write(&path.key, file).await)
            };
            let written = written.await;
            if let (Some(cacher), Ok(status)) = (cacher, &written) {
                cacher.commit(&status.version).await;
            }
            this.finish_write(&mount, &path, written, started).await
        })
        .await
    }

    pub(crate) async fn handle_remove(
        self: &Arc<Self>,
        path: Path,
        removal: Removal,
    ) -> Result<()> {
        let mount = self.mounts.writable_mount(&path.mount)?;
        let this = Arc::clone(self);
        let may_have_moved = !removal.is_bulk && self.locks.is_renaming(&mount, &path.key);
        let is_checked_first = match &removal.only_if {
            RemovalCondition::Unchanged(expected) => !mount.storage.validates(expected),
            RemovalCondition::None | RemovalCondition::JustSeen(_) => false,
        };
        let is_in_directory_rename = NameGuard::is_in_scope();
        let keys = std::slice::from_ref(&path.key);
        let guard = self.locks.begin_change(&mount, keys, ChangeKind::Removal).await?;
        let fence = NameGuard::removal_fence();
        run_to_completion(async move {
            let _guard = guard;
            let mut barrier = None;
            if is_checked_first {
                // The rename of a directory has sent the peers a barrier of its own.
                let peers = match is_in_directory_rename {
                    true => Vec::new(),
                    false => this.publisher.interested_peers(&mount, &path.key).await,
                };
                barrier = Some(Box::pin(this.bar_writes(&mount, &path.key, peers)).await?);
            }
            // The removal of a file that lives on under another name must not succeed.
            if may_have_moved {
                mount.storage.foreground().stat(&path.key).await?;
            }
            let _permit = mount.storage.acquire_write_permit().await;
            let started = this.clock.timestamp();
            let urgency = urgency(removal.is_bulk);
            let deletion = matches!(removal.only_if, RemovalCondition::None).then(|| {
                this.publisher.removals.begin_deletion(&mount, std::slice::from_ref(&path.key))
            });
            let remove = mount.storage.remove(&path.key, &removal.only_if, urgency);
            let removed = fenced(fence, remove.map(|it| mount.record_result(it)).boxed()).await;
            if let Some(deletion) = deletion.filter(|_| removed.is_ok()) {
                deletion.record_success();
            }
            if let Some(barrier) = &mut barrier {
                barrier.end(&removed).await;
            }
            if may_have_changed(&removed) {
                let now = if removed.is_ok() {
                    NewFileState::Known(PathState::Absent, started)
                } else {
                    NewFileState::Unknown
                };
                this.publisher.publish_changes(&mount, &[(path.key, now)]).await;
            }
            removed
        })
        .await
    }

    /// Keeps the writes of `key` from being lost between the check and the removal that end its
    /// move. They wait on this node and on `peers`, and the other nodes learn of the removal.
    async fn bar_writes(
        &self,
        mount: &Mount,
        key: &Key,
        peers: Vec<WorkerId>,
    ) -> Result<RemovalBarrier> {
        let removals = &self.publisher.removals;
        let lock = self.locks.new_lock(MoveKind::Removal, mount.record.store_uri(key));
        let guard = self.locks.lock_on(&lock, peers.clone()).await?;
        let mut barrier = RemovalBarrier::new(guard);
        let reach = removals.reach(mount, key, &peers, &self.locks.granted_by(&lock));
        if reach != Reach::All {
            self.publisher.watch(mount, key).await;
            removals.record(&mut barrier, lock);
        }
        if reach == Reach::Partial {
            removals.flag(&mut barrier, mount, key).await?;
        }
        Ok(barrier)
    }

    /// Runs a change of the file `key` to its end, once no directory above it is being renamed.
    pub(super) fn run_change<'a, T: Send + 'static>(
        &'a self,
        mount: &'a Mount,
        key: Key,
        change: impl Future<Output = Result<T>> + Send + 'static,
    ) -> impl Future<Output = Result<T>> {
        let change = Box::pin(change);
        async move {
            let guard = self.locks.begin_change(mount, &[key], ChangeKind::Write).await?;
            run_to_completion(change.inspect(|_| drop(guard))).await
        }
    }

    /// Runs `write` if the precondition `check` holds, and publishes the change. The file stays
    /// locked from the check on.
    pub(super) async fn checked_write(
        &self,
        mount: &Mount,
        path: &Path,
        check: Option<&Precondition>,
        urgency: Urgency,
        write: BoxFuture<'_, Result<FileStatus>>,
    ) -> Result<FileStatus> {
        let _lock = self.preconditions.lock_and_check(mount, path, check, urgency).await?;
        let started = self.clock.timestamp();
        self.finish_write(mount, path, mount.record_result(write.await), started).await
    }

    /// Updates cached state after a write that was sent to the store at `started`.
    pub(super) async fn finish_write(
        &self,
        mount: &Mount,
        path: &Path,
        result: Result<FileStatus>,
        started: Timestamp,
    ) -> Result<FileStatus> {
        if let Ok(status) = &result {
            let now = NewFileState::Known(PathState::Present(status.clone()), started);
            let age = self.clock.steady().since(started.millis());
            self.publisher.publish_write(mount, &path.key, now, age).await?;
        } else if may_have_changed(&result) {
            let file = (path.key.clone(), NewFileState::Unknown);
            self.publisher.publish_changes(mount, &[file]).await;
        }
        result
    }
}

/// Runs `removal` under the fence of its claim, if it has one.
pub(super) async fn fenced<T>(
    fence: Option<Fence>,
    removal: impl Future<Output = Result<T>>,
) -> Result<T> {
    let Some(fence) = fence else { return removal.await };
    fence.clone().nested_scope(removal).await.map_err(|error| match fence.is_valid() {
        true => error,
        false => Error::unavailable(
            "the file's claim has lapsed while this node was out of reach, so its old name may \
             still exist; check that, and try again",
        ),
    })
}

pub(super) fn urgency(is_bulk: bool) -> Urgency {
    if is_bulk { Urgency::Bulk } else { Urgency::Foreground }
}

/// Returns whether the file may differ from its cached state: the change succeeded, its outcome is
/// unknown, or it conflicted with another writer.
pub(super) fn may_have_changed<T>(result: &Result<T>) -> bool {
    result.as_ref().err().is_none_or(|error| {
        matches!(
            error.kind(),
            ErrorKind::Unavailable
                | ErrorKind::Exhausted
                | ErrorKind::Internal
                | ErrorKind::AlreadyExists
                | ErrorKind::Stale
        )
    })
}
