// SPDX-License-Identifier: Apache-2.0
//! The request for file data from a peer, and its reply.

use bytes::Bytes;
use futures::stream::BoxStream;
use larder_core::{ByteRange, FileStatus, Path, Result, UnixMillis, Version};
use serde::{Deserialize, Serialize};

use crate::member::WorkerId;

/// A request to a peer for bytes within one piece.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PieceRequest {
    /// The file to read.
    pub path: Path,
    /// The [`larder_core::FileId`] that the requester computed, as text. A peer whose mount points
    /// to a different location rejects the request.
    pub file: String,
    /// The version to read.
    pub version: Version,
    /// The total length of that version.
    pub length: u64,
    /// The range to read, within one piece.
    pub range: ByteRange,
    /// If `true`, the requester owns the piece and wants only the cached bytes at the start of the
    /// range. Otherwise the peer is considered the owner, and fetches missing data.
    #[serde(rename = "only_kept")]
    pub cached_only: bool,
    /// Whether an earlier response for this range failed checksum verification.
    #[serde(rename = "doubted")]
    pub had_checksum_error: bool,
    /// The name of the reader's access key, whose cache quota is charged for the fetched data.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub share: Option<String>,
    /// Whether a program on the requester has recently listed the file.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_listed: bool,
    /// Whether the read belongs to a batch, whose reader knows its next files.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_in_batch: bool,
    /// The requester. `None` for the data that is sent along with a batched open.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reader: Option<WorkerId>,
    /// Set if the requester passes the range on to other nodes. It then also accepts a referral to
    /// a relay, and a reply that ends before the range does.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub relay_offer: Option<RelayOffer>,
    /// Whether the owner has named this peer as a relay. A relay sends what it has cached or is
    /// receiving, and fetches nothing for the request.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_referred: bool,
}

/// The terms on which a reader takes part in passing data on.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RelayOffer {
    /// The relays that have failed this reader, and must not be named again.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub failed: Vec<WorkerId>,
}

impl PieceRequest {
    /// Returns metadata that pins a read to the requested version.
    pub fn status(&self) -> FileStatus {
        let length = self.length;
        let version = self.version.clone();
        FileStatus { length, version, modified: UnixMillis(0), attributes: None, execute_bits: 0 }
    }

    /// Returns the origin of the local read that serves this request.
    pub fn origin(&self) -> ReadOrigin {
        if self.is_referred { ReadOrigin::ReferredPeer } else { ReadOrigin::Peer }
    }
}

/// Who a read is for, which decides where its missing data comes from.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum ReadOrigin {
    /// A client of this node. Missing data comes from its owner.
    #[default]
    Client,
    /// A peer that considers this node the owner. Missing data comes from the store.
    Peer,
    /// A peer that uses this node as a relay. Data that is missing and not on its way is an error.
    ReferredPeer,
}

/// What a peer replies to a [`PieceRequest`], apart from the bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ReplyPlan {
    /// The start of the requested range that the reply covers.
    pub range: ByteRange,
    /// The number of cached bytes at the start of the requested range.
    pub cached: u64,
    /// The number of uncached bytes that follow those.
    pub missing: u64,
    /// If set, the reply is a referral: no bytes follow, and this node has `range`.
    pub relay: Option<WorkerId>,
}

impl ReplyPlan {
    /// Returns the range whose bytes follow, unless none do.
    pub fn body(&self) -> Option<ByteRange> {
        Some(self.range).filter(|range| self.relay.is_none() && !range.is_empty())
    }
}

/// One item of a peer's streamed reply.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum PiecePart {
    /// The next bytes.
    Bytes(Bytes),
    /// Marks a range of the following bytes as fetched from the store and not yet read by any
    /// client.
    Unread(ByteRange),
}

/// A peer's streamed reply to a [`PieceRequest`].
pub struct PieceReply {
    /// What the reply covers.
    pub plan: ReplyPlan,
    /// Yields exactly the bytes of the plan's body, or ends early with an error.
    pub parts: BoxStream<'static, Result<PiecePart>>,
}
