// SPDX-License-Identifier: Apache-2.0
//! Arguments of `larder config import-alluxio`.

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
