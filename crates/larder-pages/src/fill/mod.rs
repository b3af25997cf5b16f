// SPDX-License-Identifier: Apache-2.0
//! The write path: a bounded queue that never blocks its caller, and fill threads that evict, write
//! pages and update records.
//!
//! Each directory has its own queue and threads, which touch no other directory. An unresponsive
//! disk therefore blocks only its own threads. A page's directory is chosen when the page is queued
//! ([`placement::target_directory`]). If that choice is outdated by the time of the write, the
//! thread forwards the page to the right directory.

mod directory_queue;
mod placement;
mod queue;
mod small;
mod times;
mod write;

pub(crate) use directory_queue::FillBatch;
pub(crate) use placement::{is_half_full, put, reject};
pub(crate) use queue::{
    CloseMode, FillJob, FillQueue, OnIdle, PushOutcome, PutCallback, QueueLimits, QueuedPage,
};
pub(crate) use times::FillTimes;
pub(crate) use write::{add_directory, run, spawn};
