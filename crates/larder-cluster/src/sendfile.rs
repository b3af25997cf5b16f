// SPDX-License-Identifier: Apache-2.0
//! Zero-copy sends with `sendfile` underneath hyper, which only accepts byte buffers.
//!
//! For pages stored in a file, hyper is given a placeholder buffer of the same length. The socket
//! wrapper recognizes the placeholder by its address and sends the pages instead. If a placeholder
//! were ever sent as is, the peer would reject it as a malformed frame.

use std::{
    collections::VecDeque,
    io::{self, IoSlice},
    os::fd::AsFd,
    pin::Pin,
    sync::{Arc, LazyLock},
    task::{Context, Poll, ready},
};

use bytes::Bytes;
use larder_client::MappedBytes;
use parking_lot::Mutex;
use tokio::{
    io::{AsyncRead, AsyncWrite, Interest, ReadBuf},
    net::TcpStream,
};

/// The memory behind all placeholders. It is longer than any frame and is never accessed.
static PLACEHOLDER: LazyLock<Vec<u8>> = LazyLock::new(|| vec![0; 1 << 20]);

type Queue = VecDeque<(Vec<u8>, MappedBytes)>;

/// A connection's queue of frames (header and pages) to be sent with `sendfile`. Hyper holds a
/// placeholder buffer for each.
#[derive(Debug, Clone, Default)]
pub(crate) struct SendfileQueue(Arc<Mutex<Queue>>);

/// An unencrypted connection that sends the queued frames in place of their placeholders.
pub(crate) struct SendfileStream {
    pub(crate) socket: TcpStream,
    pub(crate) queue: SendfileQueue,
}

impl SendfileQueue {
    pub(crate) fn enqueue(&self, head: Vec<u8>, pages: MappedBytes) -> Bytes {
        let length = head.len() + pages.length();
        self.0.lock().push_back((head, pages));
        Bytes::from_static(&PLACEHOLDER[..length])
    }

    /// Sends up to `rest` bytes, the unsent remainder of the first queued frame.
    fn send(&self, stream: &TcpStream, rest: usize) -> io::Result<usize> {
        let mut queue = self.0.lock();
        let (head, pages) = queue.front().ok_or(io::ErrorKind::InvalidInput)?;
        let count =
            pages.send(stream.as_fd(), head, (head.len() + pages.length()).saturating_sub(rest))?;
        if count == rest {
            queue.pop_front();
        }
        Ok(count)
    }
}

impl AsyncWrite for SendfileStream {
    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let first = slices.iter().position(|it| PLACEHOLDER.as_ptr_range().contains(&it.as_ptr()));
        if first != Some(0) {
            return Pin::new(&mut self.socket)
                .poll_write_vectored(cx, &slices[..first.unwrap_or(slices.len())]);
        }
        loop {
            ready!(self.socket.poll_write_ready(cx))?;
            let send = || self.queue.send(&self.socket, slices[0].len());
            match self.socket.try_io(Interest::WRITABLE, send) {
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                sent => return Poll::Ready(sent),
            }
        }
    }

    fn poll_write(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(cx, &[IoSlice::new(bytes)])
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.socket).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.socket).poll_shutdown(cx)
    }
}

impl AsyncRead for SendfileStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.socket).poll_read(cx, buffer)
    }
}
