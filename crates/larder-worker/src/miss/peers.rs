// SPDX-License-Identifier: Apache-2.0
//! Fetches data from peers. The node that owns a piece is tried first, then the nodes that held it
//! previously, then the store.

use std::sync::Arc;

use futures::{StreamExt, TryStreamExt, future::ready};
use larder_core::{ByteRange, Error, ErrorKind, FileContent};
use larder_protocol::wire::peer::{Piece, PiecePart, PieceReply, PieceRequest};
use larder_ufs::under_storage::ByteStream;

use super::{
    fetch::FetchSource,
    fetcher::{FetchTask, Fetcher},
};
use crate::mount::FileVersion;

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

    /// Requests `range` from peers. If a peer has the data, returns its reply and the offset at
    /// which the reply ends. Otherwise returns `None` and the offset up to which the store should
    /// be read; a peer may have the data beyond that offset.
    pub(super) async fn read_from_peers(
        &self,
        task: &FetchTask,
        range: ByteRange,
    ) -> (Option<PieceReply>, u64) {
        let FetchTask { file, fetch, .. } = task;
        let Some(peers) = self.router.peers(&file.mount) else { return (None, range.end) };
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
            wants_unread: true,
        };
        while let FetchSource::Peer(owner) = fetch.selector.source() {
            let read = self.router.batcher.read((peers, owner), request.clone());
            match self.router.with_owner_timeout(&file.mount, owner, read).await {
                Ok(reply) => {
                    if reply.missing > 0 {
                        fetch.selector.missing_at_owner.get_or_init(|| range.start + reply.cached);
                    }
                    return (Some(reply), range.end);
                }
                Err(error) => self.fail_over(task, range.start, &error),
            }
        }
        let mut end = range.end;
        if fetch.selector.source() == FetchSource::Holders {
            let slot = Piece::at(range.start, fetch.content.length)
                .slot(file.mount.file_id(&file.path.key));
            let request = PieceRequest { cached_only: true, ..request };
            for holder in peers.holders(slot) {
                match peers.read(holder, request.clone()).await {
                    Ok(reply) if reply.length > 0 => {
                        let end = range.start + reply.length;
                        return (Some(reply), end);
                    }
                    Ok(reply) => end = end.min(range.start + reply.missing),
                    Err(error) => {
                        tracing::debug!(%holder, %error, "failed to query a peer for cached data")
                    }
                }
            }
        }
        (None, end)
    }

    /// Converts a peer's reply into a byte stream. Ranges that the peer fetched but no client has
    /// read yet are recorded as unread on this node, so that their first read is not counted as a
    /// hit.
    pub(super) fn peer_body(self: &Arc<Self>, reply: PieceReply, task: &FetchTask) -> ByteStream {
        let (this, content, prediction) = (Arc::clone(self), task.fetch.content, task.prediction);
        let bytes = reply.parts.try_filter_map(move |part| {
            ready(Ok(match part {
                PiecePart::Bytes(bytes) => Some(bytes),
                PiecePart::Unread(range) => {
                    this.unread.add(content, range, prediction, this.clock.elapsed());
                    None
                }
            }))
        });
        bytes.boxed()
    }

    /// Switches a fetch to the next source after a peer has failed.
    pub(super) fn fail_over(&self, task: &FetchTask, position: u64, error: &Error) {
        let FetchTask { file, fetch, .. } = task;
        // On corrupt data, retry the same peer once: the retry makes it verify its pages and
        // replace the corrupt ones.
        if error.kind() == ErrorKind::Corrupt && fetch.selector.record_corruption() {
            return;
        }
        let (path, source) = (&file.path, fetch.selector.source());
        tracing::debug!(%path, ?source, %error, "peer read failed; trying the next source");
        let next = match (
            fetch.selector.source(),
            self.select_source(file, position, fetch.content.length).0,
        ) {
            (FetchSource::Peer(failed), FetchSource::Peer(next)) if failed != next => {
                FetchSource::Peer(next)
            }
            (FetchSource::Peer(_), _) => FetchSource::Holders,
            (FetchSource::Holders | FetchSource::Store, _) => FetchSource::Store,
        };
        fetch.selector.fail_over(next);
    }
}
