// SPDX-License-Identifier: Apache-2.0
//! Capability negotiation with the kernel at mount time (`FUSE_INIT`).
//!
//! Three capabilities are not requested:
//! - `FUSE_NO_OPEN_SUPPORT` saves one of two round trips for a small file, but applies to the whole
//!   mount and can't be undone. Without `FUSE_OPEN` there is no passthrough for large files, and no
//!   request at which to authorize a key or revalidate a version.
//! - `FUSE_OVER_IO_URING` ties requests to the process that registered the queues. After it exits
//!   they hang, so the mount would not survive a restart.
//! - `FUSE_SPLICE_WRITE` makes reads no faster: their cost is the kernel's allocation of page cache
//!   and its copy into it, which splice(2) does not avoid.

use std::io;

use fuser::{InitFlags, KernelConfig};
use larder_vfs::Kernel;

use crate::{buffer::READ_MAX, channel::KernelChannel};

/// Maximum number of kernel read-ahead requests in flight across all mounts. Programs block on
/// read-ahead requests too, so this limit is far above the number of read permits per mount.
const BACKGROUND_MAX: u16 = 4096;

/// What a node of a cluster needs. Each costs requests, so a node on its own has none of them.
pub(crate) const SHARING: InitFlags = InitFlags::FUSE_AUTO_INVAL_DATA
    .union(InitFlags::FUSE_POSIX_LOCKS)
    .union(InitFlags::FUSE_FLOCK_LOCKS);
/// Where the protocol version ends in the reply.
const VERSION_END: usize = 16 + 8;
/// The offset of `flags` in the reply: after `struct fuse_out_header` and three 32-bit fields.
const FLAGS_OFFSET: usize = 16 + 12;

/// Returns whether the mount with this reply to `FUSE_INIT` has [`SHARING`].
pub(crate) fn has_sharing(reply: &[u8]) -> bool {
    let flags = reply.get(FLAGS_OFFSET..).and_then(<[u8]>::first_chunk).copied();
    InitFlags::from_bits_retain(flags.map_or(0, u32::from_ne_bytes).into()).contains(SHARING)
}

/// Returns whether two replies to `FUSE_INIT` ask for the same capabilities and limits. The minor
/// version may differ: all that a later one adds is a capability.
pub(crate) fn is_same_agreement(one: &[u8], other: &[u8]) -> bool {
    one.get(VERSION_END..) == other.get(VERSION_END..)
}

pub(crate) fn configure(
    config: &mut KernelConfig,
    channel: &KernelChannel,
    required: InitFlags,
) -> io::Result<()> {
    // Every kernel has the other capabilities that can be required.
    if config.add_capabilities(required).is_err() {
        return Err(io::Error::other("id mappings require Linux 6.12 or later"));
    }
    // Its one flag concerns ACLs, which can't be set.
    config.remove_capabilities(InitFlags::FUSE_SETXATTR_EXT);
    // `max_write` also limits the number of pages per read.
    let length = u32::try_from(READ_MAX).expect("READ_MAX fits in u32");
    let _ = config.set_max_write(length);
    let _ = config.set_max_background(BACKGROUND_MAX);
    // READDIRPLUS returns attributes with each entry, which saves a lookup per name but makes the
    // kernel reference every listed inode. If the kernel cannot prune inodes, let it decide when to
    // use READDIRPLUS.
    let mut listings = InitFlags::FUSE_DO_READDIRPLUS;
    listings.set(InitFlags::FUSE_READDIRPLUS_AUTO, !channel.supports_prune());
    let capabilities = [
        listings,
        InitFlags::FUSE_PARALLEL_DIROPS,
        InitFlags::FUSE_ASYNC_DIO,
        // The file system clears the set-ID bits itself, so the kernel asks nothing before a write.
        InitFlags::FUSE_HANDLE_KILLPRIV_V2,
    ];
    for capability in capabilities {
        if let Err(missing) = config.add_capabilities(capability) {
            tracing::debug!(?missing, "kernel does not support a FUSE capability");
        }
    }
    // That capability came with Linux 5.11. It also tells of a vendor's backport.
    if config.capabilities().contains(InitFlags::FUSE_HANDLE_KILLPRIV_V2) {
        channel.enable_revocation();
    }
    if !channel.supports_passthrough() {
        return Ok(());
    }
    // Stack depth 1 allows backing files on non-stacked file systems, and still lets this mount be
    // a layer of an overlay.
    let is_supported = config.add_capabilities(InitFlags::FUSE_PASSTHROUGH).is_ok()
        && config.set_max_stack_depth(1).is_ok();
    if !is_supported {
        channel.disable_passthrough("requires Linux 6.9 or later built with FUSE passthrough");
    }
    Ok(())
}
