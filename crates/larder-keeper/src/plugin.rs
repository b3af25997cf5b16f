// SPDX-License-Identifier: Apache-2.0
//! The keeper inside the CSI node plugin.
//!
//! An upgrade starts the new plugin while the old one runs. The old one gives up the descriptors,
//! but must not exit, because the kubelet would start it again. It stands by until it is stopped,
//! and returns if its successor dies.

use std::{
    path::{Path, PathBuf},
    sync::atomic::{AtomicBool, Ordering},
    thread,
    time::Duration,
};

use larder_core::{Clock, ErrorKind, Result};

use crate::process::{Keeper, Role};

/// Interval between the attempts of a plugin on standby to become the keeper again.
const STANDBY_INTERVAL: Duration = Duration::from_millis(500);
/// How long a plugin that was told to stop waits for a successor, or for the server to stop too.
const LINGER_MAX: Duration = Duration::from_secs(10);

/// What is left when a plugin stops.
#[derive(Debug)]
pub enum PluginEnding {
    /// Another plugin has taken over.
    Replaced,
    /// The server is running, and holds its mounts.
    Served,
    /// Nobody serves the mounts of the server that had this mount point, so they are dead.
    Abandoned(Option<PathBuf>),
}

/// Runs the keeper of `state` until `stop` is set. Calls `set_active` whenever this process has
/// become the keeper, or has ceased to be.
pub fn run_in_plugin(
    state: &Path,
    stop: &AtomicBool,
    mut set_active: impl FnMut(bool) -> Result<()>,
) -> Result<PluginEnding> {
    let mut keeper = Keeper::start(state, Role::Plugin)?;
    loop {
        set_active(true)?;
        if let Some(ending) = keep(keeper, stop)? {
            return Ok(ending);
        }
        set_active(false)?;
        tracing::info!(
            target: "larder::keeper::plugin",
            "another plugin has taken over; standing by"
        );
        keeper = loop {
            thread::park_timeout(STANDBY_INTERVAL);
            if stop.load(Ordering::Relaxed) {
                return Ok(PluginEnding::Replaced);
            }
            match Keeper::start(state, Role::Standby) {
                Err(error) if error.kind() == ErrorKind::AlreadyExists => {}
                started => break started?,
            }
        };
    }
}

/// Keeps the mounts until the plugin stops. Returns `None` if it is replaced before that.
fn keep(mut keeper: Keeper, stop: &AtomicBool) -> Result<Option<PluginEnding>> {
    while !stop.load(Ordering::Relaxed) && !keeper.has_yielded {
        keeper.step()?;
    }
    let clock = Clock::system();
    while !keeper.has_yielded
        && (keeper.is_served() || keeper.is_orphaned())
        && clock.elapsed() < LINGER_MAX
    {
        keeper.step()?;
    }
    let ending = match keeper.is_served() {
        _ if keeper.has_yielded => None,
        true => Some(PluginEnding::Served),
        false => Some(PluginEnding::Abandoned(keeper.last_mountpoint.take())),
    };
    keeper.close();
    Ok(ending)
}
