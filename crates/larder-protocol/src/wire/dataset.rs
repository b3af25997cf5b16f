// SPDX-License-Identifier: Apache-2.0
//! Datasets, and the rules and pins that keep them cached.

use larder_core::{Freshness, Path, Priority, UnixMillis};
use serde::{Deserialize, Serialize};

use super::{
    bill::RevalidationCost,
    zone::{Zone, ZoneReport},
};

/// A path rule, and the cache usage of the files it covers.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RuleReport {
    /// The path that the rule applies to.
    pub path: String,
    /// Whether its limits are those of the whole cluster, and not of each node.
    #[serde(default)]
    pub is_cluster_wide: bool,
    /// Whether files are cached at all.
    pub cache: bool,
    /// The pin limit: up to this many bytes of the matching files are exempt from eviction.
    pub pin_bytes: Option<u64>,
    /// The files' eviction priority.
    pub priority: Priority,
    /// How long a file is served from the cache after its first page was cached, in seconds.
    pub ttl_s: Option<u64>,
    /// The maximum number of cached bytes.
    pub quota_bytes: Option<u64>,
    /// The maximum number of cached files.
    pub quota_files: Option<u64>,
    /// How long the files' metadata is used before it is revalidated.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub freshness: Option<Freshness>,
    /// How much longer it may be used while the store is unreachable, in seconds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub stale_if_error_s: Option<u64>,
    /// Whether FUSE mounts queue their changes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub write_back: Option<bool>,
    /// Whether the settings that it does not name come from the rules above it. If not, they have
    /// their defaults.
    #[serde(default)]
    pub inherits: bool,
    /// Whether an inheriting rule names its priority, even if that is `normal`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub names_priority: bool,
    /// When a command has set its freshness. Older metadata must be revalidated once.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub freshness_since: Option<UnixMillis>,
    /// Disk space allocated to the files, in bytes.
    pub resident_bytes: u64,
    /// The number of files with at least one cached page.
    pub resident_files: u64,
}

/// A pinned directory or table.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PinReport {
    /// The directory, as `/mount/key`.
    pub path: String,
    /// Whether only the files of a table's snapshot are pinned.
    pub is_table: bool,
    /// Whether a rule has made it, and not a load.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_rule: bool,
    /// The size of its files when they were pinned, or the limit of its rule.
    pub bytes: u64,
    /// When the pin ends, unless it lasts until it is released.
    pub until: Option<UnixMillis>,
    /// The zones that the pin applies to. If empty, all of them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub zones: Vec<String>,
    /// Whether each node keeps all files.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_everywhere: bool,
    /// The access key against whose share it counts.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub share: Option<String>,
}

/// How much of a directory the cluster has cached.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct DatasetReport {
    /// The number of files.
    pub files: u64,
    /// Their total size.
    pub bytes: u64,
    /// Whether `files` and `bytes` are estimates.
    pub is_size_estimated: bool,
    /// The number of files whose cached bytes were counted.
    pub checked_files: u64,
    /// The fraction of the bytes that is cached, in the zone that has the least.
    pub cached: f64,
    /// The error of `cached`, at a confidence of 95 %.
    pub error: f64,
    /// The requests that a load would send, without listings.
    pub load_requests: u64,
    /// The bytes that a load would fetch, for all zones together.
    pub load_bytes: u64,
    /// The price of both, if the mount has prices.
    pub load_cost: Option<f64>,
    /// A job that is loading some of the directory.
    pub loading: Option<String>,
    /// The pins above and below the directory.
    pub pins: Vec<PinReport>,
    /// The rule that applies to it on this node.
    pub rule: Option<RuleReport>,
    /// The zones that were measured. Empty in a cluster without zones.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub zones: Vec<ZoneReport>,
    /// What revalidation costs while all its files are being read; `None` if they never expire.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub revalidation: Option<RevalidationCost>,
}

/// Asks how many bytes of a load one zone can keep at most.
#[derive(Debug, Clone, Copy)]
pub struct RoomRequest<'a> {
    /// The file or directory.
    pub path: &'a Path,
    /// The access key whose share it counts against.
    pub key: Option<&'a str>,
    /// Whether it is to be pinned.
    pub pins: bool,
    /// Whether each node must hold all of it.
    pub is_everywhere: bool,
    /// The zone, if it is not this node's.
    pub zone: Option<&'a Zone>,
}
