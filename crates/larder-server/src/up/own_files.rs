// SPDX-License-Identifier: Apache-2.0
//! Gets rid of inherited descriptors of files on the server's own mount.
//!
//! Closing such a descriptor waits for a reply to `FUSE_FLUSH`, and no signal ends that wait. A
//! server that was killed with one open would wait for itself, holding the state lock and the FUSE
//! device. Nobody can reply at startup either. So each descriptor is closed by a thread of its own,
//! which is left behind with a descriptor table that never gets the lock or the device.
//!
//! A working directory on the mount is harmless, because leaving it sends no request.

use std::{
    fs::{File, OpenOptions},
    os::{
        fd::{AsRawFd, RawFd},
        unix::fs::OpenOptionsExt,
    },
    path::Path,
    thread,
    time::Duration,
};

use rustix::fs::{AtFlags, CWD, StatxFlags, makedev, statx};

use crate::{machine::OpenDescriptors, state::OUTPUT};

/// Interval between checks that a descriptor has been replaced.
const STEP: Duration = Duration::from_micros(200);

/// Closes the descriptors on the mount at `mountpoint`, and returns their numbers. Call it before
/// starting any other thread or opening any file that stays open.
pub(super) fn close(mountpoint: &Path, state: &Path) -> Vec<RawFd> {
    let Some(device) = larder_fuse::mount_device(mountpoint) else { return Vec::new() };
    let is_on_mount = |number: &RawFd| {
        let path = format!("/proc/self/fd/{number}");
        let flags = AtFlags::STATX_DONT_SYNC;
        statx(CWD, path, flags, StatxFlags::empty())
            .is_ok_and(|it| makedev(it.stx_dev_major, it.stx_dev_minor) == device)
    };
    let numbers: Vec<_> = (0..3).chain(OpenDescriptors::list().0).filter(is_on_mount).collect();
    for &number in &numbers {
        let Some(substitute) = substitute(number, state) else { continue };
        let source = substitute.as_raw_fd();
        let flags = if number > 2 { libc::O_CLOEXEC } else { 0 };
        // SAFETY: nothing in this process owns an inherited descriptor, and `substitute` stays open
        // until the call has taken effect.
        #[expect(unsafe_code, reason = "an inherited descriptor has no owner to drop")]
        let replace = move || unsafe { libc::dup3(source, number, flags) };
        let Ok(closer) = thread::Builder::new().name("larder-close".into()).spawn(replace) else {
            continue;
        };
        // The kernel replaces the descriptor first, and then waits for the flush.
        while is_on_mount(&number) && !closer.is_finished() {
            thread::park_timeout(STEP);
        }
    }
    if !numbers.is_empty() {
        // SAFETY: the only other threads are those above, which use no further descriptor.
        #[expect(unsafe_code, reason = "threads normally share their descriptors")]
        let _ = unsafe { libc::unshare(libc::CLONE_FILES) };
    }
    numbers
}

/// Logs the result of [`close`].
pub(super) fn report(closed: &[RawFd]) {
    if !closed.is_empty() {
        tracing::warn!(
            descriptors = ?closed,
            "closed inherited files on Larder's own mount, which it cannot keep open; a stdout or \
             stderr among them goes to {OUTPUT} in the state directory"
        );
    }
}

fn substitute(number: RawFd, state: &Path) -> Option<File> {
    let mut options = OpenOptions::new();
    options.read(true).append(true).create(true).mode(0o600);
    let output = matches!(number, 1 | 2).then(|| options.open(state.join(OUTPUT)).ok());
    output.flatten().or_else(|| options.open("/dev/null").ok())
}
