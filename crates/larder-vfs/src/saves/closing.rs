// SPDX-License-Identifier: Apache-2.0
//! Decides what closing a descriptor does: upload the file, wait for a later close, or abandon it.
//!
//! The kernel flushes every descriptor that is closed, including those of a killed process and
//! those inherited by a child. The release comes later and does not identify a process. So each
//! flush of a rewrite ([`Draft::is_rewrite`]) is handled according to the closing process:
//!
//! | closed by | effect |
//! |---|---|
//! | any process, if only other programs have changed the file | none |
//! | the opener or last writer, when killed | the rewrite is marked as interrupted |
//! | another killed process, such as a data loader's worker | none |
//! | any process, while a potential writer still has the file open | none |
//! | any other process | an interrupted rewrite is abandoned, any other is uploaded |
//!
//! A draft that has refused a write is abandoned too, and its close fails. A close also fails if it
//! can't tell which row applies: doubt never uploads a rewrite.
//!
//! If Larder may not see a program's descriptors, failing would rule out every rewrite. The upload
//! then waits for the release, which proves that no descriptor is left. There are two exceptions:
//! - The opener's first close of a file that it has written is the usual end of a write, and must
//!   report the result of the upload. A shell's first close comes before any write.
//! - Waiting does not help a hidden program, whose death Larder would not notice either.
//!
//! Startup and `larder doctor` warn of both setups (`larder-fuse/src/process_access.rs`).

use std::{
    io,
    iter::once_with,
    mem::replace,
    pin::pin,
    sync::{Arc, atomic::AtomicU32},
};

use larder_client::{
    Caller,
    message::{CacheOutcome, StatRequest},
};
use larder_core::{Error, ErrorKind, Result};
use larder_staging::{Draft, OpenMode};

use super::{
    pipeline::{SaveReason, missing_as_stale},
    state::SavePipeline,
};
use crate::{
    handles::DraftHandle,
    process::{self, ProcessTask, inspect, is_denied},
    request::{Request, with_grant},
};

impl SavePipeline {
    /// Handles the close of a descriptor, which usually uploads the file.
    pub(crate) async fn flush(self: &Arc<Self>, request: Request, handle: u64) -> Result<()> {
        // Kernels before 5.16 also flush read-only descriptors.
        let handle = self.handles.drafts.get(handle).ok().filter(|it| it.access == OpenMode::Write);
        let Some(handle) = handle else { return Ok(()) };
        let close = Box::pin(self.close_descriptor(&handle, request));
        let draft = &handle.draft;
        let close = pin!(with_grant(handle.grant.clone(), close));
        let closed = self.locks.serve_change(request, Some(draft.number), close).await;
        if closed.is_err() && !self.locks.sessions_of(request, Some(draft.number)).is_empty() {
            self.versions.forfeit(draft);
        }
        closed.map_err(missing_as_stale)
    }

    async fn close_descriptor(
        self: &Arc<Self>,
        handle: &Arc<DraftHandle>,
        request: Request,
    ) -> Result<()> {
        let draft = &handle.draft;
        let closer = request.task();
        if handle.backing.is_some() {
            self.release_if_unmapped(draft).await;
        }
        if draft.is_rewrite() {
            if self.handles.is_idle_handle(handle) {
                return Ok(());
            }
            let is_killed = closer.is_killed().map_err(|error| {
                draft.interrupt();
                let message = "cannot tell whether the writer was killed; the file is kept aside";
                Error::unavailable(message).with_source(error)
            })?;
            if is_killed {
                if !handle.depends_on(closer.process()) {
                    return Ok(());
                }
                handle.forget_writer(closer.process());
                draft.interrupt();
            }
        } else if draft.is_new()
            && closer.is_killed().unwrap_or(true)
            && handle.depends_on(closer.process())
        {
            handle.forget_writer(closer.process());
            self.interrupt_if_stored(draft).await;
        }
        if self.is_still_open(handle, request).await? {
            return Ok(());
        }
        let checked = draft.check_complete().and(handle.check_not_interrupted());
        if checked.is_ok() && !draft.is_interrupted() {
            self.save(draft, SaveReason::Close(handle)).await?;
            self.start_sender(draft);
            return draft.wait_if_queue_is_full().await;
        }
        // Abandon the draft only if this is its last writer. Otherwise that is decided when the
        // last writer is released.
        if draft.unsaved_with_single_writer().is_some() {
            self.versions.abandon(draft);
        }
        checked
    }

    /// Treats a newly created file as an interrupted rewrite unless the store shows that it has
    /// no data under that name, which a cached listing may have missed.
    async fn interrupt_if_stored(self: &Arc<Self>, draft: &Arc<Draft>) {
        // Hold the draft open during this check, so that a release cannot upload it. The release
        // may arrive early, because a killed program gets its reply without waiting for the store.
        let Ok(()) = draft.open(OpenMode::Write) else { return };
        let _hold = self.versions.own(Arc::clone(draft), OpenMode::Write);
        let request = StatRequest { now: true, ..StatRequest::new(draft.path()) };
        let found = self.namespace.filesystem.stat(&Caller::larder(), request).await;
        let may_be_stored = match found {
            Ok(reply) => reply.status.length > 0 || reply.outcome == CacheOutcome::StaleIfError,
            Err(error) => error.kind() != ErrorKind::NotFound,
        };
        if may_be_stored {
            draft.interrupt();
        }
    }

    /// Returns whether the upload must wait for a later close, or for the release.
    ///
    /// # Errors
    /// If the search fails for a rewrite. Its next close or its release then uploads it.
    async fn is_still_open(&self, handle: &Arc<DraftHandle>, request: Request) -> Result<bool> {
        if !handle.may_stay_open(request) {
            return Ok(false);
        }
        let closer = request.task();
        let is_openers_first =
            handle.is_opened_by(closer) && !replace(&mut *handle.has_opener_closed.lock(), true);
        let inspected = Arc::clone(handle);
        let device = self.context.device.clone();
        let last_found = Arc::clone(&self.last_descriptor);
        let is_held = move || inspected.is_held(closer, &device, &last_found);
        match inspect(self.context.clock(), is_held).await {
            Ok(is_held) => Ok(is_held),
            // Uploading any other file too early destroys nothing.
            Err(_) if !handle.draft.is_rewrite() => Ok(false),
            Err(error) if !is_denied(&error) => Err(Error::unavailable(
                "cannot tell whether the file is still open; it is uploaded at its last close",
            )
            .with_source(error)),
            Err(_) if closer.is_hidden() => {
                process::report_hidden_writer();
                Ok(false)
            }
            Err(_) if is_openers_first && handle.last_writer() == Some(handle.opener) => Ok(false),
            Err(_) => {
                self.locks.defer_under_lock(handle, request);
                Ok(true)
            }
        }
    }
}

impl DraftHandle {
    /// Fails if the changes through this handle are kept aside with those of a killed program.
    pub(crate) fn check_not_interrupted(&self) -> Result<()> {
        let is_lost = *self.is_dirty.lock() && self.draft.is_interrupted();
        if is_lost { Err(Error::unavailable("another writer was killed")) } else { Ok(()) }
    }

    /// Records that `killed` expects no error, unlike a parent that has written too.
    fn forget_writer(&self, killed: ProcessTask) {
        *self.is_dirty.lock() &= killed != self.opener && *self.has_opener_written.lock();
    }

    /// Returns whether `thread` belongs to the process that has opened the handle.
    fn is_opened_by(&self, thread: ProcessTask) -> bool {
        thread == self.opening_thread || thread.process() == self.opener
    }

    /// Returns whether killing `process` leaves the file incomplete. Before the first write, any
    /// process that shares the descriptor could be the writer.
    fn depends_on(&self, process: ProcessTask) -> bool {
        process == self.opener
            || self.last_writer().map_or(!self.has_writeback(), |writer| writer == process)
    }

    /// Returns whether it is worth searching /proc for other descriptors of this file. The search
    /// is skipped in the usual case, where a program closes a file that it opened and wrote itself.
    /// It is not skipped for a rewrite, the only case in which uploading too early destroys data.
    fn may_stay_open(&self, request: Request) -> bool {
        let is_usual = self.opening_thread == request.task() && self.draft.stat().length > 0;
        self.draft.unsaved_with_single_writer().is_some() && (!is_usual || self.draft.is_rewrite())
    }

    /// Returns whether a process that may still write has the file open. A close is often not the
    /// last one: a shell closes duplicated descriptors, a child closes inherited ones while its
    /// parent writes, and a parent closes the one it opened for its child. Blocks.
    fn is_held(
        &self,
        closer: ProcessTask,
        device: &str,
        last_found: &AtomicU32,
    ) -> io::Result<bool> {
        let path = self.draft.path();
        let inode = self.draft.number;
        let name = path.key.as_str().rsplit('/').next().unwrap_or_default();
        let has_descriptor = |it: &ProcessTask| it.has_descriptor(name, inode, device, last_found);
        let by_opener = has_descriptor(&self.opener);
        if matches!(by_opener, Ok(true)) || !self.draft.is_rewrite() {
            return by_opener;
        }
        // If the opener wrote the file itself, descriptors inherited by its workers are ignored.
        let writer = self.last_writer().or(self.has_writeback().then_some(self.opener));
        let mut others = Vec::from_iter(writer);
        if writer != Some(self.opener) {
            // The opener's own parent, which is often another user's, has inherited nothing.
            if !self.is_opened_by(closer) {
                others.push(closer.process());
                others.extend(closer.parent()?);
            }
            others.extend(closer.children()?);
        }
        others.retain(|other| *other != self.opener);
        let by_others = others.iter().map(has_descriptor);
        // The opener's mapping counts only if no pages have been written back yet. A flush writes
        // back dirty mapped pages first, so in that case the writes through the mapping are still
        // to come. A backing file is never written back, so its mapping counts while it is unused.
        let by_mapping = once_with(|| match self.backing {
            Some(_) => self.opener.has_untouched_mapping(name, inode),
            None if self.has_writeback() => Ok(false),
            None => self.opener.has_mapping(name, inode),
        });
        process::any(by_others.chain(by_mapping).chain([by_opener]))
    }
}
