// SPDX-License-Identifier: Apache-2.0
//! The helper of umount(8): uploads what write-back has queued, and then unmounts.

use std::{ffi::OsString, os::unix::process::CommandExt, process::Command};

use super::{block_on, stop::flush};
use crate::{
    exit::{CliError, CliResult, Exit},
    standalone::state_of_mounted,
};

/// Runs with the `arguments` `DIR [-flnrv] [-t TYPE]`. Returns only if it fails.
pub(crate) fn run(arguments: &[OsString]) -> CliResult {
    let is_urgent = arguments.iter().any(|it| it == "-l" || it == "-f");
    let state = arguments.first().and_then(|it| state_of_mounted(it.as_ref()));
    if let Some(state) = state.filter(|_| !is_urgent)
        && let Err(failure) = block_on(flush(&state))
        && failure.exit != Exit::NotRunning
    {
        let remedy = "it stays mounted; try again, or use `umount -l`";
        return Err(CliError::new(failure.exit, format!("{}; {remedy}", failure.message)));
    }
    let options = arguments.iter().take_while(|it| *it != "-t");
    let error = Command::new("umount").arg("--internal-only").args(options).exec();
    Err(CliError::failed(format!("failed to run umount: {error}")))
}
