// SPDX-License-Identifier: Apache-2.0
//! The arguments of `larder doctor`.

use std::path::PathBuf;

use clap::Args;
use larder_server::override_arguments::Overrides;

/// Arguments of `larder doctor`.
#[derive(Debug, Args)]
pub(crate) struct DoctorArgs {
    /// Instead, run the storage conformance suite in a scratch directory of this writable mount,
    /// and print the row for the manual's table of S3 servers. Takes several hundred requests.
    #[arg(long, value_name = "NAME")]
    pub(crate) store: Option<String>,
    /// Instead, write the status, settings, versions, metrics and recent log of every node to this
    /// new .tar.gz file. It has names of files, but no secret and no file's content.
    #[arg(long, value_name = "FILE", conflicts_with = "store")]
    pub(crate) bundle: Option<PathBuf>,
    #[command(flatten)]
    pub(crate) overrides: Overrides,
}
