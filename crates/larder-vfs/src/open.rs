// SPDX-License-Identifier: Apache-2.0
//! Opens, creates and releases files.
//!
//! A handle's number is the number of the request that opened it. So it is unique across all the
//! processes that serve a mount, and a resent request finds the handle that it has opened already.

use std::{fmt::Debug, pin::pin, sync::Arc};

use larder_client::UploadScope;
use larder_client::{Grant, ReadMedium};
use larder_core::{Error, Result, page::SMALL_FILE_MAX};
use larder_staging::{Draft, OpenMode};
use rustix::fs::OFlags;

use crate::{
    handles::{ChangeCount, DRAFT_HANDLE_BASE, DraftHandle, PendingOpen},
    inodes::{Entry, Inode, PeerDraftId},
    kernel_caches::SystemCall,
    names::{EntryAction, EntryName},
    open_retry::{Pin, is_read_only},
    refusal::busy,
    rename_locks::Intent,
    request::{Request, current_grant, with_grant},
    vfs::Vfs,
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
    /// Fails with `Stale` if its name refers to another inode by now. The kernel must then repeat
    /// the lookup and the open, which succeed.
    pub async fn open(
        self: &Arc<Self>,
        request: Request,
        number: u64,
        flags: OFlags,
    ) -> Result<Opened> {
        if let Some(opened) = self.repeated_open(request, number) {
            return Ok(opened);
        }
        let _paths = self.names.lock_paths(Intent::Read, &[number]).await;
        let opened =
            self.context.serve(request, pin!(self.open_inode(request, number, flags))).await;
        opened.map_err(|error| self.retry_if_stale(error, request, number, flags))
    }

    /// Creates a file with the permissions `mode`, and opens it for writing.
    pub async fn create(
        self: &Arc<Self>,
        request: Request,
        name: &EntryName,
        mode: u16,
        flags: OFlags,
    ) -> Result<(Entry, Opened)> {
        if let Some(handle) = self.handles.repeated_draft_handle(request) {
            let entry = self.caches.new_entry(request, &Inode::Draft(Arc::clone(&handle.draft)));
            return Ok((entry, opened_draft(&handle, false)));
        }
        let _paths = self.names.lock_entry(Intent::Change, name).await;
        // This call may open an existing file. A rename of that file on another node must then wait
        // for the call.
        let _file = self.names.lock_entry(Intent::Read, name).await;
        let create = pin!(async {
            let grant = self.names.authorize(EntryAction::Create, name).await?;
            self.resolver.check_directory(name.parent).await?;
            let attempt = || async {
                let draft = self.create_file(name, mode, flags).await?;
                let opened =
                    self.open_draft(&draft, OpenMode::Write, request, flags, grant.clone());
                Ok((opened?, draft))
            };
            with_grant(grant.clone(), Box::pin(self.context.retry_while_stale(attempt))).await
        });
        let (handle, draft) = self.locks.serve_change(request, None, create).await?;
        let opened = opened_draft(&handle, self.names.keeps_cache(draft.number));
        let entry = self.caches.new_entry(request, &Inode::Draft(Arc::clone(&draft)));
        self.finish_retry(request, entry.stat.inode);
        Ok((entry, opened))
    }

    /// Closes a handle, after its last descriptor and mapping are gone.
    pub fn release(self: &Arc<Self>, handle: u64) {
        match handle < DRAFT_HANDLE_BASE {
            true => self.handles.files.release(handle),
            false => self.saves.release_draft(handle),
        }
        if self.coordinator.manages_file_locks() {
            self.unlock_handle(handle);
        }
    }

    /// Returns the handle that a previous process opened for a resent request, if any.
    fn repeated_open(&self, request: Request, inode: u64) -> Option<Opened> {
        let handle = request.id.is_resent().then(|| request.id.number())?;
        // The previous process may have decided against keeping the cache.
        if let Some(handle) = self.handles.repeated_draft_handle(request) {
            return Some(opened_draft(&handle, false));
        }
        let backing = self.handles.files.io_modes.backing(inode).map(|backing| backing.id);
        self.handles.files.get(handle).ok()?;
        Some(Opened { handle, needs_flush: false, keeps_cache: false, backing })
    }

    async fn open_inode(
        self: &Arc<Self>,
        request: Request,
        number: u64,
        flags: OFlags,
    ) -> Result<Opened> {
        self.check_opener(request, number, !is_read_only(flags))?;
        // The kernel may have cached the name.
        if self.namespace.filesystem.has_queues()
            && let Some(path) = self.names.path_of(number)
        {
            Box::pin(self.names.recall(UploadScope::Name(&path))).await?;
            Box::pin(self.names.wait_for_update(&path)).await?;
        }
        if self.is_retrying(request) {
            Box::pin(self.follow_if_bound(request, number)).await?;
        }
        let pin = self.finish_retry(request, number);
        if !is_read_only(flags) {
            let grant = self.names.authorize_open(request, number, flags)?;
            if self.versions.is_view(number) {
                Box::pin(self.recall_for_writer(request, number)).await?;
            }
            let draft =
                Box::pin(with_grant(grant.clone(), self.versions.draft_of(number, pin))).await?;
            let handle = self.open_draft(&draft, OpenMode::Write, request, flags, grant)?;
            return Ok(opened_draft(&handle, self.names.keeps_cache(number)));
        }
        if pin.is_none() {
            self.versions.recall_edits(number).await;
        }
        if let Inode::Draft(draft) = &*self.names.inode(number)? {
            let grant = self.names.authorize_open(request, number, flags)?;
            if !matches!(pin, Some(Pin::Draft(_))) {
                Box::pin(self.versions.check_not_replaced(draft)).await?;
            }
            if let Some(draft) = Box::pin(self.versions.hold_to_read(draft)).await? {
                let handle = self.open_draft(&draft, OpenMode::Read, request, flags, grant)?;
                return Ok(opened_draft(&handle, self.names.keeps_cache(number)));
            }
            self.versions.release_inode(draft);
        }
        if self.versions.is_view(number)
            && let Some(opened) = Box::pin(self.open_view(request, number, flags)).await?
        {
            return Ok(opened);
        }
        self.open_stored(request, number, flags, pin).await
    }

    /// Has another node save the file that a program opens for writing.
    ///
    /// Fails with `Stale` if it does not. The kernel's retry then opens or creates the stored file.
    async fn recall_for_writer(&self, request: Request, number: u64) -> Result<()> {
        // The request lacks `O_TRUNC`. Of two programs that replace a file, the last to close wins.
        let call = self.caches.system_call(request.task()).await;
        if matches!(call, Some(SystemCall::Open(it)) if it.contains(OFlags::CREATE | OFlags::TRUNC))
        {
            return Err(Error::stale("another node is writing the file"));
        }
        self.versions.recall(number).await
    }

    /// Opens another node's draft for reading. Returns `None` if it has been saved meanwhile.
    async fn open_view(
        &self,
        request: Request,
        number: u64,
        flags: OFlags,
    ) -> Result<Option<Opened>> {
        let grant = self.names.authorize_open(request, number, flags)?;
        let inode = self.names.inode(number)?;
        let Inode::File(path, status) = &*inode else { return Ok(None) };
        if PeerDraftId::of(status).is_none() {
            return Ok(None);
        }
        let file = self.namespace.filesystem.reopen(&grant, path, status.clone())?;
        let mut opening = self.handles.files.begin_open(request, number, file);
        opening.choose_mode(None, |_| false).await;
        // From here on, a rebinding finds this reader in the table.
        if !self.versions.is_view(number) {
            return Ok(None);
        }
        let handle = request.id.number();
        let backing = opening.confirm(handle);
        Ok(Some(Opened { handle, needs_flush: false, keeps_cache: false, backing }))
    }

    /// Opens a stored version for reading.
    async fn open_stored(
        self: &Arc<Self>,
        request: Request,
        number: u64,
        flags: OFlags,
        pin: Option<Pin>,
    ) -> Result<Opened> {
        let filesystem = &self.namespace.filesystem;
        let start = self.handles.files.changes.count();
        let opening = match (pin, &*self.names.inode(number)?) {
            (Some(Pin::Version(pinned, _)), _) => pinned,
            // A path in /proc leads to a removed file, and a lookup that has lost a race can lead
            // to one too.
            (_, Inode::File(path, status)) if self.names.is_removed(number) => {
                let handle = filesystem.reopen(&current_grant(), path, status.clone())?;
                let mut opening = self.handles.files.begin_open(request, number, handle);
                opening.choose_mode(None, |_| false).await;
                Box::pin(self.handles.files.share_copy(&opening.file)).await?;
                opening
            }
            (_, inode) => {
                let opening = self.handles.files.begin_open(
                    request,
                    number,
                    self.namespace.open(inode).await?,
                );
                self.admit_reader(opening, inode, request, flags, start).await?
            }
        };
        let stored = Arc::clone(&opening.stored);
        let path = stored.handle.path();
        let is_small = stored.handle.status().length <= SMALL_FILE_MAX;
        // After an earlier open, the kernel may serve all reads from its own cache.
        let was_read = match is_small {
            true => self.names.inodes.has_pages(number),
            false => !self.names.inodes.record_open(number),
        };
        if !is_small && !was_read {
            self.namespace.confirm_version(&stored.handle).await?;
        } else if is_small && (!was_read || filesystem.is_writable(&path.mount)) {
            self.handles.files.hold_if_small(&opening).await?;
        }
        // A push could undo the edit of another node.
        let may_follow = self.coordinator.follows_edits() && !self.namespace.is_immutable(path);
        let data = match may_follow || flags.contains(OFlags::DIRECT) {
            true => None,
            false => self.handles.files.data_to_push(&opening, was_read).await,
        };
        let handle = request.id.number();
        let backing = opening.confirm(handle);
        let keeps_cache = backing.is_none()
            && self.names.keeps_cache(number)
                & !self.handles.files.declined.take(number, || filesystem.clock().elapsed());
        if let Some(data) = data.filter(|_| keeps_cache) {
            self.handles.files.push(number, stored.handle.status(), &data);
        }
        Ok(Opened { handle, needs_flush: false, keeps_cache, backing })
    }

    /// Decides whether the kernel reads a file directly, and makes sure that the reader will see
    /// this mount's writes and survive its other changes. The open of `inode` began at `start`.
    pub(crate) async fn admit_reader(
        &self,
        mut opening: PendingOpen,
        inode: &Inode,
        request: Request,
        flags: OFlags,
        start: ChangeCount,
    ) -> Result<PendingOpen> {
        let stored = Arc::clone(&opening.stored);
        let number = opening.file.inode;
        let path = stored.handle.path();
        let drafts = self.names.drafts.as_ref().filter(|_| self.namespace.is_writable(path));

        let medium =
            if flags.contains(OFlags::DIRECT) { ReadMedium::Disk } else { ReadMedium::Memory };
        let medium = self.caches.kernel.supports_passthrough().then_some(medium);
        let is_passthrough = opening
            .choose_mode(medium, |file| self.versions.may_expose(request, number, path, file))
            .await;
        let Some(drafts) = drafts else { return Ok(opening) };
        // A later writer finds this reader in the table. An earlier one is found here.
        if drafts.get(path).is_some() || !self.names.inodes.is_current(number, inode) {
            return Err(Error::stale("the file was written since its name was looked up"));
        }
        if !is_passthrough && !self.handles.files.preserve_if_changing(&opening, start).await? {
            Box::pin(self.namespace.open(inode)).await?;
        }
        Ok(opening)
    }

    /// Opens a draft and returns the handle.
    fn open_draft(
        &self,
        draft: &Arc<Draft>,
        access: OpenMode,
        opener: Request,
        flags: OFlags,
        grant: Grant,
    ) -> Result<Arc<DraftHandle>> {
        let backing = self.handles.files.io_modes.join(draft, &[]);
        let may_map_backing = backing.is_some() && flags.contains(OFlags::RDWR);
        // What it writes to a mapping after its close would go unnoticed.
        let is_hidden = may_map_backing && !self.caches.may_trace(opener);
        let opened = if is_hidden { Err(busy(&draft.path())) } else { draft.open(access) };
        if opened.is_err() && backing.is_some() {
            self.handles.files.io_modes.release(draft.number);
        }
        opened?;
        let mut handle =
            DraftHandle::new(&self.context.journal, Arc::clone(draft), access, opener, grant);
        (handle.backing, handle.may_map_backing) = (backing, may_map_backing);
        handle.has_emptied = flags.contains(OFlags::TRUNC).into();
        let handle = Arc::new(handle);
        self.handles.drafts.insert(handle.number, Arc::clone(&handle));
        Ok(handle)
    }
}

fn opened_draft(handle: &DraftHandle, keeps_cache: bool) -> Opened {
    let DraftHandle { number: handle, access, backing, .. } = *handle;
    let keeps_cache = keeps_cache && backing.is_none();
    Opened { handle, needs_flush: access == OpenMode::Write, keeps_cache, backing }
}
