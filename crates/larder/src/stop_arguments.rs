// SPDX-License-Identifier: Apache-2.0
//! Command-line definition of `larder stop`.

use std::path::PathBuf;

use clap::Args;

/// Stop the server, once the stores have all files.
///
/// Uploads what write-back has queued, unmounts, and returns when the server has exited. Fails and
/// leaves the server running if an upload fails, or if a program has unsaved changes in a file.
#[derive(Debug, Args)]
pub(crate) struct StopArgs {
    /// Directory that `larder mount` or fstab has mounted [default: the server of `larder up`].
    #[arg(value_name = "DIR")]
    pub(crate) directory: Option<PathBuf>,
    /// Stop in any case. Files that the stores lack stay in the state directory, and queued ones
    /// are uploaded after the next start.
    #[arg(long)]
    pub(crate) force: bool,
}
