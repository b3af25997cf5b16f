// SPDX-License-Identifier: Apache-2.0
//! One connection from its first byte to its last: plain reads are answered here, the rest by
//! hyper.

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
    answer::Answerer,
    by_hyper,
    client::{Client, Head},
    ending::Ending,
    front::{self, Front, PlainRead, Recogniser},
    operation::Operation,
    places::Idle,
    plain::{Exchange, poll_receive},
    socket::{Socket, sleep},
};

/// Bytes of a plain read's head at most; a longer one is hyper's, which takes more.
pub(crate) const HEAD_MAX: usize = 8 * 1024;

/// What the connections of a face share.
#[derive(Debug, Clone)]
pub(crate) struct Common {
    pub(crate) answerer: Answerer,
    pub(crate) builder: Builder,
    pub(crate) clock: Clock,
    /// How long a client may be silent between requests, and take for a head.
    pub(crate) idle_timeout: Duration,
}

impl Common {
    /// The same for one connection.
    pub(crate) fn of(&self, stream: &TcpStream) -> Self {
        let mut common = self.clone();
        common.answerer.address = stream.peer_addr().ok().map(|address| address.ip());
        common
    }
}

/// A connection.
pub(crate) struct Connection {
    common: Common,
    /// Resolves when the face shuts down, or another connection needs the place.
    ending: Ending,
    idle: Idle,
    /// When the last reply was out.
    quiet_since: Duration,
    /// Wakes when the client may have been silent for too long.
    alarm: BoxFuture<'static, ()>,
}

impl Connection {
    pub(crate) fn new(common: Common, ending: Ending, idle: Idle) -> Self {
        let quiet_since = common.clock.elapsed();
        let alarm = sleep(&common.clock, common.idle_timeout);
        Self { common, ending, idle, quiet_since, alarm }
    }

    /// Serves until the client or the face ends it.
    pub(crate) async fn run(mut self, mut socket: Socket) {
        let mut received = BytesMut::with_capacity(HEAD_MAX);
        loop {
            // Who is told that a reply is the last may still be sending. An end that comes behind
            // a reply finds the connection idle, and the next wait for a request tells of it.
            let is_last = self.ending.is_here();
            match self.front(&received) {
                Front::Partial if received.len() < HEAD_MAX => {
                    if self.receive(&mut socket, &mut received).await.is_err() {
                        // Between two requests nothing is on its way that a reset could lose.
                        if received.is_empty() {
                            return;
                        }
                        break;
                    }
                    self.idle.end();
                    continue;
                }
                Front::Plain(read) => {
                    if let Err(error) = self.answer(&mut socket, &mut received, &read).await {
                        tracing::debug!(%error, "s3 connection ended early");
                        return;
                    }
                    received.advance(read.length);
                }
                Front::Single(length) => {
                    let head = received.split_to(length);
                    let (common, ending) = (&self.common, &mut self.ending);
                    match by_hyper::one(common, socket, head, received, ending).await {
                        Some(back) => (socket, received) = back,
                        None => return,
                    }
                }
                Front::Partial | Front::Foreign => {
                    by_hyper::all(&self.common, socket, received, self.ending, &self.idle).await;
                    return;
                }
            }
            if is_last {
                break;
            }
            self.quiet_since = self.common.clock.elapsed();
            if received.is_empty() {
                self.idle.begin(self.quiet_since);
            }
        }
        if let Err(error) = socket.shutdown().await {
            tracing::debug!(%error, "s3 connection can't be shut down");
        }
    }

    fn front(&self, received: &[u8]) -> Front {
        if received.is_empty() {
            return Front::Partial;
        }
        let Answerer { face, signatures, .. } = &self.common.answerer;
        let now = self.common.clock.now();
        Recogniser { signatures, domains: &face.domains, now }.front(received)
    }

    async fn answer(
        &mut self,
        socket: &mut Socket,
        received: &mut BytesMut,
        read: &PlainRead,
    ) -> io::Result<()> {
        let Answerer { face, address, .. } = &self.common.answerer;
        let id = face.request_id();
        let client = Client::begin(face, *address, || {
            let (target, user_agent) = front::labels(&received[..read.length]);
            Head {
                id: &id,
                method: "GET",
                target,
                user_agent,
                operation: Some(Operation::GetObject),
                address: Some(&read.address),
            }
        });
        let (ending, told) = (&mut self.ending, SentReply::default());
        Exchange { socket, received, ending, client, id, told }.answer(face, read).await
    }

    /// Waits for more of a head.
    ///
    /// # Errors
    /// When there will be none: the client is gone or was silent for too long, or the face ends
    /// while no request is under way.
    async fn receive(&mut self, socket: &mut Socket, received: &mut BytesMut) -> io::Result<()> {
        received.reserve(HEAD_MAX - received.len());
        poll_fn(|cx| {
            if let Poll::Ready(result) = poll_receive(socket, received, cx) {
                return Poll::Ready(result);
            }
            if received.is_empty() && Pin::new(&mut self.ending).poll(cx).is_ready() {
                return Poll::Ready(Err(io::ErrorKind::ConnectionAborted.into()));
            }
            loop {
                ready!(self.alarm.as_mut().poll(cx));
                let Common { clock, idle_timeout, .. } = &self.common;
                let quiet = clock.elapsed().saturating_sub(self.quiet_since);
                let Some(rest) = idle_timeout.checked_sub(quiet).filter(|rest| !rest.is_zero())
                else {
                    return Poll::Ready(Err(io::ErrorKind::TimedOut.into()));
                };
                self.alarm = sleep(clock, rest);
            }
        })
        .await
    }
}
