// SPDX-License-Identifier: Apache-2.0
//! The plugin's listeners: its socket in the kubelet's directory, and the port for health probes.

use std::{
    convert::Infallible,
    fs,
    future::{Ready, ready},
    io,
    net::SocketAddr,
    os::unix::fs::{MetadataExt, PermissionsExt},
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use bytes::Bytes;
use http::{Request, Response, StatusCode};
use http_body_util::Full;
use hyper::{body::Incoming, server::conn::http1, service::service_fn};
use hyper_util::rt::{TokioIo, TokioTimer};
use larder_core::{Clock, Error, Result, background::spawn_service, listen::bind_error};
use tokio::{
    net::{TcpListener, UnixListener},
    task::JoinHandle,
};

use super::{grpc, service::NodeService};

/// The directory that the kubelet watches for the sockets of plugins.
const REGISTRY: &str = "plugins_registry";
/// How long to pause after a failed accept, which may be for lack of descriptors.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// The socket that serves both the kubelet's registration calls and CSI.
pub(super) struct PluginSocket {
    path: PathBuf,
    /// The name under which the socket is created. The kubelet ignores names with a leading dot.
    hidden: PathBuf,
    listening: Option<Listening>,
}

/// A socket file that this process has created.
#[derive(Debug)]
struct Listening {
    /// The inode of the socket file.
    inode: u64,
    /// The task that accepts its connections.
    accepting: JoinHandle<()>,
}

impl PluginSocket {
    pub(super) fn new(kubelet: &Path, driver_name: &str) -> Result<Self> {
        let registry = kubelet.join(REGISTRY);
        if !registry.is_dir() {
            let shown = registry.display();
            let message = format!(
                "{shown} is not a directory; set --kubelet-dir to the kubelet's --root-dir"
            );
            return Err(Error::invalid(message));
        }
        // The kubelet sends the socket's percent-encoded path as the HTTP/2 authority. Escapes are
        // valid only in the user information of an authority, which ends at the `@`.
        let path = registry.join(format!("{driver_name}@node.sock"));
        Ok(Self { path, hidden: registry.join(format!(".{driver_name}.sock")), listening: None })
    }

    /// Replaces the socket of any other plugin, which makes the kubelet register this one. Only the
    /// keeper may call this.
    pub(super) fn listen(&mut self, service: &Arc<NodeService>) -> Result<()> {
        let create = || -> io::Result<_> {
            let _ = fs::remove_file(&self.hidden);
            let listener = UnixListener::bind(&self.hidden)?;
            fs::set_permissions(&self.hidden, fs::Permissions::from_mode(0o600))?;
            let inode = fs::metadata(&self.hidden)?.ino();
            fs::rename(&self.hidden, &self.path).map(|()| (inode, listener))
        };
        let (inode, listener) = create().map_err(|error| {
            let shown = self.path.display();
            Error::internal(format!("cannot create the socket {shown}: {error}"))
        })?;
        let accepting = spawn_service(accept(listener, Arc::clone(service)));
        if let Some(previous) = self.listening.replace(Listening { inode, accepting }) {
            previous.accepting.abort();
        }
        tracing::info!(
            target: "larder::csi::endpoints", socket = %self.path.display(),
            "waiting for the kubelet"
        );
        Ok(())
    }

    /// Removes the socket file, unless it belongs to a successor.
    pub(super) fn remove(self) {
        let current = fs::metadata(&self.path).map(|it| it.ino()).ok();
        if self.listening.is_some_and(|listening| current == Some(listening.inode)) {
            let _ = fs::remove_file(&self.path);
        }
    }
}

async fn accept(listener: UnixListener, service: Arc<NodeService>) {
    loop {
        match listener.accept().await {
            Ok((stream, _)) => drop(spawn_service(grpc::serve(stream, Arc::clone(&service)))),
            Err(_) => Clock::system().sleep(ACCEPT_PAUSE).await,
        }
    }
}

pub(super) fn bind_health(address: SocketAddr) -> Result<TcpListener> {
    let listener = std::net::TcpListener::bind(address)
        .and_then(|it| it.set_nonblocking(true).and_then(|()| TcpListener::from_std(it)));
    listener.map_err(|error| bind_error("health", "--health-listen", address, error))
}

/// Answers health probes. Never returns.
pub(super) async fn serve_health(listener: TcpListener) {
    loop {
        let Ok((stream, _)) = listener.accept().await else {
            Clock::system().sleep(ACCEPT_PAUSE).await;
            continue;
        };
        // The timer closes connections that send no request.
        let mut builder = http1::Builder::new();
        builder.timer(TokioTimer::new());
        spawn_service(builder.serve_connection(TokioIo::new(stream), service_fn(answer_probe)));
    }
}

fn answer_probe(request: Request<Incoming>) -> Ready<Result<Response<Full<Bytes>>, Infallible>> {
    let mut response = Response::default();
    let (head, _body) = request.into_parts();
    if !matches!(head.uri.path(), "/healthz" | "/readyz") {
        *response.status_mut() = StatusCode::NOT_FOUND;
    }
    ready(Ok(response))
}
