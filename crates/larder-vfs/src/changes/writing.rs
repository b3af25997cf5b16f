// SPDX-License-Identifier: Apache-2.0
//! Writes to open files, and syncs and closes them.
//!
//! An append finds the end of its file here, because the kernel's offset misses what other nodes
//! have added.

use std::{fmt::Debug, ops::Range, pin::pin, sync::Arc, time::SystemTime};

use larder_core::{Error, Result, unblock};
use larder_staging::{DataSource, Draft, OpenMode, Succession, checked_end};
use rustix::fs::FallocateFlags;

use crate::{
    coordinator::Change,
    handles::DraftHandle,
    refusal::{is_outdated, record_refusal},
    request::{Request, current_cancellation, with_grant},
    vfs::Vfs,
};

/// How often a change starts again because another node has replaced the version that it reads.
const STAGE_RETRIES_MAX: u32 = 2;

/// The kind of a change, which decides to which stored versions it may be applied.
#[derive(Debug, Clone, Copy)]
enum ChangeKind {
    /// It goes to the end of whatever the file has become.
    Append,
    /// It applies to this version, or to an edit of it.
    Edit,
    /// Like an edit, but it needs only the bytes before this length.
    Resize(u64),
}

/// A write request.
#[derive(Debug, Clone, Copy)]
pub struct WriteArgs {
    /// The handle number.
    pub handle: u64,
    /// The position in the file.
    pub offset: u64,
    /// Whether the kernel is writing back pages of a memory mapping.
    pub is_writeback: bool,
    /// Whether the descriptor has `O_APPEND`.
    pub is_append: bool,
}

impl Vfs {
    /// Handles the close of a descriptor, which usually uploads the file.
    pub async fn flush(&self, request: Request, handle: u64) -> Result<()> {
        self.saves.flush(request, handle).await
    }

    /// Uploads a file, for fsync(2).
    pub async fn sync(&self, request: Request, handle: u64) -> Result<()> {
        self.saves.sync(request, handle).await
    }

    /// Writes on the current thread, which may block on the staging disk. Returns `None` if the
    /// write has to wait for anything else, so that [`Vfs::write`] is needed.
    pub fn try_write(&self, request: Request, args: WriteArgs, bytes: &[u8]) -> Result<Option<()>> {
        let draft = &self.admit_write(request, args)?.draft;
        // A resent request must be supervised.
        if request.id.is_resent() || self.may_be_behind(draft, args) {
            return Ok(None);
        }
        // A merge may move the end of the file at any time.
        let offset = (!self.is_shared_append(args)).then_some(args.offset);
        draft
            .write(offset, args.is_append, bytes, self.context.now(), drop)
            .inspect_err(|it| record_refusal(draft, it))
    }

    /// Writes to an open file.
    pub async fn write(
        self: &Arc<Self>,
        request: Request,
        args: WriteArgs,
        bytes: Arc<[u8]>,
    ) -> Result<()> {
        let handle = self.admit_write(request, args)?;
        if self.is_shared_append(args) && self.was_appended(request, &handle.draft, args, &bytes) {
            return Ok(());
        }
        let offset = self.write_offset(&handle.draft, args).await;
        // The next process must know where an append has gone.
        let journaled = offset.is_none().then(|| Arc::clone(&self.context));
        let begin = move |at| journaled.iter().for_each(|it| it.requests.begin(request.id, at));
        let write = move |it: &Draft, now| it.write(offset, args.is_append, &bytes, now, &begin);
        let kind = if offset.is_none() { ChangeKind::Append } else { ChangeKind::Edit };
        self.change_through(request, &handle, kind, write).await
    }

    fn admit_write(&self, request: Request, args: WriteArgs) -> Result<Arc<DraftHandle>> {
        let handle = self.handles.writable_handle(args.handle)?;
        match args.is_writeback {
            true => handle.record_writeback(&self.context.journal),
            false => handle.record_write(&self.context.journal, request),
        }
        // The kernel writes back through any handle, so each may be that of the writer.
        let all = args
            .is_writeback
            .then(|| self.handles.drafts.find(|it| it.draft.id == handle.draft.id));
        all.iter().flatten().for_each(|it| *it.is_dirty.lock() = it.access == OpenMode::Write);
        if request.user != 0 {
            self.caches.clear_set_id(&handle.draft);
        }
        Ok(handle)
    }

    async fn change_through(
        &self,
        request: Request,
        handle: &DraftHandle,
        kind: ChangeKind,
        change: impl Fn(&Draft, SystemTime) -> Result<Option<()>> + Send + Sync + 'static,
    ) -> Result<()> {
        let change = with_grant(handle.grant.clone(), self.change(&handle.draft, kind, change));
        let changed = self.context.serve(request, pin!(change)).await;
        changed.inspect_err(|error| record_refusal(&handle.draft, error))
    }

    /// Truncates a draft, or extends it with zeros.
    pub(super) async fn set_length(&self, draft: &Arc<Draft>, length: u64) -> Result<()> {
        let resize = move |draft: &Draft, now| draft.set_length(length, now);
        let set = self.change(draft, ChangeKind::Resize(length), resize);
        set.await.inspect_err(|error| record_refusal(draft, error))
    }

    /// Applies fallocate(2) to an open file.
    pub async fn allocate(
        &self,
        request: Request,
        handle: u64,
        range: Range<u64>,
        flags: FallocateFlags,
    ) -> Result<()> {
        let known =
            FallocateFlags::KEEP_SIZE | FallocateFlags::PUNCH_HOLE | FallocateFlags::ZERO_RANGE;
        if !known.contains(flags) {
            return Err(Error::unsupported("this mode of fallocate is not supported"));
        }
        let allocate = move |draft: &Draft, now| {
            let end = checked_end(range.start, range.end - range.start)?;
            draft.allocate(range.start..end, flags, now)
        };
        let handle = self.handles.writable_handle(handle)?;
        if request.user != 0 {
            self.caches.clear_set_id(&handle.draft);
        }
        self.change_through(request, &handle, ChangeKind::Edit, allocate).await
    }

    /// Retries `change` on the blocking pool until it is applied, fails or is cancelled.
    ///
    /// It may need bytes of the stored version, which another node may have replaced by then. A
    /// claim keeps that from happening again.
    async fn change(
        &self,
        draft: &Arc<Draft>,
        kind: ChangeKind,
        change: impl Fn(&Draft, SystemTime) -> Result<Option<()>> + Send + Sync + 'static,
    ) -> Result<()> {
        let (length, least) = match kind {
            ChangeKind::Append => (None, Succession::Overwritten),
            ChangeKind::Edit => (None, Succession::Edited),
            ChangeKind::Resize(length) => (Some(length), Succession::Edited),
        };
        let change = Arc::new(change);
        let cancellation = current_cancellation();
        let mut retries = if self.coordinator.follows_edits() { STAGE_RETRIES_MAX } else { 0 };
        let mut claim = None;
        loop {
            let changed = Arc::clone(draft);
            let now = self.context.now();
            let change = Arc::clone(&change);
            let guard = cancellation.clone();
            if unblock(move || guard.run(|| change(&changed, now))).await??.is_some() {
                return Ok(());
            }
            let ready = Box::pin(draft.ready(length, &cancellation)).await;
            drop(claim.take());
            if retries == 0 || !ready.as_ref().is_err_and(is_outdated) {
                ready?;
                continue;
            }
            retries -= 1;
            claim = Some(self.coordinator.claim(Change::Update(&draft.path())).await);
            _ = Box::pin(self.versions.follow(draft.number, least)).await;
        }
    }

    fn is_shared_append(&self, args: WriteArgs) -> bool {
        args.is_append && !args.is_writeback && self.coordinator.follows_edits()
    }

    /// Returns whether a write needs [`Self::write_offset`].
    fn may_be_behind(&self, draft: &Draft, args: WriteArgs) -> bool {
        let is_end_unknown = || !draft.has_own_data() || args.offset != draft.stat().length;
        self.coordinator.follows_edits()
            && !args.is_writeback
            && (!draft.has_unsaved_data() || (args.is_append && is_end_unknown()))
    }

    /// Brings `draft` up to date, and returns where to write; `None` for its end.
    async fn write_offset(&self, draft: &Draft, args: WriteArgs) -> Option<u64> {
        if !self.coordinator.follows_edits() || args.is_writeback {
            return Some(args.offset);
        }
        // If this fails, the upload's precondition reports a conflict.
        if !draft.has_own_data() {
            let least = if args.is_append { Succession::Overwritten } else { Succession::Edited };
            _ = self.versions.follow(draft.number, least).await;
        }
        (!args.is_append).then_some(args.offset)
    }

    /// Returns whether a previous process has made this append. A merge may have moved it since.
    fn was_appended(&self, request: Request, draft: &Draft, args: WriteArgs, bytes: &[u8]) -> bool {
        let length = bytes.len() as u64;
        match self.context.requests.repeated(request.id) {
            Some(offset) => offset + length <= draft.inherited_length(),
            None => {
                request.id.is_resent()
                    && args.offset + length == draft.inherited_length()
                    && ends_with(draft, bytes)
            }
        }
    }
}

fn ends_with(draft: &Draft, bytes: &[u8]) -> bool {
    let DataSource::Staged(staged) = draft.source() else { return false };
    let offset = draft.stat().length.saturating_sub(bytes.len() as u64);
    let mut end = vec![0; bytes.len()];
    // Appended bytes are on the disk.
    draft.has_unsaved_data()
        && staged.base_for(&(offset..u64::MAX)).is_none()
        && staged.read(&mut end, offset).is_ok_and(|count| end[..count] == *bytes)
}
