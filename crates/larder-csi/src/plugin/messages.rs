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

#[derive(Message)]
pub(super) struct VolumeCapability {
    /// Absent for a block volume.
    #[prost(message, optional, tag = "2")]
    pub(super) mount: Option<MountVolume>,
    #[prost(message, optional, tag = "3")]
    pub(super) access_mode: Option<AccessMode>,
}

#[derive(Message)]
pub(super) struct MountVolume {
    #[prost(string, repeated, tag = "2")]
    pub(super) mount_flags: Vec<String>,
}

#[derive(Message)]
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
