// SPDX-License-Identifier: Apache-2.0
//! Keeps a slip from emptying a mount: `/data/$RUN` is the whole mount if the variable is empty.

use larder_core::{Error, Result};
use larder_protocol::wire::job::{CopySpec, JobKind};

use crate::task::context::JobContext;

/// Rejects a job that removes or moves the files of a mount's root.
pub(crate) fn refuse_whole_mount(context: &JobContext) -> Result<()> {
    let (verb, source) = match &context.job.work {
        JobKind::Remove { path } => ("removed", path),
        JobKind::Copy(CopySpec { from, moves: true, .. }) => ("moved", from),
        _ => return Ok(()),
    };
    if context.job.options.is_dry_run || !context.open(source)?.is_mount_root() {
        return Ok(());
    }
    Err(Error::invalid(format!(
        "nothing was {verb}, because {source} is a whole mount; name a directory in it, or confirm \
         with --yes"
    )))
}
