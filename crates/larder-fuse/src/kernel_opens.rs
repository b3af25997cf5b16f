// SPDX-License-Identifier: Apache-2.0
//! Handlers for FUSE requests that open or create a file.
//!
//! A handle's number is the number of the request that opened it. So it is unique across all the
//! processes that serve a mount, and a resent request finds the handle that it has opened already.

use std::{sync::Arc, time::Duration};

use fuser::{
    Errno, FileHandle, FopenFlags, Generation, INodeNo, OpenAccMode, OpenFlags, ReplyCreate,
    ReplyOpen,
};
use larder_client::ReadMedium;
use larder_core::ErrorKind;
use larder_staging::{Draft, OpenMode};
use rustix::fs::OFlags;

use crate::{
    authorization::EntryAction,
    changes::IfExists,
    errno::ErrnoCode,
    executor::FuseOperation,
    inode::Inode,
    kernel::{FuseServer, READ},
    kernel_writes::{CREATE, permissions},
    open_file::DraftHandle,
    passthrough::BackingFile,
    program::{CallingProcess, with_grant},
    small_files::small_base,
    tree::{DRAFT_HANDLE_BASE, OwnedEntryName, PendingOpen, Tree, name},
};

const OPEN: FuseOperation = FuseOperation("open");
const PASSTHROUGH: FuseOperation = FuseOperation("passthrough");

impl FuseServer {
    pub(crate) fn open_file(
        &self,
        program: CallingProcess,
        ino: INodeNo,
        flags: OpenFlags,
        reply: ReplyOpen,
    ) {
        let Some(reply) = self.try_repeat_open(program, ino, reply) else { return };
        let Some(reply) = self.try_open_draft(program, (ino, flags.acc_mode()), reply) else {
            return;
        };
        let direct = OFlags::from_bits_retain(flags.0.cast_unsigned()).contains(OFlags::DIRECT);
        let medium = if direct { ReadMedium::Disk } else { ReadMedium::Memory };
        let (tree, server) = (Arc::clone(&self.tree), self.clone());
        let work = async move { tree.open(ino.0, medium, program).await };
        self.executor.run(OPEN.by(program), Duration::MAX, work, move |opened| match opened {
            Ok(opening) => server.read_if_small((program, ino), opening, reply),
            failed => server.reply_open((program, ino), failed, reply),
        });
    }

    /// Reads a small file before its open is answered.
    fn read_if_small(
        self,
        call: (CallingProcess, INodeNo),
        opening: PendingOpen,
        reply: ReplyOpen,
    ) {
        let Some(length) = self.tree.length_to_hold(&opening.file) else {
            return self.reply_open(call, Ok(opening), reply);
        };
        let (stored, executor) = (Arc::clone(&opening.file.stored), Arc::clone(&self.executor));
        let permits = Arc::clone(&stored.read_permits);
        let reads = Arc::clone(&self.tree).read(stored, 0, length, None);
        executor.run_read(READ.by(call.0), permits, reads, move |read| {
            if let Ok(Some(buffer)) = &read {
                self.tree.hold(&opening.file, buffer.as_slice().to_vec().into());
            }
            self.reply_open(call, read.map(|_| opening), reply);
        });
    }

    fn reply_open(
        &self,
        (program, ino): (CallingProcess, INodeNo),
        opened: Result<PendingOpen, ErrnoCode>,
        reply: ReplyOpen,
    ) {
        let is_stale = opened.as_ref().is_err_and(|code| code.errno == Errno::ESTALE);
        self.tree.finish_open((program, ino.0), None, is_stale);
        let (number, backing) = match opened {
            Ok(opening) => self.tree.confirm_open(opening),
            Err(code) => return reply.error(code.errno),
        };
        if backing.is_some() {
            self.executor.count(PASSTHROUGH, "ok");
            self.executor.poll_or_spawn(self.tree.count_passthrough(number));
        }
        reply_stored(&self.tree, (number, ino), backing.as_deref(), reply);
    }

    /// Answers a resent open with the handle that a previous process opened for it. If there is
    /// none, returns `reply` unused.
    fn try_repeat_open(
        &self,
        program: CallingProcess,
        ino: INodeNo,
        reply: ReplyOpen,
    ) -> Option<ReplyOpen> {
        if !program.request.is_resent() {
            return Some(reply);
        }
        let (tree, number) = (&self.tree, program.request.number());
        if let Some(handle) = repeated_draft_handle(tree, program) {
            // Without `FOPEN_KEEP_CACHE`, because the previous process may have decided against it.
            reply.opened(FileHandle(handle.number), flags(handle.access));
        } else if tree.dormant.contains(number) || tree.files.get(number).is_ok() {
            reply_stored(tree, (number, ino), tree.io_modes.backing(ino.0).as_deref(), reply);
        } else {
            return Some(reply);
        }
        self.executor.count(OPEN, "ok");
        None
    }

    /// Handles the open if the file is a draft or is opened for writing, or if access is denied.
    /// Otherwise returns `reply` unused.
    fn try_open_draft(
        &self,
        program: CallingProcess,
        (ino, mode): (INodeNo, OpenAccMode),
        reply: ReplyOpen,
    ) -> Option<ReplyOpen> {
        let grant = match self.tree.authorize_open(program, ino.0, mode) {
            Ok(grant) => grant,
            Err(error) => {
                reply.error(self.executor.finish::<()>(OPEN, Err(error)).err()?.errno);
                return None;
            }
        };
        let access = if mode == OpenAccMode::O_RDONLY { OpenMode::Read } else { OpenMode::Write };
        let opened = self.tree.inode(ino.0).map(|inode| match &*inode {
            Inode::Draft(draft) => {
                let opened = self.tree.open_draft(draft, access, program, grant.clone());
                let number = opened.inspect_err(|_| self.tree.release_inode(draft)).ok()?;
                Some((number, Arc::clone(draft)))
            }
            _ => None,
        });
        if let Ok(Some((number, draft))) = opened {
            if access == OpenMode::Read && small_base(&draft).is_some() {
                self.stage_for_reader(program, (number, draft), reply);
                return None;
            }
            self.executor.count(OPEN, "ok");
            self.tree.pending_changes.open_finished(program);
            reply.opened(FileHandle(number), flags(access) | self.tree.cache_flags(ino.0));
            return None;
        }
        // Fetch the inode again, because the draft may have become a stored version in the
        // meantime.
        let inode = self.tree.inode(ino.0);
        if access == OpenMode::Read && inode.is_ok_and(|inode| !matches!(*inode, Inode::Draft(_))) {
            return Some(reply);
        }
        let tree = Arc::clone(&self.tree);
        let work = with_grant(grant, async move {
            Ok((tree.open_to_write(ino.0, access, program).await?, tree.cache_flags(ino.0)))
        });
        self.executor.run(OPEN.by(program), Duration::MAX, work, move |result| match result {
            // Every write to a draft passes through the kernel, so it can normally keep its cached
            // pages.
            Ok((number, cache)) => reply.opened(FileHandle(number), flags(access) | cache),
            Err(code) => reply.error(code.errno),
        });
        None
    }

    /// Answers the open of a draft for reading once it no longer depends on the store.
    fn stage_for_reader(
        &self,
        program: CallingProcess,
        (number, draft): (u64, Arc<Draft>),
        reply: ReplyOpen,
    ) {
        let (server, ino) = (self.clone(), draft.number);
        let work = async move {
            // After any other error, such as a full disk, reads still go to the store.
            draft
                .preserve()
                .await
                .or_else(|it| if it.kind() == ErrorKind::Stale { Err(it) } else { Ok(()) })
        };
        self.executor.run(OPEN.by(program), Duration::MAX, work, move |result| {
            let is_stale = result.as_ref().is_err_and(|code| code.errno == Errno::ESTALE);
            server.tree.finish_open((program, ino), None, is_stale);
            match result {
                Ok(()) => {
                    let flags = flags(OpenMode::Read) | server.tree.cache_flags(ino);
                    reply.opened(FileHandle(number), flags);
                }
                Err(code) => {
                    server.release_draft(FileHandle(number));
                    reply.error(code.errno);
                }
            }
        });
    }

    /// Creates and opens a file.
    pub(crate) fn create_file(
        &self,
        (opener, entry_name): (CallingProcess, OwnedEntryName),
        mode: u32,
        if_exists: IfExists,
        reply: ReplyCreate,
    ) {
        let access = OpenMode::Write;
        let tree = Arc::clone(&self.tree);
        let work = async move {
            if let Some(handle) = repeated_draft_handle(&tree, opener) {
                let attributes = tree.remember(&Inode::Draft(Arc::clone(&handle.draft)));
                return Ok((tree.seen_by(opener, attributes), handle.number, FopenFlags::empty()));
            }
            let grant =
                Arc::clone(&tree).authorize(EntryAction::Create, entry_name.clone()).await?;
            let creation = tree.create(name(&entry_name), permissions(mode), if_exists);
            let draft = with_grant(grant.clone(), creation).await?;
            let number = tree.open_draft(&draft, access, opener, grant)?;
            tree.pending_changes.open_finished(opener);
            let cache = tree.cache_flags(draft.number);
            Ok((tree.seen_by(opener, tree.remember(&Inode::Draft(draft))), number, cache))
        };
        self.executor.run(CREATE.by(opener), Duration::MAX, work, move |result| match result {
            Ok((attributes, number, cache)) => {
                let (number, flags) = (FileHandle(number), flags(access) | cache);
                // Zero TTL: the next open must repeat the lookup, as the draft may be a stored
                // version by then.
                reply.created(&Duration::ZERO, &attributes, Generation(0), number, flags);
            }
            Err(code) => reply.error(code.errno),
        });
    }
}

/// Returns the draft handle that a previous process opened for this request, if any.
fn repeated_draft_handle(tree: &Tree, program: CallingProcess) -> Option<Arc<DraftHandle>> {
    let number = program.request.is_resent().then(|| program.request.number())?;
    tree.draft_handles.get(DRAFT_HANDLE_BASE | number).ok()
}

/// Answers the open of a stored version.
fn reply_stored(
    tree: &Tree,
    (number, ino): (u64, INodeNo),
    backing: Option<&BackingFile>,
    reply: ReplyOpen,
) {
    let (number, flags) = (FileHandle(number), FopenFlags::FOPEN_NOFLUSH);
    match backing {
        Some(backing) => backing.reply(number, flags, reply),
        // An inode is one file version, so its cached pages stay valid.
        None => {
            let mut flags = flags | tree.cache_flags(ino.0);
            if tree.declined_inodes.take(ino.0, || tree.namespace.filesystem().clock().elapsed()) {
                flags.remove(FopenFlags::FOPEN_KEEP_CACHE);
            }
            reply.opened(number, flags);
        }
    }
}

fn flags(access: OpenMode) -> FopenFlags {
    match access {
        OpenMode::Read => FopenFlags::FOPEN_NOFLUSH,
        OpenMode::Write => FopenFlags::empty(),
    }
}
