// SPDX-License-Identifier: Apache-2.0
//! The TCP listener and its accept loop.

use std::{io, net::SocketAddr, sync::Arc, time::Duration};

use futures::future::BoxFuture;
use hyper::server::conn::http1;
use hyper_util::rt::TokioTimer;
use larder_client::Filesystem;
use larder_core::{Clock, Error, Result, listen};
use tokio::{
    net::{TcpListener, TcpStream},
    sync::watch,
    task::JoinSet,
    time::timeout,
};
use tokio_rustls::TlsAcceptor;
use tokio_util::either::Either;

use crate::{
    AccessKeys, Settings,
    address::{BATCH_BUCKET, BucketNameValidator, Domains},
    connection::{ConnectionContext, S3Connection},
    connection_table::{ConnectionTable, IdleSince},
    dispatch::Dispatcher,
    handover::Handover,
    s3s_service::{self, Anonymous},
    shutdown::ShutdownSignal,
    signature::FastVerifier,
    socket::ClientSocket,
    state::S3State,
};

/// Maximum size of a request head, which anybody can make a connection hold. A 1,024-byte key takes
/// 3 KiB if fully percent-encoded, and a session token with the largest policy about 20 KiB.
const REQUEST_HEAD_MAX: usize = 32 * 1024;
/// hyper's buffer limit: the maximum size of reply data queued for a slow client in addition to the
/// current chunk.
const BUFFER_MAX: usize = 64 * 1024;
/// How long in-flight requests may continue after shutdown starts.
const DRAIN_WAIT_MAX: Duration = Duration::from_secs(10);
/// Timeout for the TLS handshake.
const HANDSHAKE_MAX: Duration = Duration::from_secs(10);
/// Backoff after `accept` fails, typically for lack of file descriptors.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);
/// How long to wait for evicted connections to close before evicting more.
const EVICTION_WAIT: Duration = Duration::from_millis(20);

/// The S3 front end, bound to its port.
#[derive(Debug)]
pub struct S3FrontEnd {
    listener: TcpListener,
    address: SocketAddr,
    settings: Settings,
    dispatcher: Dispatcher,
    clock: Clock,
    handover: Handover,
}

impl S3FrontEnd {
    /// Takes a listening socket, whose backlog waits for [`S3FrontEnd::run`]. Needs a runtime.
    ///
    /// Fails with `Invalid` if there is no key and anonymous access is off, or the socket is
    /// unusable.
    pub fn with_listener(
        listener: std::net::TcpListener,
        settings: Settings,
        keys: AccessKeys,
        filesystem: Arc<Filesystem>,
    ) -> Result<Self> {
        if keys.is_empty() && !settings.anonymous {
            return Err(Error::invalid(
                "the S3 front end has no access key and anonymous access is off, so every \
                 request would be denied; add a key or allow anonymous access",
            ));
        }
        let failed = |error| listen::bind_error("S3", "--s3", settings.address, error);
        listener.set_nonblocking(true).map_err(failed)?;
        let listener = TcpListener::from_std(listener).map_err(failed)?;
        let address = listener.local_addr().map_err(failed)?;
        let clock = filesystem.clock().clone();
        let mounts = Arc::clone(&filesystem);
        let is_mounted =
            move |name: &str| mounts.mounts().iter().any(|mount| mount.name.as_str() == name);
        let domains =
            Domains::new(&settings.base_domains).with_local_names(local_host_names(), is_mounted);
        let keys = keys.attach_to(filesystem.rights());
        let state = Arc::new(S3State::new(filesystem, keys.clone(), domains, &settings));
        let anonymous = if settings.anonymous { Anonymous::Allowed } else { Anonymous::Denied };
        let verifier = Arc::new(FastVerifier::new(keys.clone(), settings.anonymous));
        let service = |skew_max| {
            let own = Arc::clone(&state);
            let names = BucketNameValidator(move |name: &str| own.is_bucket_name(name));
            s3s_service::build(Arc::clone(&state), keys.clone(), anonymous, skew_max, names)
        };
        let forms = service(s3s_service::FORM_AGE_MAX);
        let service = service(s3s_service::SKEW_MAX);
        let skew_max = s3s_service::SKEW_MAX;
        let names = BucketNameValidator(|name: &str| name == BATCH_BUCKET);
        let batches = s3s_service::build(Arc::clone(&state), keys, anonymous, skew_max, names);
        let dispatcher = Dispatcher { state, verifier, service, forms, batches, address: None };
        Ok(Self { listener, address, settings, dispatcher, clock, handover: Handover::default() })
    }

    /// Returns the handle that prepares this front end for the handover of its listener.
    pub fn handover(&self) -> Handover {
        self.handover.clone()
    }

    /// Returns the listening address, with the actual port if port 0 was requested.
    pub fn local_addr(&self) -> SocketAddr {
        self.address
    }

    /// Serves until `shutdown` resolves, then gives in-flight requests up to ten seconds to finish.
    ///
    /// The `shutdown` future and the returned future are boxed so that the request path is compiled
    /// in this crate, with its optimization level, and not in the caller's crate.
    ///
    /// # Errors
    /// Currently none: a connection error closes only that connection.
    pub fn run(self, shutdown: BoxFuture<'static, ()>) -> BoxFuture<'static, Result<()>> {
        Box::pin(self.serve(shutdown))
    }

    async fn serve(self, mut shutdown: BoxFuture<'static, ()>) -> Result<()> {
        let connections_max = self.settings.connections_max.max(1);
        let mut table = ConnectionTable::new(self.clock.clone());
        let context = self.connection_context();
        let mut connections = JoinSet::new();
        // `pending` is an accepted connection that is waiting for a free slot; `evicted` counts the
        // connections evicted to make room for it.
        let mut pending = None;
        let mut evicted = 0;
        loop {
            if connections.len() < connections_max
                && let Some(stream) = pending.take()
            {
                let (running, signal) = watch::channel(());
                let idle = IdleSince::new(self.clock.elapsed());
                let connection = S3Connection::new(
                    context.for_stream(&stream),
                    ShutdownSignal::new(&signal),
                    idle.clone(),
                );
                let socket = self.socket(stream);
                let closing = ShutdownSignal::new(&signal);
                let connection = connections.spawn(async move {
                    let socket = tokio::select! {
                        biased;
                        socket = socket => socket,
                        () = closing => return,
                    };
                    match socket {
                        Ok(socket) => connection.run(socket).await,
                        Err(error) => {
                            tracing::debug!(%error, "TLS handshake with s3 client failed")
                        }
                    }
                });
                table.insert(connection.id(), running, idle);
            }
            if table.retiring() == Some(0) {
                self.handover.retired.cancel();
            }
            tokio::select! {
                biased;
                () = self.handover.started.cancelled(), if table.retiring().is_none() => {
                    table.end_keep_alive();
                }
                () = &mut shutdown => break,
                Some(ended) = connections.join_next_with_id() => {
                    let id = ended.map_or_else(|panicked| panicked.id(), |(id, ())| id);
                    table.remove(id);
                }
                stream = self.accept(), if pending.is_none() => {
                    pending = Some(stream);
                    let is_full = connections.len() >= connections_max;
                    evicted = if is_full { table.evict_idle(1) } else { 0 };
                }
                // If no slot has become free yet, evict more connections. An evicted connection
                // stays open if it has just received a request.
                () = self.clock.sleep(EVICTION_WAIT), if pending.is_some() => {
                    evicted += table.evict_idle(evicted.max(1));
                }
            }
        }
        drop(self.listener);
        table.close();
        drain(connections, &self.clock).await;
        Ok(())
    }

    /// Accepts the next connection, retrying on errors.
    async fn accept(&self) -> TcpStream {
        loop {
            match self.listener.accept().await {
                Ok((stream, _)) => return stream,
                Err(error) => {
                    tracing::warn!(%error, "failed to accept an s3 connection");
                    self.clock.sleep(ACCEPT_PAUSE).await;
                }
            }
        }
    }

    /// Sets up a client socket: disables Nagle's algorithm and, if configured, performs the TLS
    /// handshake.
    fn socket(&self, stream: TcpStream) -> impl Future<Output = io::Result<ClientSocket>> + use<> {
        if let Err(error) = stream.set_nodelay(true) {
            tracing::debug!(%error, "failed to set TCP_NODELAY on s3 connection");
        }
        let tls = self.settings.tls.clone().map(TlsAcceptor::from);
        let clock = self.clock.clone();
        let stall = self.settings.write_stall();
        async move {
            let stream = match tls {
                None => Either::Left(stream),
                Some(tls) => {
                    Either::Right(Box::new(timeout(HANDSHAKE_MAX, tls.accept(stream)).await??))
                }
            };
            Ok(ClientSocket::new(stream, clock, stall))
        }
    }

    /// Builds the context shared by all connections.
    fn connection_context(&self) -> ConnectionContext {
        let idle_timeout = self.settings.idle_timeout();
        let mut builder = http1::Builder::new();
        builder.timer(TokioTimer::new()).header_read_timeout(idle_timeout).max_buf_size(BUFFER_MAX);
        builder.max_header_size(REQUEST_HEAD_MAX);
        let dispatcher = self.dispatcher.clone();
        let clock = self.clock.clone();
        ConnectionContext { dispatcher, builder, clock, idle_timeout }
    }
}

/// Waits for the connections to close, and aborts those that take too long.
async fn drain(mut connections: JoinSet<()>, clock: &Clock) {
    let ended = async { while connections.join_next().await.is_some() {} };
    if clock.timeout(DRAIN_WAIT_MAX, ended).await.is_none() {
        tracing::warn!(
            connections = connections.len(),
            "shutdown timed out; aborting s3 replies in progress"
        );
    }
}

/// Returns the host names that clients on this machine or its network use to reach it.
fn local_host_names() -> Vec<String> {
    let name = std::fs::read_to_string("/proc/sys/kernel/hostname").unwrap_or_default();
    let names = ["localhost", name.trim()].into_iter().filter(|name| !name.is_empty());
    names.map(str::to_owned).collect()
}
