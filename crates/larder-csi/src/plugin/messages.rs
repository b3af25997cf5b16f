// SPDX-License-Identifier: Apache-2.0
//! The fields of the protocol messages that the plugin uses. Source: `csi.proto` of the CSI
//! specification 1.x, and the kubelet's `pluginregistration/v1/api.proto`.

use std::collections::BTreeMap;

use prost::Message;

/// The reply to the kubelet's `GetInfo`. Without an endpoint, CSI is served on the same socket.
#[derive(Message)]
pub(super) struct PluginInfo {
    #[prost(string, tag = "1")]
    pub(super) kind: String,
    #[prost(string, tag = "2")]
    pub(super) name: String,
    #[prost(string, repeated, tag = "4")]
    pub(super) supported_versions: Vec<String>,
}

#[derive(Message)]
pub(super) struct RegistrationStatus {
    #[prost(bool, tag = "1")]
    pub(super) plugin_registered: bool,
    #[prost(string, tag = "2")]
    pub(super) error: String,
}

#[derive(Message)]
pub(super) struct GetPluginInfoResponse {
    #[prost(string, tag = "1")]
    pub(super) name: String,
    #[prost(string, tag = "2")]
    pub(super) vendor_version: String,
}

#[derive(Message)]
pub(super) struct ProbeResponse {
    #[prost(message, optional, tag = "1")]
    pub(super) ready: Option<bool>,
}

#[derive(Message)]
pub(super) struct NodeGetInfoResponse {
    #[prost(string, tag = "1")]
    pub(super) node_id: String,
}

/// Contains a token, and must not be logged.
#[derive(Message)]
pub(super) struct NodePublishVolumeRequest {
    #[prost(string, tag = "1")]
    pub(super) volume_id: String,
    #[prost(string, tag = "4")]
    pub(super) target_path: String,
    #[prost(message, optional, tag = "5")]
    pub(super) volume_capability: Option<VolumeCapability>,
    #[prost(bool, tag = "6")]
    pub(super) readonly: bool,
    #[prost(btree_map = "string, string", tag = "7")]
    pub(super) secrets: BTreeMap<String, String>,
    #[prost(btree_map = "string, string", tag = "8")]
    pub(super) volume_context: BTreeMap<String, String>,
}

#[derive(Clone, Message)]
pub(super) struct VolumeCapability {
    /// Absent for a block volume.
    #[prost(message, optional, tag = "2")]
    pub(super) mount: Option<MountVolume>,
    #[prost(message, optional, tag = "3")]
    pub(super) access_mode: Option<AccessMode>,
}

#[derive(Clone, Message)]
pub(super) struct MountVolume {
    #[prost(string, repeated, tag = "2")]
    pub(super) mount_flags: Vec<String>,
}

#[derive(Clone, Message)]
pub(super) struct AccessMode {
    #[prost(int32, tag = "1")]
    mode: i32,
}

impl AccessMode {
    /// Returns whether the mode is `SINGLE_NODE_READER_ONLY` or `MULTI_NODE_READER_ONLY`.
    pub(super) fn is_read_only(&self) -> bool {
        matches!(self.mode, 2 | 3)
    }
}

#[derive(Message)]
pub(super) struct NodeUnpublishVolumeRequest {
    #[prost(string, tag = "1")]
    pub(super) volume_id: String,
    #[prost(string, tag = "2")]
    pub(super) target_path: String,
}

/// The reply to `GetPluginCapabilities`, `ControllerGetCapabilities` and `NodeGetCapabilities`,
/// which have the same encoding.
#[derive(Message)]
pub(super) struct Capabilities {
    #[prost(message, repeated, tag = "1")]
    capabilities: Vec<Capability>,
}

#[derive(Message)]
struct Capability {
    /// The `Service` or `RPC`, whose only field is its type.
    #[prost(message, optional, tag = "1")]
    kind: Option<i32>,
}

impl Capabilities {
    pub(super) const CONTROLLER_SERVICE: i32 = 1;
    pub(super) const CREATE_DELETE_VOLUME: i32 = 1;
    pub(super) const GET_VOLUME_STATS: i32 = 2;

    pub(super) fn only(kind: i32) -> Self {
        Self { capabilities: vec![Capability { kind: Some(kind) }] }
    }
}

#[derive(Message)]
pub(super) struct CreateVolumeRequest {
    #[prost(string, tag = "1")]
    pub(super) name: String,
    #[prost(message, optional, tag = "2")]
    pub(super) capacity_range: Option<CapacityRange>,
    #[prost(message, repeated, tag = "3")]
    pub(super) volume_capabilities: Vec<VolumeCapability>,
    #[prost(btree_map = "string, string", tag = "4")]
    pub(super) parameters: BTreeMap<String, String>,
    #[prost(message, optional, tag = "6")]
    pub(super) volume_content_source: Option<()>,
}

/// Zero stands for no bound.
#[derive(Clone, Copy, Message)]
pub(super) struct CapacityRange {
    #[prost(int64, tag = "1")]
    pub(super) required_bytes: i64,
    #[prost(int64, tag = "2")]
    pub(super) limit_bytes: i64,
}

#[derive(Message)]
pub(super) struct CreateVolumeResponse {
    #[prost(message, optional, tag = "1")]
    pub(super) volume: Option<CreatedVolume>,
}

#[derive(Message)]
pub(super) struct CreatedVolume {
    #[prost(uint64, tag = "1")]
    pub(super) capacity_bytes: u64,
    #[prost(string, tag = "2")]
    pub(super) volume_id: String,
    #[prost(btree_map = "string, string", tag = "3")]
    pub(super) volume_context: BTreeMap<String, String>,
}

#[derive(Message)]
pub(super) struct DeleteVolumeRequest {
    #[prost(string, tag = "1")]
    pub(super) volume_id: String,
}

#[derive(Message)]
pub(super) struct ValidateVolumeCapabilitiesRequest {
    #[prost(string, tag = "1")]
    pub(super) volume_id: String,
    #[prost(message, repeated, tag = "3")]
    pub(super) volume_capabilities: Vec<VolumeCapability>,
}

#[derive(Message)]
pub(super) struct ValidateVolumeCapabilitiesResponse {
    #[prost(message, optional, tag = "1")]
    pub(super) confirmed: Option<Confirmed>,
    #[prost(string, tag = "2")]
    pub(super) message: String,
}

#[derive(Message)]
pub(super) struct Confirmed {
    #[prost(message, repeated, tag = "2")]
    pub(super) volume_capabilities: Vec<VolumeCapability>,
}

#[derive(Message)]
pub(super) struct NodeGetVolumeStatsRequest {
    #[prost(string, tag = "1")]
    pub(super) volume_id: String,
    #[prost(string, tag = "2")]
    pub(super) volume_path: String,
}

#[derive(Message)]
pub(super) struct NodeGetVolumeStatsResponse {
    #[prost(message, repeated, tag = "1")]
    pub(super) usage: Vec<Usage>,
}

#[derive(Message)]
pub(super) struct Usage {
    #[prost(uint64, tag = "1")]
    available: u64,
    #[prost(uint64, tag = "2")]
    total: u64,
    #[prost(uint64, tag = "3")]
    used: u64,
    #[prost(int32, tag = "4")]
    unit: i32,
}

impl Usage {
    const BYTES: i32 = 1;

    pub(super) fn in_bytes(used: u64, total: u64) -> Self {
        Self { available: total.saturating_sub(used), total, used, unit: Self::BYTES }
    }
}
