// SPDX-License-Identifier: Apache-2.0
//! The write path. Changes go to the store first, and every later read sees them.
//!
//! - `writer` writes and removes files, and `copy` copies them.
//! - `write_through` and `provisional_pages` cache the bytes as they are uploaded.
//! - `copy_proof` decides whether a copy may use the cached pages of its source.
//! - `change` invalidates a file's cached state, and `notifier` has the peers do the same.
//! - `change_log` and `catch_up` serve the peers that have missed a notification.
//! - `condition` checks write preconditions.
//! - `forward` passes S3 requests through to an S3 store.
//! - `multipart` uploads a file in parts.
//! - `move_locks` holds back changes during a move, and `lock_table` has those barriers.
//! - `exposed_removals` protects the writes that such a barrier has not reached, and
//!   `deletions` tells the removal of a move from one that a user has asked for.
//! - `renames` lets the open files of other mounts follow a rename.
//!
//! Each change runs in its own task (`task`), because the caller may be cancelled after the store
//! has already applied it.

mod by_name;
mod catch_up;
mod change;
mod change_log;
mod condition;
mod copy;
mod copy_proof;
mod deletions;
mod digest;
mod exposed_removals;
mod forward;
mod lock_table;
mod move_locks;
mod multipart;
mod notifier;
mod provisional_pages;
mod renames;
mod task;
mod write_through;
mod writer;

pub(crate) use catch_up::CatchUp;
pub(crate) use change::ChangePublisher;
pub(crate) use condition::PreconditionChecker;
pub(crate) use copy_proof::CopySources;
pub(crate) use forward::Forwarder;
pub(crate) use move_locks::MoveLocks;
pub(crate) use renames::Renames;
pub(crate) use write_through::WriteCache;
pub(crate) use writer::Writer;
