// SPDX-License-Identifier: Apache-2.0
//! The peer wire protocol: routes, headers and messages.

use std::{collections::BTreeMap, str::FromStr};

use http::HeaderMap;
use larder_core::{MountName, UnixMillis};
use larder_protocol::member::Member;
use serde::{Deserialize, Serialize};

use crate::{roster::RosterGossip, twins::TwinGossip};

/// Route for heartbeats and membership gossip.
pub(crate) const HELLO: &str = "/v1/hello";
/// Route for reading file data.
pub(crate) const PIECE: &str = "/v1/piece";
/// Route for the opens and small reads of a batch.
pub(crate) const BATCH: &str = "/v1/batch";
/// Route for the other worker operations.
pub(crate) const ASK: &str = "/v1/ask";
/// Route that asks a node whether it accepts, or has applied, a change to a mount.
pub(crate) const MOUNT_CHANGE: &str = "/v1/mount-change";
/// Route for all replicated state.
pub(crate) const REPLICATE: &str = "/v1/replicate";
/// Route for the file list of a job.
pub(crate) const JOB_FILES: &str = "/v1/job-files";
/// Route for a node's statistics.
pub(crate) const VIEW: &str = "/v1/view";
/// Route for a node's part of a support bundle.
pub(crate) const SUPPORT: &str = "/v1/support";
/// Route for the messages of file locks.
pub(crate) const LOCKS: &str = "/v1/locks";
/// Route for storing and fetching the parts of multipart uploads started on the node.
pub(crate) const UPLOADS: &str = "/v1/uploads";
/// Header with the HMAC of an upload reply's body, which also binds the reply to its request.
pub(crate) const BODY_PROOF: &str = "larder-body-proof";
/// Header with the HMAC that authenticates a request or reply.
pub(crate) const PROOF: &str = "larder-proof";
/// Header with the sender's protocol number, in every request and reply.
pub(crate) const PROTOCOL_NUMBER: &str = "larder-protocol";
/// Header with the number of contiguous cached bytes at the start of the range.
pub(crate) const CACHED: &str = "larder-kept";
/// Header with the number of uncached bytes that follow the cached ones.
pub(crate) const MISSING: &str = "larder-missing";
/// Header with the number of bytes that the reply covers. Only a reader that has offered to relay
/// needs it.
pub(crate) const LENGTH: &str = "larder-length";
/// Header of a referral, with the ID of the relay as a decimal number.
pub(crate) const RELAY: &str = "larder-relay";
/// Header with the number of nodes that are reading from the sender, if there are several.
pub(crate) const READERS: &str = "larder-readers";
/// Header with what the node has waited for before it replied.
pub(crate) const WAITS: &str = "larder-waits";
/// Maximum request size in bytes: enough for gossip about a thousand nodes, or for a request with a
/// 1,024-byte object key.
pub(crate) const REQUEST_MAX: usize = 1 << 20;

/// Returns the value of a header that holds a decimal number.
pub(crate) fn number_in<T: FromStr>(headers: &HeaderMap, name: &str) -> Option<T> {
    headers.get(name)?.to_str().ok()?.parse().ok()
}

/// A heartbeat with the sender's identity and its view of the cluster. The reply is a `Hello` too.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(crate) struct Hello {
    /// The sender.
    pub(crate) me: Member,
    /// The peers that the sender can reach. Omitted if the receiver's membership digest equals the
    /// sender's.
    pub(crate) others: Vec<Member>,
    /// A digest of the sender and its reachable peers. Equal digests mean equal views.
    pub(crate) digest: u64,
    /// The sender's version, capacity and other details.
    pub(crate) about: NodeInfo,
    /// Roster gossip.
    pub(crate) roster: RosterGossip,
    /// The processes that share a node ID.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) twins: Vec<TwinGossip>,
    /// Whether two processes with the receiver's ID advertise the receiver's address.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) is_address_shared: bool,
}

/// Information that a node reports about itself, mainly for status output.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
pub struct NodeInfo {
    /// Identifies the process, to distinguish two processes with the same node ID.
    pub instance: u64,
    /// The node's Larder version.
    pub version: String,
    /// The node's wall-clock time.
    pub now: UnixMillis,
    /// The node's cache capacity in bytes.
    pub capacity_bytes: u64,
    /// The fraction of the node's reads that needed no data from a backing store.
    pub hit_ratio: Option<f64>,
    /// The node's shared mounts, and the location that each points to.
    pub mounts: BTreeMap<MountName, String>,
    /// After how many seconds members expire, if they do.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub expire_after_s: Option<u64>,
    /// A hash of the rules in the node's configuration.
    pub rules_digest: Option<u64>,
    /// The URL of the node's S3 front end, if other machines can reach it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub s3_url: Option<String>,
}
