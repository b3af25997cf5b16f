// SPDX-License-Identifier: Apache-2.0
//! Renames files and directories. In an object store a file is copied, and the version that was
//! copied is removed.
//!
//! | module | responsibility |
//! |---|---|
//! | `entry` | serving the call |
//! | `steps` | the three steps of a rename: prepare, move and finish |
//! | `failure` | the log line of a rename that has failed |
//! | `recovery` | continuing the rename that a previous process began |
//! | `file`, `publish` | moving a file by a copy, or by the upload of its draft |
//! | `local` | moving a file that write-back has not uploaded yet |
//! | `directory`, `atomic` | moving a directory by copies, or in a bucket that can rename it |
//! | `peers` | announcing a rename, and following that of another node |
//! | `rebinding` | giving the inodes and drafts below a directory their new paths |
//! | `target` | the file that a rename replaces |
//! | `state` | the state |

mod atomic;
mod directory;
mod entry;
mod failure;
mod file;
mod local;
mod peers;
mod publish;
mod rebinding;
mod recovery;
mod state;
mod steps;
mod target;

pub(crate) use state::Renames;
