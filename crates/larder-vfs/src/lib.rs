// SPDX-License-Identifier: Apache-2.0
//! The POSIX file system behind the FUSE mount: inodes, handles, drafts, renames and links.
//!
//! [`Vfs`] has one method per file system call, and knows nothing of the FUSE protocol or of errno
//! values. It is driven by the FUSE front end, and by the reference-model test. It makes no
//! decisions about freshness, placement or data caching, and never contacts a store directly.
//!
//! # Semantics
//! - The root lists the mounts, or is one of them. Each mount contains the directories and files
//!   that [`larder_client::directory`] derives from keys. Writes to a read-only mount fail with
//!   `EROFS`.
//! - **An inode is one version of one file.** An overwritten object gets a new inode, exactly as if
//!   a file had been renamed over the old one. The kernel's page cache is per inode, so it never
//!   mixes two versions and is kept across opens without revalidation. Inode numbers are hashes of
//!   path and version, so they are stable across remounts. Programs that have the old version open
//!   keep seeing its size and data, and get `ESTALE` for ranges that are neither cached nor still
//!   in the store.
//! - **Every open applies the mount's freshness rule** (a local lookup if the cache is warm). If
//!   the file has changed since its name was looked up, the open returns `ESTALE` and the kernel
//!   transparently repeats the lookup and opens the new inode.
//! - **A file that is written on this mount keeps its inode**, so all descriptors share its data,
//!   mappings and locks. Its data is staged on local disk and uploaded on `fsync` and `close`.
//!   After the last close, the inode refers to the new version. So does a file that another node
//!   changes in place.
//! - With a [`WriteBackPolicy`], `close`, `mkdir` and removals return before the store has them.
//! - **The other nodes of a cluster see a file before it is saved**, by asking this one.
//! - The kernel caches a name for its remaining freshness, up to 60 s. Files on an `immutable`
//!   mount are cached for an hour, and `always` disables the caching. On other writable mounts it
//!   caches directories for a second, and files under a lease that a change revokes.
//! - Stores have no directory timestamps; `directories/` derives and saves them.
//! - Extended attributes are stored like a mode. Those named `user.larder.*` show the cache state.
//!
//! # Modules
//! The methods of [`Vfs`] are the calls: `lookup`, `open`, `read`, `readdir`, `xattr`, `changes/`
//! and `lock_calls`. They use these parts, each of which calls only those below it:
//!
//! | part | responsibility |
//! |---|---|
//! | `unsaved_server` | answering other nodes about this mount's drafts and queues |
//! | `renames/` | moving files and directories, and following the moves of other nodes |
//! | `saves/` | the save pipeline, from a close to the upload |
//! | `queue/` | entering changes in the queue; whether their calls wait for the store |
//! | `resolver/` | the inode that a name refers to |
//! | `locks/` | file locks in a cluster |
//! | `versions/` | moving an inode between stored versions and drafts |
//! | `kernel_caches/` | what the kernel has cached |
//! | `handles/` | open files |
//! | `names/` | names and inodes, on the tables in `inodes/` and `directories/` |
//! | `coordinator/` | keeping out the changes of other nodes, if there are any |
//! | `store/`, `context` | the stores, the clock, the journal and the current request |

mod adoption;
mod changes;
mod context;
mod coordinator;
mod directories;
mod foundation;
mod handles;
mod inodes;
mod kernel;
mod kernel_caches;
mod listener;
mod listing;
mod lock_calls;
mod locks;
mod lookup;
mod mount_changes;
mod names;
mod open;
mod open_retry;
mod parts;
mod pending_requests;
mod proc_rights;
mod process;
mod queue;
mod read;
mod readdir;
mod refusal;
mod rename_locks;
mod renames;
mod request;
mod resolver;
mod resumed_queues;
mod saves;
mod stale_names;
mod store;
mod unsaved_server;
mod versions;
mod vfs;
mod xattr;
mod xattr_change;

pub use changes::{AttributeChanges, WriteArgs};
pub use handles::waiting_reads_max;
pub use inodes::{Entry, InodeKind, ROOT, Stat};
pub use kernel::Kernel;
pub use names::{EntryName, NAME_LENGTH_MAX};
pub use open::Opened;
pub use parts::VfsParts;
pub use pending_requests::RequestId;
pub use proc_rights::reserve_read_search_for_proc;
pub use process::hidden_writer_warning;
pub use queue::WriteBackPolicy;
pub use read::{ReadArgs, ReadSource, StoredRead};
pub use readdir::ReaddirPage;
pub use refusal::Refusal;
pub use request::{Request, ignores_modes, with_cancellation};
pub use vfs::Vfs;
pub use xattr_change::XattrChange;
