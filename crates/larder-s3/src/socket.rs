// SPDX-License-Identifier: Apache-2.0
//! A client socket with the timeouts that hyper lacks.
//!
//! A client that stops reading its reply for too long is disconnected, which frees its buffered
//! object data and its connection slot.
//!
//! Before the socket is closed, incoming data is drained (a lingering close). Otherwise the
//! kernel would reset a connection whose client is still sending, and the client would lose the
//! error reply.

use std::{
    future::poll_fn,
    io,
    os::fd::{AsFd, BorrowedFd},
    pin::Pin,
    task::{Context, Poll, ready},
    time::Duration,
};

use futures::future::BoxFuture;
use larder_core::Clock;
use tokio::{
    io::{AsyncRead, AsyncWrite, Interest, ReadBuf},
    net::TcpStream,
};
use tokio_rustls::server::TlsStream;
use tokio_util::either::Either;

/// A closing connection is drained until nothing has arrived for this long.
const LINGER: Duration = Duration::from_secs(2);
/// The most such periods. Many clients read no reply before they have sent their whole upload.
const LINGERS_MAX: u32 = 30;
/// Size of the buffer used for draining.
const SCRATCH: usize = 8 * 1024;

/// A plain TCP or TLS stream.
pub(crate) type Stream = Either<TcpStream, Box<TlsStream<TcpStream>>>;

/// A stream with a write stall timeout and a lingering close.
pub(crate) struct ClientSocket {
    stream: Stream,
    clock: Clock,
    write_stall: Duration,
    /// Fires when a write has been blocked for too long; `None` while writes make progress.
    stalled: Option<BoxFuture<'static, ()>>,
    lingering: Option<Lingering>,
}

/// The state of a lingering close.
struct Lingering {
    /// Fires at the end of the current period.
    period: BoxFuture<'static, ()>,
    periods: u32,
    /// Whether data has arrived in the current period.
    has_received: bool,
}

impl ClientSocket {
    pub(crate) fn new(stream: Stream, clock: Clock, write_stall: Duration) -> Self {
        Self { stream, clock, write_stall, stalled: None, lingering: None }
    }

    /// Returns the result of a write, or a timeout error if it has been pending for too long.
    fn check_stall(
        &mut self,
        cx: &mut Context<'_>,
        written: Poll<io::Result<usize>>,
    ) -> Poll<io::Result<usize>> {
        if written.is_ready() {
            self.stalled = None;
            return written;
        }
        let wait = self.stalled.get_or_insert_with(|| sleep(&self.clock, self.write_stall));
        ready!(wait.as_mut().poll(cx));
        tracing::debug!("disconnecting s3 client that stopped reading its reply");
        Poll::Ready(Err(io::ErrorKind::TimedOut.into()))
    }

    /// Sends as many of `length` bytes as the socket accepts without blocking. `send` is called
    /// with the number of bytes already sent, and returns how many more it sent.
    pub(crate) fn send_now(
        &self,
        length: usize,
        send: impl Fn(BorrowedFd<'_>, usize) -> io::Result<usize>,
    ) -> io::Result<usize> {
        let stream = self.unencrypted()?;
        let mut sent = 0;
        let result = stream.try_io(Interest::WRITABLE, || {
            while sent < length {
                match send(stream.as_fd(), sent)? {
                    0 => break,
                    count => sent += count,
                }
            }
            Ok(())
        });
        match result {
            Err(error) if sent == 0 && error.kind() != io::ErrorKind::WouldBlock => Err(error),
            _ => Ok(sent),
        }
    }

    /// Waits until the socket is writable.
    pub(crate) async fn writable(&mut self) -> io::Result<()> {
        poll_fn(|cx| {
            let ready = self.unencrypted()?.poll_write_ready(cx).map_ok(|()| 0);
            self.check_stall(cx, ready)
        })
        .await
        .map(drop)
    }

    fn unencrypted(&self) -> io::Result<&TcpStream> {
        match &self.stream {
            Either::Left(stream) => Ok(stream),
            Either::Right(_) => Err(io::ErrorKind::Unsupported.into()),
        }
    }

    fn stream(&mut self) -> Pin<&mut Stream> {
        Pin::new(&mut self.stream)
    }
}

/// Returns a boxed sleep future that can be stored and polled.
pub(crate) fn sleep(clock: &Clock, duration: Duration) -> BoxFuture<'static, ()> {
    let clock = clock.clone();
    Box::pin(async move { clock.sleep(duration).await })
}

impl AsyncRead for ClientSocket {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        self.stream().poll_read(cx, buffer)
    }
}

impl AsyncWrite for ClientSocket {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let written = self.stream().poll_write(cx, bytes);
        self.check_stall(cx, written)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let written = match &mut self.stream {
            Either::Left(stream) => Pin::new(stream).poll_write_vectored(cx, slices),
            Either::Right(stream) => Pin::new(stream).poll_write_vectored(cx, slices),
        };
        self.check_stall(cx, written)
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        // TLS buffers data, so a flush can also stall on a client that stops reading.
        match self.stream().poll_flush(cx) {
            Poll::Pending => self.check_stall(cx, Poll::Pending).map_ok(drop),
            flushed => flushed,
        }
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        if self.lingering.is_none() {
            let closed = self.stream().poll_shutdown(cx).map_ok(|()| 0);
            ready!(self.check_stall(cx, closed))?;
        }
        let Self { stream, clock, lingering, .. } = &mut *self;
        let begin =
            |periods| Lingering { period: sleep(clock, LINGER), periods, has_received: false };
        let lingering = lingering.get_or_insert_with(|| begin(1));
        let mut scratch = [0; SCRATCH];
        loop {
            if lingering.period.as_mut().poll(cx).is_ready() {
                if !lingering.has_received || lingering.periods == LINGERS_MAX {
                    return Poll::Ready(Ok(()));
                }
                *lingering = begin(lingering.periods + 1);
                continue;
            }
            let mut buffer = ReadBuf::new(&mut scratch);
            match ready!(Pin::new(&mut *stream).poll_read(cx, &mut buffer)) {
                Ok(()) if !buffer.filled().is_empty() => lingering.has_received = true,
                Ok(()) | Err(_) => return Poll::Ready(Ok(())),
            }
        }
    }
}
