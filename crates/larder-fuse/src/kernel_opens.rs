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
use larder_core::ErrorKind;
use larder_staging::{Draft, OpenMode};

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

/// The arguments of an open.
#[derive(Debug, Clone, Copy)]
pub(crate) struct OpenArgs {
    pub(crate) program: CallingProcess,
    pub(crate) ino: INodeNo,
    pub(crate) flags: OpenFlags,
}

impl FuseServer {
    pub(crate) fn open_file(&self, args: OpenArgs, reply: ReplyOpen) {
        let OpenArgs { program, ino, flags } = args;
        let Some(reply) = self.try_repeat_open(program, ino, reply) else { return };
        let Some(reply) = self.try_open_draft(args, reply) else { return };
        let (tree, server) = (Arc::clone(&self.tree), self.clone());
        let work = async move { tree.open(ino.0, flags, program).await };
        self.executor.run(OPEN.by(program), Duration::MAX, work, move |opened| match opened {
            Ok(opening) => server.read_if_small(args, opening, reply),
            Err(code) => server.fail_open(args, code, reply),
        });
    }

    /// Reads a small file before its open is answered.
    fn read_if_small(self, args: OpenArgs, opening: PendingOpen, reply: ReplyOpen) {
        let Some(length) = self.tree.length_to_hold(&opening.file) else {
            return self.reply_open(args.ino, opening, reply);
        };
        let (stored, executor) = (Arc::clone(&opening.file.stored), Arc::clone(&self.executor));
        let permits = Arc::clone(&stored.read_permits);
        let reads = Arc::clone(&self.tree).read(stored, 0, length, None);
        executor.run_read(READ.by(args.program), permits, reads, move |read| match read {
            Ok(buffer) => {
                buffer.inspect(|it| self.tree.hold(&opening.file, it.as_slice().to_vec().into()));
                self.reply_open(args.ino, opening, reply);
            }
            Err(code) => self.fail_open(args, code, reply),
        });
    }

    fn fail_open(&self, args: OpenArgs, code: ErrnoCode, reply: ReplyOpen) {
        self.tree.finish_retry(args.program, args.ino.0);
        if code.errno == Errno::ESTALE {
            self.tree.expect_retry(args.program, args.ino.0, args.flags);
        }
        reply.error(code.errno);
    }

    fn reply_open(&self, ino: INodeNo, opening: PendingOpen, reply: ReplyOpen) {
        let (number, backing) = self.tree.confirm_open(opening);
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
    fn try_open_draft(&self, args: OpenArgs, reply: ReplyOpen) -> Option<ReplyOpen> {
        let (program, ino, mode) = (args.program, args.ino, args.flags.acc_mode());
        let grant = match self.tree.authorize_open(program, ino.0, mode) {
            Ok(grant) => grant,
            Err(error) => {
                self.fail_open(args, self.executor.finish::<()>(OPEN, Err(error)).err()?, reply);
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
                self.stage_for_reader(args, (number, draft), reply);
            } else {
                self.executor.count(OPEN, "ok");
                self.reply_draft(args, (number, access), reply);
            }
            return None;
        }
        // Fetch the inode again, because the draft may have become a stored version in the
        // meantime.
        let inode = self.tree.inode(ino.0);
        if access == OpenMode::Read && inode.is_ok_and(|inode| !matches!(*inode, Inode::Draft(_))) {
            return Some(reply);
        }
        let (tree, server) = (Arc::clone(&self.tree), self.clone());
        let work =
            with_grant(grant, async move { tree.open_to_write(ino.0, access, program).await });
        self.executor.run(OPEN.by(program), Duration::MAX, work, move |result| match result {
            Ok(number) => server.reply_draft(args, (number, access), reply),
            Err(code) => server.fail_open(args, code, reply),
        });
        None
    }

    fn reply_draft(&self, args: OpenArgs, (number, access): (u64, OpenMode), reply: ReplyOpen) {
        self.tree.finish_retry(args.program, args.ino.0);
        // Every write to a draft passes through the kernel, so it can normally keep its pages.
        reply.opened(FileHandle(number), flags(access) | self.tree.cache_flags(args.ino.0));
    }

    /// Answers the open of a draft for reading once it no longer depends on the store.
    fn stage_for_reader(
        &self,
        args: OpenArgs,
        (number, draft): (u64, Arc<Draft>),
        reply: ReplyOpen,
    ) {
        let server = self.clone();
        let work = async move {
            // After any other error, such as a full disk, reads still go to the store.
            draft
                .preserve()
                .await
                .or_else(|it| if it.kind() == ErrorKind::Stale { Err(it) } else { Ok(()) })
        };
        self.executor.run(OPEN.by(args.program), Duration::MAX, work, move |result| match result {
            Ok(()) => server.reply_draft(args, (number, OpenMode::Read), reply),
            Err(code) => {
                server.release_draft(FileHandle(number));
                server.fail_open(args, code, reply);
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
            let attempt = || async {
                let draft = tree.create(name(&entry_name), permissions(mode), if_exists).await?;
                Ok((tree.open_draft(&draft, access, opener, grant.clone())?, draft))
            };
            let (number, draft) =
                with_grant(grant.clone(), tree.retry_while_stale(attempt)).await?;
            let cache = tree.cache_flags(draft.number);
            let attributes = tree.remember(&Inode::Draft(draft));
            tree.finish_retry(opener, attributes.ino.0);
            Ok((tree.seen_by(opener, attributes), number, cache))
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
