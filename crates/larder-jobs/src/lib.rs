// SPDX-License-Identifier: Apache-2.0
//! Background jobs that load, free, copy, move, remove or snapshot all files in a directory.
//!
//! The client that starts a job gets its id and may disconnect; the job resumes after a restart.
//! [`Jobs`] is the entry point. A job consists of an immutable record
//! (`larder_protocol::wire::job`) and a table of key ranges (`state::range_table`).
//!
//! Each folder only uses those listed below it:
//!
//! | Folder | Concern |
//! |---|---|
//! | `engine` | starts, schedules and runs jobs, claims ranges, replicates them |
//! | `kinds` | one file per kind of job, behind the traits in `kinds::kind` |
//! | `transfer` | copies, compares and moves one file |
//! | `safety` | rejects cycles of moves, and locations that overlap or hold Larder's own files |
//! | `task` | a running job's locations, limits, per-file outcomes and progress |
//! | `location` | reads, writes and lists a directory in a mount or on this machine |
//! | `state` | the registry of jobs, their ranges and files, the ledger of copies, table pins |
//! | `select` | filters and explicit file lists |
//!
//! To add a kind of job, add a variant to [`JobKind`], a file in `kinds` with its line in
//! `kinds::of`, and a command that starts it.
//!
//! [`JobKind`]: larder_protocol::wire::job::JobKind

mod engine;
mod kinds;
mod location;
#[cfg(test)]
#[path = "../../larder-client/tests/it/null_worker.rs"]
mod null_worker;
mod retry;
mod safety;
mod select;
mod state;
mod survey;
mod task;
mod transfer;
mod zones;

pub use engine::{
    datasets::DatasetRequest,
    full_paths::removes_files,
    jobs::{Jobs, JobsConfig},
    key_loads::KeyLoad,
    schedule::Schedule,
    start::JobSpec,
};
pub use kinds::{free::free_reply, snapshot::snapshot_finding};
pub use larder_ufs::mount::StoreContext;
pub use select::{namespace::Namespace, spellings::may_be_full_path};
