// SPDX-License-Identifier: Apache-2.0
//! Turns the arguments of FUSE requests into those of the file system.

use std::{ffi::OsStr, time::SystemTime};

use fuser::{INodeNo, Request, TimeOrNow};
use larder_vfs::EntryName;

pub(crate) fn request(req: &Request) -> larder_vfs::Request {
    let id = larder_vfs::RequestId(req.unique().0);
    larder_vfs::Request { thread: req.pid(), user: req.uid(), group: req.gid(), id }
}

pub(crate) fn entry(parent: INodeNo, name: &OsStr) -> EntryName {
    EntryName { parent: parent.0, name: name.to_owned() }
}

pub(crate) fn permissions(mode: u32) -> u16 {
    u16::try_from(mode & 0o7777).expect("twelve bits fit in u16")
}

pub(crate) fn time_or(time: TimeOrNow, now: SystemTime) -> SystemTime {
    if let TimeOrNow::SpecificTime(time) = time { time } else { now }
}
