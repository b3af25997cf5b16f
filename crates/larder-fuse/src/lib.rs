// SPDX-License-Identifier: Apache-2.0
//! The FUSE front end: exposes Larder's namespace as a kernel file system.
//!
//! Each kernel request is translated into a call to [`larder_client::Filesystem`] and a reply. This
//! crate makes no decisions about freshness, placement or data caching, opens no sockets and never
//! contacts a store directly.
//!
//! # Semantics
//! - The root lists the mounts. Each mount contains the directories and files that
//!   [`larder_client::directory`] derives from keys. Writes to a read-only mount fail with `EROFS`.
//! - **An inode is one version of one file.** An overwritten object gets a new inode, exactly as if
//!   a file had been renamed over the old one. The kernel's page cache is per inode, so it never
//!   mixes two versions and is kept across opens without revalidation. Inode numbers are hashes of
//!   path and version, so they are stable across remounts. Programs that have the old version open
//!   keep seeing its size and data, and get `ESTALE` for ranges that are neither cached nor still
//!   in the store.
//! - **Every open applies the mount's freshness rule** (a local lookup if the cache is warm). If
//!   the file has changed since its name was looked up, the open returns `ESTALE` and the kernel
//!   transparently repeats the lookup and opens the new inode.
//! - **A file that is being written is also one inode**, from the first open for writing to the
//!   last close. Its data is staged on local disk and uploaded on `fsync` and `close`, which wait
//!   for the upload. The inode then refers to the new version.
//! - The kernel caches a name for its remaining freshness, up to 60 s. Files on an `immutable`
//!   mount are cached for an hour, and `always` disables the caching. On other writable mounts it
//!   caches no files, and directories for a second, because it prunes no name that is in use.
//! - Stores have no directory timestamps, so a directory reports the mount time, or the time of the
//!   last change to its entries made through this mount.
//! - The `user.larder.*` extended attributes expose a file's cache state.
//! - A read that exceeds the operation timeout fails with `EIO` and is logged. The kernel retries a
//!   range whose read-ahead failed, so a program may wait for two timeouts.
//!
//! # Modules
//! `mount` is the entry point, and `mountpoint` checks and cleans up the mount point. `device`
//! mounts, `server_builder` composes the server, `session` takes requests, and `negotiate` requests
//! kernel capabilities. `adoption/` takes over the mount of a previous process. `kernel` has one
//! function per FUSE operation and passes each to `executor`, which runs it inline or on the
//! runtime. Opens go through `kernel_opens`, and mutating operations through `kernel_writes`.
//!
//! `tree` implements the operations, with the help of these modules:
//! - `namespace`: name resolution and opens.
//! - `inode` and `open_table`: the inodes and handles that the kernel references.
//! - `prune`: inode eviction.
//! - `mount_changes`: invalidation when a mount is changed or removed.
//! - `mount_updater`: added mounts, and the switch from `ro` to `rw`.
//! - `mount_watch`: whether programs still reach the mount.
//! - `listing` and `readdir`: open directories and their entries.
//! - `open_file` and `reopen`: open files, and those of a previous process.
//! - `open_retry` and `small_files`: opens and reads that race with a replacement.
//! - `faults`: random page faults in mapped files.
//! - `passthrough`: files that the kernel reads directly.
//!
//! `changes/` implements the write operations. It builds on the drafts of [`larder_staging`], and
//! on `write_state/`, the local state that supplements the store's listings.
//!
//! `attribute`, `xattr` and `errno` build replies, `buffer` pools read buffers, and `read_permits`
//! limits the reads that wait for a store. `program` identifies the calling program and uses
//! `process` to detect when it is killed. `kernel_version` detects the Linux version.
//! `counters` and `timing` feed the metrics.
//! `prefault` keeps a kill from failing the request that is being received.

mod adoption;
mod attribute;
mod authorization;
mod bare;
mod buffer;
mod changes;
mod counters;
mod device;
mod errno;
mod executor;
mod faults;
mod inode;
mod kernel;
mod kernel_opens;
mod kernel_version;
mod kernel_writes;
mod listing;
mod mount;
mod mount_changes;
mod mount_updater;
mod mount_watch;
mod mountinfo;
mod mountpoint;
mod namespace;
mod negotiate;
mod open_file;
mod open_retry;
mod open_table;
mod passthrough;
mod prefault;
mod process;
mod program;
mod prune;
mod read_permits;
mod readdir;
mod reopen;
mod server_builder;
mod session;
mod settings;
mod small_files;
mod timing;
mod tree;
mod write_state;
mod xattr;

pub use adoption::{MountDescriptors, adoption_unavailable_reason};
pub use bare::{
    BareMountpoint, detach_mount, is_placeholder, prepare_mountpoint, stray_directories,
};
pub use mount::FuseFrontEnd;
pub use mount_updater::MountUpdater;
pub use mount_watch::{MountLoss, MountWatch};
pub use mountinfo::{MountLine, mount_table, parse_mount_table};
pub use mountpoint::{MARK, is_mounted, mark, mount_device};
pub use passthrough::{Passthrough, passthrough_unavailable_reason};
pub use read_permits::WAITING_READS_MAX;
pub use settings::Settings;
