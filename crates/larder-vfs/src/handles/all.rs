// SPDX-License-Identifier: Apache-2.0
//! All open files of a mount, whether they read a stored version or a draft.

use std::{fmt::Debug, sync::Arc};

use larder_coordination::Lock;
use larder_core::Result;
use larder_staging::{DataSource, Draft, OpenMode};

use super::{
    draft_handle::{DRAFT_HANDLE_BASE, DraftHandle},
    open_file::OpenFile,
    open_files::OpenFiles,
    open_links::OpenLinks,
    table::OpenTable,
};
use crate::{
    context::MountContext,
    inodes::{Inode, PeerDraftId},
    kernel::Kernel,
    names::Names,
    process::ProcessTask,
    refusal::{read_only, record_refusal},
    request::Request,
    store::Namespace,
};

/// The open files of a mount.
#[derive(Debug)]
pub(crate) struct Handles {
    namespace: Arc<Namespace>,
    names: Arc<Names>,
    /// The stored versions that are open for reading.
    pub(crate) files: Arc<OpenFiles>,
    pub(crate) drafts: OpenTable<DraftHandle>,
    pub(crate) open_links: OpenLinks,
}

impl Handles {
    pub(crate) fn new(
        context: &MountContext,
        namespace: &Arc<Namespace>,
        names: &Arc<Names>,
        kernel: &Arc<dyn Kernel>,
    ) -> Arc<Self> {
        let staging = names.drafts.as_ref().map(|drafts| Arc::clone(&drafts.staging));
        let files = OpenFiles::new(context, Arc::clone(kernel), Arc::clone(&names.inodes), staging);
        Arc::new(Self {
            namespace: Arc::clone(namespace),
            names: Arc::clone(names),
            files: Arc::new(files),
            drafts: OpenTable::default(),
            open_links: OpenLinks::new(context.journal.clone()),
        })
    }

    /// Returns the inode of an open file.
    pub(crate) fn inode_of(&self, handle: u64) -> Result<u64> {
        self.files
            .get(handle)
            .map(|it| it.inode)
            .or_else(|_| Ok(self.drafts.get(handle)?.draft.number))
    }

    /// Returns where the data of a handle is, and its open file unless it is a draft's handle.
    pub(crate) fn source(&self, handle: u64) -> Result<(DataSource, Option<Arc<OpenFile>>)> {
        if handle >= DRAFT_HANDLE_BASE {
            return Ok((self.drafts.get(handle)?.draft.source(), None));
        }
        let open = self.files.get(handle)?;
        Ok((self.files.source(&open)?, Some(open)))
    }

    /// Returns the position and value of the last byte of an open file. Blocks.
    pub(crate) fn last_byte(&self, number: u64, handle: u64) -> Option<(u64, u8)> {
        let length = match &*self.names.inodes.get(number)? {
            Inode::File(_, status) => status.length,
            Inode::Draft(draft) => draft.stat().length,
            _ => 0,
        };
        let at = length.checked_sub(1)?;
        let mut byte = [0];
        let (source, _open_file) = self.source(handle).ok()?;
        let read = match source {
            DataSource::Staged(staged) => staged.read(&mut byte, at),
            DataSource::Stored(it) if PeerDraftId::of(it.handle.status()).is_some() => return None,
            DataSource::Stored(it) => self.namespace.filesystem.read_at(&it.handle, at, &mut byte),
        };
        (read.ok()? == 1).then_some((at, byte[0]))
    }

    /// Returns whether all unsaved changes of the file came through handles of other programs.
    pub(crate) fn is_idle_handle(&self, handle: &DraftHandle) -> bool {
        let is_dirty = |it: &DraftHandle| it.draft.id == handle.draft.id && *it.is_dirty.lock();
        let all = self.drafts.find(is_dirty);
        let is_own = handle.may_map_backing || all.iter().any(|it| it.opener == handle.opener);
        !is_own && !all.is_empty()
    }

    /// Returns whether `process` has opened `draft` for writing, or was the last to write to it.
    pub(crate) fn is_written_by(&self, draft: &Arc<Draft>, process: ProcessTask) -> bool {
        let handles = self.drafts.find(|handle| Arc::ptr_eq(&handle.draft, draft));
        handles.iter().any(|handle| {
            handle.access == OpenMode::Write
                && (handle.opener == process || handle.last_writer() == Some(process))
        })
    }

    /// Returns the process that has opened the handle of `lock`, or else its own.
    pub(crate) fn opener_of(&self, lock: &Lock) -> u32 {
        let of_draft = self.drafts.get(lock.handle).map(|it| it.opener.0);
        let thread = of_draft.or_else(|_| self.files.get(lock.handle).map(|it| it.thread));
        thread
            .ok()
            .filter(|it| ![0, lock.process].contains(it))
            .map_or(lock.process, |it| ProcessTask(it).process().0)
    }

    /// Returns a handle whose user may still write to its file.
    pub(crate) fn writable_handle(&self, number: u64) -> Result<Arc<DraftHandle>> {
        let handle = self.drafts.get(number).map_err(|_| read_only())?;
        *handle.is_dirty.lock() = true;
        let draft = &handle.draft;
        draft.authorize_writer(&handle.grant).inspect_err(|it| record_refusal(draft, it))?;
        Ok(handle)
    }

    pub(crate) fn repeated_draft_handle(&self, request: Request) -> Option<Arc<DraftHandle>> {
        let number = request.id.is_resent().then(|| request.id.number())?;
        self.drafts.get(DRAFT_HANDLE_BASE | number).ok()
    }
}
