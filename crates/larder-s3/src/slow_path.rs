// SPDX-License-Identifier: Apache-2.0
//! The slow path: hands a connection to hyper, either for one request or permanently.
//!
//! To serve a single request, hyper is given only that request's head and none of the bytes that
//! follow. Once the first byte of the reply is sent, hyper is told to shut down gracefully. That is
//! too late for it to add `Connection: close`, so the socket can be taken back and reused after the
//! reply.

use std::{
    future::poll_fn,
    io,
    pin::Pin,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    task::{Context, Poll, ready},
};

use bytes::{Buf, BytesMut};
use futures::TryFutureExt;
use http::{HeaderValue, Request, Response, header::CONNECTION};
use hyper::{
    body::Incoming,
    service::{Service, service_fn},
};
use hyper_util::rt::TokioIo;
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt, ReadBuf};

use crate::{
    connection::{ConnectionContext, HEAD_MAX},
    connection_table::IdleSince,
    dispatch::Dispatcher,
    fast_path::poll_receive,
    gather::GatheredBody,
    shutdown::ShutdownSignal,
    socket::ClientSocket,
};

/// Serves the single bodiless request in `head`. Returns the socket and the bytes received after
/// the head, or `None` if the connection ended.
pub(crate) async fn serve_one(
    context: &ConnectionContext,
    socket: ClientSocket,
    head: BytesMut,
    pipelined: BytesMut,
    shutdown: &mut ShutdownSignal,
) -> Option<(ClientSocket, BytesMut)> {
    let has_written = Arc::new(AtomicBool::new(false));
    let pipelined = Some(pipelined);
    let stream =
        RewindSocket { replay: head, pipelined, socket, has_written: Arc::clone(&has_written) };
    let service = service(&context.dispatcher, shutdown);
    let mut connection = context.builder.serve_connection(TokioIo::new(stream), service);
    let mut is_closing = false;
    let result = poll_fn(|cx| {
        loop {
            if let Poll::Ready(result) = connection.poll_without_shutdown(cx) {
                return Poll::Ready(result);
            }
            let replied = has_written.load(Ordering::Relaxed);
            if is_closing || !(replied || Pin::new(&mut *shutdown).poll(cx).is_ready()) {
                return Poll::Pending;
            }
            Pin::new(&mut connection).graceful_shutdown();
            is_closing = true;
        }
    })
    .await;
    let RewindSocket { mut socket, pipelined, .. } = connection.into_parts().io.into_inner();
    match result {
        Ok(()) => Some((socket, pipelined.unwrap_or_default())),
        Err(error) => {
            tracing::debug!(%error, "s3 connection closed early");
            if let Err(error) = socket.shutdown().await {
                tracing::debug!(%error, "failed to shut down s3 connection");
            }
            None
        }
    }
}

/// Serves the received bytes and all later requests until the connection closes. The connection is
/// marked idle at the start of each request, so it may be chosen for closing during a reply. This
/// is safe because a graceful shutdown waits for the reply.
pub(crate) async fn serve_all(
    context: &ConnectionContext,
    socket: ClientSocket,
    received: BytesMut,
    shutdown: ShutdownSignal,
    idle: &IdleSince,
) {
    let has_written = Arc::default();
    let stream = RewindSocket { replay: received, pipelined: None, socket, has_written };
    let service = service(&context.dispatcher, &shutdown);
    let service = service_fn(|request| {
        idle.mark_idle(context.clock.elapsed());
        service.call(request)
    });
    let mut connection = context.builder.serve_connection(TokioIo::new(stream), service);
    let result = tokio::select! {
        biased;
        result = &mut connection => result,
        () = shutdown => {
            Pin::new(&mut connection).graceful_shutdown();
            // Skip the lingering close if the connection is idle: a TCP reset then loses no data.
            if poll_fn(|cx| Poll::Ready(connection.poll_without_shutdown(cx).is_ready())).await {
                return;
            }
            connection.await
        }
    };
    if let Err(error) = result {
        tracing::debug!(%error, "s3 connection closed early");
    }
}

type Reply = Response<GatheredBody>;
type ReplyFuture = Pin<Box<dyn Future<Output = Result<Reply, std::convert::Infallible>> + Send>>;

fn service(
    dispatcher: &Dispatcher,
    shutdown: &ShutdownSignal,
) -> impl Service<
    Request<Incoming>,
    Response = Reply,
    Error = std::convert::Infallible,
    Future = ReplyFuture,
> + Unpin
+ use<> {
    let dispatcher = dispatcher.clone();
    let is_last = shutdown.watch_keep_alive();
    service_fn(move |request| -> ReplyFuture {
        let is_last = is_last.clone();
        Box::pin(dispatcher.clone().handle(request).map_ok(move |mut reply| {
            if is_last() {
                reply.headers_mut().insert(CONNECTION, HeaderValue::from_static("close"));
            }
            GatheredBody::wrap(reply)
        }))
    })
}

/// A socket that first replays bytes that were already received.
struct RewindSocket {
    replay: BytesMut,
    /// If set, hyper sees only `replay`, and later bytes are collected here, up to `HEAD_MAX`.
    pipelined: Option<BytesMut>,
    socket: ClientSocket,
    /// Whether any of the reply has been written.
    has_written: Arc<AtomicBool>,
}

impl RewindSocket {
    fn writer(&mut self) -> Pin<&mut ClientSocket> {
        self.has_written.store(true, Ordering::Relaxed);
        Pin::new(&mut self.socket)
    }
}

impl AsyncRead for RewindSocket {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let Self { replay, pipelined, socket, .. } = &mut *self;
        if !replay.is_empty() {
            let count = replay.len().min(buffer.remaining());
            buffer.put_slice(&replay[..count]);
            replay.advance(count);
            return Poll::Ready(Ok(()));
        }
        let Some(pipelined) = pipelined else { return Pin::new(socket).poll_read(cx, buffer) };
        // Buffer pipelined bytes instead of passing them to hyper. Report only EOF, which tells
        // hyper that the client has stopped waiting for the reply.
        while pipelined.len() < HEAD_MAX {
            match ready!(poll_receive(socket, pipelined, cx)) {
                Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => {
                    return Poll::Ready(Ok(()));
                }
                result => result?,
            }
        }
        Poll::Pending
    }
}

impl AsyncWrite for RewindSocket {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.writer().poll_write(cx, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.writer().poll_write_vectored(cx, slices)
    }

    fn is_write_vectored(&self) -> bool {
        self.socket.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.socket).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.socket).poll_shutdown(cx)
    }
}
