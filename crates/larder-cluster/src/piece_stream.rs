// SPDX-License-Identifier: Apache-2.0
//! Streams file data from a peer. Each frame is verified before its bytes are yielded, and the
//! stream fails quickly if the peer dies or its disk hangs.

use std::{
    collections::VecDeque,
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use http::Response;
use http_body_util::BodyExt;
use hyper::body::Incoming;
use larder_core::{
    ByteRange, Error, Result,
    request::{Wait, waiting},
};
use larder_protocol::wire::peer::PiecePart;

use crate::{
    failure_detector,
    frame::FrameDecoder,
    nodes::{Cluster, PeerHandle},
    wire::MARKS,
};

/// Timeout for receiving data that the peer has cached. A longer wait is taken to mean that the
/// peer's disk is hung.
const CACHED_READ_TIMEOUT: Duration = Duration::from_millis(350);

pub(crate) struct PieceStream {
    nodes: Arc<Cluster>,
    peer: PeerHandle,
    body: Incoming,
    decoder: FrameDecoder,
    verified: VecDeque<PiecePart>,
    /// Number of bytes not yet yielded.
    remaining: u64,
    /// How many of the remaining bytes the peer has cached. It has to fetch the rest.
    cached: u64,
}

impl PieceStream {
    pub(crate) fn new(
        nodes: Arc<Cluster>,
        peer: PeerHandle,
        reply: Response<Incoming>,
        range: ByteRange,
        cached: u64,
    ) -> Self {
        let (decoder, mut verified) = (FrameDecoder::at(range.start), VecDeque::new());
        // A peer running an older release does not report which bytes were cache hits, so count the
        // entire range as a miss.
        if !reply.headers().contains_key(MARKS) {
            verified.push_back(PiecePart::Unread(range));
        }
        let body = reply.into_body();
        let remaining = range.length();
        Self { nodes, peer, body, decoder, verified, remaining, cached }
    }

    /// Returns the next part, or `None` after the last byte.
    pub(crate) async fn next(&mut self) -> Result<Option<PiecePart>> {
        while self.remaining > 0 {
            if let Some(part) = self.verified.pop_front() {
                let PiecePart::Bytes(bytes) = &part else { return Ok(Some(part)) };
                let count = bytes.len() as u64;
                self.remaining = self
                    .remaining
                    .checked_sub(count)
                    .ok_or_else(|| Error::unavailable("peer sent more data than requested"))?;
                self.cached = self.cached.saturating_sub(count);
                self.peer.read_bytes.fetch_add(count, Ordering::Relaxed);
                return Ok(Some(part));
            }
            let clock = &self.nodes.settings.clock;
            let cause = if self.cached > 0 { Wait::Peer } else { Wait::Store };
            let frame = tokio::select! {
                biased;
                frame = waiting(cause, self.body.frame()) => frame,
                () = self.nodes.wait_for_failure(&self.peer) => {
                    return Err(Error::unavailable("peer stopped responding"));
                }
                timely = failure_detector::wait(clock, CACHED_READ_TIMEOUT), if self.cached > 0 => {
                    match timely {
                        true => return Err(Error::unavailable("peer's disk is not responding")),
                        false => continue,
                    }
                }
            };
            self.peer.detector.record_activity(clock.elapsed());
            let broken = || Error::unavailable("peer's reply was interrupted");
            let frame = frame.ok_or_else(broken)?;
            let frame = frame.map_err(|error| broken().with_source(error))?;
            if let Ok(bytes) = frame.into_data() {
                self.verified.extend(self.decoder.add(bytes)?);
            }
        }
        Ok(None)
    }
}
