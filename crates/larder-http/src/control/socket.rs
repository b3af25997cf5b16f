// SPDX-License-Identifier: Apache-2.0
//! The control socket, created with mode 0600 in a directory with mode 0700. A socket left behind
//! by a dead process is replaced. The socket of a running process is never replaced.

use std::{
    fs, io,
    os::unix::fs::{FileTypeExt, PermissionsExt},
    path::{Path, PathBuf},
    sync::Arc,
};

use axum::Router;
use larder_client::{Caller, FrontEndKind, Principal};
use larder_control::{VolumeControl, VolumeProvisioner};
use larder_core::{Error, Result};
use tokio::net::{UnixListener, UnixStream};

use super::{
    mounts::{self, MountControl},
    restart::{self, RestartHook},
    routes::router,
    stores::{self, StoreProbe},
    volumes,
};
use crate::{HttpContext, audit::with_access_log, serve::serve, timing::with_timing};

/// Maximum length of a socket path in bytes (`sun_path` in unix(7), less its final NUL).
const PATH_LENGTH_MAX: usize = 107;

/// The bound control socket. Dropping it removes the socket file.
#[derive(Debug)]
pub struct ControlFrontEnd {
    listener: UnixListener,
    file: SocketFile,
    /// The routes that the binary has enabled.
    routes: Router,
}

/// Guard that removes the socket file when dropped.
#[derive(Debug)]
struct SocketFile(PathBuf);

impl ControlFrontEnd {
    /// Creates the socket and sets its directory to mode 0700.
    ///
    /// Fails with `AlreadyExists` if a running process listens on `path`; `Invalid` if the socket
    /// can't be created.
    pub async fn bind(path: &Path) -> Result<Self> {
        if path.as_os_str().len() > PATH_LENGTH_MAX {
            return Err(Error::invalid(format!(
                "control socket path {} is longer than {PATH_LENGTH_MAX} bytes; choose a shorter \
                 state directory with --state",
                path.display()
            )));
        }
        let failed = |error: io::Error| {
            Error::invalid(format!("failed to create the control socket {}", path.display()))
                .with_source(error)
        };
        if let Some(directory) = path.parent() {
            fs::set_permissions(directory, fs::Permissions::from_mode(0o700)).map_err(|error| {
                match error.kind() {
                    io::ErrorKind::PermissionDenied => Error::denied(format!(
                        "the state directory {} belongs to another user; choose your own with \
                         --state",
                        directory.display()
                    )),
                    _ => failed(error),
                }
            })?;
        }
        remove_stale(path).await?;
        let listener = UnixListener::bind(path).map_err(failed)?;
        let file = SocketFile(path.to_owned());
        // Until its mode is set, the socket is protected by the directory's mode, which is
        // sufficient.
        fs::set_permissions(path, fs::Permissions::from_mode(0o600)).map_err(failed)?;
        Ok(Self { listener, file, routes: Router::new() })
    }

    /// Enables the route that probes the stores.
    #[must_use]
    pub fn with_probe(self, probe: StoreProbe) -> Self {
        Self { routes: self.routes.merge(stores::router(probe)), ..self }
    }

    /// Enables the routes that list and change mounts.
    #[must_use]
    pub fn with_mounts(self, mounts: Arc<dyn MountControl>) -> Self {
        Self { routes: self.routes.merge(mounts::router(mounts)), ..self }
    }

    /// Enables the routes that restart the server.
    #[must_use]
    pub fn with_restart(self, hook: RestartHook) -> Self {
        Self { routes: self.routes.merge(restart::router(hook)), ..self }
    }

    /// Enables the routes of the CSI node plugin.
    #[must_use]
    pub fn with_volumes(self, volumes: Arc<dyn VolumeControl>) -> Self {
        Self { routes: self.routes.merge(volumes::router(volumes)), ..self }
    }

    /// Enables the routes that create and delete the volumes of claims.
    #[must_use]
    pub fn with_provisioner(self, provisioner: Arc<dyn VolumeProvisioner>) -> Self {
        Self { routes: self.routes.merge(volumes::provisioner_router(provisioner)), ..self }
    }

    /// Returns the path of the socket.
    pub fn path(&self) -> &Path {
        &self.file.0
    }

    /// Serves requests until `shutdown` resolves, then removes the socket.
    pub async fn run(self, context: HttpContext, shutdown: impl Future<Output = ()>) {
        let routes = router(context.clone()).merge(self.routes);
        let routes = with_access_log(routes, &context.filesystem, "CONTROL");
        let routes = with_timing(routes, &context.filesystem);
        serve(self.listener, None, routes, caller, shutdown).await;
        drop(self.file);
    }
}

impl Drop for SocketFile {
    fn drop(&mut self) {
        // Ignore errors: the file may be gone already, and a leftover socket is harmless.
        let _ = fs::remove_file(&self.0);
    }
}

/// Identifies the local user from the peer credentials of the connection.
fn caller(stream: &UnixStream) -> Caller {
    let user = stream.peer_cred().map(|peer| Principal::User(peer.uid()));
    Caller::new(FrontEndKind::Control, user.unwrap_or(Principal::Anonymous))
}

/// Removes a socket that no process is listening on.
async fn remove_stale(path: &Path) -> Result<()> {
    let Ok(metadata) = fs::symlink_metadata(path) else { return Ok(()) };
    let shown = path.display();
    if !metadata.file_type().is_socket() {
        return Err(Error::invalid(format!("{shown} already exists and is not a socket")));
    }
    match UnixStream::connect(path).await {
        Ok(stream) => {
            let pid = stream.peer_cred().ok().and_then(|peer| peer.pid());
            let pid = pid.map_or_else(String::new, |pid| format!(" (pid {pid})"));
            Err(Error::already_exists(format!("larder is already running{pid} on {shown}")))
        }
        Err(error) if error.kind() == io::ErrorKind::ConnectionRefused => fs::remove_file(path)
            .map_err(|error| {
                Error::invalid(format!("failed to remove the stale socket {shown}"))
                    .with_source(error)
            }),
        Err(error) => {
            Err(Error::invalid(format!("failed to check whether {shown} is in use"))
                .with_source(error))
        }
    }
}
