// SPDX-License-Identifier: Apache-2.0
//! Turns the arguments of FUSE requests into those of the file system.

use std::{ffi::OsStr, time::SystemTime};

use fuser::{FileHandle, FileType, INodeNo, Mode, Request, SetAttr, TimeOrNow, XattrFlags};
use larder_vfs::{AttributeChanges, EntryName, InodeKind, XattrChange};

/// The user and group of a request on an id-mapped mount, where the kernel names neither.
const UNKNOWN_ID: u32 = u32::MAX;

pub(crate) fn request(req: &Request) -> larder_vfs::Request {
    larder_vfs::Request {
        thread: req.pid(),
        user: req.uid().unwrap_or(UNKNOWN_ID),
        group: req.gid().unwrap_or(UNKNOWN_ID),
        id: larder_vfs::RequestId(req.request_id().0),
    }
}

pub(crate) fn entry(parent: INodeNo, name: &OsStr) -> EntryName {
    EntryName { parent: parent.0, name: name.to_owned() }
}

pub(crate) fn permissions(mode: Mode, umask: Mode) -> u16 {
    (mode - umask).bits()
}

pub(crate) fn inode_kind(kind: FileType) -> InodeKind {
    match kind {
        FileType::RegularFile => InodeKind::File,
        FileType::Directory => InodeKind::Directory,
        FileType::Symlink => InodeKind::Symlink,
        FileType::NamedPipe => InodeKind::Pipe,
        FileType::Socket => InodeKind::Socket,
        FileType::CharDevice => InodeKind::CharacterDevice,
        FileType::BlockDevice => InodeKind::BlockDevice,
    }
}

pub(crate) fn attribute_changes(
    changes: &SetAttr,
    handle: Option<FileHandle>,
    now: SystemTime,
) -> AttributeChanges {
    let modified = changes.mtime.map(|it| time_or(it, now));
    AttributeChanges {
        length: changes.size,
        handle: handle.map(|it| it.0),
        permissions: changes.mode.map(|it| it.bits()),
        uid: changes.uid,
        gid: changes.gid,
        modified,
        // rsync sends "now" with every modification time, and that is not worth storing.
        accessed: changes.atime.map(|it| time_or(it, modified.unwrap_or(now))),
    }
}

pub(crate) fn xattr_change(name: &OsStr, value: Option<&[u8]>, flags: XattrFlags) -> XattrChange {
    XattrChange {
        name: name.as_encoded_bytes().to_vec(),
        value: value.map(Vec::from),
        must_be_new: flags.contains(XattrFlags::XATTR_CREATE),
        must_exist: flags.contains(XattrFlags::XATTR_REPLACE),
    }
}

fn time_or(time: TimeOrNow, now: SystemTime) -> SystemTime {
    if let TimeOrNow::SpecificTime(time) = time { time } else { now }
}
