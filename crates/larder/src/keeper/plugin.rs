// SPDX-License-Identifier: Apache-2.0
//! The keeper inside the CSI node plugin.
//!
//! An upgrade starts the new plugin while the old one runs. The old one gives up the descriptors,
//! but must not exit, because the kubelet would start it again. It stands by until it is stopped,
//! and returns if its successor dies.

use std::{
    io,
    path::{Path, PathBuf},
    thread,
    time::Duration,
};

use larder_core::Clock;

use super::process::{Keeper, Role, failure};
use crate::{exit::CliError, machine::TerminationFlag};

/// Interval between the attempts of a plugin on standby to become the keeper again.
const STANDBY_INTERVAL: Duration = Duration::from_millis(500);
/// How long a plugin that was told to stop waits for a successor, or for the server to stop too.
const LINGER_MAX: Duration = Duration::from_secs(10);

/// What is left when a plugin stops.
#[derive(Debug)]
pub(crate) enum PluginEnding {
    /// Another plugin has taken over.
    Replaced,
    /// The server is running, and holds its mounts.
    Served,
    /// Nobody serves the mounts of the server that had this mount point, so they are dead.
    Abandoned(Option<PathBuf>),
}

/// Runs the keeper of `state` until SIGTERM. Calls `set_active` whenever this process has become
/// the keeper, or has ceased to be.
pub(crate) fn run_in_plugin(
    state: &Path,
    termination: &TerminationFlag,
    mut set_active: impl FnMut(bool) -> Result<(), CliError>,
) -> Result<PluginEnding, CliError> {
    let mut keeper = Keeper::start(state, Role::Plugin).map_err(|error| failure(state, &error))?;
    loop {
        set_active(true)?;
        if let Some(ending) = keep(keeper, state, termination)? {
            return Ok(ending);
        }
        set_active(false)?;
        tracing::info!("another plugin has taken over; standing by");
        keeper = loop {
            thread::park_timeout(STANDBY_INTERVAL);
            if termination.is_set() {
                return Ok(PluginEnding::Replaced);
            }
            match Keeper::start(state, Role::Standby) {
                Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {}
                started => break started.map_err(|error| failure(state, &error))?,
            }
        };
    }
}

/// Keeps the mounts until the plugin stops. Returns `None` if it is replaced before that.
fn keep(
    mut keeper: Keeper,
    state: &Path,
    termination: &TerminationFlag,
) -> Result<Option<PluginEnding>, CliError> {
    while !termination.is_set() && !keeper.has_yielded {
        keeper.step(state)?;
    }
    let clock = Clock::system();
    while !keeper.has_yielded
        && (keeper.is_served() || keeper.is_orphaned())
        && clock.elapsed() < LINGER_MAX
    {
        keeper.step(state)?;
    }
    let ending = match keeper.is_served() {
        _ if keeper.has_yielded => None,
        true => Some(PluginEnding::Served),
        false => Some(PluginEnding::Abandoned(keeper.last_mountpoint.take())),
    };
    keeper.close();
    Ok(ending)
}
