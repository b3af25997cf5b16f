// SPDX-License-Identifier: Apache-2.0
//! The local adapter: a directory of this machine or of a file server mounted on it.
//!
//! Promises and limits:
//! - A version is modification time (ns), length, inode and, where it is another, change time, as
//!   far as the file system keeps them (`print`). A write that leaves all of them as they were
//!   can't be noticed; file systems whose clock is coarse make that window wider.
//! - What is opened lies below the root, which `openat2` sees to (Linux 5.6). A symbolic link is
//!   followed if its target lies there, however it is spelt; another does not exist. Only
//!   `links` tells of links themselves.
//! - A directory that shows nothing is a marker, as the consoles of S3 make them: the key `name/`
//!   without bytes, in listings and by itself. One that Larder may not read is such a directory.
//! - Keys that no file system can hold (`a//b`, `/a`, `.` or `..` segments) are not found, and
//!   refused on write, as markers are.
//! - Names that are not UTF-8 or too long, special files, links back to a directory that they lie
//!   in and Larder's own directories are not listed; they are counted ([`crate::left_out`]).
//!   Unfinished uploads (`.larder-tmp-…`) are not listed either.
//! - Attributes (content type, user metadata) are kept in an extended attribute (`beside`).
//!
//! Every call does its work on a blocking thread; the wait for it is bounded, so that a dead file
//! server yields an error. `store` holds the trait; `root` is the directory and `top` finds what
//! lies below it, but for what is Larder's (`own`); `read`, `list` (over `walk` and `names`) and
//! `write` are the calls, that with `place` and `former`; `thread_pool` has the threads for short
//! ones. `survey` is the listing for jobs.

mod beside;
mod directories;
mod former;
mod links;
mod list;
mod names;
mod own;
mod place;
mod print;
mod read;
mod root;
mod store;
mod survey;
mod thread_pool;
mod top;
mod unfinished;
mod walk;
mod write;

pub(crate) use own::OwnDirectories;
pub use print::Print;
pub(crate) use store::{LocalStore, Tools};
