// SPDX-License-Identifier: Apache-2.0
//! An open connection to a store, and what happens around each write.
//!
//! A job's connection checks its [fence](larder_core::fence) first. A request may wait for a
//! connection, a TLS handshake or the scheduler long after it was made, so only a check at the
//! socket keeps it from leaving a process that was frozen meanwhile. The kernel discards what
//! it cannot deliver within [`DELIVERY_TIMEOUT`]. That timeout is off while a write waits, because
//! an incomplete request has no effect, and a busy store may stop reading for longer.
//!
//! A store that refuses an upload may respond at once and close the connection. Writing the rest of
//! the body then fails, and hyper would report that instead of the response that has arrived. So
//! the error is held back while hyper reads. If there is no response, the read fails at once.

use std::{
    io,
    pin::Pin,
    task::{Context, Poll, ready},
    time::Duration,
};

use futures::future::BoxFuture;
use hyper::rt::{Read, ReadBufCursor, Write};
use hyper_util::{
    client::legacy::connect::{Connected, Connection},
    rt::TokioIo,
};
use larder_core::{Clock, WeakFence, fence::DELIVERY_TIMEOUT};
use socket2::SockRef;
use tokio::net::TcpStream;

use super::expect::CLOSE_DELAY;

/// The unsent bytes above which a job's write waits, so that a pause finds its request incomplete.
const UNSENT_MAX: u32 = 128 << 10;

/// An open connection to a store or a proxy.
#[derive(derive_more::Debug)]
#[debug("StoreConnection({stream:?})")]
pub(crate) struct StoreConnection {
    stream: TokioIo<TcpStream>,
    /// Whether the peer is a proxy, which requires absolute request URIs.
    is_proxied: bool,
    fence: Option<WeakFence>,
    delivery_timeout: Option<Duration>,
    /// Yields the error of a failed write, once there has been time to read the response.
    write_error: Option<BoxFuture<'static, io::Error>>,
}

impl StoreConnection {
    /// Wraps a connection, or a tunnel, that leads to the store.
    pub(super) fn to_store(stream: TokioIo<TcpStream>, fence: Option<WeakFence>) -> Self {
        if fence.is_some() {
            _ = SockRef::from(stream.inner()).set_tcp_notsent_lowat(UNSENT_MAX);
        }
        Self { stream, is_proxied: false, fence, delivery_timeout: None, write_error: None }
    }

    /// Wraps a connection to a proxy that forwards plain HTTP requests.
    pub(super) fn to_proxy(stream: TokioIo<TcpStream>, fence: Option<WeakFence>) -> Self {
        Self { is_proxied: true, ..Self::to_store(stream, fence) }
    }

    fn set_delivery_timeout(&mut self, timeout: Option<Duration>) -> io::Result<()> {
        if self.fence.is_some() && self.delivery_timeout != timeout {
            SockRef::from(self.stream.inner()).set_tcp_user_timeout(timeout)?;
            self.delivery_timeout = timeout;
        }
        Ok(())
    }

    fn poll_send(
        &mut self,
        context: &mut Context<'_>,
        write: impl Fn(Pin<&mut TokioIo<TcpStream>>, &mut Context<'_>) -> Poll<io::Result<usize>>,
    ) -> Poll<io::Result<usize>> {
        loop {
            if let Some(delayed) = &mut self.write_error {
                let error = ready!(delayed.as_mut().poll(context));
                self.write_error = None;
                return Poll::Ready(Err(error));
            }
            self.set_delivery_timeout(Some(DELIVERY_TIMEOUT))?;
            // No system call may lie between this check and the write: a freeze often begins there.
            if self.fence.as_ref().is_some_and(|it| !it.upgrade().is_some_and(|it| it.is_valid())) {
                return Poll::Ready(Err(io::ErrorKind::ConnectionAborted.into()));
            }
            let Poll::Ready(written) = write(Pin::new(&mut self.stream), context) else {
                self.set_delivery_timeout(None)?;
                return Poll::Pending;
            };
            let error = match written {
                Err(error) if is_closed_by_peer(&error) => error,
                written => return Poll::Ready(written),
            };
            self.write_error = Some(Box::pin(async {
                Clock::system().sleep(CLOSE_DELAY).await;
                error
            }));
        }
    }
}

fn is_closed_by_peer(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::BrokenPipe | io::ErrorKind::ConnectionReset)
}

impl Connection for StoreConnection {
    fn connected(&self) -> Connected {
        self.stream.connected().proxy(self.is_proxied)
    }
}

impl Read for StoreConnection {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: ReadBufCursor<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_read(context, buffer)
    }
}

impl Write for StoreConnection {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.poll_send(context, |stream, context| stream.poll_write(context, bytes))
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.poll_send(context, |stream, context| stream.poll_write_vectored(context, bytes))
    }
}
