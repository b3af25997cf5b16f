// SPDX-License-Identifier: Apache-2.0
//! The last resort against a server that hangs while it exits.
//!
//! A process releases its descriptors only after it has flushed them all. A process that waits for
//! its own mount therefore keeps the FUSE device and its connection to the keeper. Only aborting
//! the mount's connection ends the wait.

use std::{
    fs::{self, OpenOptions},
    io::{self, Write},
    os::fd::{AsFd, AsRawFd},
};

use rustix::{
    fs::minor,
    mount::{UnmountFlags, unmount},
};

use crate::Holdings;

/// `PF_EXITING` in the flags of `/proc/PID/stat`.
const EXITING: u64 = 4;

/// Returns whether the process at the other end of `socket` has begun to exit. A process in another
/// PID namespace may be invisible.
pub(crate) fn is_peer_exiting(socket: impl AsFd) -> bool {
    let mut peer = libc::ucred { pid: 0, uid: 0, gid: 0 };
    let mut length = libc::socklen_t::try_from(size_of_val(&peer)).unwrap_or(0);
    let socket = socket.as_fd().as_raw_fd();
    let value = (&raw mut peer).cast();
    // SAFETY: the pointer and the length describe `peer`.
    #[expect(unsafe_code, reason = "rustix cannot represent the PID 0 of an invisible process")]
    let _ = unsafe {
        libc::getsockopt(socket, libc::SOL_SOCKET, libc::SO_PEERCRED, value, &raw mut length)
    };
    let flags = || -> Option<u64> {
        let stat = fs::read_to_string(format!("/proc/{}/stat", peer.pid)).ok()?;
        let (_, after_command) = stat.rsplit_once(')')?;
        after_command.split_whitespace().nth(6)?.parse().ok()
    };
    flags().is_some_and(|flags| flags & EXITING != 0)
}

/// Aborts the connection of the held mount, whose device number is `device`.
pub(crate) fn abort_mount(holdings: &Holdings, device: u64) -> io::Result<()> {
    let path = format!("/sys/fs/fuse/connections/{}/abort", minor(device));
    let control = OpenOptions::new().write(true).open(path);
    // The number of a connection that has ended may belong to another mount.
    if holdings.has_mount_ended() {
        return Ok(());
    }
    control.and_then(|mut it| it.write_all(b"1")).or_else(|error| {
        // Containers lack that file. A forced unmount aborts too, even if the mount is busy.
        let point = holdings.mountpoint.as_deref();
        if let Some(point) = point.filter(|it| larder_fuse::mount_device(it) == Some(device)) {
            let _ = unmount(point, UnmountFlags::FORCE | UnmountFlags::NOFOLLOW);
        }
        if holdings.has_mount_ended() { Ok(()) } else { Err(error) }
    })
}
