// SPDX-License-Identifier: Apache-2.0
//! `larder stop`: uploads what is queued, ends the server, and waits until it has exited. It fails
//! afterwards if the state directory has anything that the stores lack, so that no script removes
//! it.

use std::{fs, path::Path, time::Duration};

use larder_client::waiting::WaitingState;
use larder_control::{ControlClient, ControlError};
use larder_core::{Clock, ErrorKind};
use larder_keeper::KeeperLink;
use larder_server::{
    exit::{CliError, CliResult, Exit},
    machine::is_alive,
    output,
    state::{STAGING, StateDirectory, UPLOADS},
    up,
};
use larder_staging::StagingBacklog;
use rustix::process::{Pid, Signal, kill_process};

use super::{
    failed_uploads::{self, shell_quote},
    server,
};
use crate::stop_arguments::StopArgs;

/// The polling interval.
const INTERVAL: Duration = Duration::from_millis(20);
/// How long to wait for files that are being closed.
const CLOSE_WAIT_MAX: Duration = Duration::from_secs(3);
/// How long to wait for the successor of a server that has died.
const RELAUNCH_WAIT_MAX: Duration = Duration::from_secs(20);
/// How long a forced stop waits before it kills the server.
const FORCED_WAIT_MAX: Duration = Duration::from_secs(20);

pub(super) async fn run(state: &Path, arguments: &StopArgs) -> CliResult {
    let connected = connect_after_relaunch(state).await;
    if arguments.force {
        larder_keeper::cancel_relaunch(state);
    }
    let pid = match connected {
        Ok(control) => control.pid(),
        Err(ControlError::NotRunning(_)) if larder_keeper::is_holding(state) => {
            return release_keeper(state, arguments);
        }
        Err(error) => return Err(error.into()),
    };
    let pid = pid.ok_or_else(|| {
        CliError::failed("the server runs in another container; stop that container instead")
    })?;
    if !arguments.force {
        save_files(state).await.map_err(|error| {
            let remedy = "the server keeps running; try again, or use --force";
            CliError::new(error.exit, format!("{}; {remedy}", error.message))
        })?;
    }
    signal(pid, Signal::TERM)?;
    let clock = Clock::system();
    while !has_exited(pid) {
        if arguments.force && clock.elapsed() > FORCED_WAIT_MAX {
            signal(pid, Signal::KILL)?;
            wait_for_exit(pid, FORCED_WAIT_MAX).await;
            return release_keeper(state, arguments);
        }
        clock.sleep(INTERVAL).await;
    }
    match check_all_stored(state) {
        Err(error) if arguments.force => output::warning(error.message),
        checked => checked?,
    }
    Ok(())
}

/// Connects to the server. If that has just died, waits for the keeper to replace it.
async fn connect_after_relaunch(state: &Path) -> Result<ControlClient, ControlError> {
    let clock = Clock::system();
    loop {
        match ControlClient::connect(state).await {
            Err(ControlError::NotRunning(_))
                if clock.elapsed() < RELAUNCH_WAIT_MAX && larder_keeper::relaunches(state) =>
            {
                clock.sleep(INTERVAL).await;
            }
            connected => return connected,
        }
    }
}

/// Fails if a server that has exited has left changes that the stores lack.
pub(super) fn check_all_stored(state: &Path) -> CliResult {
    let left = backlog(state).check_nothing_left().map_err(CliError::from);
    let checked = left.and_then(|()| check_nothing_lost(state));
    checked.map_err(|it| CliError::new(it.exit, format!("Larder has stopped, but {}", it.message)))
}

/// Fails for as long as a file is set aside, and once for any other change that was given up.
pub(super) fn check_nothing_lost(state: &Path) -> CliResult {
    let dropped = backlog(state).report_dropped_changes().err().map(|it| it.to_string());
    let kept = failed_uploads::list(state);
    let problems = Vec::from_iter(failed_uploads::messages(&kept).chain(dropped));
    if problems.is_empty() { Ok(()) } else { Err(CliError::failed(problems.join("\n"))) }
}

fn backlog(state: &Path) -> StagingBacklog {
    StagingBacklog::new(state.join(STAGING), state.join(UPLOADS))
}

/// Waits until the stores have every file that programs have written on the mount.
async fn save_files(state: &Path) -> CliResult {
    let clock = Clock::system();
    loop {
        flush(state).await?;
        let waiting = server::status(state).await?.waiting.unwrap_or_default();
        let files = &waiting.files.oldest;
        let is_unsaved = |it| matches!(it, WaitingState::Open | WaitingState::Refused);
        match files.iter().find(|it| is_unsaved(it.state)) {
            Some(file) if clock.elapsed() > CLOSE_WAIT_MAX => {
                let path = shell_quote(file.path.as_deref().unwrap_or("a file"));
                return Err(match &file.why {
                    Some(why) => {
                        CliError::new(Exit::Unavailable, format!("cannot upload {path}: {why}"))
                    }
                    None => CliError::new(Exit::InUse, format!("a program is writing {path}")),
                });
            }
            None if files.iter().all(|it| it.state != WaitingState::Sending) => return Ok(()),
            Some(_) | None => clock.sleep(INTERVAL * 5).await,
        }
    }
}

/// Waits for the files that programs have closed. [`check_nothing_lost`] covers the lost ones.
pub(super) async fn flush(state: &Path) -> CliResult {
    let post = async |body| {
        connect_after_relaunch(state).await?.post_long_running("/v1/flush", &body).await
    };
    match post(serde_json::json!({ "before_stop": true })).await {
        // A new binary must be able to stop the server that it replaces.
        Err(ControlError::Error(error)) if error.kind() == ErrorKind::Invalid => {
            Ok(post(serde_json::json!({})).await?)
        }
        Err(ControlError::Error(error)) if error.kind() == ErrorKind::NotFound => Ok(()),
        other => Ok(other?),
    }
}

fn signal(pid: u32, signal: Signal) -> CliResult {
    let Some(process) = i32::try_from(pid).ok().and_then(Pid::from_raw) else { return Ok(()) };
    match kill_process(process, signal) {
        Ok(()) | Err(rustix::io::Errno::SRCH) => Ok(()),
        Err(error) => {
            Err(CliError::new(Exit::Denied, format!("cannot stop process {pid}: {error}")))
        }
    }
}

/// Returns whether all threads have exited, so that the locks and ports are free.
fn has_exited(pid: u32) -> bool {
    let threads = || fs::read_dir(format!("/proc/{pid}/task")).map_or(0, Iterator::count);
    !is_alive(pid) && threads() <= 1
}

/// Waits until a process has exited, or until `limit` has passed.
pub(super) async fn wait_for_exit(pid: u32, limit: Duration) {
    let clock = Clock::system();
    while !has_exited(pid) && clock.elapsed() < limit {
        clock.sleep(INTERVAL).await;
    }
}

/// Ends the mount and frees the ports of a server that has crashed.
fn release_keeper(state: &Path, arguments: &StopArgs) -> CliResult {
    if !arguments.force {
        return Err(CliError::new(
            Exit::NotRunning,
            "the server has ended without unmounting, so the stores may lack files; start it again \
             and then stop it, or use --force",
        ));
    }
    let _lock = StateDirectory::open(state)?;
    let (keeper, mut holdings) = KeeperLink::open(state)?;
    holdings.descriptors.clear();
    keeper.release();
    if let Some(mountpoint) = &holdings.mountpoint {
        up::detach_all(mountpoint);
    }
    Ok(())
}
