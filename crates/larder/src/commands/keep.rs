// SPDX-License-Identifier: Apache-2.0
//! `larder keep`: runs the keeper in this process.

use std::path::Path;

use larder_keeper::{Keeper, Role};
use larder_server::{
    exit::CliResult,
    machine::{OpenDescriptors, catch_termination, notify_ready},
};

/// Hold the FUSE mount and the ports while the server restarts.
///
/// `larder up --fuse` starts a keeper by itself. Run this command only to keep it in a service or
/// container of its own, as the server's user and with the server's state directory. It then runs
/// until it receives SIGTERM or SIGINT.
#[derive(Debug, clap::Args)]
pub(crate) struct KeepArgs {
    /// Detach from the session, and exit when there is nothing to hold.
    #[arg(long, hide = true)]
    transient: bool,
}

pub(super) fn run(state: &Path, arguments: &KeepArgs) -> CliResult {
    // Without this, a pipe, a lock or a file on the mount would stay open.
    OpenDescriptors::list().close_inherited();
    if arguments.transient {
        let _ = rustix::process::setsid();
    }
    let _ = rustix::thread::set_name(c"larder-keeper");
    let stop = catch_termination();
    let role = if arguments.transient { Role::Transient } else { Role::Separate };
    let keeper = Keeper::start(state, role)?;
    let _ = notify_ready();
    Ok(keeper.run(stop)?)
}
