// SPDX-License-Identifier: Apache-2.0
//! Arguments of `larder config import-alluxio` and `larder import-journal`.

use std::path::PathBuf;

use clap::Args;

#[derive(Debug, Args)]
pub(crate) struct ImportAlluxioArgs {
    /// alluxio-site.properties. With several, such as a master's and a worker's, later ones take
    /// precedence.
    #[arg(value_name = "PROPERTIES", required_unless_present = "mounts")]
    pub(crate) properties: Vec<PathBuf>,
    /// File with the output of `alluxio fs mount`, or - for stdin. Without it, only the root mount
    /// is imported.
    #[arg(long, value_name = "FILE")]
    pub(crate) mounts: Option<PathBuf>,
    /// Directory to write to, created if it does not exist.
    #[arg(short, long, value_name = "DIR", default_value = ".")]
    pub(crate) output: PathBuf,
    /// Replace existing files.
    #[arg(long)]
    pub(crate) force: bool,
}

/// Carry over what only Alluxio's journal holds.
///
/// Gives files and directories the modes and owners that they have in Alluxio, creates its empty
/// directories, and sets its pins and sync intervals. It works through this node's FUSE mount, so
/// run it as root. Exits with 1 if something could not be carried over.
#[derive(Debug, Args)]
pub(crate) struct ImportJournalArgs {
    /// File with the output of `alluxio fs ls -R /`.
    pub(crate) listing: PathBuf,
    /// File with the output of `alluxio fs ls -R -p /`.
    #[arg(long, value_name = "FILE")]
    pub(crate) pinned: Option<PathBuf>,
    /// File with each path of `alluxio fsadmin pathConf list`, followed by its `pathConf show`.
    #[arg(long, value_name = "FILE")]
    pub(crate) path_conf: Option<PathBuf>,
    /// Make the changes. Without this, the command only lists them.
    #[arg(long)]
    pub(crate) apply: bool,
}
