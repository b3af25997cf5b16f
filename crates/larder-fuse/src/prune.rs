// SPDX-License-Identifier: Apache-2.0
//! Asking the kernel to give up inodes that no program uses.
//!
//! `FUSE_NOTIFY_PRUNE` (protocol 7.45) takes no lock that a look-up holds, so any thread may send
//! it. The older `FUSE_NOTIFY_INVAL_ENTRY` waits for the directory's lock, and a process that is
//! killed meanwhile can hang: whoever holds the lock waits for its answer. So older kernels are
//! not asked at all. Attributes can be expired on any kernel, which waits for no such lock.

use std::{
    os::fd::{BorrowedFd, OwnedFd},
    sync::OnceLock,
};

use crate::release::{self, Release};

/// The first kernel that can be asked.
const KERNEL_MIN: Release = (6, 18);
/// `enum fuse_notify_code` in the kernel's `linux/fuse.h`.
const FUSE_NOTIFY_INVAL_INODE: u32 = 2;
const FUSE_NOTIFY_PRUNE: u32 = 9;
/// `struct fuse_out_header` there.
const HEADER_BYTES: usize = 16;

/// The way to the kernel; closed until the mount is there.
#[derive(Debug, Default)]
pub(crate) struct Prune {
    device: OnceLock<OwnedFd>,
    is_possible: OnceLock<bool>,
}

impl Prune {
    /// Whether this kernel can be asked.
    pub(crate) fn is_possible() -> bool {
        release::is_since(KERNEL_MIN)
    }

    /// `device` is the session's.
    pub(crate) fn open(&self, device: BorrowedFd<'_>) {
        if let Ok(device) = device.try_clone_to_owned() {
            // Opened once, before the first request is answered.
            let _ = self.device.set(device);
        }
    }

    /// Asks for inodes by their numbers. Those in use stay, and the others are forgotten soon.
    pub(crate) fn ask(&self, numbers: &[u64]) {
        if !*self.is_possible.get_or_init(Self::is_possible) {
            return;
        }
        let count = u32::try_from(numbers.len()).expect("a part of what one process knows");
        // `struct fuse_notify_prune_out`, and the numbers.
        let mut body = [count.to_ne_bytes().as_slice(), &[0; 4 + 8]].concat();
        body.extend(numbers.iter().flat_map(|number| number.to_ne_bytes()));
        self.notify(FUSE_NOTIFY_PRUNE, &body);
    }

    /// Has the kernel ask again for the attributes of an inode.
    pub(crate) fn expire_attributes(&self, number: u64) {
        // `struct fuse_notify_inval_inode_out`. A negative offset leaves the page cache alone.
        let body = [number.to_ne_bytes(), (-1_i64).to_ne_bytes(), [0; 8]].concat();
        self.notify(FUSE_NOTIFY_INVAL_INODE, &body);
    }

    fn notify(&self, code: u32, body: &[u8]) {
        let Some(device) = self.device.get() else { return };
        let length = u32::try_from(HEADER_BYTES + body.len()).expect("a message is short");
        // The zeros say that it answers no request.
        let message =
            [length.to_ne_bytes().as_slice(), &code.to_ne_bytes(), &[0; 8], body].concat();
        // The kernel takes the whole message or none of it.
        if let Err(error) = rustix::io::write(device, &message) {
            tracing::debug!(code, %error, "the kernel refused a notification");
        }
    }
}
