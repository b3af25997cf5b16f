// SPDX-License-Identifier: Apache-2.0
//! Opens, creates and releases files.
//!
//! A handle's number is the number of the request that opened it. So it is unique across all the
//! processes that serve a mount, and a resent request finds the handle that it has opened already.

use std::{pin::pin, sync::Arc};

use larder_client::{FileHandle, ReadMedium};
use larder_core::{ErrorKind, Result};
use larder_staging::OpenMode;
use rustix::fs::OFlags;

use crate::{
    attribute::Entry,
    authorization::EntryAction,
    changes::IfExists,
    inode::Inode,
    io_modes,
    open_file::{DraftHandle, DraftHold, OpenFile, PendingOpen},
    open_retry::is_read_only,
    request::{Request, with_grant},
    small_files::small_base,
    vfs::{DRAFT_HANDLE_BASE, EntryName, Vfs},
    write_state::ChangeCount,
};

/// An open file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Opened {
    /// The handle number.
    pub handle: u64,
    /// Whether each close must call [`Vfs::flush`].
    pub needs_flush: bool,
    /// Whether the pages that the kernel has cached of the inode are still valid.
    pub keeps_cache: bool,
    /// The id of the backing file, if the kernel reads the file directly.
    pub backing: Option<u32>,
}

impl Vfs {
    /// Opens the inode `number`.
    ///
    /// # Errors
    /// `Stale` if its name refers to another inode by now. The kernel must then repeat the lookup
    /// and the open, which succeed.
    pub async fn open(
        self: &Arc<Self>,
        request: Request,
        number: u64,
        flags: OFlags,
    ) -> Result<Opened> {
        if let Some(opened) = self.repeated_open(request, number) {
            return Ok(opened);
        }
        let opened = self.serve(request, pin!(self.open_inode(request, number, flags))).await;
        self.finish_retry(request, number);
        if opened.as_ref().is_err_and(|error| error.kind() == ErrorKind::Stale) {
            self.expect_retry(request, number, flags);
        }
        opened
    }

    /// Creates a file with the permissions `mode`, and opens it for writing.
    pub async fn create(
        self: &Arc<Self>,
        request: Request,
        name: &EntryName,
        mode: u16,
        flags: OFlags,
    ) -> Result<(Entry, Opened)> {
        if let Some(handle) = self.repeated_draft_handle(request) {
            let entry = self.new_entry(request, &Inode::Draft(Arc::clone(&handle.draft)));
            return Ok((entry, opened_draft(handle.number, handle.access, false)));
        }
        let if_exists = match flags {
            flags if flags.contains(OFlags::EXCL) => IfExists::Fail,
            flags if flags.contains(OFlags::TRUNC) => IfExists::Replace,
            _ => IfExists::Open,
        };
        let create = pin!(async {
            let grant = self.authorize(EntryAction::Create, name).await?;
            let attempt = || async {
                let draft = self.create_draft(name, mode, if_exists).await?;
                Ok((self.open_draft(&draft, OpenMode::Write, request, grant.clone())?, draft))
            };
            with_grant(grant.clone(), Box::pin(self.retry_while_stale(attempt))).await
        });
        let (handle, draft) = self.serve(request, create).await?;
        let opened = opened_draft(handle, OpenMode::Write, self.keeps_cache(draft.number));
        let entry = self.new_entry(request, &Inode::Draft(draft));
        self.finish_retry(request, entry.stat.inode);
        Ok((entry, opened))
    }

    /// Closes a handle, after its last descriptor and mapping are gone.
    pub fn release(self: &Arc<Self>, handle: u64) {
        if let Some(file) = self.files.remove(handle) {
            file.record.remove();
            self.io_modes.release(file.inode);
        } else if let Some(inode) = self.dormant.remove(handle) {
            self.io_modes.release(inode);
        } else if let Some(settling) = self.close_draft(handle) {
            self.runtime.spawn(settling);
        }
    }

    /// Returns the handle that a previous process opened for a resent request, if any.
    fn repeated_open(&self, request: Request, inode: u64) -> Option<Opened> {
        let handle = request.id.is_resent().then(|| request.id.number())?;
        // The previous process may have decided against keeping the cache.
        if let Some(handle) = self.repeated_draft_handle(request) {
            return Some(opened_draft(handle.number, handle.access, false));
        }
        let backing = self.io_modes.backing(inode).map(|backing| backing.id);
        (self.dormant.contains(handle) || self.files.get(handle).is_ok()).then_some(Opened {
            handle,
            needs_flush: false,
            keeps_cache: false,
            backing,
        })
    }

    fn repeated_draft_handle(&self, request: Request) -> Option<Arc<DraftHandle>> {
        let number = request.id.is_resent().then(|| request.id.number())?;
        self.draft_handles.get(DRAFT_HANDLE_BASE | number).ok()
    }

    async fn open_inode(
        self: &Arc<Self>,
        request: Request,
        number: u64,
        flags: OFlags,
    ) -> Result<Opened> {
        let grant = self.authorize_open(request, number, flags)?;
        let access = if is_read_only(flags) { OpenMode::Read } else { OpenMode::Write };
        if let Inode::Draft(draft) = &*self.inode(number)? {
            if let Some(_hold) = DraftHold::new(self, draft) {
                if access == OpenMode::Read && small_base(draft).is_some() {
                    // After any other error, such as a full disk, reads still go to the store.
                    let staged = Box::pin(draft.preserve()).await;
                    staged.or_else(
                        |it| if it.kind() == ErrorKind::Stale { Err(it) } else { Ok(()) },
                    )?;
                }
                let handle = self.open_draft(draft, access, request, grant)?;
                return Ok(opened_draft(handle, access, self.keeps_cache(number)));
            }
            self.release_inode(draft);
        }
        if access == OpenMode::Read {
            return self.open_stored(request, number, flags).await;
        }
        let handle =
            Box::pin(with_grant(grant, self.open_to_write(number, access, request))).await?;
        Ok(opened_draft(handle, access, self.keeps_cache(number)))
    }

    /// Opens a stored version for reading.
    async fn open_stored(
        self: &Arc<Self>,
        request: Request,
        number: u64,
        flags: OFlags,
    ) -> Result<Opened> {
        let mut opening = match self.finish_retry(request, number) {
            Some(pinned) => pinned,
            None => {
                let (inode, changes) = (&*self.inode(number)?, self.pending_changes.count());
                let opening = self.begin_open(number, self.namespace.open(inode).await?, request);
                self.choose_mode(opening, inode, flags, changes).await?
            }
        };
        self.hold_if_small(&opening.file).await?;
        let filesystem = self.namespace.filesystem();
        if opening.mode.as_ref().is_some_and(Option::is_some) {
            filesystem.count_local(opening.file.handle()).await;
        }
        let backing = opening.mode.take().flatten().map(|backing| backing.id);
        opening.file.confirm(&self.journal, backing);
        opening.is_confirmed = true;
        let keeps_cache = backing.is_none()
            && self.keeps_cache(number)
                & !self.declined_inodes.take(number, || filesystem.clock().elapsed());
        Ok(Opened { handle: opening.file.number, needs_flush: false, keeps_cache, backing })
    }

    /// Adds a file to the open-file table, so that a replacement or removal sees that it is open.
    pub(crate) fn begin_open(
        self: &Arc<Self>,
        number: u64,
        handle: FileHandle,
        request: Request,
    ) -> PendingOpen {
        let permits = self.read_permits.for_mount(&handle.path().mount);
        let numbers = (request.id.number(), number);
        let file = Arc::new(OpenFile::new(handle, numbers, request.user, permits));
        self.files.insert(file.number, Arc::clone(&file));
        PendingOpen { vfs: Arc::clone(self), file, is_confirmed: false, mode: None }
    }

    /// Decides whether the kernel reads a file directly. Its open began at `changes`.
    pub(crate) async fn choose_mode(
        &self,
        mut opening: PendingOpen,
        inode: &Inode,
        flags: OFlags,
        changes: ChangeCount,
    ) -> Result<PendingOpen> {
        let is_direct = flags.contains(OFlags::DIRECT);
        let medium = if is_direct { ReadMedium::Disk } else { ReadMedium::Memory };
        let number = opening.file.inode;
        let handle = opening.file.handle();
        let filesystem = self.namespace.filesystem();
        let wants_local = io_modes::pays_off(handle.status().length, medium)
            && self.kernel.supports_passthrough();
        let mut local = None;
        if wants_local && self.io_modes.is_undecided(number) {
            local = Box::pin(filesystem.local_file(handle, medium)).await;
        }
        // Only the final mode tells whether the file survives a change without a copy.
        if opening.mode.insert(self.io_modes.acquire(number, local)?).is_none() {
            self.preserve_if_changing(&opening.file, inode, changes).await?;
            if wants_local {
                filesystem.record_regular_open(handle);
            }
        }
        Ok(opening)
    }
}

fn opened_draft(handle: u64, access: OpenMode, keeps_cache: bool) -> Opened {
    Opened { handle, needs_flush: access == OpenMode::Write, keeps_cache, backing: None }
}
