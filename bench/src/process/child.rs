// SPDX-License-Identifier: Apache-2.0
//! A child server process with a log file and a shutdown timeout. Startup errors include the end of
//! the log.

use std::{
    fs::{self, File},
    net::{SocketAddr, TcpStream},
    path::{Path, PathBuf},
    process::{Child, Command, Stdio},
    time::Duration,
};

use anyhow::{Context, Result, bail};
use rustix::process::{Pid, Signal, kill_process};

use super::wait::wait_for;

/// How long a server may take to exit after SIGTERM before it is killed.
const STOP_TIMEOUT: Duration = Duration::from_secs(15);
/// Number of bytes from the end of the log to include in an error.
const LOG_TAIL_BYTES: usize = 2000;

/// A running server.
#[derive(Debug)]
pub struct Server {
    name: String,
    child: Child,
    log: PathBuf,
}

impl Server {
    /// Starts `command`, with its output redirected to `NAME.log` in `folder`.
    pub fn start(name: &str, command: &mut Command, folder: &Path) -> Result<Self> {
        let log = folder.join(format!("{name}.log"));
        let file = File::create(&log)?;
        let child = command
            .stdin(Stdio::null())
            .stdout(file.try_clone()?)
            .stderr(file)
            .spawn()
            .with_context(|| format!("cannot start {name}: {}", command.get_program().display()))?;
        Ok(Self { name: name.to_owned(), child, log })
    }

    /// Returns the process id.
    #[must_use]
    pub fn pid(&self) -> u32 {
        self.child.id()
    }

    /// Waits until `probe` returns `Some`.
    ///
    /// Fails early if the process exits.
    pub fn wait<T>(&mut self, limit: Duration, mut probe: impl FnMut() -> Option<T>) -> Result<T> {
        let what = format!("the start of {}", self.name);
        let Self { child, name, log } = self;
        let ready = wait_for(&what, limit, || {
            if let Some(status) = child.try_wait()? {
                bail!("{name} exited during startup ({status})");
            }
            Ok(probe())
        });
        ready.with_context(|| format!("end of its log:\n{}", log_tail(log)))
    }

    /// Waits until something listens on `address`.
    pub fn wait_listening(&mut self, address: SocketAddr, limit: Duration) -> Result<()> {
        self.wait(limit, || TcpStream::connect(address).ok().map(drop))
    }

    /// Returns the output logged so far.
    pub fn read_log(&self) -> Result<String> {
        Ok(fs::read_to_string(&self.log)?)
    }

    /// Sends a signal to the process.
    pub fn signal(&self, signal: Signal) -> Result<()> {
        let pid = i32::try_from(self.pid()).ok().and_then(Pid::from_raw);
        Ok(kill_process(pid.context("invalid process id")?, signal)?)
    }

    /// Kills the process, and replaces it with a new one of the `command` that started it.
    pub(super) fn kill_and_start(&mut self, command: &mut Command) -> Result<()> {
        self.child.kill()?;
        self.child.wait()?;
        self.child = command.spawn().with_context(|| format!("cannot start {}", self.name))?;
        Ok(())
    }

    /// Stops the process with SIGTERM, or with SIGKILL after a timeout. Does nothing if it has
    /// already exited.
    pub(super) fn stop(&mut self) -> Result<()> {
        if self.child.try_wait()?.is_some() {
            return Ok(());
        }
        if let Some(pid) = i32::try_from(self.pid()).ok().and_then(Pid::from_raw) {
            kill_process(pid, Signal::TERM)?;
        }
        let exited = wait_for("process exit", STOP_TIMEOUT, || Ok(self.child.try_wait()?));
        if exited.is_err() {
            eprintln!("{} did not exit after SIGTERM and was killed", self.name);
            self.child.kill()?;
            self.child.wait()?;
        }
        Ok(())
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        if let Err(error) = self.stop() {
            eprintln!("failed to stop {}: {error:#}", self.name);
        }
    }
}

fn log_tail(log: &Path) -> String {
    let bytes = fs::read(log).unwrap_or_default();
    let start = bytes.len().saturating_sub(LOG_TAIL_BYTES);
    String::from_utf8_lossy(&bytes[start..]).into_owned()
}
