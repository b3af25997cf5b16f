// SPDX-License-Identifier: Apache-2.0
//! Keeps a job from removing a file only because an incomplete snapshot lacks it.

use larder_core::{Error, Result};
use larder_protocol::wire::job::{CopySpec, JobKind};

use crate::{location::directory::is_local, task::context::JobContext};

/// Rejects a job that removes extra files if its source is a snapshot that may lack files.
pub(crate) async fn refuse_incomplete_source(context: &JobContext) -> Result<()> {
    let JobKind::Copy(CopySpec { from, removes_extra: Some(_), .. }) = &context.job.work else {
        return Ok(());
    };
    if is_local(from) || context.job.options.is_dry_run {
        return Ok(());
    }
    let mount = context.filesystem.mount(&context.filesystem.resolve(from)?.mount)?;
    let Some(name) = mount.snapshot_name() else { return Ok(()) };
    match context.snapshot_service()?.describe(&name).await?.history_gap() {
        Some(gap) => Err(Error::invalid(format!(
            "{gap}, so nothing was changed; repeat the restore or sync without --delete, or check \
             a dry run and add --trust-history"
        ))),
        None => Ok(()),
    }
}
