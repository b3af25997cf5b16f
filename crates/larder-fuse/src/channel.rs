// SPDX-License-Identifier: Apache-2.0
//! The messages that this process sends to the kernel without the FUSE library: notifications,
//! backing files for passthrough, and the replies of `untyped_listing`.
//!
//! Eviction uses `FUSE_NOTIFY_PRUNE` (protocol 7.45). It takes no lock that a lookup holds, so any
//! thread may send it.
//!
//! Older kernels only have `FUSE_NOTIFY_INVAL_ENTRY`, so `name_helper` is used there. That
//! notification waits for the directory lock, whose holder may be waiting for a reply from this
//! process. If this process is killed at that moment, it can hang. Expiring attributes takes no
//! such lock and works on any kernel. Dropping pages can hang in the same way, so it is done only
//! for a lock, when no well-behaved program is reading the file.

use std::{
    fs::File,
    io::{self, IoSlice},
    path::PathBuf,
    sync::{Arc, OnceLock},
};

use fuser::BackingId;
use larder_vfs::{Kernel, RequestId};
use rustix::io::Errno;

use crate::{
    device::Device,
    kernel_version::{self, KernelVersion},
    name_helper::NameHelper,
    passthrough::{Passthrough, passthrough_unavailable_reason},
};

/// The first kernel version that supports `FUSE_NOTIFY_PRUNE`.
const KERNEL_MIN: KernelVersion = (6, 18);
/// The first kernel version that looks a name up again before it creates a file, and that ignores
/// the attributes in a reply which a notification has overtaken.
const REVOCATION_MIN: KernelVersion = (5, 11);
/// `enum fuse_notify_code` in the kernel's `linux/fuse.h`.
const FUSE_NOTIFY_INVAL_INODE: u32 = 2;
const FUSE_NOTIFY_STORE: u32 = 4;
const FUSE_NOTIFY_RESEND: u32 = 7;
const FUSE_NOTIFY_PRUNE: u32 = 9;
/// Size of `struct fuse_out_header` in the kernel's `linux/fuse.h`.
const HEADER_BYTES: usize = 16;

const REFUSED: &str = "rejected by the kernel; requires CAP_SYS_ADMIN outside of any container";

/// Returns whether the kernel can be asked to drop names and inodes without any risk of a deadlock.
pub fn kernel_can_prune() -> bool {
    kernel_version::is_at_least(KERNEL_MIN)
}

/// Returns whether the kernel is new enough for Larder to revoke a cached dentry.
pub fn kernel_can_revoke_names() -> bool {
    kernel_version::is_at_least(REVOCATION_MIN)
}

/// The kernel's side of a FUSE mount.
#[derive(Debug)]
pub(crate) struct KernelChannel {
    device: Arc<Device>,
    supports_prune: bool,
    helper: Option<NameHelper>,
    /// Set if the kernel has the protocol of [`REVOCATION_MIN`], whatever its version.
    revokes_names: OnceLock<()>,
    /// Why passthrough is disabled; unset while it is available.
    no_passthrough: OnceLock<&'static str>,
    warned: OnceLock<()>,
}

impl KernelChannel {
    pub(crate) fn new(
        device: Arc<Device>,
        passthrough: Passthrough,
        helper: Option<NameHelper>,
    ) -> Self {
        let obstacle = match passthrough {
            Passthrough::Auto => passthrough_unavailable_reason(),
            Passthrough::Off => Some("disabled in the settings"),
        };
        Self {
            device,
            supports_prune: kernel_can_prune(),
            helper,
            revokes_names: OnceLock::new(),
            no_passthrough: obstacle.map_or_else(OnceLock::new, OnceLock::from),
            warned: OnceLock::new(),
        }
    }

    pub(crate) fn enable_revocation(&self) {
        let _ = self.revokes_names.set(());
    }

    /// Disables passthrough. The first reason is kept.
    pub(crate) fn disable_passthrough(&self, reason: &'static str) {
        let _ = self.no_passthrough.set(reason);
    }

    pub(crate) fn passthrough_disabled_reason(&self) -> Option<&'static str> {
        self.no_passthrough.get().copied()
    }

    /// Asks the kernel to resend all requests that were taken from the device but not answered.
    pub(crate) fn resend(&self) -> io::Result<()> {
        self.send(FUSE_NOTIFY_RESEND, &[], &[])
    }

    fn notify(&self, code: u32, body: &[u8]) -> bool {
        let log =
            |error: &io::Error| tracing::debug!(code, %error, "kernel rejected a notification");
        self.send(code, body, &[]).inspect_err(log).is_ok()
    }

    /// Sends the reply to a request that has succeeded.
    pub(crate) fn reply(&self, request: RequestId, body: &[u8]) -> io::Result<()> {
        self.write(0, request.0, &[], body)
    }

    fn send(&self, code: u32, body: &[u8], data: &[u8]) -> io::Result<()> {
        // A request id of zero marks the message as a notification.
        self.write(code, 0, body, data)
    }

    fn write(&self, code: u32, request: u64, body: &[u8], data: &[u8]) -> io::Result<()> {
        let length = HEADER_BYTES + body.len() + data.len();
        let length = u32::try_from(length).expect("a length fits in u32");
        let head =
            [&length.to_ne_bytes()[..], &code.to_ne_bytes(), &request.to_ne_bytes(), body].concat();
        // The write is atomic: the kernel accepts all of the message or none of it.
        rustix::io::writev(&self.device, &[IoSlice::new(&head), IoSlice::new(data)])?;
        Ok(())
    }
}

impl Kernel for KernelChannel {
    fn supports_prune(&self) -> bool {
        self.supports_prune
    }

    fn prune(&self, numbers: &[u64]) {
        if !self.supports_prune {
            return;
        }
        let count = u32::try_from(numbers.len()).expect("a batch's length fits in u32");
        // `struct fuse_notify_prune_out`, followed by the inode numbers.
        let mut body = [count.to_ne_bytes().as_slice(), &[0; 4 + 8]].concat();
        body.extend(numbers.iter().flat_map(|number| number.to_ne_bytes()));
        self.notify(FUSE_NOTIFY_PRUNE, &body);
    }

    fn prune_all(&self) {
        if let Some(helper) = &self.helper {
            helper.prune_all();
        }
    }

    fn supports_revalidation(&self) -> bool {
        self.helper.is_some() && self.revokes_names.get().is_some()
    }

    fn revalidate(&self, paths: Vec<PathBuf>) {
        if let Some(helper) = &self.helper {
            helper.revalidate(paths);
        }
    }

    fn expire_attributes(&self, number: u64) -> bool {
        // `struct fuse_notify_inval_inode_out`. A negative offset leaves the page cache alone.
        let body = [number.to_ne_bytes(), (-1_i64).to_ne_bytes(), [0; 8]].concat();
        self.notify(FUSE_NOTIFY_INVAL_INODE, &body)
    }

    fn drop_pages(&self, number: u64) {
        self.notify(FUSE_NOTIFY_INVAL_INODE, &[number.to_ne_bytes(), [0; 8], [0; 8]].concat());
    }

    fn store(&self, number: u64, offset: u64, bytes: &[u8]) -> bool {
        let length = u32::try_from(bytes.len()).expect("only short files are stored");
        // `struct fuse_notify_store_out`.
        let body =
            [&number.to_ne_bytes()[..], &offset.to_ne_bytes(), &length.to_ne_bytes(), &[0; 4]];
        self.send(FUSE_NOTIFY_STORE, &body.concat(), bytes).is_ok()
    }

    fn supports_passthrough(&self) -> bool {
        self.no_passthrough.get().is_none()
    }

    fn open_backing(&self, file: &File) -> Option<u32> {
        let error = match BackingId::create_raw(&*self.device, file) {
            Ok(id) => return Some(id),
            Err(error) => error,
        };
        if Errno::from_io_error(&error) == Some(Errno::PERM) {
            self.disable_passthrough(REFUSED);
        }
        if self.warned.set(()).is_ok() {
            tracing::warn!(%error, "kernel rejected passthrough; falling back to regular reads");
        }
        None
    }

    fn close_backing(&self, id: u32) -> bool {
        self.device.close_backing(id).is_ok()
    }
}
