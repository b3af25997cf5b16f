// SPDX-License-Identifier: Apache-2.0
//! The adapter for a local directory, including one on a network file system.
//!
//! Guarantees and limits:
//! - A file's version consists of its mtime (ns), length and inode, plus its ctime if that differs
//!   from the mtime. Fields that the file system does not support are omitted (`fingerprint`). A
//!   write that changes none of these fields cannot be detected, which is more likely with coarse
//!   timestamps.
//! - `openat2` (Linux 5.6) ensures that only paths under the root are opened. A symbolic link,
//!   whether relative or absolute, is followed if its target is under the root. Any other link is
//!   treated as nonexistent. Only the `links` module operates on links themselves.
//! - A directory without visible entries appears as a directory marker, like those that S3 consoles
//!   create: a zero-length object `name/`. This applies to listings and lookups. An unreadable
//!   directory has a marker too, but a listing of its contents fails.
//! - Keys that a file system cannot represent (`a//b`, `/a`, `.` or `..` segments) are `NotFound`
//!   on read and rejected on write. Writing a marker with content is also rejected.
//! - Listings skip and count ([`crate::skipped`]) names that are not UTF-8 or are too long, special
//!   files, links to an ancestor directory, and Larder's own directories. Unfinished uploads
//!   (`.larder-tmp-…`) are not listed either.
//! - Attributes (content type, user metadata) are stored in an extended attribute (`xattr`).
//!
//! Every call runs on a blocking thread with a timeout, so that an unresponsive file server causes
//! an error instead of a hang.
//!
//! - `store`: the trait implementation
//! - `root`: the root directory; `resolve`: opens paths under it; `own`: Larder's own directories,
//!   which are excluded
//! - `read`, `list` (with `walk` and `entries`), `write` (with `destination` and `inherit`): the
//!   operations
//! - `native`: owners, ACLs and extended attributes of copies; `acl`: the mode that an ACL leaves
//! - `thread_pool`: runs short operations
//! - `tree_listing`: recursive listings for jobs

mod acl;
mod destination;
mod directories;
mod entries;
mod fingerprint;
mod inherit;
mod links;
mod list;
mod native;
mod own;
mod ownership;
mod read;
mod resolve;
mod root;
mod store;
mod temporary;
mod thread_pool;
mod tree_listing;
mod walk;
mod write;
mod xattr;

pub use fingerprint::Fingerprint;
pub(crate) use own::OwnDirectories;
pub(crate) use store::{LocalStore, LocalStoreContext};
