// SPDX-License-Identifier: Apache-2.0
//! Fetches data from peers. The node that owns a piece is tried first, then the nodes that held it
//! previously, then the store.
//!
//! The owner may refer the fetch to a relay. If that fails, the fetch returns to the owner.

use std::{sync::Arc, time::Duration};

use futures::{StreamExt, TryStreamExt, future::ready, stream};
use larder_core::{ByteRange, Error, ErrorKind, FileContent, Result};
use larder_protocol::{
    member::WorkerId,
    wire::{
        batch::BatchScope,
        peer::{Peers, Piece, PiecePart, PieceReply, PieceRequest, ReplyPlan},
    },
};

use super::{
    body::{BodySender, FetchBody},
    fetch::FetchSource,
    fetcher::{FetchTask, Fetcher},
};
use crate::mount::FileVersion;

/// A shorter fetch takes no longer than the round trip to a relay.
const RELAYED_LENGTH_MIN: u64 = 256 << 10;
/// How long a relay that is alive may send nothing. It may be waiting for the store through others.
const RELAY_WAIT_MAX: Duration = Duration::from_secs(10);

/// The result of asking peers for a range.
pub(super) enum PeerRead {
    /// A peer sends the range, or its start.
    Body(FetchBody),
    /// The store must be read up to `end`. A peer may have the data beyond that.
    Missing { end: u64 },
}

impl FetchTask {
    /// Keeps the fetch from being referred to a relay that has failed it.
    pub(super) fn avoid_relay(&self, relay: WorkerId, error: &Error) {
        tracing::debug!(path = %self.file.path, %relay, %error, "relay failed; asking the owner");
        if !self.retries_after(error) {
            self.fetch.selector.record_failed_relay(relay);
        }
    }

    /// Returns whether to ask the same peer again, which is done once after corrupt data. That
    /// request makes the peer verify its pages and drop the corrupt ones.
    fn retries_after(&self, error: &Error) -> bool {
        error.kind() == ErrorKind::Corrupt && self.fetch.selector.record_corruption()
    }
}

impl Fetcher {
    /// Returns the source to fetch from at `offset`, and the end offset of the range for which that
    /// source is valid.
    pub(crate) fn select_source(
        &self,
        file: &FileVersion,
        offset: u64,
        length: u64,
    ) -> (FetchSource, u64) {
        let Some(peers) = self.router.peers(&file.mount) else {
            return (FetchSource::Store, u64::MAX);
        };
        let piece = Piece::at(offset, length);
        let slot = piece.slot(file.mount.file_id(&file.path.key));
        let owner = self.router.responsive_owner(&file.mount, peers, slot);
        (owner.map_or(FetchSource::Holders, FetchSource::Peer), piece.end)
    }

    /// Tells the page store whether the pages being read are owned by this node or are replicas.
    pub(crate) fn update_ownership(
        &self,
        file: &FileVersion,
        content: FileContent,
        range: ByteRange,
    ) {
        if self.router.peers(&file.mount).is_some() {
            let (source, _) = self.select_source(file, range.start, content.length);
            self.pages.set_ownership(content, range, source.host());
        }
    }

    /// Requests `range` from peers.
    pub(super) async fn read_from_peers(
        self: &Arc<Self>,
        task: &FetchTask,
        range: ByteRange,
    ) -> PeerRead {
        let FetchTask { file, fetch, .. } = task;
        let Some(peers) = self.router.peers(&file.mount) else {
            return PeerRead::Missing { end: range.end };
        };
        let request = PieceRequest {
            path: file.path.clone(),
            file: file.mount.file_id(&file.path.key).to_string(),
            version: file.version.clone(),
            length: fetch.content.length,
            range,
            cached_only: false,
            had_checksum_error: fetch.selector.saw_corruption(),
            share: self.rules.share_of(&file.path),
            is_listed: self.walks.includes(&file.path, self.clock.elapsed()),
            is_in_batch: BatchScope::current().is_some(),
            reader: Some(self.router.id),
            relay_offer: None,
            is_referred: false,
        };
        if let Some(body) = self.read_from_owner(task, peers, &request).await {
            return PeerRead::Body(body);
        }
        let mut end = range.end;
        if fetch.selector.source() == FetchSource::Holders {
            let slot = Piece::at(range.start, fetch.content.length)
                .slot(file.mount.file_id(&file.path.key));
            let request = PieceRequest { cached_only: true, ..request };
            for holder in peers.holders(slot) {
                match peers.read(holder, request.clone()).await {
                    Ok(reply) if reply.plan.body().is_some() => {
                        return PeerRead::Body(self.peer_body(reply, task));
                    }
                    Ok(reply) => end = end.min(range.start + reply.plan.missing),
                    Err(error) => {
                        tracing::debug!(%holder, %error, "failed to query a peer for cached data")
                    }
                }
            }
        }
        PeerRead::Missing { end }
    }

    /// Asks the owner, and follows its referrals. Returns `None` once no peer is left to ask.
    async fn read_from_owner(
        self: &Arc<Self>,
        task: &FetchTask,
        peers: &Arc<dyn Peers>,
        request: &PieceRequest,
    ) -> Option<FetchBody> {
        let FetchTask { file, fetch, .. } = task;
        let can_relay = fetch.stop() - fetch.start >= RELAYED_LENGTH_MIN
            && !self.rules.bypasses_cache(&file.path);
        while let FetchSource::Peer(owner) = fetch.selector.source() {
            let relay_offer = fetch.selector.relay_offer().filter(|_| can_relay);
            let offering = PieceRequest { relay_offer, ..request.clone() };
            let read = self.router.batcher.read(peers, owner, offering);
            let reply = match self.router.with_owner_timeout(&file.mount, owner, read).await {
                Ok(reply) => reply,
                Err(error) => {
                    self.fail_over(task, request.range.start, &error);
                    continue;
                }
            };
            let ReplyPlan { range, cached, missing, relay } = reply.plan;
            if missing > 0 {
                fetch.selector.missing_at_owner.get_or_init(|| range.start + cached);
            }
            let Some(relay) = relay else { return Some(self.peer_body(reply, task)) };
            let referred = PieceRequest {
                range,
                is_referred: true,
                share: None,
                is_listed: false,
                ..request.clone()
            };
            match self.read_from_relay(task, peers, relay, referred).await {
                Ok(body) => return Some(body),
                Err(error) => task.avoid_relay(relay, &error),
            }
        }
        None
    }

    async fn read_from_relay(
        self: &Arc<Self>,
        task: &FetchTask,
        peers: &Arc<dyn Peers>,
        relay: WorkerId,
        request: PieceRequest,
    ) -> Result<FetchBody> {
        let reply = self.clock.within(RELAY_WAIT_MAX, peers.read(relay, request)).await?;
        let body = self.peer_body(reply, task);
        let clock = self.clock.clone();
        let timed = stream::try_unfold((body.stream, clock), |(mut chunks, clock)| async move {
            let chunk = clock.within(RELAY_WAIT_MAX, chunks.try_next()).await?;
            Ok(chunk.map(|chunk| (chunk, (chunks, clock))))
        });
        Ok(FetchBody { stream: timed.boxed(), sender: BodySender::Relay(relay), ..body })
    }

    /// Converts a peer's reply into a body. Ranges that the peer fetched but no client has
    /// read yet are recorded as unread on this node, so that their first read is not counted as a
    /// hit.
    fn peer_body(self: &Arc<Self>, reply: PieceReply, task: &FetchTask) -> FetchBody {
        let this = Arc::clone(self);
        let content = task.fetch.content;
        let prediction = task.prediction;
        let bytes = reply.parts.try_filter_map(move |part| {
            ready(Ok(match part {
                PiecePart::Bytes(bytes) => Some(bytes),
                PiecePart::Unread(range) => {
                    this.unread.add(content, range, prediction, this.clock.elapsed());
                    None
                }
            }))
        });
        FetchBody::from_cache(bytes.boxed(), reply.plan.range.end)
    }

    /// Switches a fetch to the next source after a peer has failed.
    pub(super) fn fail_over(&self, task: &FetchTask, position: u64, error: &Error) {
        let FetchTask { file, fetch, .. } = task;
        if task.retries_after(error) {
            return;
        }
        let path = &file.path;
        let source = fetch.selector.source();
        tracing::debug!(%path, ?source, %error, "peer read failed; trying the next source");
        let current = fetch.selector.source();
        let (selected, _) = self.select_source(file, position, fetch.content.length);
        let next = match (current, selected) {
            (FetchSource::Peer(failed), FetchSource::Peer(next)) if failed != next => {
                FetchSource::Peer(next)
            }
            (FetchSource::Peer(_), _) => FetchSource::Holders,
            (FetchSource::Holders | FetchSource::Store, _) => FetchSource::Store,
        };
        fetch.selector.fail_over(next);
    }
}
