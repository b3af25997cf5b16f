// SPDX-License-Identifier: Apache-2.0
//! Starts a server in the background, and returns once it is ready or has failed.
//!
//! The server is a new process in a session of its own, whose output goes to a file in the state
//! directory. Until the server is ready, this process copies the file to its own output, so a
//! failure reads the same as in the foreground.

use std::{
    collections::BTreeSet,
    fs::{self, File},
    io::{self, BufRead, BufReader, Seek, SeekFrom},
    os::unix::fs::OpenOptionsExt,
    path::Path,
    process::{Child, Command, ExitStatus, Stdio},
    sync::atomic::Ordering,
    time::Duration,
};

use larder_control::{ControlClient, ServerRun};
use larder_core::Clock;
use rustix::process::{Pid, Signal, kill_process};

use super::restart::Invocation;
use crate::{
    effective::EffectiveConfig,
    exit::{CliError, CliResult, Exit},
    machine::{OpenDescriptors, catch_termination},
    output::{self, Format},
    server_arguments::Up,
    state::{OUTPUT, create_private, unusable},
};

/// The polling interval.
const INTERVAL: Duration = Duration::from_millis(10);
/// How long to wait for the last lines of a server that is ready. Its disk may be full.
const ANNOUNCEMENT_WAIT_MAX: Duration = Duration::from_secs(2);
/// A start moves a longer log to `output.log.1`.
const LOG_LENGTH_MAX: u64 = 16 << 20;

/// What is shown of the server's output.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Echo {
    /// All that `up` prints in the foreground.
    Everything(Format),
    /// Only warnings and errors.
    Problems,
}

/// Follows the output of a server that is starting.
struct StartupLog {
    reader: BufReader<File>,
    /// The start of a line whose end has not been written yet.
    partial: Vec<u8>,
    echo: Echo,
    is_announced: bool,
    has_failed: bool,
}

/// Runs this process's `up --detach` in the background.
pub async fn run(effective: &EffectiveConfig, format: Format) -> CliResult {
    let binary = Invocation::of_this_process().binary;
    let command = effective.launch_settings()?.command(&binary, effective.global())?;
    let state = &effective.state;
    start(command, state, Echo::Everything(format)).await?;
    output::message(&format!("{:8} {}", "log", state.join(OUTPUT).display()));
    Ok(())
}

/// Starts `command`, a `larder up` with the state directory `state`. Its paths must be absolute.
pub async fn start(mut command: Command, state: &Path, echo: Echo) -> CliResult {
    create_private(state)?;
    let mut log = StartupLog::open(&state.join(OUTPUT), &mut command, echo)
        .map_err(|error| CliError::from_location_error(&unusable(state, error)))?;
    // The server must not hold the caller's pipes, locks and working directory.
    command.current_dir("/");
    OpenDescriptors(BTreeSet::new()).close_others_on_exec();
    let is_interrupted = catch_termination();
    let started = command.arg("--detached").stdin(Stdio::null()).spawn();
    let mut server = started
        .map_err(|error| CliError::failed(format!("failed to start the server: {error}")))?;
    let clock = Clock::system();
    let mut ready_since = None;
    loop {
        let status = server.try_wait().ok().flatten();
        log.copy_new_lines()?;
        if let Some(status) = status {
            return Err(log.failure(status));
        }
        if is_interrupted.load(Ordering::Relaxed) {
            let _ = kill_process(Pid::from_child(&server), Signal::TERM);
            return Err(CliError::new(Exit::Interrupted, "interrupted; the server is stopping"));
        }
        if ready_since.is_none() && answers(&server, state).await {
            ready_since = Some(clock.elapsed());
        }
        let is_overdue = |since| clock.elapsed() > since + ANNOUNCEMENT_WAIT_MAX;
        if ready_since.is_some_and(|since| log.is_announced || is_overdue(since)) {
            return Ok(());
        }
        clock.sleep(INTERVAL).await;
    }
}

/// Separates a detached server from the terminal and the signals of its caller. Call it after
/// mounting: autofs blocks every access to the mount point from outside the caller's process group.
pub(super) fn leave_session(options: &Up) {
    if options.detached {
        // This fails after a restart, when the process leads its session already.
        let _ = rustix::process::setsid();
    }
}

/// Returns whether `server`, and not another process, serves the control socket.
async fn answers(server: &Child, state: &Path) -> bool {
    let Ok(control) = ControlClient::connect(state).await else { return false };
    control.pid() == Some(server.id()) && control.get::<ServerRun>("/v1/restart", &[]).await.is_ok()
}

impl StartupLog {
    /// Sends the output of `command` to the end of the file at `path`.
    fn open(path: &Path, command: &mut Command, echo: Echo) -> io::Result<Self> {
        if fs::metadata(path).is_ok_and(|it| it.len() > LOG_LENGTH_MAX) {
            fs::rename(path, path.with_extension("log.1"))?;
        }
        let writer = File::options().append(true).create(true).mode(0o600).open(path)?;
        command.stdout(writer.try_clone()?).stderr(writer);
        let mut reader = BufReader::new(File::open(path)?);
        reader.seek(SeekFrom::End(0))?;
        Ok(Self { reader, partial: Vec::new(), echo, is_announced: false, has_failed: false })
    }

    fn copy_new_lines(&mut self) -> CliResult {
        while self.reader.read_until(b'\n', &mut self.partial).is_ok()
            && self.partial.ends_with(b"\n")
        {
            let line = std::mem::take(&mut self.partial);
            self.copy(String::from_utf8_lossy(&line).trim_end())?;
        }
        Ok(())
    }

    fn copy(&mut self, line: &str) -> CliResult {
        let is_report = line.starts_with(r#"{"pid":"#);
        let is_last =
            if self.echo == Echo::Everything(Format::Json) { is_report } else { line == "ready" };
        self.is_announced |= is_last;
        // The message of a failure may have several lines.
        self.has_failed |= line.starts_with("larder: ") && !line.starts_with("larder: warning");
        let is_problem = self.has_failed || line.contains(" WARN ") || line.contains(" ERROR ");
        if is_report {
            output::line(line)?;
        } else if is_problem || self.echo != Echo::Problems {
            output::message(line);
        }
        Ok(())
    }

    /// Returns the error for a server that has exited with `status` before it was ready.
    fn failure(&self, status: ExitStatus) -> CliError {
        let exit = status.code().and_then(Exit::from_code).filter(|it| *it != Exit::Ok);
        match exit {
            Some(exit) if self.has_failed => CliError::silent(exit),
            _ => CliError::failed(format!("the server has ended during startup ({status})")),
        }
    }
}
