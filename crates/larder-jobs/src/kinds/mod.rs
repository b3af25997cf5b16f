// SPDX-License-Identifier: Apache-2.0
//! The kinds of job, one per file. [`of`] is the only place that tells them apart.

mod check;
mod copy;
pub(crate) mod free;
pub(crate) mod kind;
mod leave;
pub(crate) mod load;
pub(crate) mod load_table;
mod remove;
mod scan;
pub(crate) mod snapshot;
mod verify;

use larder_protocol::wire::job::{Job, JobKind};

/// Returns the implementation of a job's kind.
pub(crate) fn of(work: &JobKind) -> Box<dyn kind::Kind> {
    match work.clone() {
        JobKind::Load { path } => Box::new(load::Load { path }),
        JobKind::Copy(spec) => Box::new(copy::CopyFiles(spec)),
        JobKind::Verify(spec) => Box::new(verify::Verify(spec)),
        JobKind::Scan { .. } => Box::new(scan::Scan),
        JobKind::Check { .. } => Box::new(check::Check),
        JobKind::Remove { path } => Box::new(remove::Remove { path }),
        JobKind::Leave => Box::new(leave::Leave),
        JobKind::Free { path, recursive, unpin } => Box::new(free::Free { path, recursive, unpin }),
        JobKind::Snapshot { path, name, keep, no_keep, at, trusts_history } => {
            Box::new(snapshot::CreateSnapshot { path, name, keep, no_keep, at, trusts_history })
        }
    }
}

/// Returns whether a node may work on a job only under a lease. All other jobs are harmless, and go
/// on in any partition.
pub(crate) fn needs_lease(job: &Job) -> bool {
    of(&job.work).properties().changes_files && !job.options.is_dry_run
}
