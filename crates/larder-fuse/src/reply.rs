// SPDX-License-Identifier: Apache-2.0
//! Turns the results of the file system into FUSE replies.

use fuser::{
    Errno, FileAttr, FileHandle, FileType, FopenFlags, Generation, INodeNo, ReplyAttr, ReplyCreate,
    ReplyDirectory, ReplyDirectoryPlus, ReplyEmpty, ReplyEntry, ReplyOpen, ReplyStatfs, ReplyXattr,
};
use larder_core::PAGE_SIZE;
use larder_vfs::{Entry, InodeKind, NAME_LENGTH_MAX, Opened, ReaddirPage, Stat};

use crate::{
    errno::ErrnoCode,
    untyped_listing::{ENTRY_OUT_BYTES, UntypedListing},
};

/// The reported block size is one page. Buffered readers fetch a whole block after every seek, so a
/// larger size would waste reads.
const BLOCK_SIZE: u32 = PAGE_SIZE as u32;
/// The size and the free space of a writable file system: 1 PiB. A store's capacity is unknown, but
/// programs check for room before they write.
const CAPACITY_BYTES: u64 = 1 << 50;
/// Its number of inodes, which are all free.
const CAPACITY_INODES: u64 = 1 << 30;

pub(crate) fn file_attr(stat: &Stat) -> FileAttr {
    FileAttr {
        ino: INodeNo(stat.inode),
        size: stat.length,
        blocks: stat.length.div_ceil(512),
        atime: stat.accessed.unwrap_or(stat.modified),
        mtime: stat.modified,
        ctime: stat.changed,
        crtime: stat.modified,
        kind: file_type(stat.kind),
        perm: stat.permissions,
        nlink: stat.links,
        uid: stat.uid,
        gid: stat.gid,
        rdev: stat.device,
        blksize: BLOCK_SIZE,
        flags: 0,
    }
}

pub(crate) fn file_type(kind: InodeKind) -> FileType {
    match kind {
        InodeKind::File => FileType::RegularFile,
        InodeKind::Directory => FileType::Directory,
        InodeKind::Symlink => FileType::Symlink,
        InodeKind::Pipe => FileType::NamedPipe,
        InodeKind::Socket => FileType::Socket,
        InodeKind::CharacterDevice => FileType::CharDevice,
        InodeKind::BlockDevice => FileType::BlockDevice,
    }
}

fn open_flags(opened: &Opened) -> FopenFlags {
    let mut flags = FopenFlags::empty();
    flags.set(FopenFlags::FOPEN_NOFLUSH, !opened.needs_flush);
    flags.set(FopenFlags::FOPEN_KEEP_CACHE, opened.keeps_cache);
    // With both flags, writes still come here, and only mappings use the backing file.
    flags.set(FopenFlags::FOPEN_DIRECT_IO, opened.needs_flush && opened.backing.is_some());
    flags
}

pub(crate) fn reply_opened(reply: ReplyOpen, opened: &Opened) {
    let handle = FileHandle(opened.handle);
    let flags = open_flags(opened);
    let Some(id) = opened.backing else { return reply.opened(handle, flags) };
    #[expect(unsafe_code, reason = "the FUSE library has no safe way to use a known id")]
    // SAFETY: the id is registered with this mount until the handle is released.
    let id = unsafe { reply.wrap_backing(id) };
    reply.opened_passthrough(handle, flags, &id);
    // Dropping the wrapper would close the id.
    id.into_raw();
}

pub(crate) fn reply_created(reply: ReplyCreate, entry: &Entry, opened: &Opened) {
    let attr = file_attr(&entry.stat);
    let handle = FileHandle(opened.handle);
    let flags = open_flags(opened);
    let Some(id) = opened.backing else {
        return reply.created(&entry.ttl, &attr, Generation(0), handle, flags);
    };
    #[expect(unsafe_code, reason = "the FUSE library has no safe way to use a known id")]
    // SAFETY: as in `reply_opened`.
    let id = unsafe { reply.wrap_backing(id) };
    reply.created_passthrough(&entry.ttl, &attr, Generation(0), handle, flags, &id);
    id.into_raw();
}

pub(crate) fn reply_empty(reply: ReplyEmpty) -> impl FnOnce(Result<(), ErrnoCode>) {
    |result| match result {
        Ok(()) => reply.ok(),
        Err(code) => reply.error(code.errno),
    }
}

pub(crate) fn reply_entry(reply: ReplyEntry) -> impl FnOnce(Result<Entry, ErrnoCode>) {
    |result| match result {
        Ok(Entry { stat, ttl }) => {
            reply.entry_with_ttls(&stat.ttl, &ttl, &file_attr(&stat), Generation(0));
        }
        Err(code) => reply.error(code.errno),
    }
}

pub(crate) fn reply_stat(reply: ReplyAttr) -> impl FnOnce(Result<Stat, ErrnoCode>) {
    |result| match result {
        Ok(stat) => reply.attr(&stat.ttl, &file_attr(&stat)),
        Err(code) => reply.error(code.errno),
    }
}

pub(crate) fn reply_directory(
    mut reply: ReplyDirectory,
    untyped: UntypedListing,
) -> impl FnOnce(Result<ReaddirPage, ErrnoCode>) {
    move |result| match result {
        Ok(page) if !page.has_all_types() => {
            untyped.send(&page, 0, reply.remaining_capacity());
            reply.error(Errno::EIO);
        }
        Ok(page) => {
            page.fill(|name, next, inode, kind| {
                reply.add(INodeNo(inode), next, file_type(kind.unwrap_or(InodeKind::File)), name)
            });
            reply.ok();
        }
        Err(code) => reply.error(code.errno),
    }
}

pub(crate) fn reply_directory_plus(
    mut reply: ReplyDirectoryPlus,
    untyped: UntypedListing,
) -> impl FnOnce(Result<ReaddirPage, ErrnoCode>) {
    move |result| match result {
        Ok(page) if !page.has_all_types() => {
            untyped.send(&page, ENTRY_OUT_BYTES, reply.remaining_capacity());
            reply.error(Errno::EIO);
        }
        Ok(page) => {
            page.fill_with_lookups(|name, next, entry| {
                let attr = file_attr(&entry.stat);
                reply.add(next, name, &entry.ttl, &attr, Generation(0))
            });
            reply.ok();
        }
        Err(code) => reply.error(code.errno),
    }
}

/// Replies to statfs(2). A read-only file system reports zeros, which `df` omits.
pub(crate) fn reply_statfs(reply: ReplyStatfs, is_writable: bool) {
    let names = u32::try_from(NAME_LENGTH_MAX).expect("NAME_LENGTH_MAX fits in u32");
    let (blocks, inodes) = match is_writable {
        true => (CAPACITY_BYTES / u64::from(BLOCK_SIZE), CAPACITY_INODES),
        false => (0, 0),
    };
    reply.statfs(blocks, blocks, blocks, inodes, inodes, BLOCK_SIZE, names, BLOCK_SIZE);
}

/// Replies according to the xattr protocol: with the value's length if `size` is zero, with
/// `ERANGE` if the value does not fit, and otherwise with the value.
pub(crate) fn reply_xattr(reply: ReplyXattr, size: u32) -> impl FnOnce(Result<Vec<u8>, ErrnoCode>) {
    move |result| match result.map(|value| (u32::try_from(value.len()), value)) {
        Ok((Ok(length), _)) if size == 0 => reply.size(length),
        Ok((Ok(length), value)) if length <= size => reply.data(&value),
        Ok(_) => reply.error(Errno::ERANGE),
        Err(code) => reply.error(code.errno),
    }
}
