// SPDX-License-Identifier: Apache-2.0
//! The HTTP fast path: writes the reply to a simple GetObject directly to the socket.
//!
//! The head and the first chunk of the body are sent in one vectored write. The next chunk is read
//! only after the previous one is sent, so a slow client holds one chunk. If a read fails midway,
//! the connection is closed, as in [`crate::body`].
//!
//! Going through hyper and s3s instead costs a third more CPU for a cached 100 KiB object (`bench
//! s3-get`).
//!
//! Replies are not kept ready in memory. That halves the CPU time for a small object, but only by
//! skipping the freshness check, the checksum and the eviction policy, and only while the objects
//! fit in memory.

use std::{
    io::{self, IoSlice},
    pin::{Pin, pin},
    task::{Context, Poll, ready},
};

use bytes::{Buf, Bytes, BytesMut};
use http::{HeaderValue, Method, StatusCode, header};
use larder_client::{
    BodyBytes, Caller, MappedBytes, access::SentReply, message::ReadHead, timed_body::ending_of,
};
use larder_core::{
    ByteRange, Error, Path, UnixMillis,
    request::{self, Ending, PendingWait, RequestTimer, Wait},
};
use tokio::io::{AsyncReadExt, AsyncWrite, AsyncWriteExt};

use crate::{
    classify::FastRead,
    client::ClientInfo,
    dispatch::{self, REQUEST_ID},
    error::ErrorReply,
    fields::all_bytes,
    headers::{self, ChecksumMode, HeaderSink},
    object::{self, FastReadResult},
    operation::Operation,
    shutdown::ShutdownSignal,
    socket::ClientSocket,
    state::{Reply, S3State},
};

/// Initial buffer capacity for a reply head, enough to avoid reallocating in most cases.
const HEAD_CAPACITY: usize = 1024;
/// The kind of error for a body that could not be read. Socket errors have other kinds.
const TRUNCATED: io::ErrorKind = io::ErrorKind::Other;

/// The state of one request and its reply on the fast path.
pub(crate) struct FastExchange<'a> {
    pub(crate) socket: &'a mut ClientSocket,
    /// The connection's read buffer. While a reply is pending, the socket is read to detect a
    /// disconnect, and any pipelined requests are stored here until the buffer is full.
    pub(crate) received: &'a mut BytesMut,
    /// The connection's shutdown signal. Once it fires, the reply includes `Connection: close`.
    pub(crate) shutdown: &'a mut ShutdownSignal,
    pub(crate) client: ClientInfo,
    /// The request id, sent as `x-amz-request-id`.
    pub(crate) id: HeaderValue,
    /// What has been sent to the client so far, for the access log.
    pub(crate) sent: SentReply,
}

impl FastExchange<'_> {
    /// Serves the request and writes its access log entry and its timing.
    ///
    /// Fails if the connection is no longer usable: the client disconnected, or the body was
    /// truncated.
    pub(crate) async fn serve(
        mut self,
        state: &S3State,
        read: &FastRead,
        mut timer: RequestTimer,
    ) -> io::Result<()> {
        let caller = self.client.caller(read.principal.clone());
        let outcome = timer.run(pin!(self.reply(state, &caller, read))).await;
        let status = self.sent.status.and_then(|status| StatusCode::from_u16(status).ok());
        timer.finish(match &outcome {
            Ok(()) => status.map_or(Ending::Answered, ending_of),
            Err(error) if error.kind() == TRUNCATED => Ending::Failed,
            Err(_) => Ending::Cancelled,
        });
        if let Some(entry) = &self.client.entry {
            entry.end(&self.sent);
        }
        outcome
    }

    async fn reply(&mut self, state: &S3State, caller: &Caller, read: &FastRead) -> io::Result<()> {
        let address = &read.address;
        let range = read.range.as_ref();
        let result =
            self.unless_disconnected(pin!(object::get_fast(state, caller, address, range))).await?;
        let operation = Some(Operation::GetObject);
        state.count(operation, result.as_ref().err().map(|error| &*error.code));
        let mut head = ReplyHead(Vec::with_capacity(HEAD_CAPACITY));
        match result {
            Ok(object) => {
                let partial = object.is_partial;
                let status = if partial { StatusCode::PARTIAL_CONTENT } else { StatusCode::OK };
                self.sent.status = Some(status.as_u16());
                head.write_status(status);
                let checksums = if partial { ChecksumMode::Disabled } else { read.checksums };
                head.write_metadata(&object.stream.head, object.range, partial, checksums);
                self.finish_head(&mut head, state, object.range.length());
                self.send(head.0, object).await
            }
            Err(error) => self.send_error(state, read, &error, head).await,
        }
    }

    /// Appends the common headers and the blank line that ends the head.
    fn finish_head(&self, head: &mut ReplyHead, state: &S3State, length: u64) {
        head.put(header::CONTENT_LENGTH, &length.to_string());
        head.put(REQUEST_ID, self.id.to_str().unwrap_or(""));
        head.write_date(state.filesystem.clock().now());
        if state.cors.varies() {
            head.put(header::VARY, "origin");
        }
        if self.shutdown.is_triggered() {
            head.put(header::CONNECTION, "close");
        }
        head.0.extend_from_slice(b"\r\n");
    }

    async fn send_error(
        &mut self,
        state: &S3State,
        read: &FastRead,
        error: &ErrorReply,
        mut head: ReplyHead,
    ) -> io::Result<()> {
        let error = &state.redacted(error, &[read.address.bucket()]);
        let reply: Reply = dispatch::to_reply(error, &Method::GET, &read.resource, &self.id);
        let (parts, mut body) = reply.into_parts();
        let body = body.take_bytes().unwrap_or_default();
        self.sent.status = Some(parts.status.as_u16());
        self.sent.code = Some(error.code.to_string());
        self.sent.sent = body.len() as u64;
        head.write_status(parts.status);
        for (name, value) in &parts.headers {
            head.put(name, value.to_str().unwrap_or(""));
        }
        self.finish_head(&mut head, state, body.len() as u64);
        self.write(head.0.into(), body).await
    }

    /// Sends the head and the entire body.
    async fn send(&mut self, head: Vec<u8>, object: FastReadResult) -> io::Result<()> {
        let FastReadResult { path, mut stream, range, .. } = object;
        let mut head = Bytes::from(head);
        let mut remaining = range.length();
        while remaining > 0 {
            let next = self.unless_disconnected(pin!(stream.next())).await?;
            let next = next.and_then(|chunk| {
                chunk.ok_or_else(|| Error::unavailable("stream ended before the end of the object"))
            });
            let length = match next.map_err(|error| truncation_error(&path, remaining, &error))? {
                BodyBytes::Bytes(bytes) => {
                    let length = bytes.len();
                    self.write(std::mem::take(&mut head), bytes).await?;
                    length
                }
                BodyBytes::Mapped(mapped) => {
                    let length = self.send_mapped(&mut head, mapped).await?;
                    stream.sent(length);
                    length
                }
            };
            self.sent.sent += length as u64;
            request::count_bytes(length as u64);
            remaining = remaining.checked_sub(length as u64).ok_or_else(|| {
                let cause = Error::internal("received more bytes than the object's length");
                truncation_error(&path, remaining, &cause)
            })?;
        }
        self.write(head, Bytes::new()).await
    }

    /// Sends as much of `head` and `chunk` as the socket accepts, and returns the number of chunk
    /// bytes sent.
    ///
    /// After a short write, this waits until the socket is writable before it returns. The caller
    /// can then verify the next chunk and send it without a wait in between.
    async fn send_mapped(&mut self, head: &mut Bytes, chunk: MappedBytes) -> io::Result<usize> {
        let length = head.len() + chunk.length();
        let sent = self.socket.send_now(length, |socket, sent| chunk.send(socket, head, sent))?;
        drop(chunk);
        if sent < length {
            request::waiting(Wait::Client, self.socket.writable()).await?;
        }
        let head_bytes = sent.min(head.len());
        head.advance(head_bytes);
        Ok(sent - head_bytes)
    }

    /// Writes `head` and `body`, in one system call if the socket has capacity.
    async fn write(&mut self, mut head: Bytes, mut body: Bytes) -> io::Result<()> {
        let mut pending = PendingWait::default();
        while head.has_remaining() || body.has_remaining() {
            let written = std::future::poll_fn(|cx| {
                let slices = [IoSlice::new(&head), IoSlice::new(&body)];
                let from = usize::from(head.is_empty());
                let written = Pin::new(&mut *self.socket).poll_write_vectored(cx, &slices[from..]);
                pending.observe(Wait::Client, written)
            });
            let written = written.await?;
            if written == 0 {
                return Err(io::ErrorKind::WriteZero.into());
            }
            let head_bytes = written.min(head.len());
            head.advance(head_bytes);
            body.advance(written - head_bytes);
        }
        request::waiting(Wait::Client, self.socket.flush()).await
    }

    /// Awaits `wait`, but fails if the client closes its side first, which cancels the work.
    async fn unless_disconnected<F: Future>(
        &mut self,
        mut wait: Pin<&mut F>,
    ) -> io::Result<F::Output> {
        std::future::poll_fn(|cx| {
            if let Poll::Ready(value) = wait.as_mut().poll(cx) {
                return Poll::Ready(Ok(value));
            }
            while self.received.len() < self.received.capacity() {
                ready!(poll_receive(self.socket, self.received, cx))?;
            }
            Poll::Pending
        })
        .await
    }
}

/// Reads from the socket into the spare capacity of `received`.
///
/// Fails with `UnexpectedEof` if the client has closed its side.
pub(crate) fn poll_receive(
    socket: &mut ClientSocket,
    received: &mut BytesMut,
    cx: &mut Context<'_>,
) -> Poll<io::Result<()>> {
    let count = ready!(pin!(socket.read_buf(received)).poll(cx))?;
    Poll::Ready(if count == 0 { Err(io::ErrorKind::UnexpectedEof.into()) } else { Ok(()) })
}

fn truncation_error(path: &Path, missing_bytes: u64, reason: &Error) -> io::Error {
    tracing::warn!(%path, %reason, missing_bytes, "s3 reply truncated");
    io::Error::new(TRUNCATED, "failed to read the rest of the object")
}

/// A reply head in wire format.
struct ReplyHead(Vec<u8>);

impl ReplyHead {
    fn write_status(&mut self, status: StatusCode) {
        let reason = status.canonical_reason().unwrap_or("");
        for part in ["HTTP/1.1 ", status.as_str(), " ", reason, "\r\n"] {
            self.0.extend_from_slice(part.as_bytes());
        }
    }

    fn write_metadata(
        &mut self,
        head: &ReadHead,
        range: ByteRange,
        partial: bool,
        checksums: ChecksumMode,
    ) {
        headers::write_metadata(&head.status, head.age, head.outcome, checksums, self);
        if partial {
            self.put(header::CONTENT_RANGE, &object::content_range(range, head.status.length));
        }
    }

    fn write_date(&mut self, now: UnixMillis) {
        self.put(header::DATE, &httpdate::fmt_http_date(now.to_system_time()));
    }
}

impl HeaderSink for ReplyHead {
    fn put(&mut self, name: impl AsRef<str>, value: &str) -> bool {
        let name = name.as_ref().as_bytes();
        let is_valid =
            !name.is_empty() && name.iter().all(|&c| is_token(c)) && is_valid_value(value);
        if is_valid {
            self.0.extend(name.iter().map(u8::to_ascii_lowercase));
            for part in [": ", value, "\r\n"] {
                self.0.extend_from_slice(part.as_bytes());
            }
        }
        is_valid
    }
}

/// Returns whether a byte is valid in a header name (RFC 9110 §5.6.2).
fn is_token(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || byte == b'-' || b"!#$%&'*+.^_`|~".contains(&byte)
}

/// Returns whether a header value is free of control characters, which could inject another header.
fn is_valid_value(value: &str) -> bool {
    all_bytes(value.as_bytes(), |c| c == b'\t' || (c >= b' ' && c != 0x7f))
}
