// SPDX-License-Identifier: Apache-2.0
//! The server's part in `larder restart`: has its successor checked, and replaces itself with it.
//!
//! The successor is the file at the path that this process was started from, with the same
//! arguments, environment and working directory. `exec` keeps the PID and the standard streams, so
//! a supervisor notices nothing. The mount and the listeners travel through the keeper, as after a
//! crash.

use std::{
    env,
    ffi::{OsStr, OsString},
    io,
    net::SocketAddr,
    os::unix::{ffi::OsStrExt, process::CommandExt},
    path::{self, Path, PathBuf},
    process::{Command, Stdio},
    sync::Arc,
    time::Duration,
};

use futures::FutureExt;
use larder_control::{MountContinuity, ServerRun};
use larder_core::{Error, Random, Result, unblock};
use larder_http::RestartHook;
use larder_keeper::{KeeperLink, ServerCommand};
use tokio::{
    sync::{Mutex, watch},
    time::timeout,
};
use tokio_util::sync::CancellationToken;

use super::{
    preflight::{PASSED, mount_settings},
    takeover::Takeover,
    validation::Predecessor,
};
use crate::{
    config::RELAUNCH_VARIABLE,
    effective::EffectiveConfig,
    exit::CliError,
    machine::{DeferredSignals, OpenDescriptors},
    state::{OUTPUT, StateDirectory},
};

/// Time limit for the successor's checks.
const CHECK_WAIT_MAX: Duration = Duration::from_secs(30);

/// How this process was started.
#[derive(Debug)]
pub(super) struct Invocation {
    pub(super) binary: PathBuf,
    arguments: Vec<OsString>,
    inherited: OpenDescriptors,
}

impl Invocation {
    /// Call this before the process opens any file that it keeps open.
    pub(super) fn of_this_process() -> Self {
        let mut arguments = env::args_os();
        let name = arguments.next().unwrap_or_default();
        // Unlike /proc/self/exe, this is the path and not the file, and symbolic links are intact.
        let executed = PathBuf::from(OsStr::from_bytes(rustix::param::linux_execfn().to_bytes()));
        let binary = if executed.starts_with("/proc") { name.into() } else { executed };
        let binary = path::absolute(&binary).unwrap_or(binary);
        Self { binary, arguments: arguments.collect(), inherited: OpenDescriptors::list() }
    }

    /// Returns what starts this server again after its death.
    pub(super) fn command(&self, state: &StateDirectory) -> io::Result<ServerCommand> {
        let relaunch = (RELAUNCH_VARIABLE.into(), path::absolute(state.path(""))?.into());
        Ok(ServerCommand {
            binary: self.binary.clone().into(),
            arguments: self.arguments.clone(),
            environment: env::vars_os().chain([relaunch]).collect(),
            directory: env::current_dir()?.into(),
            log: path::absolute(state.path(OUTPUT))?.into(),
        })
    }

    /// Replaces this process with its successor. Returns only if that fails.
    pub(super) fn exec(&self) -> CliError {
        self.inherited.close_others_on_exec();
        DeferredSignals::block();
        let error = self.successor(&self.binary).exec();
        // The file has changed since it was checked. The running binary is better than none.
        let _ = self.successor("/proc/self/exe".as_ref()).arg0(&self.binary).exec();
        CliError::failed(format!("failed to run {}: {error}", self.binary.display()))
    }

    /// Returns the command of a planned successor, which reads the configuration file anew.
    fn successor(&self, binary: &Path) -> Command {
        let mut command = Command::new(binary);
        command.args(&self.arguments).env_remove(RELAUNCH_VARIABLE);
        command
    }

    /// Runs the successor's checks in a child process.
    async fn check(&self, predecessor: &Predecessor) -> Result<()> {
        let refusal = |cause: String| {
            Error::invalid(format!("not restarted, and the server keeps running: {cause}"))
        };
        let binary = self.binary.display();
        let predecessor =
            serde_json::to_string(predecessor).map_err(|it| refusal(it.to_string()))?;
        let mut command = tokio::process::Command::from(self.successor(&self.binary));
        command.arg("--preflight").arg(predecessor);
        let output = command.stdin(Stdio::null()).kill_on_drop(true).output();
        let output = timeout(CHECK_WAIT_MAX, output)
            .await
            .map_err(|_| refusal(format!("{binary} did not answer within {CHECK_WAIT_MAX:?}")))?
            .map_err(|error| refusal(format!("cannot run {binary}: {error}; install it again")))?;
        if output.status.success() && output.stdout.trim_ascii() == PASSED.as_bytes() {
            return Ok(());
        }
        let message = String::from_utf8_lossy(&output.stderr);
        Err(refusal(match message.trim().strip_prefix("larder: ") {
            Some(cause) => cause.to_owned(),
            None => format!(
                "{binary} is not a release of Larder that can take over ({}); replace it, or stop \
                 the server and start it again",
                output.status
            ),
        }))
    }
}

/// Accepts restart requests from the control socket.
pub(super) struct Restarter {
    invocation: Arc<Invocation>,
    /// A reload keeps this up to date.
    pub(super) predecessor: watch::Sender<Predecessor>,
    pub(super) keeper: KeeperLink,
    /// Cancelled once a restart has passed its checks.
    pub(super) accepted: CancellationToken,
}

impl Restarter {
    pub(super) fn new(
        takeover: &Takeover,
        EffectiveConfig { config, layers, state, .. }: &EffectiveConfig,
        listeners: [SocketAddr; 2],
        credentials: Vec<PathBuf>,
    ) -> Self {
        let addresses = listeners.into_iter().chain(config.cluster.listen.map(|listen| listen.0));
        let predecessor = watch::Sender::new(Predecessor {
            pid: std::process::id(),
            state: state.clone(),
            ports: addresses.map(|it| it.port()).collect(),
            mountpoint: config.fuse.mountpoint.clone(),
            mount_settings: config.fuse.mountpoint.as_ref().map(|_| mount_settings(config)),
            has_file_settings: layers.has_file_settings(),
            credentials,
        });
        let invocation = Arc::clone(&takeover.invocation);
        let keeper = takeover.keeper.clone();
        Self { invocation, predecessor, keeper, accepted: CancellationToken::new() }
    }

    pub(super) fn into_hook(self, mount: Option<MountContinuity>) -> RestartHook {
        let run = ServerRun {
            pid: std::process::id(),
            id: format!("{:016x}", Random::new().next()),
            version: env!("CARGO_PKG_VERSION").to_owned(),
            binary: self.invocation.binary.display().to_string(),
            mount,
        };
        let restarter = Arc::new(Mutex::new(self));
        let request = move |may_remount| {
            let restarter = Arc::clone(&restarter);
            async move {
                let busy = || Error::already_exists("a restart is already under way; wait for it");
                let restarter = restarter.try_lock().map_err(|_| busy())?;
                if restarter.accepted.is_cancelled() {
                    return Err(busy());
                }
                restarter.request(may_remount).await
            }
            .boxed()
        };
        RestartHook { run, request: Arc::new(request) }
    }

    async fn request(&self, may_remount: bool) -> Result<()> {
        let mut predecessor = self.predecessor.borrow().clone();
        predecessor.mount_settings.take_if(|_| may_remount);
        self.invocation.check(&predecessor).await?;
        let keeper = self.keeper.clone();
        let accepted = self.accepted.clone();
        // One task does both steps, so that a client that disconnects cannot separate them.
        let prepare = move || keeper.prepare_handover().map(|()| accepted.cancel());
        unblock(prepare).await.flatten()
    }
}
