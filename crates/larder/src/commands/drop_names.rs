// SPDX-License-Identifier: Apache-2.0
//! `larder drop-names`: the server's helper on kernels before Linux 6.18. It is not for users, so
//! the parser, the help and the completions do not know it.

use std::{io, path::Path};

use larder_server::{
    exit::{CliError, CliResult},
    machine::OpenDescriptors,
};

pub(crate) fn run(mountpoint: &Path) -> CliResult {
    // A server that has restarted may have passed on the FUSE device.
    OpenDescriptors::list().close_inherited();
    larder_fuse::drop_names(mountpoint, io::stdin().lock()).map_err(|error| {
        CliError::failed(format!("cannot drop the names of {}: {error}", mountpoint.display()))
    })
}
