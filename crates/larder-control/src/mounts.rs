// SPDX-License-Identifier: Apache-2.0
//! The bodies of `/v1/mounts`.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use serde_json::Value;

/// Where a mount is defined.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum MountOrigin {
    /// The node's configuration file.
    File,
    /// An environment variable of `larder up`.
    Environment,
    /// A flag of `larder up`.
    Flag,
    /// The cluster, which has the mount from the configuration of a node.
    Cluster,
    /// `larder mount add`.
    Command,
    /// A bucket that the mount `*` lists.
    Bucket,
}

/// One mount in the reply to `GET /v1/mounts`.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct MountListing {
    /// The mount's name, or `*`.
    pub name: String,
    /// The location in the store.
    pub uri: String,
    /// Where the mount is defined.
    pub origin: MountOrigin,
    /// Whether files may be written.
    pub writable: bool,
    /// Whether the nodes serve the mount's files to each other.
    pub shared: bool,
    /// The settings that were given explicitly, other than the name and the URI.
    pub settings: BTreeMap<String, Value>,
    /// Whether this node's configuration and the cluster disagree about the mount.
    pub overrides_cluster: bool,
    /// Why the mount's latest definition is not in effect on this node.
    pub problem: Option<String>,
}

/// What a [`MountChangeBody`] does.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum MountOperation {
    /// Adds a mount.
    Add,
    /// Changes settings of a mount.
    Set,
    /// Removes a mount.
    Remove,
}

/// The body of `POST /v1/mounts`.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct MountChangeBody {
    /// The mount's name, or `*`.
    pub name: String,
    /// What to do.
    pub verb: MountOperation,
    /// Settings as in a `[[mount]]` table, including `uri`. `null` restores the default.
    #[serde(default)]
    pub settings: BTreeMap<String, Value>,
    /// Whether to skip the test of the store and the check for pending uploads.
    #[serde(default)]
    pub force: bool,
}

/// The reply to `POST /v1/mounts`. The change is saved, whatever the fields say.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct MountChangeResult {
    /// The mount on this node, if it exists after the change.
    pub mount: Option<MountListing>,
    /// The nodes that have not confirmed the change, each with the reason.
    pub unconfirmed: Vec<String>,
    /// The nodes that have the change but cannot apply it yet, each with the reason.
    pub failed: Vec<String>,
    /// Effects that the caller may not expect.
    pub warnings: Vec<String>,
}
