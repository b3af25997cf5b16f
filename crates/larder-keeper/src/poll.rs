// SPDX-License-Identifier: Apache-2.0
//! `poll(2)`, for a process without an async runtime. A signal interrupts the wait.

use std::{
    ffi::c_int,
    io,
    os::fd::{AsFd, AsRawFd, BorrowedFd},
    time::Duration,
};

/// Waits until a descriptor is readable or has hung up, and returns for each whether it is so.
pub(crate) fn wait_until_readable(
    descriptors: &[BorrowedFd<'_>],
    timeout: Duration,
) -> io::Result<Vec<bool>> {
    poll(descriptors, libc::POLLIN, timeout)
}

/// Returns whether the other end of a socket, or the connection of a FUSE device, is gone.
pub(crate) fn has_hung_up(descriptor: impl AsFd) -> bool {
    poll(&[descriptor.as_fd()], 0, Duration::ZERO).is_ok_and(|ready| ready == [true])
}

fn poll(descriptors: &[BorrowedFd<'_>], events: i16, timeout: Duration) -> io::Result<Vec<bool>> {
    let entry = |it: &BorrowedFd<'_>| libc::pollfd { fd: it.as_raw_fd(), events, revents: 0 };
    let mut entries: Vec<_> = descriptors.iter().map(entry).collect();
    let timeout = timeout.as_millis().try_into().unwrap_or(c_int::MAX);
    // SAFETY: the pointer and the length describe `entries`.
    #[expect(unsafe_code, reason = "rustix is built without its `event` feature")]
    let count = unsafe { libc::poll(entries.as_mut_ptr(), entries.len() as libc::nfds_t, timeout) };
    match io::Error::last_os_error() {
        error if count < 0 && error.kind() != io::ErrorKind::Interrupted => Err(error),
        _ => Ok(entries.iter().map(|entry| entry.revents != 0).collect()),
    }
}
