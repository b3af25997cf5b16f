// SPDX-License-Identifier: Apache-2.0
//! Starts a server again that has died, and that has no supervisor to do so.
//!
//! Such a server gives the keeper two more descriptors: a file in memory with its command, and a
//! handle of its process. So its environment, which may hold credentials, never reaches a disk. A
//! planned restart keeps the process, and a server that stops releases both.

use std::{
    ffi::OsString,
    fs::File,
    io::{self, Write},
    os::{
        fd::{AsFd, OwnedFd},
        unix::fs::{FileExt, OpenOptionsExt},
    },
    process::{Child, Command, Stdio},
    time::Duration,
};

use larder_core::RetryPolicy;
use rustix::{
    fs::{MemfdFlags, memfd_create},
    process::{PidfdFlags, getpid, pidfd_open},
};
use serde::{Deserialize, Serialize};

use crate::{Holdings, poll::wait_until_readable};

/// The name of the descriptor of the server's command.
const COMMAND: &str = "server-command";
/// The name of the descriptor of the server's process.
const PROCESS: &str = "server-process";
/// The pause before each start. With the start itself, programs wait for less than two seconds.
const BACKOFF: RetryPolicy =
    RetryPolicy::exponential(Duration::from_millis(125), Duration::from_secs(1));
/// A server that dies sooner than this after its start has failed.
const STABLE_AFTER: Duration = Duration::from_secs(10);
/// The keeper gives up after this many failures in a row.
const FAILURES_MAX: u32 = 15;

/// All that it takes to start a server as it was started.
#[derive(Debug, Serialize, Deserialize)]
pub struct ServerCommand {
    /// The path of the binary.
    pub binary: OsString,
    /// Its arguments.
    pub arguments: Vec<OsString>,
    /// Its whole environment.
    pub environment: Vec<(OsString, OsString)>,
    /// Its working directory.
    pub directory: OsString,
    /// The file that gets its output.
    pub log: OsString,
}

/// The keeper's attempts to replace a server.
#[derive(Debug, Default)]
pub(crate) struct Relauncher {
    /// The last server that was started, until it has exited.
    child: Option<Child>,
    /// When that was.
    started: Option<Duration>,
    /// When the next one is started.
    due: Option<Duration>,
    failures: u32,
}

impl Holdings {
    /// Asks the keeper to run `command` if this process dies.
    pub fn set_relaunch(&mut self, command: &ServerCommand) -> io::Result<()> {
        let process = pidfd_open(getpid(), PidfdFlags::empty())?;
        let mut file = File::from(memfd_create(COMMAND, MemfdFlags::CLOEXEC)?);
        file.write_all(&serde_json::to_vec(command)?)?;
        self.descriptors.extend([(COMMAND.into(), file.into()), (PROCESS.into(), process)]);
        Ok(())
    }

    /// Withdraws that request.
    pub fn cancel_relaunch(&mut self) {
        self.descriptors.retain(|name, _| name != COMMAND && name != PROCESS);
    }

    /// Returns whether the keeper starts the server again if it dies.
    pub fn has_relaunch(&self) -> bool {
        self.descriptors.contains_key(COMMAND)
    }

    /// Returns the descriptor of the command, if its server has exited.
    fn command_of_dead_server(&self) -> Option<&OwnedFd> {
        let process = self.descriptors.get(PROCESS)?;
        let has_exited = wait_until_readable(&[process.as_fd()], Duration::ZERO).ok()? == [true];
        self.descriptors.get(COMMAND).filter(|_| has_exited)
    }
}

impl Relauncher {
    /// Starts a server if one is due. Returns `false` once too many have failed.
    pub(crate) fn step(&mut self, holdings: &Holdings, now: Duration) -> bool {
        self.child.take_if(|it| !matches!(it.try_wait(), Ok(None)));
        let Some(command) = holdings.command_of_dead_server().filter(|_| self.child.is_none())
        else {
            self.due = None;
            return true;
        };
        match self.due {
            None => {
                let has_failed = self.started.is_some_and(|it| now < it + STABLE_AFTER);
                self.failures = if has_failed { self.failures + 1 } else { 0 };
                self.due = Some(now + BACKOFF.base_delay(self.failures));
            }
            Some(due) if now < due => {}
            Some(_) => {
                self.child = ServerCommand::read(command).and_then(|it| it.start()).ok();
                self.started = Some(now);
                self.due = None;
            }
        }
        if self.failures < FAILURES_MAX {
            return true;
        }
        let _ = ServerCommand::read(command).and_then(|it| {
            it.log(&format!("{FAILURES_MAX} servers in a row have failed; starting no more"))
        });
        false
    }
}

impl ServerCommand {
    fn read(descriptor: &OwnedFd) -> io::Result<Self> {
        let file = File::from(descriptor.try_clone()?);
        let mut text = vec![0; file.metadata()?.len().try_into().map_err(io::Error::other)?];
        file.read_exact_at(&mut text, 0)?;
        Ok(serde_json::from_slice(&text)?)
    }

    fn start(&self) -> io::Result<Child> {
        let log = self.log("the server has died; starting it again")?;
        let mut command = Command::new(&self.binary);
        command.args(&self.arguments).current_dir(&self.directory);
        command.env_clear().envs(self.environment.iter().cloned());
        command.stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log);
        command.spawn().inspect_err(|error| {
            let _ = self.log(&format!("cannot run {}: {error}", self.binary.display()));
        })
    }

    /// Adds a line to the server's log, unless its disk is full, and returns the open log.
    fn log(&self, message: &str) -> io::Result<File> {
        let mut log = File::options().append(true).create(true).mode(0o600).open(&self.log)?;
        let _ = writeln!(log, "larder: warning: {message}");
        Ok(log)
    }
}
