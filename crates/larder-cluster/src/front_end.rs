// SPDX-License-Identifier: Apache-2.0
//! The server for peer requests: heartbeats, piece reads and all other node-to-node calls.
//!
//! Connections run on dedicated threads, so the node answers heartbeats even when all cores are
//! busy reading and verifying.

use std::{
    convert::Infallible,
    mem,
    net::{SocketAddr, TcpListener},
    pin::pin,
    sync::Arc,
    time::Duration,
};

use bytes::Bytes;
use futures::future::BoxFuture;
use http::{Method, Request, Response, StatusCode};
use http_body_util::{BodyExt, Either, Full, Limited};
use hyper::{body::Incoming, server::conn::http1, service::service_fn};
use hyper_util::{
    rt::{TokioIo, TokioTimer},
    server::graceful::GracefulShutdown,
};
use larder_client::Filesystem;
use larder_core::{Error, Result, TaskKind, background::spawn_service, request::inherit};
use larder_protocol::wire::{
    job::FileListSource,
    peer::{PeerRequest, PeerService},
};
use larder_replication::Replicator;
use rustix::process::{Resource, getrlimit};
use tokio::{net::TcpStream, runtime::Handle, sync::Semaphore, time::timeout};
use tokio_rustls::TlsAcceptor;

use crate::{
    batch::BatchServer,
    connection_threads::ConnectionThreads,
    dedicated_runtime::DedicatedRuntime,
    delegated::DelegatedRoutes,
    key::ClusterKey,
    nodes::Cluster,
    piece_server::PieceServer,
    protocol::{PROTOCOL, Refusal, TLS_MISMATCH, request_purpose},
    response::{Body, error_response, json_response, parse, status_code},
    sendfile::{SendfileQueue, SendfileStream},
    timing,
    tls::ClusterTls,
    wire::{
        ASK, BATCH, BODY_PROOF, HELLO, Hello, JOB_FILES, LOCKS, MOUNT_CHANGE, PIECE, PROOF,
        PROTOCOL_NUMBER, READERS, REPLICATE, REQUEST_MAX, SUPPORT, UPLOADS, VIEW, number_in,
    },
};

/// Concurrent connections may take a quarter of the file descriptors, within these bounds. At the
/// limit, idle ones are closed to admit new ones.
const CONNECTIONS_MIN: u64 = 1_024;
const CONNECTIONS_MAX: u64 = 16_384;
/// The listen backlog, which the kernel caps at `somaxconn`. All peers may connect at once, and a
/// dropped SYN makes a peer mark this node as unreachable.
const BACKLOG: i32 = 4_096;
/// Timeout for the TLS handshake.
const HANDSHAKE_WAIT_MAX: Duration = Duration::from_secs(5);
/// Idle timeout of a connection, and the time limit for receiving a request's body.
const IDLE_MAX: Duration = Duration::from_secs(60);
/// Maximum size of a request head, which is read before its sender is authenticated.
const HEAD_MAX: usize = 8 << 10;
/// How much encrypted data a connection may queue. A whole frame fits, so that it is cut into full
/// records and sent with one system call.
const TLS_SEND_BUFFER: usize = 272 << 10;

/// The first byte of a TLS connection.
const TLS_HANDSHAKE: u8 = 22;

/// The front end that serves other nodes.
#[derive(Debug)]
pub struct PeerFrontEnd {
    listener: TcpListener,
    key: ClusterKey,
}

/// State shared by all request handlers.
#[derive(Debug)]
struct PeerServer {
    key: ClusterKey,
    nodes: Arc<Cluster>,
    services: LocalServices,
    pieces: PieceServer,
    batches: Arc<BatchServer>,
    /// The main runtime, on which reads and other heavy work run.
    runtime: Handle,
}

/// The local services that handle peer requests.
#[derive(Debug, Clone)]
pub struct LocalServices {
    /// The file system from which peer reads are served. It verifies file data against checksums.
    pub filesystem: Arc<Filesystem>,
    /// Handles peer operations other than reading data.
    pub peer_service: Arc<dyn PeerService>,
    /// Answers messages about replicated state.
    pub replicator: Arc<Replicator>,
    /// Serves the file lists of jobs.
    pub file_lists: Arc<dyn FileListSource>,
    /// Serves statistics, mounts and multipart uploads.
    pub delegated: Arc<dyn DelegatedRoutes>,
}

impl PeerFrontEnd {
    /// Binds the listener. Requests are not served until [`PeerFrontEnd::run`] is called.
    ///
    /// Fails with `Unavailable` if the address cannot be bound.
    pub fn bind(address: SocketAddr, key: ClusterKey) -> Result<Self> {
        let bound = TcpListener::bind(address).and_then(|listener| {
            rustix::net::listen(&listener, BACKLOG)?;
            listener.set_nonblocking(true).map(|()| listener)
        });
        let listener = bound.map_err(|error| {
            Error::unavailable(format!(
                "cannot listen for other nodes on {address}; is another Larder using that \
                 address?"
            ))
            .with_source(error)
        })?;
        Ok(Self { listener, key })
    }

    /// Returns the address that the listener is bound to.
    ///
    /// Fails with `Internal` if the OS does not report the address.
    pub fn address(&self) -> Result<SocketAddr> {
        let unknown =
            |error| Error::internal("failed to get the listener's address").with_source(error);
        self.listener.local_addr().map_err(unknown)
    }

    /// Serves requests until the future is dropped. It is boxed so that the request path is
    /// compiled in this crate, with its optimization level, and not in the caller's.
    pub fn run(self, nodes: Arc<Cluster>, services: LocalServices) -> BoxFuture<'static, ()> {
        Box::pin(self.run_on_own_runtime(nodes, services))
    }

    async fn run_on_own_runtime(self, nodes: Arc<Cluster>, services: LocalServices) {
        let tls = match ClusterTls::new(&self.key) {
            Ok(tls) => TlsAcceptor::from(tls.server),
            Err(error) => return tracing::error!(%error, "cannot serve requests from other nodes"),
        };
        let runtime = Handle::current();
        let own = Arc::clone(&nodes);
        let peer_service = Arc::clone(&services.peer_service);
        let watchdog = own.watchdog.run(&peer_service, &own.settings.clock);
        let batches = BatchServer::new(Arc::clone(&services.filesystem), Arc::clone(&peer_service));
        let pieces = PieceServer {
            filesystem: Arc::clone(&services.filesystem),
            peer_service: Arc::clone(&peer_service),
            runtime: runtime.clone(),
        };
        let server =
            Arc::new(PeerServer { key: self.key, nodes, services, pieces, batches, runtime });
        let dedicated = DedicatedRuntime::start("larder-cluster");
        let listener = self.listener;
        let ended = match &dedicated {
            Ok(dedicated) => tokio::select! {
            ended = dedicated.run(serve(listener, tls, server)) => ended.flatten(),
            () = watchdog => Ok(()),
            },
            Err(error) => Err(error.duplicate()),
        };
        if let Err(error) = ended {
            tracing::error!(%error, "cannot serve requests from other nodes");
        }
    }
}

async fn serve(listener: TcpListener, tls: TlsAcceptor, server: Arc<PeerServer>) -> Result<()> {
    let failed = |error| Error::internal("failed to register the listener").with_source(error);
    let listener = tokio::net::TcpListener::from_std(listener).map_err(failed)?;
    let descriptors = getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX);
    let limit = (descriptors / 4).clamp(CONNECTIONS_MIN, CONNECTIONS_MAX);
    let permits = Arc::new(Semaphore::new(limit as usize));
    let mut connections = GracefulShutdown::new();
    let threads = ConnectionThreads::start()?;
    loop {
        let Ok((stream, _)) = listener.accept().await else {
            // `accept` probably failed for lack of file descriptors or memory. Wait for some
            // connections to close.
            server.services.filesystem.clock().sleep(Duration::from_millis(100)).await;
            continue;
        };
        if permits.available_permits() == 0 {
            // Close idle connections now, and the others after their current reply.
            spawn_service(mem::take(&mut connections).shutdown());
        }
        let permit = Arc::clone(&permits).acquire_owned().await;
        let permit = permit.expect("the semaphore is never closed");
        let watcher = connections.watcher();
        // A failure here only delays small replies.
        let _ = stream.set_nodelay(true);
        let server = Arc::clone(&server);
        let tls = tls.clone();
        let service = move |sendfile: Option<SendfileQueue>| {
            service_fn(move |request| {
                let server = Arc::clone(&server);
                let sendfile = sendfile.clone();
                async move { Ok::<_, Infallible>(server.handle(request, sendfile).await) }
            })
        };
        let stream = stream.into_std();
        threads.spawn(async move {
            let Ok(stream) = stream.and_then(TcpStream::from_std) else { return };
            let mut builder = http1::Builder::new();
            builder
                .timer(TokioTimer::new())
                .header_read_timeout(IDLE_MAX)
                .max_header_size(HEAD_MAX);
            let ended = match is_tls(&stream).await {
                Some(true) => match timeout(HANDSHAKE_WAIT_MAX, tls.accept(stream)).await {
                    Ok(Ok(mut stream)) => {
                        stream.get_mut().1.set_buffer_limit(Some(TLS_SEND_BUFFER));
                        let connection =
                            builder.serve_connection(TokioIo::new(stream), service(None));
                        watcher.watch(connection).await
                    }
                    Ok(Err(_)) | Err(_) => Ok(()),
                },
                Some(false) => {
                    let sendfile = SendfileQueue::default();
                    let queue = sendfile.clone();
                    let stream = TokioIo::new(SendfileStream { socket: stream, queue });
                    let connection =
                        builder.writev(true).serve_connection(stream, service(Some(sendfile)));
                    watcher.watch(connection).await
                }
                None => Ok(()),
            };
            if let Err(error) = ended {
                tracing::debug!(%error, "peer connection closed with an error");
            }
            drop(permit);
        });
    }
}

/// Returns whether the connection starts with a TLS handshake, or `None` if no data arrives.
async fn is_tls(stream: &TcpStream) -> Option<bool> {
    let mut first = [0];
    let peeked = timeout(IDLE_MAX, stream.peek(&mut first)).await;
    matches!(peeked, Ok(Ok(1))).then_some(first[0] == TLS_HANDSHAKE)
}

impl PeerServer {
    async fn handle(
        &self,
        request: Request<Incoming>,
        sendfile: Option<SendfileQueue>,
    ) -> Response<Body> {
        // Only a plain connection can use `sendfile`.
        let is_encrypted = sendfile.is_none();
        let mut response = match number_in(request.headers(), PROTOCOL_NUMBER) {
            Some(PROTOCOL) if is_encrypted != self.nodes.settings.tls => {
                error_response(TLS_MISMATCH, "this node has a different value of cluster.tls")
            }
            Some(PROTOCOL) => self.authenticate_and_answer(request, sendfile).await,
            other => {
                let why = Refusal::Protocol(other);
                let message =
                    format!("this port only serves Larder nodes, and refuses yours: {why}");
                error_response(StatusCode::FORBIDDEN, &message)
            }
        };
        response.headers_mut().insert(PROTOCOL_NUMBER, PROTOCOL.into());
        response
    }

    async fn authenticate_and_answer(
        &self,
        request: Request<Incoming>,
        sendfile: Option<SendfileQueue>,
    ) -> Response<Body> {
        let proof = request.headers().get(PROOF).and_then(|proof| proof.to_str().ok());
        let proof = proof.unwrap_or_default().to_owned();
        let path = request.uri().path().to_owned();
        if request.method() != Method::POST
            || !matches!(
                path.as_str(),
                HELLO
                    | PIECE
                    | BATCH
                    | ASK
                    | MOUNT_CHANGE
                    | JOB_FILES
                    | REPLICATE
                    | VIEW
                    | SUPPORT
                    | UPLOADS
                    | LOCKS
            )
        {
            return error_response(
                StatusCode::NOT_FOUND,
                "this port only serves other Larder nodes",
            );
        }
        let (head, body) = request.into_parts();
        let Ok(Ok(body)) = timeout(IDLE_MAX, Limited::new(body, REQUEST_MAX).collect()).await
        else {
            return error_response(
                StatusCode::BAD_REQUEST,
                "request body is incomplete or too large",
            );
        };
        let body = body.to_bytes();
        if !self.key.verify(&request_purpose(&path), &body, &proof) {
            return error_response(StatusCode::FORBIDDEN, "this node has a different cluster key");
        }
        let reply_proof = self.key.sign("reply", proof.as_bytes());
        let timer = timing::start(&self.services.filesystem, &head, &body);
        let answer = async {
            let answered = match path.as_str() {
                HELLO => self.hello(&body),
                PIECE => self.pieces.serve(&body, sendfile).await,
                BATCH => self.batches.serve(&body, &self.runtime),
                MOUNT_CHANGE => {
                    self.reply_of(|routes| async move { routes.mount_question(body).await }).await
                }
                JOB_FILES => self.job_files(&body).await,
                REPLICATE => self.replicate(&body).await,
                VIEW => self.view(&body).await,
                SUPPORT => {
                    self.reply_of(|routes| async move { routes.support_files().await }).await
                }
                UPLOADS | LOCKS => self.delegate(path.clone(), body, reply_proof.clone()).await,
                _ => self.peer_request(&body).await,
            };
            answered.unwrap_or_else(|error| error_response(status_code(&error), error.message()))
        };
        let mut response = timing::run(timer, pin!(answer)).await;
        response.headers_mut().insert(PROOF, reply_proof.parse().expect("hexadecimal digits"));
        self.announce_readers(&mut response);
        response
    }

    /// Tells the peer if several nodes share this one's link, so that both expect delays.
    fn announce_readers(&self, response: &mut Response<Body>) {
        let readers = self.services.peer_service.reading_nodes();
        if readers > 1 {
            self.nodes.congestion.record(readers, self.nodes.settings.clock.elapsed());
            response.headers_mut().insert(READERS, readers.into());
        }
    }

    fn hello(&self, body: &[u8]) -> Result<Response<Body>> {
        let hello: Hello = parse(body)?;
        if !self.nodes.watchdog.is_healthy(self.nodes.settings.clock.elapsed()) {
            return Err(Error::unavailable("this node's disk is not responding"));
        }
        json_response(&self.nodes.handle_hello(hello))
    }

    /// Runs a delegated route on the main runtime, and returns its JSON.
    async fn reply_of<F>(
        &self,
        route: impl FnOnce(Arc<dyn DelegatedRoutes>) -> F,
    ) -> Result<Response<Body>>
    where
        F: Future<Output = Result<Bytes>> + Send + 'static,
    {
        let reply =
            TaskKind::Request.spawn_on(&self.runtime, route(Arc::clone(&self.services.delegated)));
        Ok(Response::new(Either::Left(Full::from(reply.await.map_err(Error::from_join)??))))
    }

    async fn job_files(&self, body: &[u8]) -> Result<Response<Body>> {
        let lists = Arc::clone(&self.services.file_lists);
        let request = parse(body)?;
        let part = TaskKind::Request
            .spawn_on(&self.runtime, async move { lists.file_list_part(request).await });
        json_response(&part.await.map_err(Error::from_join)??)
    }

    async fn replicate(&self, body: &[u8]) -> Result<Response<Body>> {
        let nodes = Arc::clone(&self.nodes);
        let replicator = Arc::clone(&self.services.replicator);
        let text: String = parse(body)?;
        let answer = TaskKind::Request
            .spawn_on(&self.runtime, async move { nodes.answer_sealed(&replicator, &text).await });
        json_response(&answer.await.map_err(Error::from_join)??)
    }

    async fn view(&self, body: &[u8]) -> Result<Response<Body>> {
        let seconds = parse(body)?;
        self.reply_of(|routes| async move { routes.view(seconds).await }).await
    }

    async fn delegate(
        &self,
        route: String,
        message: Bytes,
        reply_proof: String,
    ) -> Result<Response<Body>> {
        let routes = Arc::clone(&self.services.delegated);
        let key = self.key.clone();
        let response = TaskKind::Request.spawn_on(&self.runtime, async move {
            let reply = if route == LOCKS {
                routes.lock_message(message)
            } else {
                routes.upload_message(message)
            }
            .await;
            let proof = key.sign(&reply_proof, &reply).parse().expect("hexadecimal digits");
            let mut response = Response::new(Either::Left(Full::from(reply)));
            response.headers_mut().insert(BODY_PROOF, proof);
            response
        });
        response.await.map_err(Error::from_join)
    }

    async fn peer_request(&self, body: &[u8]) -> Result<Response<Body>> {
        let request: PeerRequest = parse(body)?;
        let peer_service = Arc::clone(&self.services.peer_service);
        let filesystem = Arc::clone(&self.services.filesystem);
        timing::note_path(&request);
        let answer = TaskKind::Request.spawn_on(
            &self.runtime,
            inherit(async move {
                filesystem.discover(request.mount.as_str()).await?;
                peer_service.handle_request(request).await
            }),
        );
        json_response(&answer.await.map_err(Error::from_join)??)
    }
}
