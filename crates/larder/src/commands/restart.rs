// SPDX-License-Identifier: Apache-2.0
//! `larder restart`: asks the server to hand over to a successor, and waits until that is ready.

use std::{fs, os::unix::fs::MetadataExt, path::Path, time::Duration};

use larder_control::{ControlError, MountContinuity, ServerRun};
use larder_core::{Clock, ErrorKind};
use larder_server::{
    exit::{CliError, CliResult, Exit},
    machine::is_alive,
    output::{self, Format},
};

use super::server;

const ROUTE: &str = "/v1/restart";
/// The polling interval.
const INTERVAL: Duration = Duration::from_millis(20);
/// How long to wait for the successor.
const READY_WAIT_MAX: Duration = Duration::from_secs(120);

/// Restart the server, keeping its FUSE mount.
///
/// Checks the binary at the path that the server was started from, and the configuration. If both
/// are good, the server replaces itself and keeps its PID, its flags and its environment. Programs
/// on the FUSE mount wait meanwhile, and so do new S3 and HTTP connections unless the server runs
/// with --keep-mount. Returns when the new server is ready.
#[derive(Debug, clap::Args)]
pub(crate) struct RestartArgs {
    /// Restart even if a changed setting needs a new FUSE mount, which fails all open files.
    #[arg(long)]
    remount: bool,
}

pub(super) async fn run(state: &Path, arguments: &RestartArgs, format: Format) -> CliResult {
    let body = serde_json::json!({ "remount": arguments.remount });
    let old: ServerRun = match server::post(state, ROUTE, &body).await {
        Err(ControlError::Error(error)) if error.kind() == ErrorKind::NotFound => {
            let message = "the running server is of a release that cannot hand over; stop it with \
                           SIGTERM and start the new one";
            return Err(CliError::failed(message));
        }
        other => other?,
    };
    let new = wait_for_successor(state, &old).await?;
    if format == Format::Json {
        return output::json(&new);
    }
    let inode = |path: &str| fs::metadata(path).map(|it| (it.dev(), it.ino())).ok();
    if inode(&new.binary).is_some_and(|it| Some(it) != inode("/proc/self/exe")) {
        output::message(&format!(
            "larder: note: the server runs {}, not the binary of this command; to upgrade, \
             replace that file",
            new.binary
        ));
    }
    let mount = match (old.mount, new.mount) {
        (_, Some(MountContinuity::Adopted)) => "; the mount was kept",
        (Some(_), Some(MountContinuity::Mounted)) => {
            "; the mount could not be kept, so programs must open their files again (the log says \
             why)"
        }
        (None, Some(MountContinuity::Mounted)) => "; mounted",
        (Some(_), None) => "; unmounted",
        (None, None) => "",
    };
    output::line(&format!("restarted: larder {} is ready (pid {}){mount}", new.version, new.pid))
}

async fn wait_for_successor(state: &Path, old: &ServerRun) -> CliResult<ServerRun> {
    // The server may be in another PID namespace.
    let is_visible = is_alive(old.pid);
    let clock = Clock::system();
    let drains = old.mount.is_some() && larder_fuse::resend_unavailable_reason().is_some();
    let limit = if drains { larder_fuse::DRAIN_WAIT_WITHOUT_RESEND_MAX } else { READY_WAIT_MAX };
    let cause = loop {
        if let Ok(run) = server::get::<ServerRun>(state, ROUTE, &[]).await
            && run.id != old.id
        {
            return Ok(run);
        }
        if is_visible && !is_alive(old.pid) {
            break "exited during startup".to_owned();
        }
        if clock.elapsed() > limit {
            break format!("is not ready after {limit:?}");
        }
        clock.sleep(INTERVAL).await;
    };
    let message = format!(
        "the new server {cause}; see its log, and start it before the keeper gives up \
         (fuse.keep_for)"
    );
    Err(CliError::new(Exit::NotRunning, message))
}
