// SPDX-License-Identifier: Apache-2.0
//! The FUSE front end: mounts a [`larder_vfs::Vfs`], and translates between it and the kernel.
//!
//! A read that exceeds the operation timeout fails with `EIO` and is logged. The kernel retries a
//! range whose read-ahead failed, so a program may wait for two timeouts.
//!
//! # Modules
//! `mount` is the entry point, and `mountpoint` checks and cleans up the mount point. `device`
//! mounts, `server_builder` composes the server, `session` takes requests, and `negotiate` requests
//! kernel capabilities. `adoption` describes a mount that outlives its process.
//!
//! `server` has one function per FUSE operation, and passes each to `executor`, which runs it
//! inline or on the runtime. Reads and writes go through `data`. `arguments`, `reply` and `errno`
//! translate, and `buffer` pools the memory of replies. `channel` carries notifications and backing
//! files to the kernel, and `name_helper` stands in for a notification that older kernels lack.
//! `locks` translates file locks, and `xattr` extended attributes. `state` is what handlers share.
//! `untyped_listing` encodes the listings that leave the types of files open.
//!
//! `mount_updater` switches from `ro` to `rw`, and `mount_watch` tells whether programs still reach
//! the mount. `counters` and `timing` feed the metrics. `prefault` keeps a kill from failing the
//! request that is being received. `process_access` warns if /proc hides the mount's programs.

mod adoption;
mod arguments;
mod bare;
mod buffer;
mod channel;
mod counters;
mod data;
mod device;
mod drain;
mod errno;
mod executor;
mod hung_tasks;
mod kernel_version;
mod locks;
mod mount;
mod mount_updater;
mod mount_watch;
mod mountinfo;
mod mountpoint;
mod name_helper;
mod negotiate;
mod passthrough;
mod prefault;
mod process_access;
mod reply;
mod server;
mod server_builder;
mod session;
mod settings;
mod state;
mod timing;
mod untyped_listing;
mod xattr;

pub use adoption::{MountDescriptors, resend_unavailable_reason};
pub use bare::{
    BareMountpoint, detach_mount, is_placeholder, prepare_mountpoint, stray_directories,
};
pub use channel::{kernel_can_prune, kernel_can_revoke_names};
pub use hung_tasks::uninterruptible_wait_max;
pub use larder_vfs::{WriteBackPolicy, reserve_read_search_for_proc, waiting_reads_max};
pub use mount::{DRAIN_WAIT_WITHOUT_RESEND_MAX, FuseFrontEnd, READ_AHEAD_KB};
pub use mount_updater::MountUpdater;
pub use mount_watch::{MountLoss, MountWatch};
pub use mountinfo::{MountLine, mount_table, parse_mount_table};
pub use mountpoint::{
    MARK, absolute as resolve_mountpoint, is_mounted, mark, mount_device, mount_source,
};
pub use name_helper::{drop_names, may_prune_all};
pub use passthrough::{Passthrough, passthrough_unavailable_reason};
pub use process_access::{may_trace_other_users, process_access_warning};
pub use settings::{NameHelperCommand, Settings, View};
