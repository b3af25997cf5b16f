// SPDX-License-Identifier: Apache-2.0
//! The helper of umount(8): uploads what write-back has queued, and then unmounts. Like `larder
//! stop`, it fails afterwards while a file is set aside.

use std::{ffi::OsString, os::unix::process::CommandExt, path::Path, process::Command};

use larder_server::exit::{CliError, CliResult, Exit};

use super::{
    block_on,
    stop::{check_nothing_lost, flush},
};
use crate::standalone::state_of_mounted;

/// Runs with the `arguments` `DIR [-flnrv] [-t TYPE]`.
pub(crate) fn run(arguments: &[OsString]) -> CliResult {
    let is_urgent = arguments.iter().any(|it| it == "-l" || it == "-f");
    let state = arguments.first().and_then(|it| state_of_mounted(it.as_ref()));
    let mut umount = Command::new("umount");
    umount.arg("--internal-only").args(arguments.iter().take_while(|it| *it != "-t"));
    let failed = |error| CliError::failed(format!("failed to run umount: {error}"));
    let Some(state) = state.filter(|_| !is_urgent) else { return Err(failed(umount.exec())) };
    upload_queue(&state)?;
    // umount prints its own error.
    if !umount.status().map_err(failed)?.success() {
        return Err(CliError::silent(Exit::Failed));
    }
    check_nothing_lost(&state)
        .map_err(|it| CliError::new(it.exit, format!("it is unmounted, but {}", it.message)))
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
