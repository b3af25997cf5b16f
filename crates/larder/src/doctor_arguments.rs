// SPDX-License-Identifier: Apache-2.0
//! The arguments of `larder doctor`.

use clap::Args;
use larder_server::override_arguments::Overrides;

/// Arguments of `larder doctor`.
#[derive(Debug, Args)]
pub(crate) struct DoctorArgs {
    /// Instead, run the storage conformance suite in a scratch directory of this writable mount,
    /// and print the row for the manual's table of S3 servers. Takes several hundred requests.
    #[arg(long, value_name = "NAME")]
    pub(crate) store: Option<String>,
    #[command(flatten)]
    pub(crate) overrides: Overrides,
}
