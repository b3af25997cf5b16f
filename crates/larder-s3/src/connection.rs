// SPDX-License-Identifier: Apache-2.0
//! Serves one connection: simple GETs take the fast path, and all other requests go to hyper.

use std::{
    future::poll_fn,
    io,
    pin::Pin,
    task::{Poll, ready},
    time::Duration,
};

use bytes::{Buf, BytesMut};
use futures::future::BoxFuture;
use hyper::server::conn::http1::Builder;
use larder_client::access::SentReply;
use larder_core::Clock;
use tokio::{io::AsyncWriteExt, net::TcpStream};

use crate::{
    classify::{self, Classifier, FastRead, RequestClass},
    client::{ClientInfo, RequestHead},
    connection_table::IdleSince,
    dispatch::Dispatcher,
    fast_path::{FastExchange, poll_receive},
    operation::Operation,
    shutdown::ShutdownSignal,
    slow_path,
    socket::{ClientSocket, sleep},
    timing,
};

/// Maximum size of a request head on the fast path. Longer heads go to hyper, whose limit is
/// higher.
pub(crate) const HEAD_MAX: usize = 8 * 1024;

/// State and settings shared by all connections.
#[derive(Debug, Clone)]
pub(crate) struct ConnectionContext {
    pub(crate) dispatcher: Dispatcher,
    pub(crate) builder: Builder,
    pub(crate) clock: Clock,
    /// How long a client may stay idle between requests, including the time to send a request head.
    pub(crate) idle_timeout: Duration,
}

impl ConnectionContext {
    /// Returns a copy for one connection, with its peer address filled in.
    pub(crate) fn for_stream(&self, stream: &TcpStream) -> Self {
        let mut context = self.clone();
        context.dispatcher.address = stream.peer_addr().ok().map(|address| address.ip());
        context
    }
}

/// The state of one client connection.
pub(crate) struct S3Connection {
    context: ConnectionContext,
    /// Resolves when the server shuts down or evicts this connection to admit another.
    shutdown: ShutdownSignal,
    idle: IdleSince,
    /// When the last reply was sent.
    idle_since: Duration,
    /// Fires when the idle timeout may have expired.
    idle_timer: BoxFuture<'static, ()>,
}

impl S3Connection {
    pub(crate) fn new(
        context: ConnectionContext,
        shutdown: ShutdownSignal,
        idle: IdleSince,
    ) -> Self {
        let idle_since = context.clock.elapsed();
        let idle_timer = sleep(&context.clock, context.idle_timeout);
        Self { context, shutdown, idle, idle_since, idle_timer }
    }

    /// Serves requests until the client or the server closes the connection.
    pub(crate) async fn run(mut self, mut socket: ClientSocket) {
        let mut received = BytesMut::with_capacity(HEAD_MAX);
        loop {
            // If shutdown is already signalled, this reply has `Connection: close`. The client may
            // still be sending then, so the socket is shut down gracefully after the loop. If
            // shutdown is signalled after the reply, the connection is idle and the next `receive`
            // notices it.
            let is_last = self.shutdown.is_triggered();
            match self.classify(&received) {
                RequestClass::Partial if received.len() < HEAD_MAX => {
                    if self.receive(&mut socket, &mut received).await.is_err() {
                        // Skip the lingering close if the connection is idle: a TCP reset then
                        // loses no data.
                        if received.is_empty() {
                            return;
                        }
                        break;
                    }
                    self.idle.mark_busy();
                    continue;
                }
                RequestClass::Fast(read) => {
                    if let Err(error) = self.serve_fast(&mut socket, &mut received, &read).await {
                        tracing::debug!(%error, "s3 connection closed early");
                        return;
                    }
                    received.advance(read.length);
                }
                RequestClass::SlowRequest(length) => {
                    let head = received.split_to(length);
                    let context = &self.context;
                    let shutdown = &mut self.shutdown;
                    match slow_path::serve_one(context, socket, head, received, shutdown).await {
                        Some(back) => (socket, received) = back,
                        None => return,
                    }
                }
                RequestClass::Partial | RequestClass::SlowConnection => {
                    slow_path::serve_all(
                        &self.context,
                        socket,
                        received,
                        self.shutdown,
                        &self.idle,
                    )
                    .await;
                    return;
                }
            }
            if is_last {
                break;
            }
            self.idle_since = self.context.clock.elapsed();
            if received.is_empty() {
                self.idle.mark_idle(self.idle_since);
            }
        }
        if let Err(error) = socket.shutdown().await {
            tracing::debug!(%error, "failed to shut down s3 connection");
        }
    }

    fn classify(&self, received: &[u8]) -> RequestClass {
        if received.is_empty() {
            return RequestClass::Partial;
        }
        let Dispatcher { state, verifier, .. } = &self.context.dispatcher;
        let now = self.context.clock.now();
        Classifier { verifier, domains: &state.domains, now }.classify(received)
    }

    async fn serve_fast(
        &mut self,
        socket: &mut ClientSocket,
        received: &mut BytesMut,
        read: &FastRead,
    ) -> io::Result<()> {
        let Dispatcher { state, address, .. } = &self.context.dispatcher;
        let parent = || classify::trace_parent(&received[..read.length]);
        let timer = timing::start(state, Some(Operation::GetObject), *address, parent);
        let id = state.request_id();
        let client = ClientInfo::begin(state, *address, || {
            let (target, user_agent) = classify::log_fields(&received[..read.length]);
            let operation = Some(Operation::GetObject);
            let address = Some(&read.address);
            RequestHead { id: &id, method: "GET", target, user_agent, operation, address }
        });
        let shutdown = &mut self.shutdown;
        let sent = SentReply::default();
        FastExchange { socket, received, shutdown, client, id, sent }
            .serve(state, read, timer)
            .await
    }

    /// Waits for more bytes of a request head.
    ///
    /// Fails if the client disconnects, the idle timeout expires, or shutdown is signalled while no
    /// request is in progress.
    async fn receive(
        &mut self,
        socket: &mut ClientSocket,
        received: &mut BytesMut,
    ) -> io::Result<()> {
        received.reserve(HEAD_MAX - received.len());
        poll_fn(|cx| {
            if let Poll::Ready(result) = poll_receive(socket, received, cx) {
                return Poll::Ready(result);
            }
            if received.is_empty() && Pin::new(&mut self.shutdown).poll(cx).is_ready() {
                return Poll::Ready(Err(io::ErrorKind::ConnectionAborted.into()));
            }
            loop {
                ready!(self.idle_timer.as_mut().poll(cx));
                let ConnectionContext { clock, idle_timeout, .. } = &self.context;
                let idle_for = clock.elapsed().saturating_sub(self.idle_since);
                let Some(rest) = idle_timeout.checked_sub(idle_for).filter(|rest| !rest.is_zero())
                else {
                    return Poll::Ready(Err(io::ErrorKind::TimedOut.into()));
                };
                self.idle_timer = sleep(clock, rest);
            }
        })
        .await
    }
}
