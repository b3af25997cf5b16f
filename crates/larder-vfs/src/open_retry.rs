// SPDX-License-Identifier: Apache-2.0
//! Makes the kernel's retry of a stale open succeed.
//!
//! A lookup and an open are two requests, and the file may be replaced between them. The open then
//! fails with `ESTALE`, and the kernel repeats both, but only once. So the lookup of the retry
//! opens the file itself, as often as that takes, and *pins* it until the kernel's open arrives.
//!
//! Locking: one mutex guards the list of retries. Pins are dropped outside of it.

use std::{
    fmt::Debug,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use bytes::Bytes;
use futures::TryStreamExt;
use larder_client::{FileHandle, ReadOptions};
use larder_core::{
    Error, FileStatus, Path, Result, background::spawn_service_on, page::SMALL_FILE_MAX,
};
use larder_staging::{
    Succession, journal_field,
    mount_journal::{JournalField, Record, RecordKind, Slot},
};
use parking_lot::Mutex;
use rustix::fs::OFlags;

use crate::{
    handles::{DraftHold, PendingOpen},
    inodes::{Inode, InodeReference, RestoredDrafts},
    kernel_caches::SystemCall,
    names::EntryName,
    process::ProcessTask,
    refusal::is_outdated,
    request::{Request, current_grant, with_grant},
    store::ResolvedEntry,
    vfs::Vfs,
};

/// How long a retry is expected. Its open never comes if the program is killed.
const RETRY_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a retry is expected after its lookup has failed. The kernel follows a failed dentry
/// revalidation with a second lookup.
const FAILED_LOOKUP_TIMEOUT: Duration = Duration::from_millis(100);

/// The opens that the kernel is expected to retry.
#[derive(Debug, Default)]
pub(crate) struct OpenRetries {
    retries: Mutex<Vec<Retry>>,
    /// Whether there are any, so that other requests need no lock. It changes only under the lock.
    is_any: AtomicBool,
}

/// The journal record of an open that returned `ESTALE`.
#[derive(Debug)]
struct StaleOpen {
    thread: u32,
    user: u32,
    flags: u32,
    path: Path,
}

journal_field!(struct StaleOpen { thread, user, flags, path });

#[derive(Debug)]
struct Retry {
    /// The FUSE request id of the open that returned `ESTALE`.
    number: u64,
    open: StaleOpen,
    /// The record's counter is the id of a pinned draft.
    slot: Slot,
    pin: Option<Pin>,
    has_lookup_failed: bool,
}

/// A file that the lookup of a retry has opened.
#[derive(Debug)]
pub(crate) enum Pin {
    Version(PendingOpen, #[expect(dead_code, reason = "held for its `Drop`")] InodeReference),
    Draft(DraftHold),
}

impl Retry {
    /// All programs outside this PID namespace have the same thread id, so the path counts too.
    fn is_of(&self, request: Request, path: &Path) -> bool {
        let open = &self.open;
        (open.thread, open.user, &open.path) == (request.thread, request.user, path)
    }

    fn pinned_inode(&self) -> Option<u64> {
        self.pin.as_ref().map(|pin| match pin {
            Pin::Version(opening, _) => opening.file.inode,
            Pin::Draft(hold) => hold.number,
        })
    }
}

impl OpenRetries {
    /// Returns whether `request` may be retrying an open.
    pub(crate) fn includes(&self, request: Request) -> bool {
        self.is_any.load(Ordering::Acquire)
            && self.update(|all| all.iter().any(|it| it.open.thread == request.thread))
    }

    /// Returns whether `request` may be retrying an open for writing.
    pub(crate) fn includes_writer(&self, request: Request) -> bool {
        let is_writing = |open: &StaleOpen| {
            open.thread == request.thread && !is_read_only(OFlags::from_bits_retain(open.flags))
        };
        self.includes(request) && self.update(|all| all.iter().any(|it| is_writing(&it.open)))
    }

    fn set_lookup_failed(&self, request: Request, has_failed: bool) {
        self.update(|all| {
            let retries = all.iter_mut().filter(|it| it.open.thread == request.thread);
            retries.for_each(|it| it.has_lookup_failed = has_failed);
        });
    }

    fn remove(&self, is_it: impl FnMut(&Retry) -> bool) -> Option<Retry> {
        self.update(|all| all.iter().position(is_it).map(|at| all.swap_remove(at)))
    }

    fn update<T>(&self, change: impl FnOnce(&mut Vec<Retry>) -> T) -> T {
        let mut retries = self.retries.lock();
        let result = change(&mut retries);
        self.is_any.store(!retries.is_empty(), Ordering::Release);
        result
    }
}

impl Vfs {
    /// Returns whether the calling program may be retrying an open. Its lookup then opens the file.
    pub fn is_retrying(&self, request: Request) -> bool {
        self.open_retries.includes(request)
    }

    /// Returns the error for a failed open of an inode. If the inode is outdated, that is `Stale`,
    /// and a retry is expected. It finds the new file, or with `O_CREAT` creates one that is gone.
    pub(crate) fn retry_if_stale(
        self: &Arc<Self>,
        error: Error,
        request: Request,
        number: u64,
        flags: OFlags,
    ) -> Error {
        if !is_outdated(&error) {
            return error;
        }
        self.expect_retry(request, number, flags);
        Error::stale(error.message())
    }

    fn expect_retry(self: &Arc<Self>, request: Request, number: u64, flags: OFlags) {
        let Some(path) = self.names.inodes.get(number).and_then(|it| it.file_path()) else {
            return;
        };
        let Request { thread, user, .. } = request;
        let number = request.id.number();
        let open = StaleOpen { thread, user, flags: flags.bits(), path };
        let slot =
            self.context.journal.put(RecordKind::OpenRetry, number, 0, |out| open.encode(out));
        self.add_retry(number, open, slot, None);
    }

    /// Restores the pending retries from the mount journal after a restart, and pins their drafts.
    pub(crate) fn restore_retries(
        self: &Arc<Self>,
        records: Vec<Record>,
        drafts: &RestoredDrafts,
    ) -> Result<()> {
        for record in records {
            let draft = drafts.get(&record.slot.counter());
            let pin = draft.and_then(|it| self.versions.hold(it)).map(Pin::Draft);
            self.add_retry(record.key, record.read()?, record.slot, pin);
        }
        Ok(())
    }

    fn add_retry(self: &Arc<Self>, number: u64, open: StaleOpen, slot: Slot, pin: Option<Pin>) {
        let retry = Retry { number, open, slot, pin, has_lookup_failed: false };
        self.open_retries.update(|all| all.push(retry));
        self.expire_retry(RETRY_TIMEOUT, move |it| it.number == number);
    }

    /// Ends a retry after `timeout`, but not while its thread is in open(2). A lookup waits in the
    /// kernel for as long as any change to its directory takes.
    fn expire_retry(
        self: &Arc<Self>,
        timeout: Duration,
        is_it: impl Fn(&Retry) -> bool + Send + Sync + 'static,
    ) {
        let vfs = Arc::clone(self);
        spawn_service_on(&self.context.runtime, async move {
            let clock = vfs.context.clock();
            let find = |all: &mut Vec<Retry>| Some(all.iter().find(|it| is_it(it))?.open.thread);
            clock.sleep(timeout).await;
            while let Some(thread) = vfs.open_retries.update(find)
                && let Some(SystemCall::Open(_)) = vfs.caches.system_call(ProcessTask(thread)).await
            {
                clock.sleep(FAILED_LOOKUP_TIMEOUT).await;
            }
            drop(vfs.open_retries.remove(is_it));
        });
    }

    /// Moves an inode to the current version if the kernel retries its open without a lookup, as
    /// for a file that is bind-mounted.
    pub(crate) async fn follow_if_bound(&self, request: Request, number: u64) -> Result<()> {
        let Some(path) = self.names.inode(number)?.file_path() else { return Ok(()) };
        if self
            .open_retries
            .update(|all| all.iter().any(|it| it.is_of(request, &path) && it.pin.is_none()))
        {
            let is_open = self.handles.files.inodes().contains(&number)
                || !self.handles.drafts.find(|it| it.draft.number == number).is_empty();
            let access = || {
                self.names
                    .inode(number)
                    .map(|it| self.caches.stat_of(request, number, &it))
                    .map(|it| (it.uid, it.gid, it.permissions))
            };
            let least = if is_open { Succession::Edited } else { Succession::Replaced };
            let checked = access()?;
            self.versions.follow(number, least).await?;
            self.caches.kernel.expire_attributes(number);
            if request.user != 0 && access()? != checked {
                return Err(Error::stale("the kernel has checked the mode of the previous file"));
            }
        }
        Ok(())
    }

    /// Ends the retry, if `request` was retrying the open of the inode `number`, and returns its
    /// pin of that inode.
    pub(crate) fn finish_retry(&self, request: Request, number: u64) -> Option<Pin> {
        let inode =
            self.open_retries.includes(request).then(|| self.names.inodes.get(number))??;
        let path = inode.file_path()?;
        // A pinned file may have been renamed.
        let has_pin =
            |it: &Retry| it.open.thread == request.thread && it.pinned_inode() == Some(number);
        let retries = &self.open_retries;
        let retry =
            retries.remove(has_pin).or_else(|| retries.remove(|it| it.is_of(request, &path)))?;
        (retry.pinned_inode() == Some(number)).then_some(retry.pin)?
    }

    /// Looks up a name for a program that may be retrying an open.
    pub(crate) async fn lookup_in_retry(
        self: &Arc<Self>,
        request: Request,
        name: &EntryName,
    ) -> Result<ResolvedEntry> {
        let attempt = || async move {
            let resolved = self.resolver.lookup_visible(name).await?;
            match self.pin(request, &resolved.inode).await {
                Ok(Some(inode)) => Ok(ResolvedEntry { inode, ttl: Duration::ZERO }),
                Err(error) if is_outdated(&error) => Err(error),
                // Any other error is for the open to report.
                _ => Ok(resolved),
            }
        };
        self.open_retries.set_lookup_failed(request, false);
        // The open will take the version that is pinned here.
        if let Ok(location) = self.names.locate(name) {
            Box::pin(self.versions.recall_edits_at(&location.file)).await;
        }
        self.context.retry_while_stale(attempt).await.inspect_err(|_| {
            self.open_retries.set_lookup_failed(request, true);
            let is_over =
                move |it: &Retry| it.open.thread == request.thread && it.has_lookup_failed;
            self.expire_retry(FAILED_LOOKUP_TIMEOUT, is_over);
        })
    }

    /// Opens `found` if `request` is retrying its open, and returns the inode that was opened.
    async fn pin(self: &Arc<Self>, request: Request, found: &Inode) -> Result<Option<Inode>> {
        let Some(path) = found.file_path() else { return Ok(None) };
        let flags = self.open_retries.update(|all| {
            let retry = all.iter().find(|it| it.is_of(request, &path))?;
            Some(OFlags::from_bits_retain(retry.open.flags))
        });
        let Some(flags) = flags else { return Ok(None) };
        let is_read = is_read_only(flags);
        let (inode, pin) = match found {
            Inode::Draft(draft) if is_read => pin_draft(
                self.versions
                    .hold_to_read(draft)
                    .await?
                    .ok_or_else(|| Error::stale("the draft has ended"))?,
            ),
            Inode::File(_, status) if status.is_link() => return Ok(None),
            Inode::File(_, status) if is_read => {
                self.pin_version(request, flags, &path, status).await?
            }
            _ => {
                let grant = self.names.authorize_write(request, &path)?;
                pin_draft(with_grant(grant, self.versions.begin_writing(&path)).await?)
            }
        };
        let mut pin = Some(pin);
        self.open_retries.update(|all| {
            let retries = all.iter_mut().filter(|it| it.is_of(request, &path));
            let Some(retry) = retries.min_by_key(|it| it.pin.is_some()) else { return };
            retry.slot.set_counter(if let Some(Pin::Draft(it)) = &pin { it.id } else { 0 });
            std::mem::swap(&mut retry.pin, &mut pin);
        });
        Ok(Some(inode))
    }

    async fn pin_version(
        self: &Arc<Self>,
        request: Request,
        flags: OFlags,
        path: &Path,
        found: &FileStatus,
    ) -> Result<(Inode, Pin)> {
        let changes = self.handles.files.changes.count();
        let (handle, bytes) = self.open_latest(path, found).await?;
        // A lookup has the attributes, which a read may lack.
        let status = if handle.status().version == found.version { found } else { handle.status() };
        let inode = Inode::File(path.clone(), status.clone());
        self.versions.follow_name(path, status).await;
        let reference = self.names.inodes.reference(&inode);
        let opening = self.handles.files.begin_open(request, reference.number, handle);
        bytes.into_iter().for_each(|bytes| self.handles.files.hold(&opening.file, bytes));
        let opening = self.admit_reader(opening, &inode, request, flags, changes).await?;
        Ok((inode, Pin::Version(opening, reference)))
    }

    /// Opens the current version of a file. One request gets both version and bytes of a small one.
    async fn open_latest(
        &self,
        path: &Path,
        found: &FileStatus,
    ) -> Result<(FileHandle, Option<Bytes>)> {
        let filesystem = &self.namespace.filesystem;
        let grant = current_grant();
        if found.length > SMALL_FILE_MAX {
            let handle = filesystem.open(&grant, path).await?;
            self.namespace.confirm_version(&handle).await?;
            return Ok((handle, None));
        }
        let stream = filesystem.read(&grant, path, ReadOptions::default()).await?;
        let handle = filesystem.reopen(&grant, path, stream.head.status.clone())?;
        if handle.status().length > SMALL_FILE_MAX {
            return Ok((handle, None));
        }
        let chunks: Vec<Bytes> = stream.into_stream().try_collect().await?;
        Ok((handle, Some(chunks.concat().into())))
    }
}

pub(crate) fn is_read_only(flags: OFlags) -> bool {
    flags & OFlags::ACCMODE == OFlags::RDONLY
}

fn pin_draft(hold: DraftHold) -> (Inode, Pin) {
    (Inode::Draft(Arc::clone(&hold)), Pin::Draft(hold))
}
