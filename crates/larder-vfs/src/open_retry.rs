// SPDX-License-Identifier: Apache-2.0
//! Makes the kernel's retry of a stale open succeed.
//!
//! A lookup and an open are two requests, and the file may be replaced between them. The open then
//! fails with `ESTALE`, and the kernel repeats both, but only once. So the lookup of the retry
//! opens the file itself, as often as that takes, and *pins* it until the kernel's open arrives.
//!
//! Locking: one mutex guards the list of retries. Pins are dropped outside of it.

use std::{
    sync::{
        Arc, Mutex, PoisonError,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use bytes::Bytes;
use futures::TryStreamExt;
use larder_client::{FileHandle, ReadOptions};
use larder_core::{Error, ErrorKind, FileStatus, Path, Result, page::SMALL_FILE_MAX};
use larder_staging::{
    Draft, journal_field,
    mount_journal::{JournalField, Record, RecordKind, Slot},
};
use rustix::fs::OFlags;
use tokio::runtime;

use crate::{
    inode::{Inode, RestoredDrafts},
    namespace::ResolvedEntry,
    open_file::{DraftHold, PendingOpen},
    request::{Request, current_grant, with_grant},
    small_files::small_base,
    vfs::{EntryName, Vfs},
};

/// How long a retry is expected. Its open never comes if the program is killed.
const RETRY_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a retry is expected after its lookup has failed. The kernel follows a failed dentry
/// revalidation with a second lookup at once.
const FAILED_LOOKUP_TIMEOUT: Duration = Duration::from_millis(100);
/// How often an open is attempted. The pause between attempts grows by a millisecond each time.
const ATTEMPTS_MAX: u64 = 64;

/// The opens that the kernel is expected to retry.
#[derive(Debug)]
pub(crate) struct OpenRetries {
    runtime: runtime::Handle,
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

#[derive(Debug)]
enum Pin {
    Version(PendingOpen, #[expect(dead_code, reason = "held for its `Drop`")] InodeReference),
    Draft(DraftHold),
}

/// Keeps the number of an inode from changing before the kernel knows it.
#[derive(Debug)]
struct InodeReference(Arc<Vfs>, u64);

impl Drop for InodeReference {
    fn drop(&mut self) {
        self.0.forget(self.1, 1);
    }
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
            Pin::Draft(hold) => hold.draft.number,
        })
    }
}

impl OpenRetries {
    pub(crate) fn new(runtime: runtime::Handle) -> Self {
        Self { runtime, retries: Mutex::default(), is_any: AtomicBool::new(false) }
    }

    /// Returns whether `request` may be retrying an open.
    pub(crate) fn includes(&self, request: Request) -> bool {
        self.is_any.load(Ordering::Acquire)
            && self.update(|all| all.iter().any(|it| it.open.thread == request.thread))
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
        let mut retries = self.retries.lock().unwrap_or_else(PoisonError::into_inner);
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

    /// Records that the open of the inode `number` is about to return `ESTALE`.
    pub(crate) fn expect_retry(self: &Arc<Self>, request: Request, number: u64, flags: OFlags) {
        let Some(path) = self.inodes.get(number).and_then(|it| it.file_path()) else { return };
        let (Request { thread, user, .. }, number) = (request, request.id.number());
        let open = StaleOpen { thread, user, flags: flags.bits(), path };
        let slot = self.journal.put((RecordKind::OpenRetry, number), 0, |out| open.encode(out));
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
            let pin = draft.and_then(|it| DraftHold::new(self, it)).map(Pin::Draft);
            self.add_retry(record.key, record.read()?, record.slot, pin);
        }
        Ok(())
    }

    fn add_retry(self: &Arc<Self>, number: u64, open: StaleOpen, slot: Slot, pin: Option<Pin>) {
        let retry = Retry { number, open, slot, pin, has_lookup_failed: false };
        self.open_retries.update(|all| all.push(retry));
        self.expire_retry(RETRY_TIMEOUT, move |it| it.number == number);
    }

    fn expire_retry(
        self: &Arc<Self>,
        timeout: Duration,
        is_it: impl Fn(&Retry) -> bool + Send + 'static,
    ) {
        let vfs = Arc::clone(self);
        self.open_retries.runtime.spawn(async move {
            vfs.namespace.filesystem().clock().sleep(timeout).await;
            drop(vfs.open_retries.remove(is_it));
        });
    }

    /// Ends the retry, if `request` was retrying the open of the inode `number`. Returns the
    /// pinned version. A pinned draft is released, so the caller must have opened it already.
    pub(crate) fn finish_retry(&self, request: Request, number: u64) -> Option<PendingOpen> {
        let inode = self.open_retries.includes(request).then(|| self.inodes.get(number))??;
        let path = inode.file_path()?;
        // A pinned file may have been renamed.
        let has_pin =
            |it: &Retry| it.open.thread == request.thread && it.pinned_inode() == Some(number);
        match self.open_retries.remove(|it| it.is_of(request, &path) || has_pin(it))?.pin? {
            Pin::Version(opening, _) if opening.file.inode == number => Some(opening),
            _ => None,
        }
    }

    /// Looks up a name for a program that may be retrying an open.
    pub(crate) async fn lookup_in_retry(
        self: &Arc<Self>,
        request: Request,
        name: &EntryName,
    ) -> Result<ResolvedEntry> {
        let attempt = || async move {
            let resolved = self.lookup_visible(name).await?;
            match self.pin(request, &resolved.inode).await {
                Ok(Some(inode)) => Ok(ResolvedEntry { inode, ttl: Duration::ZERO }),
                Err(error) if matches!(error.kind(), ErrorKind::Stale | ErrorKind::NotFound) => {
                    Err(error)
                }
                // Any other error is for the open to report.
                _ => Ok(resolved),
            }
        };
        self.open_retries.set_lookup_failed(request, false);
        self.retry_while_stale(attempt).await.inspect_err(|_| {
            self.open_retries.set_lookup_failed(request, true);
            let is_over =
                move |it: &Retry| it.open.thread == request.thread && it.has_lookup_failed;
            self.expire_retry(FAILED_LOOKUP_TIMEOUT, is_over);
        })
    }

    /// Repeats an open that loses a race with a change to its file.
    pub(crate) async fn retry_while_stale<T, F: Future<Output = Result<T>>>(
        &self,
        attempt: impl Fn() -> F,
    ) -> Result<T> {
        for pause in (0..ATTEMPTS_MAX - 1).map(Duration::from_millis) {
            match attempt().await {
                Err(error) if error.kind() == ErrorKind::Stale => {}
                result => return result,
            }
            self.namespace.filesystem().clock().sleep(pause).await;
        }
        attempt().await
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
            Inode::Draft(draft) => match small_base(draft).filter(|_| is_read) {
                Some(base) => self.pin_version((request, flags), &path, &base).await?,
                None => self.pin_draft(Arc::clone(draft))?,
            },
            Inode::File(_, status) if !status.is_link() && is_read => {
                self.pin_version((request, flags), &path, status).await?
            }
            Inode::File(_, status) if !status.is_link() => {
                let grant = self.authorize_write(request, &path)?;
                self.pin_draft(with_grant(grant, self.begin_writing(&path, None)).await?)?
            }
            _ => return Ok(None),
        };
        let mut pin = Some(pin);
        self.open_retries.update(|all| {
            let Some(retry) = all.iter_mut().find(|it| it.is_of(request, &path)) else { return };
            retry.slot.set_counter(if let Some(Pin::Draft(it)) = &pin { it.draft.id } else { 0 });
            std::mem::swap(&mut retry.pin, &mut pin);
        });
        Ok(Some(inode))
    }

    fn pin_draft(self: &Arc<Self>, draft: Arc<Draft>) -> Result<(Inode, Pin)> {
        let hold =
            DraftHold::new(self, &draft).ok_or_else(|| Error::stale("the draft has ended"))?;
        draft.cancel_reservation();
        Ok((Inode::Draft(draft), Pin::Draft(hold)))
    }

    async fn pin_version(
        self: &Arc<Self>,
        (request, flags): (Request, OFlags),
        path: &Path,
        found: &FileStatus,
    ) -> Result<(Inode, Pin)> {
        let changes = self.pending_changes.count();
        let (handle, bytes) = self.open_latest(path, found).await?;
        // A lookup has the attributes, which a read may lack.
        let status = if handle.status().version == found.version { found } else { handle.status() };
        let inode = Inode::File(path.clone(), status.clone());
        let reference = InodeReference(Arc::clone(self), self.inodes.remember(&inode));
        let opening = self.begin_open(reference.1, handle, request);
        bytes.into_iter().for_each(|bytes| self.hold(&opening.file, bytes));
        let opening = self.choose_mode(opening, &inode, flags, changes).await?;
        Ok((inode, Pin::Version(opening, reference)))
    }

    /// Opens the current version of a file. One request gets both version and bytes of a small one.
    async fn open_latest(
        &self,
        path: &Path,
        found: &FileStatus,
    ) -> Result<(FileHandle, Option<Bytes>)> {
        let (filesystem, grant) = (self.namespace.filesystem(), current_grant());
        if found.length > SMALL_FILE_MAX {
            return Ok((filesystem.open(&grant, path).await?, None));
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
