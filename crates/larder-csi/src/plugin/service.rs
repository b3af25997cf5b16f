// SPDX-License-Identifier: Apache-2.0
//! Answers the kubelet's registration calls, and the Identity and Node services of CSI.

use std::sync::Arc;

use bytes::Bytes;
use prost::Message;

use super::{
    messages::{
        GetPluginInfoResponse, NodeGetInfoResponse, NodeUnpublishVolumeRequest, PluginInfo,
        ProbeResponse, RegistrationStatus,
    },
    publish::Publisher,
    volume::{Volume, parse_target},
};
use crate::status::{Code, Status};

const LOG: &str = "larder::csi::service";

pub(super) struct NodeService {
    pub(super) driver_name: String,
    pub(super) publisher: Arc<Publisher>,
}

impl NodeService {
    /// Returns the encoded reply to a call of `method`.
    pub(super) async fn call(&self, method: &str, request: Bytes) -> Result<Vec<u8>, Status> {
        let name = self.driver_name.clone();
        match method {
            "/pluginregistration.Registration/GetInfo" => {
                let supported_versions = vec!["1.0.0".to_owned()];
                Ok(PluginInfo { kind: "CSIPlugin".into(), name, supported_versions }
                    .encode_to_vec())
            }
            "/pluginregistration.Registration/NotifyRegistrationStatus" => {
                let RegistrationStatus { plugin_registered, error } = decode(request)?;
                if plugin_registered {
                    tracing::info!(target: LOG, driver = name, "registered with the kubelet");
                } else {
                    tracing::warn!(
                        target: LOG, error,
                        "the kubelet did not register the driver; it retries"
                    );
                }
                Ok(Vec::new())
            }
            "/csi.v1.Identity/GetPluginInfo" => {
                let vendor_version = env!("CARGO_PKG_VERSION").to_owned();
                Ok(GetPluginInfoResponse { name, vendor_version }.encode_to_vec())
            }
            "/csi.v1.Identity/Probe" => Ok(ProbeResponse { ready: Some(true) }.encode_to_vec()),
            // The driver has none of the optional capabilities.
            "/csi.v1.Identity/GetPluginCapabilities" | "/csi.v1.Node/NodeGetCapabilities" => {
                Ok(Vec::new())
            }
            "/csi.v1.Node/NodeGetInfo" => {
                Ok(NodeGetInfoResponse { node_id: self.publisher.node.clone() }.encode_to_vec())
            }
            "/csi.v1.Node/NodePublishVolume" => {
                let volume = Volume::parse(&decode(request)?)?;
                let published = self.publisher.publish(&volume).await;
                published.map(|()| Vec::new()).inspect_err(|Status { message, .. }| {
                    tracing::warn!(
                        target: LOG, pod = volume.pod, error = message,
                        "cannot publish a volume"
                    );
                })
            }
            "/csi.v1.Node/NodeUnpublishVolume" => {
                let NodeUnpublishVolumeRequest { volume_id, target_path } = decode(request)?;
                let target = parse_target(&volume_id, &target_path)?;
                self.publisher.unpublish(&target).await.map(|()| Vec::new())
            }
            _ => Err(Code::Unimplemented.because(format!("the driver does not serve {method}"))),
        }
    }
}

fn decode<T: Message + Default>(request: Bytes) -> Result<T, Status> {
    T::decode(request)
        .map_err(|error| Code::InvalidArgument.because(format!("malformed request: {error}")))
}
