// SPDX-License-Identifier: Apache-2.0
//! Streams file data from a peer. Each frame is verified before its bytes are yielded, and the
//! stream fails quickly if the peer dies or its disk hangs.

use std::{
    collections::VecDeque,
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use futures::{StreamExt, stream};
use http::{HeaderMap, Response};
use http_body_util::BodyExt;
use hyper::body::Incoming;
use larder_core::{
    ByteRange, Error, Result,
    request::{Wait, waiting},
};
use larder_protocol::{
    member::WorkerId,
    wire::peer::{PiecePart, PieceReply, PieceRequest, ReplyPlan},
};

use crate::{
    failure_detector,
    frame::FrameDecoder,
    nodes::{Cluster, PeerHandle},
    wire::{CACHED, LENGTH, MISSING, READERS, RELAY, number_in},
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
    /// What the peer waits for when it lacks bytes.
    upstream: Wait,
    /// The readers that the peer had when it replied. They count for as long as data arrives.
    readers: Option<u32>,
}

impl PieceStream {
    /// Turns the response to `request` into a stream of verified parts.
    pub(crate) fn open(
        nodes: Arc<Cluster>,
        peer: PeerHandle,
        request: &PieceRequest,
        reply: Response<Incoming>,
    ) -> Result<PieceReply> {
        let plan = plan_of(request, reply.headers())?;
        let Some(range) = plan.body() else {
            return Ok(PieceReply { plan, parts: stream::empty().boxed() });
        };
        let decoder = FrameDecoder::at(range.start);
        let this = Self {
            nodes,
            peer,
            decoder,
            verified: VecDeque::new(),
            remaining: range.length(),
            cached: plan.cached,
            upstream: if request.is_referred { Wait::Peer } else { Wait::Store },
            readers: number_in(reply.headers(), READERS),
            body: reply.into_body(),
        };
        let parts = stream::try_unfold(this, |mut this| async move {
            Ok(this.next().await?.map(|part| (part, this)))
        });
        Ok(PieceReply { plan, parts: parts.boxed() })
    }

    /// Returns the next part, or `None` after the last byte.
    async fn next(&mut self) -> Result<Option<PiecePart>> {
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
            let cause = if self.cached > 0 { Wait::Peer } else { self.upstream };
            let began = clock.elapsed();
            let frame = tokio::select! {
                biased;
                frame = waiting(cause, self.body.frame()) => frame,
                () = self.nodes.wait_for_failure(&self.peer) => {
                    return Err(Error::unavailable("peer stopped responding"));
                }
                () = wait_for_hung_disk(&self.nodes), if self.cached > 0 => {
                    return Err(Error::unavailable("peer's disk is not responding"));
                }
            };
            let now = clock.elapsed();
            self.peer.detector.record_activity(now);
            if let Some(readers) = self.readers {
                self.nodes.congestion.record(readers, now);
            }
            if self.cached > 0 {
                self.nodes.congestion.record_pause(now.saturating_sub(began), now);
            }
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

/// Reads the plan of a reply from its headers.
fn plan_of(request: &PieceRequest, headers: &HeaderMap) -> Result<ReplyPlan> {
    let cached = number_in(headers, CACHED).unwrap_or(0);
    let missing = number_in(headers, MISSING).unwrap_or(0);
    let mut length = request.range.length();
    let mut relay = None;
    if request.cached_only {
        length = length.min(cached);
    } else if request.relay_offer.is_some() {
        length = length.min(number_in(headers, LENGTH).unwrap_or(length));
        relay = number_in(headers, RELAY).map(WorkerId);
        if length == 0 {
            return Err(Error::unavailable("peer's reply covers none of the range"));
        }
    }
    let range = ByteRange::new(request.range.start, request.range.start + length);
    Ok(ReplyPlan { range, cached, missing, relay })
}

/// Returns once cached data is overdue. Time in which this node was overloaded does not count.
async fn wait_for_hung_disk(nodes: &Cluster) {
    let mut waited = Duration::ZERO;
    while waited.is_zero() || waited < nodes.stretched(CACHED_READ_TIMEOUT) {
        if failure_detector::wait(&nodes.settings.clock, CACHED_READ_TIMEOUT).await {
            waited += CACHED_READ_TIMEOUT;
        }
    }
}
