// SPDX-License-Identifier: Apache-2.0
//! Open files, and their records in the mount journal.
//!
//! A stored version that is open for reading is an `open_file`, and `open_files` manages all of
//! them: `io_modes` for passthrough, `small_files` in memory, `pushes` into the kernel's cache,
//! `readers` while their version is replaced, and `reopen` after a restart. `faults` declines the
//! read-around of page faults.
//! Every other handle is a `draft_handle`, and `open_links` has the names that were linked to
//! those. `backing_owner` says which mount may write to a backing file. `all` holds both kinds.

mod all;
mod backing_owner;
mod draft_handle;
mod draft_hold;
mod faults;
mod io_modes;
mod open_file;
mod open_files;
mod open_links;
mod pending_changes;
mod pushes;
mod read_permits;
mod readers;
mod reopen;
mod small_files;
mod table;

pub(crate) use all::Handles;
pub(crate) use backing_owner::BackingOwner;
pub(crate) use draft_handle::{DRAFT_HANDLE_BASE, DeferredClose, DraftHandle, DraftHandleRecord};
pub(crate) use draft_hold::{DraftCloser, DraftHold};
pub(crate) use faults::ReadDecision;
pub(crate) use io_modes::{BackingFile, TakenFile};
pub(crate) use open_file::OpenFile;
pub(crate) use open_files::PendingOpen;
pub(crate) use open_links::OpenLink;
pub(crate) use pending_changes::{ChangeCount, ChangeGuard};
pub use read_permits::waiting_reads_max;
pub(crate) use small_files::has_small_base;
pub(crate) use table::OpenTable;
