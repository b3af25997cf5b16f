// SPDX-License-Identifier: Apache-2.0
//! The helper of umount(8): uploads what write-back has queued, and then unmounts.

use std::{ffi::OsString, os::unix::process::CommandExt, path::Path, process::Command};

use super::{block_on, stop::flush};
use crate::{
    exit::{CliError, CliResult, Exit},
    standalone::state_of_mounted,
};

/// Runs with the `arguments` `DIR [-flnrv] [-t TYPE]`. Returns only if it fails.
pub(crate) fn run(arguments: &[OsString]) -> CliResult {
    let is_urgent = arguments.iter().any(|it| it == "-l" || it == "-f");
    let state = arguments.first().and_then(|it| state_of_mounted(it.as_ref()));
    if let Some(state) = state.filter(|_| !is_urgent) {
        upload_queue(&state)?;
    }
    let options = arguments.iter().take_while(|it| *it != "-t");
    let error = Command::new("umount").arg("--internal-only").args(options).exec();
    Err(CliError::failed(format!("failed to run umount: {error}")))
}

/// Waits until the store has the queued files. Succeeds for a mount that no server can take over,
/// because unmounting is the only way to clear its errors.
fn upload_queue(state: &Path) -> CliResult {
    let Err(failure) = block_on(flush(state)) else { return Ok(()) };
    let message = match failure.exit {
        Exit::NotRunning if !larder_keeper::is_holding(state) => return Ok(()),
        Exit::NotRunning => String::from(
            "the server has crashed, so the store may lack files; repeat the mount command and \
             then unmount, or use `umount -l`",
        ),
        _ => format!("{}; it stays mounted; try again, or use `umount -l`", failure.message),
    };
    Err(CliError::new(failure.exit, message))
}
