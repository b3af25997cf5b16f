// SPDX-License-Identifier: Apache-2.0
//! Messages between peers: requests to read, open, load or evict a file version.
//!
//! Ownership is only a hint: if the owner can't provide the data, a node falls back to the store. A
//! node that serves a peer's request never asks a third node for data that is not already cached,
//! and a relay waits only for nodes that asked the owner before it, so waits can't form a cycle.

use std::{fmt::Debug, sync::Arc, time::Duration};

use larder_async_trait::async_trait;
use larder_core::{
    ByteRange, Error, FileId, FileStatus, Key, MountName, PAGE_SIZE, Path, RangeSpec, Result,
    SEGMENT_SIZE, SegmentIndex, UnixMillis, Version,
};
use serde::{Deserialize, Serialize};

pub use super::piece_read::{PiecePart, PieceReply, PieceRequest, RelayOffer, ReplyPlan};
use super::{
    batch::{PeerAnswers, PeerCall},
    interest::{Declaration, InterestReply, InterestRequest},
    message::{FreeReply, FreeRequest, ListPage, ListRequest, LoadReply},
    move_lock::{LockReply, MoveLock},
    rename::RenameMessage,
    zone::{CachingNode, Zone},
};
use crate::{member::WorkerId, ring::Slot};

/// The unit of ownership, in bytes. It is large enough that a read rarely changes owners, and small
/// enough to spread a large file over all nodes.
pub const PIECE_SIZE: u64 = 8 * SEGMENT_SIZE;
/// The last `TAIL` bytes of a file, which typically hold a footer, belong to the owner of the first
/// piece.
const TAIL: u64 = 64 << 10;

/// A piece of a file: the segment that determines its ring slot, and its end offset.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Piece {
    /// The piece's first segment.
    pub segment: SegmentIndex,
    /// The end offset, exclusive.
    pub end: u64,
}

impl Piece {
    /// Returns the piece that contains `offset` in a file of `length` bytes.
    pub fn at(offset: u64, length: u64) -> Self {
        let first = SegmentIndex(0);
        if length <= PIECE_SIZE {
            return Self { segment: first, end: length };
        }
        let tail = length.saturating_sub(TAIL) / PAGE_SIZE * PAGE_SIZE;
        if offset >= tail {
            return Self { segment: first, end: length };
        }
        let number = offset / PIECE_SIZE;
        let segment = u32::try_from(number * (PIECE_SIZE / SEGMENT_SIZE)).unwrap_or(u32::MAX);
        Self { segment: SegmentIndex(segment), end: ((number + 1) * PIECE_SIZE).min(tail) }
    }

    /// Returns the piece's slot on the ring.
    #[must_use]
    pub fn slot(self, file: FileId) -> Slot {
        Slot::of_segment(file, self.segment)
    }
}

/// A request to a peer for anything other than file data.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct PeerRequest {
    /// The mount that the request is about.
    pub mount: MountName,
    /// The mount's location id on the requester; see [`crate::mounts::MountRecord::location_id`].
    #[serde(rename = "place")]
    pub location_id: String,
    /// The operation to perform.
    #[serde(rename = "question")]
    pub operation: PeerOperation,
    /// The label of the [`larder_core::Cause`] for any store request that this one leads to.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cause: Option<String>,
    /// The name of the [`larder_core::Payer`] of such a request.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub payer: Option<String>,
}

/// The operation of a [`PeerRequest`].
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum PeerOperation {
    /// Return a file's current metadata. If that takes a request to the store, also start fetching
    /// the range that the requester will read next.
    Open {
        /// The file to open.
        key: Key,
        /// The range that will be read.
        span: RangeSpec,
        /// Whether the requester needs attributes.
        attributes: bool,
        /// The greatest age of cached metadata that will do.
        age_max: Duration,
        /// The name of the access key whose cache quota is charged for the fetched data.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        share: Option<String>,
    },
    /// Return the peer's cached metadata for a file, but only if the first page of that file
    /// version is also in the peer's cache.
    #[serde(rename = "kept")]
    CachedVersion {
        /// The file's key.
        key: Key,
    },
    /// Load a range into the peer's cache.
    Load {
        /// The file to load.
        path: Path,
        /// The version to load.
        status: FileStatus,
        /// The time since the store confirmed the version in `status`.
        age: Duration,
        /// The range to load. Except for a replica, the range lies within one piece that the peer
        /// owns.
        range: ByteRange,
        /// Whether a user has asked for the load, and not a node that leaves.
        displaces: bool,
        /// Whether the peer reads the range as its clients would, from the owners or their relays.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        is_replica: bool,
        /// The access key whose share it counts against.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        share: Option<String>,
    },
    /// Load the first piece of the version that the store has now.
    LoadFirst {
        /// The file's key.
        key: Key,
        /// The access key whose share it counts against.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        share: Option<String>,
    },
    /// Return a listing page that is no older than the given duration.
    List(ListRequest, Duration),
    /// Expire other versions of the announced files.
    Announce(Announcement),
    /// Stop using absences older than this, because a file of that age was seen on the mount.
    Watermark(Duration),
    /// Evict a file or a prefix from the cache.
    Free(FreeRequest),
    /// Invalidate the cached metadata of these files, because they were modified.
    Changed(Vec<Key>),
    /// Revalidate these files before their next use, because the store has reported a change.
    Expire(Vec<Key>),
    /// Return the files of all mounts that were changed through the peer within this time, and
    /// notify `node` of later changes, because it was frozen.
    CatchUp {
        /// The requester.
        node: WorkerId,
        /// How far back to look.
        age: Duration,
    },
    /// Record how the requester wants to learn of the changes to all mounts.
    Declare(Declaration),
    /// Register interests, and return the nodes that hold some.
    Interest(InterestRequest),
    /// Take or renew the lock of a move.
    LockMove(MoveLock),
    /// Release the lock of a move.
    UnlockMove(MoveLock),
    /// Return the barriers of the peer's own moves, because `node` has just started.
    ListMoves {
        /// The requester.
        node: WorkerId,
    },
    /// Return whether the peer has been deleting this file within this time.
    FindDeletion(Key, Duration),
    /// Have the mounts apply a step of a rename, or renew the lease of that step.
    FollowRename(RenameMessage),
    /// End a step of a rename, so that the calls continue that it holds back.
    EndRename {
        /// The [`RenameMessage::id`] of the step.
        id: u64,
    },
    /// Return how many bytes of a file version are cached.
    #[serde(rename = "held")]
    CachedBytes {
        /// The file's key.
        key: Key,
        /// The version to look up.
        version: Version,
        /// The total length of that version.
        length: u64,
        /// Count only these bytes.
        range: Option<ByteRange>,
    },
}

/// File versions that a node is about to return to a client.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Announcement {
    /// The files and their metadata.
    pub files: Vec<(Key, FileStatus)>,
    /// How long ago the store reported these versions.
    pub age: Duration,
    /// `true` if the client receives these versions in a listing. `false` if the client is about to
    /// read them, in which case the peer may report a conflict.
    pub is_listed: bool,
}

/// The response to a [`PeerRequest`].
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum PeerResponse {
    /// The file's metadata (`None` if it does not exist), and the time since the store confirmed
    /// it.
    Status(Option<FileStatus>, Duration),
    /// A listing page and its age.
    Page(Arc<ListPage>, Duration),
    /// The result of a load.
    Loaded(LoadReply),
    /// The version whose first piece was loaded (`None` if there is no file), and the result.
    LoadedFirst(Option<FileStatus>, LoadReply),
    /// The result of an eviction.
    Freed(FreeReply),
    /// The number of bytes cached.
    #[serde(rename = "held")]
    CachedBytes(u64),
    /// Files that were changed. The root of a mount stands for all of its files.
    Changed(Vec<Path>),
    /// A registrar's response.
    Interest(InterestReply),
    /// The state of a move's lock.
    Lock(LockReply),
    /// The barriers of the peer's moves.
    Moves(Vec<MoveLock>),
    /// The result of a search for a deletion.
    Deletion {
        /// Whether there was one.
        is_found: bool,
    },
    /// The state of a rename's step.
    Following {
        /// Whether all mounts have applied it. If not, the requester sends it again.
        is_applied: bool,
    },
    /// A cached listing has returned a different version from the one that is about to be read.
    Conflict,
    /// An acknowledgement without data.
    #[serde(rename = "heard")]
    Ack,
}

/// The server side of the peer protocol.
#[async_trait]
pub trait PeerService: Debug + Send + Sync {
    /// Handles a request using the local cache and the store, without contacting other nodes.
    ///
    /// Fails if the mount points to a different location on this node, or the store request fails.
    async fn handle_request(&self, request: PeerRequest) -> Result<PeerResponse>;

    /// Decides what to reply to a request for file data. Does not block on disk I/O.
    ///
    /// Fails if the path refers to a different file on this node, or if a relay lacks the data.
    fn plan_reply(&self, request: &PieceRequest) -> Result<ReplyPlan>;

    /// Returns the number of nodes that are reading file data from this one.
    fn reading_nodes(&self) -> u32;

    /// Marks `range` as read on this node because it is being sent to a peer. Returns the parts of
    /// it that were fetched from the store and had not been read before.
    fn claim(&self, request: &PieceRequest, range: ByteRange) -> Vec<ByteRange>;

    /// Checks that the metadata store responds, by looking up a random key. The key is unlikely to
    /// be in memory, so the call blocks for as long as a real lookup would.
    fn probe_metadata(&self);
}

/// The interface through which a worker reaches its peers.
#[async_trait]
pub trait Peers: Debug + Send + Sync {
    /// Returns the peer to query for `slot`. `None` if this node owns the slot or no other owner is
    /// reachable.
    fn owner(&self, slot: Slot) -> Option<WorkerId>;

    /// As [`Peers::owner`], but first waits a few seconds for an owner that has just gone away.
    async fn settled_owner(&self, slot: Slot) -> Option<WorkerId> {
        self.owner(slot)
    }

    /// Returns the zones by name. Empty if no node has a zone.
    fn zones(&self) -> Vec<Zone> {
        Vec::new()
    }

    /// As [`Peers::settled_owner`], in another zone. `None` if no owner there is reachable.
    async fn settled_owner_in(&self, _zone: &str, _slot: Slot) -> Option<WorkerId> {
        None
    }

    /// Returns the reachable nodes of another zone that its readers get `slot` from, best first.
    fn holders_in(&self, _zone: &str, _slot: Slot) -> Vec<WorkerId> {
        Vec::new()
    }

    /// Returns the nodes of another zone, or of this node's zone including this node. Leaves out
    /// the nodes that are leaving, and the cache-only nodes that are away.
    fn nodes_in(&self, _zone: Option<&str>) -> Vec<CachingNode> {
        Vec::new()
    }

    /// Returns the address of another node, if it is known.
    fn address(&self, _node: WorkerId) -> Option<String> {
        None
    }

    /// Returns the address of the reachable node that owns `slot`, which may be this one.
    fn owner_address(&self, _slot: Slot) -> Option<String> {
        None
    }

    /// Returns other nodes that may cache data for a slot that this node owns, such as its previous
    /// owner.
    fn holders(&self, slot: Slot) -> Vec<WorkerId>;

    /// Returns the new owner of a slot that this node owned before it started leaving. `None` if
    /// this node did not own it.
    fn successor(&self, slot: Slot) -> Option<WorkerId>;

    /// Reads a range from a peer.
    ///
    /// Fails if the peer is unreachable, rejects the request or lacks the data. The caller can fall
    /// back to the store.
    async fn read(&self, node: WorkerId, request: PieceRequest) -> Result<PieceReply>;

    /// Sends a request to a peer and returns its response.
    async fn send_request(&self, node: WorkerId, request: PeerRequest) -> Result<PeerResponse>;

    /// Returns whether this transport implements [`Peers::send_batch`].
    fn sends_batches(&self) -> bool {
        false
    }

    /// Sends several calls to a peer in one request.
    async fn send_batch(&self, _node: WorkerId, _calls: Vec<PeerCall>) -> Result<PeerAnswers> {
        Err(Error::unsupported("this transport does not send batches"))
    }

    /// Returns all known peers, including currently unreachable ones.
    fn others(&self) -> Vec<WorkerId>;

    /// Returns the members that [`Peers::others`] omits: those that have been unreachable for a
    /// long time, or have not responded since this node started.
    fn absent(&self) -> Vec<WorkerId> {
        Vec::new()
    }

    /// Returns the peers that are believed to be reachable, or were very recently.
    fn reachable(&self) -> Vec<WorkerId>;

    /// Returns whether a peer answers, or has done so within `time`.
    fn was_heard_within(&self, node: WorkerId, _time: Duration) -> bool {
        self.reachable().contains(&node)
    }

    /// Returns whether a peer has missed so many probes that requests to it fail.
    fn is_silent(&self, _node: WorkerId) -> bool {
        false
    }

    /// Returns the number of peers up to which it is cheaper to tell all of them of each change
    /// than to find out who is interested.
    fn broadcast_max(&self) -> usize {
        3
    }

    /// Records that a peer is alive, although it may have missed its heartbeats.
    fn record_contact(&self, _node: WorkerId) {}

    /// Gives up ownership of all slots. Returns once the peers have been notified.
    async fn leave(&self);

    /// Returns the status of all nodes, this one first.
    fn report(&self) -> Vec<NodeReport>;
}

/// The status of a cluster node, as seen from this node.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
pub struct NodeReport {
    /// The node's id.
    pub id: String,
    /// The node's address for peer traffic.
    pub address: String,
    /// `here`, `ok`, `joining`, `leaving` or `away`.
    pub state: String,
    /// When the node last responded, if it is unreachable.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub away_since: Option<UnixMillis>,
    /// The node's share of the ring, in thousandths.
    pub share: u32,
    /// Bytes that the reporting node has read from the node described here.
    pub read_bytes: u64,
    /// The node's zone. Nodes in other zones are members, but are not asked for data.
    #[serde(default)]
    pub zone: String,
    /// The node's cache capacity in bytes.
    #[serde(default)]
    pub capacity_bytes: u64,
    /// The fraction of the node's reads that needed no data from a store; `None` before its first
    /// read.
    #[serde(default)]
    pub hit_ratio: Option<f64>,
    /// One message for each difference between the node described here and the reporting node.
    #[serde(default)]
    pub differs: Vec<String>,
}

impl NodeReport {
    /// Returns a warning, without a final period, if any of `nodes` is unreachable.
    pub fn partition_warning<'a>(nodes: impl ExactSizeIterator<Item = &'a Self>) -> Option<String> {
        let known = nodes.len();
        let reached = nodes.filter(|node| node.state != "away").count();
        (reached < known).then(|| {
            format!(
                "Only {reached} of {known} known nodes can be reached: the cluster may be \
                 partitioned, and key changes and purges stay unconfirmed"
            )
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pieces_are_contiguous_and_the_tail_belongs_to_the_first() {
        for length in [0, 1, PIECE_SIZE, PIECE_SIZE + 1, 3 * PIECE_SIZE, 3 * PIECE_SIZE + 100_000] {
            let mut offset = 0;
            let mut pieces = Vec::new();
            while offset < length {
                let piece = Piece::at(offset, length);
                assert_eq!(Piece::at(piece.end - 1, length), piece);
                assert!(
                    piece.end > offset
                        && (piece.end.is_multiple_of(PAGE_SIZE) || piece.end == length)
                );
                offset = piece.end;
                pieces.push(piece.segment.0);
            }
            assert_eq!(offset, length);
            assert!(pieces.last().is_none_or(|last| *last == 0), "{length}: {pieces:?}");
        }
    }
}
