// SPDX-License-Identifier: Apache-2.0
//! Starts the server of a standalone mount.

use std::{
    env, fs,
    path::{self, Path},
    process::Command,
    time::Duration,
};

use larder_control::{ControlClient, ServerRun};
use larder_core::{Clock, Result};
use larder_server::{
    config::{ConfigLayers, ConfigSource},
    exit::{CliError, CliResult, Exit},
    global_arguments::{ArgSources, GlobalArgs},
    output,
    state::lock_holder,
    up::detach::{self, Echo},
};
use larder_ufs::location::redact_credentials;
use tokio::time::timeout;

use super::{
    location,
    options::{MountOptions, UnknownOptions},
    system_mount,
};
use crate::mount_arguments::StandaloneArgs;

/// mount(8) runs its helpers without a `PATH`.
const DEFAULT_PATH: &str = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";
/// How long to wait for the server of the previous mount, which may still be uploading.
const PREDECESSOR_WAIT_MAX: Duration = Duration::from_secs(60);
/// A longer wait is explained.
const SILENT_WAIT_MAX: Duration = Duration::from_secs(3);
/// A server that neither responds nor exits within this time is busy or frozen.
const RESPONSE_WAIT_MAX: Duration = Duration::from_secs(10);
/// The polling interval.
const INTERVAL: Duration = Duration::from_millis(20);

/// Mounts a store, and returns when its files are there.
pub(crate) async fn mount(
    arguments: StandaloneArgs,
    global: &GlobalArgs,
    sources: &ArgSources,
) -> CliResult {
    let unknown = if arguments.is_sloppy { UnknownOptions::Ignore } else { UnknownOptions::Refuse };
    let mut options = MountOptions::parse(&arguments.options, unknown)?;
    // The variables name the user's main server.
    let flag = |id, value: &Option<path::PathBuf>| {
        let value = value.as_ref().filter(|_| sources.source_of(id) == ConfigSource::Flag);
        value.and_then(|it| path::absolute(it).ok())
    };
    options.config = options.config.or(flag("config", &global.config));
    let unusable = |error| CliError::from_location_error(&error);
    let point = larder_fuse::resolve_mountpoint(&arguments.directory).map_err(unusable)?;
    let command = server_command(&arguments.uri, &point, &options);
    let mut command = command.map_err(unusable)?;
    if arguments.is_fake {
        return Ok(());
    }
    let source = redact_credentials(&arguments.uri);
    let state = options.state.or(flag("state", &global.state));
    let state =
        state.map_or_else(|| location::claim_state(&source, &point), Ok).map_err(unusable)?;
    wait_for_predecessor(&point, &state).await?;
    command.arg("--state").arg(&state);
    detach::start(command, &state, Echo::Problems).await?;
    system_mount::register_for_unmount(&source, &point);
    if !options.tolerates_outage {
        note_if_empty(&source, &point);
    }
    Ok(())
}

/// A store has no way to tell a mistyped prefix from a new one.
fn note_if_empty(source: &str, point: &Path) {
    let has_prefix =
        source.split_once("://").is_some_and(|(_, it)| it.trim_matches('/').contains('/'));
    if has_prefix && fs::read_dir(point).is_ok_and(|mut it| it.next().is_none()) {
        output::message(&format!("larder: note: {source} has no files; check its spelling"));
    }
}

/// Returns the `larder up` that serves `uri` at `point`, without its state directory.
fn server_command(uri: &str, point: &Path, options: &MountOptions) -> Result<Command> {
    let name = location::mount_name(point);
    let mut command = Command::new(env::current_exe().unwrap_or_else(|_| "larder".into()));
    command.args(["up", "--stop-on-unmount", &format!("--mount={name}={uri}")]);
    command.arg(format!("--fuse-root={name}")).arg("--fuse").arg(point).args(&options.flags);
    command.args((!options.is_read_only).then(|| format!("--writable={name}")));
    command.args(options.has_write_back.then(|| format!("--write-back={name}")));
    command.args((!options.tolerates_outage).then_some("--require-stores"));
    command.args(options.is_noexec.then_some("--fuse-noexec"));
    // The default configuration file belongs to the user's main server.
    let config = options.config.as_deref().unwrap_or(Path::new("/dev/null"));
    command.arg("--config").arg(config);
    let mut layers = ConfigLayers::with_defaults();
    layers.apply_file(config)?;
    for section in ["s3", "http"] {
        let is_default =
            layers.tables_of(section)[0].source_of("listen") == Some(ConfigSource::Default);
        if is_default && !options.has_flag(&format!("--{section}")) {
            command.arg(format!("--{section}=127.0.0.1:0"));
        }
    }
    for (variable, _) in env::vars_os() {
        if variable.to_str().is_some_and(|it| it.starts_with("LARDER_") && it != "LARDER_LOG") {
            command.env_remove(variable);
        }
    }
    if env::var_os("PATH").is_none() {
        command.env("PATH", DEFAULT_PATH);
    }
    command.env_remove("NOTIFY_SOCKET");
    Ok(command)
}

/// Waits for the server of a mount on `point` that has just been unmounted.
///
/// Fails if `point` is still mounted.
async fn wait_for_predecessor(point: &Path, state: &Path) -> CliResult {
    let clock = Clock::system();
    let shown = point.display();
    if larder_fuse::is_mounted(point) && is_running(state).await {
        return Err(CliError::new(Exit::InUse, format!("{shown} is already mounted")));
    }
    let mut has_explained = false;
    while let Some(pid) = lock_holder(state) {
        let cause = format!(
            "the server of the previous mount on {shown} (pid {pid}) still has uploads, open files \
             or bind mounts"
        );
        if clock.elapsed() > PREDECESSOR_WAIT_MAX {
            let remedy = format!("end those, or run `larder --state {} stop`", state.display());
            return Err(CliError::new(Exit::InUse, format!("{cause}; {remedy}")));
        }
        if clock.elapsed() > SILENT_WAIT_MAX && !std::mem::replace(&mut has_explained, true) {
            output::message(&format!("larder: waiting, because {cause}"));
        }
        clock.sleep(INTERVAL).await;
    }
    Ok(())
}

/// Returns whether `state` has a server. Connecting does not prove that, because the socket of a
/// killed server accepts connections until its last thread has exited.
async fn is_running(state: &Path) -> bool {
    let Ok(control) = ControlClient::connect(state).await else { return false };
    match timeout(RESPONSE_WAIT_MAX, control.get::<ServerRun>("/v1/restart", &[])).await {
        Ok(response) => response.is_ok(),
        Err(_elapsed) => true,
    }
}
