// SPDX-License-Identifier: Apache-2.0
//! Requests to peers: to load or free data, and to report what they have cached.

use std::{sync::Arc, time::Duration};

use futures::future::join_all;
use larder_core::{ByteRange, Error, FileStatus, Path, Result, UnixMillis};
use larder_protocol::{
    member::WorkerId,
    wire::{
        message::{FreeReply, FreeRequest, LoadReply, NodeResidency},
        peer::{PeerOperation, PeerResponse, Peers, Piece},
    },
};

use super::router::{PeerRouter, peer_request};
use crate::mount::Mount;

/// Timeout for asking peers which version of a file they have cached, which can save a download.
const PEER_VERSION_TIMEOUT: Duration = Duration::from_millis(250);

/// A file version for a peer to load.
#[derive(Clone, Copy)]
pub(crate) struct FileToLoad<'a> {
    pub(crate) path: &'a Path,
    pub(crate) role: LoadRole,
    pub(crate) share: Option<&'a str>,
    pub(crate) status: &'a FileStatus,
    /// When the metadata was last validated against the store.
    pub(crate) checked: UnixMillis,
}

/// As what a peer loads a range.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum LoadRole {
    Owner,
    /// The next owner, after a node that leaves.
    Successor,
    /// A node that keeps a copy for its own readers.
    Replica,
}

impl PeerRouter {
    /// Asks a peer to load a range of a file.
    pub(crate) async fn load_on_peer(
        &self,
        mount: &Mount,
        node: WorkerId,
        file: FileToLoad<'_>,
        range: ByteRange,
    ) -> Result<LoadReply> {
        let peers = self.peers(mount).ok_or_else(unexpected_response)?;
        // Metadata that needs revalidation is sent with the maximum age.
        let age = match file.checked {
            UnixMillis(0) => Duration::MAX,
            checked => self.clock.steady().since(checked),
        };
        let request = PeerOperation::Load {
            path: file.path.clone(),
            status: file.status.clone(),
            age,
            range,
            displaces: file.role != LoadRole::Successor,
            is_replica: file.role == LoadRole::Replica,
            share: file.share.map(str::to_owned),
        };
        match peers.send_request(node, peer_request(mount, request)).await? {
            PeerResponse::Loaded(reply) => Ok(reply),
            _ => Err(unexpected_response()),
        }
    }

    /// Has `node` load the first piece of a file's current version, and returns that version.
    pub(crate) async fn load_first_on_peer(
        &self,
        mount: &Mount,
        node: WorkerId,
        path: &Path,
        share: Option<String>,
    ) -> Result<(Option<FileStatus>, LoadReply)> {
        let peers = self.peers(mount).ok_or_else(unexpected_response)?;
        let request = PeerOperation::LoadFirst { key: path.key.clone(), share };
        match peers.send_request(node, peer_request(mount, request)).await? {
            PeerResponse::LoadedFirst(status, reply) => Ok((status, reply)),
            _ => Err(unexpected_response()),
        }
    }

    /// Forwards a free request to all peers and adds their results to `reply`.
    pub(crate) async fn free_on_peers(
        &self,
        mount: &Mount,
        request: &FreeRequest,
        reply: &mut FreeReply,
    ) {
        let Some(peers) = self.peers(mount) else { return };
        let others = peers.others().into_iter().map(|node| async move {
            let free = peer_request(mount, PeerOperation::Free(request.clone()));
            (node, peers.send_request(node, free).await)
        });
        reply.unconfirmed.extend(peers.absent().iter().map(ToString::to_string));
        for (node, response) in join_all(others).await {
            match response {
                Ok(PeerResponse::Freed(freed)) => {
                    reply.bytes += freed.bytes;
                    reply.files = reply.files.max(freed.files);
                }
                Ok(_) | Err(_) => reply.unconfirmed.push(node.to_string()),
            }
        }
    }

    /// Returns the peers that have data of this version cached, largest amount first.
    pub(crate) async fn holders_of(
        &self,
        mount: &Mount,
        path: &Path,
        status: &FileStatus,
        piece: Option<(Piece, ByteRange)>,
    ) -> Vec<NodeResidency> {
        let Some(peers) = self.peers(mount) else { return Vec::new() };
        let request = PeerOperation::CachedBytes {
            key: path.key.clone(),
            version: status.version.clone(),
            length: status.length,
            range: piece.map(|(_, range)| range),
        };
        let request = peer_request(mount, request);
        let file = mount.file_id(&path.key);
        let nodes =
            piece.map_or_else(|| peers.others(), |(piece, _)| peers.holders(piece.slot(file)));
        let others = nodes.into_iter().map(|node| {
            let request = request.clone();
            async move { (node, peers.send_request(node, request).await) }
        });
        let responses = join_all(others).await.into_iter();
        let mut holders: Vec<NodeResidency> = responses
            .filter_map(|(node, response)| match response {
                Ok(PeerResponse::CachedBytes(bytes)) if bytes > 0 => {
                    Some(NodeResidency { node: node.to_string(), bytes })
                }
                _ => None,
            })
            .collect();
        holders.sort_by_key(|holder| std::cmp::Reverse(holder.bytes));
        holders
    }

    /// Asks the owner of a file for the metadata of the version that it has cached, and its age.
    pub(crate) async fn status_cached_by_owner(
        &self,
        mount: &Mount,
        path: &Path,
    ) -> Option<(FileStatus, Duration)> {
        let peers = self.peers(mount)?;
        let slot = Piece::at(0, 0).slot(mount.file_id(&path.key));
        let owner = self.responsive_owner(mount, peers, slot)?;
        match self.cached_version_at(peers, owner, mount, path).await? {
            PeerResponse::Status(status, age) => Some((status?, age)),
            _ => None,
        }
    }

    async fn cached_version_at(
        &self,
        peers: &Arc<dyn Peers>,
        node: WorkerId,
        mount: &Mount,
        path: &Path,
    ) -> Option<PeerResponse> {
        let request = peer_request(mount, PeerOperation::CachedVersion { key: path.key.clone() });
        self.clock
            .timeout(PEER_VERSION_TIMEOUT, self.batcher.ask(peers, node, request))
            .await
            .and_then(Result::ok)
    }

    /// Asks peers which version of a file they have cached. Called on the file's owner: if the
    /// store confirms that version, the data can come from a peer instead of the store.
    pub(crate) async fn version_cached_by_peer(
        &self,
        mount: &Mount,
        path: &Path,
    ) -> Option<FileStatus> {
        let peers = self.peers(mount)?;
        let holders = peers.holders(Piece::at(0, 0).slot(mount.file_id(&path.key)));
        let responses =
            holders.into_iter().map(|node| self.cached_version_at(peers, node, mount, path));
        join_all(responses).await.into_iter().find_map(|response| match response {
            Some(PeerResponse::Status(cached, _)) => cached,
            _ => None,
        })
    }
}

/// Returns the pieces of a file in order, each with its byte range.
pub(crate) fn pieces(length: u64) -> Vec<(Piece, ByteRange)> {
    let mut pieces = Vec::new();
    let mut start = 0;
    while start < length {
        let piece = Piece::at(start, length);
        pieces.push((piece, ByteRange::new(start, piece.end)));
        start = piece.end;
    }
    pieces
}

/// Returns the error for a peer response of the wrong type.
fn unexpected_response() -> Error {
    Error::unsupported("unexpected response type from a peer")
}
