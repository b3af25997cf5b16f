// SPDX-License-Identifier: Apache-2.0
//! `larder sync`, `verify` and `check`. Each works on files or directories, in a mount or local.

use std::path::Path;

use larder_control::job::{CompareSpec, CopySpec, JobKind};
use larder_server::{exit::CliResult, output::Format};

use super::{
    cp::no_files_message,
    follow::JobSubmission,
    locations::{JobLocations, LocationKind, resolve_source},
};
use crate::arguments::{Load, Sync, Verify};

pub(super) async fn sync(state: &Path, options: &Sync, format: Format) -> CliResult {
    let Sync { from, to, delete, max_delete, trust_history, detach, choose } = options;
    let kind = LocationKind::detect(state, from).await?;
    let missing = &no_files_message(from);
    let JobLocations { from, to, seen } = JobLocations::resolve(from, to, kind)?;
    let removes_extra = delete.then_some(max_delete.percent());
    let work = JobKind::Copy(CopySpec { from, to, moves: false, by_date: true, removes_extra });
    let choose = &mut kind.apply_to(choose);
    choose.max_delete_files = max_delete.files();
    choose.trusts_history = *trust_history;
    JobSubmission { state, work, seen, choose, missing, detach: *detach, format }.run().await
}

pub(super) async fn verify(state: &Path, options: &Verify, format: Format) -> CliResult {
    let Verify { from, to, read, allow_unchecked, detach, choose } = options;
    let kind = LocationKind::detect(state, from).await?;
    let missing = &no_files_message(from);
    let (work, seen) = match to {
        Some(to) => {
            let JobLocations { from, to, seen } = JobLocations::resolve(from, to, kind)?;
            (JobKind::Verify(CompareSpec { from, to, reads: *read }), seen)
        }
        None => resolve_source(from, kind).map(|(path, seen)| (JobKind::Scan { path }, seen))?,
    };
    let choose = &mut kind.apply_to(choose);
    choose.allows_unchecked = *allow_unchecked;
    JobSubmission { state, work, seen, choose, missing, detach: *detach, format }.run().await
}

pub(super) async fn check(state: &Path, options: &Load, format: Format) -> CliResult {
    let Load { path, detach, choose } = options;
    let kind = LocationKind::detect(state, path).await?;
    let missing = &no_files_message(path);
    let (path, seen) = resolve_source(path, kind)?;
    let choose = &kind.apply_to(choose);
    let work = JobKind::Check { path };
    JobSubmission { state, work, seen, choose, missing, detach: *detach, format }.run().await
}
