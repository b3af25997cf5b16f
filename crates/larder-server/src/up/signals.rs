// SPDX-License-Identifier: Apache-2.0
//! Signal handling: SIGTERM and SIGINT shut the server down, SIGUSR2 makes it exit and leave its
//! mount and listeners to a successor, and SIGHUP triggers a reload.

use tokio::signal::unix::{Signal, SignalKind, signal};

use crate::exit::{CliError, CliResult};

/// Listens for SIGTERM, SIGINT and SIGUSR2.
#[derive(Debug)]
pub(super) struct ShutdownSignals {
    terminate: Signal,
    interrupt: Signal,
    handover: Signal,
}

/// How the server ends.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Ending {
    /// The server unmounts and closes its ports.
    Stop,
    /// The server leaves everything with the keeper and exits. A supervisor starts the successor.
    HandOver,
    /// The server leaves its mount with a separately started keeper, and exits. The successor may
    /// run in another container.
    KeepMount,
    /// The server leaves everything with the keeper, and replaces itself with the successor.
    Restart,
}

/// Listens for SIGHUP, which requests a reload.
#[derive(Debug)]
pub(super) struct ReloadSignal(Signal);

impl ReloadSignal {
    /// Installs the handler, so that SIGHUP no longer terminates the process.
    pub(super) fn listen() -> CliResult<Self> {
        signal(SignalKind::hangup()).map(Self).map_err(install_error)
    }

    /// Waits for the next SIGHUP.
    pub(super) async fn next(&mut self) {
        // The stream ends only when the runtime shuts down.
        if self.0.recv().await.is_none() {
            std::future::pending::<()>().await;
        }
    }
}

fn install_error(error: std::io::Error) -> CliError {
    CliError::failed(format!("failed to install a signal handler: {error}"))
}

impl ShutdownSignals {
    /// Installs the handlers, so that these signals no longer terminate the process immediately.
    pub(super) fn listen() -> CliResult<Self> {
        Ok(Self {
            terminate: signal(SignalKind::terminate()).map_err(install_error)?,
            interrupt: signal(SignalKind::interrupt()).map_err(install_error)?,
            handover: signal(SignalKind::user_defined2()).map_err(install_error)?,
        })
    }

    /// Waits for the next SIGTERM, SIGINT or SIGUSR2.
    pub(super) async fn next_ending(&mut self) -> Ending {
        tokio::select! {
            biased;
            _ = self.terminate.recv() => Ending::Stop,
            _ = self.interrupt.recv() => Ending::Stop,
            _ = self.handover.recv() => Ending::HandOver,
        }
    }

    /// Waits for the next SIGTERM or SIGINT.
    pub(super) async fn next(&mut self) {
        tokio::select! {
            _ = self.terminate.recv() => {}
            _ = self.interrupt.recv() => {}
        }
    }
}
