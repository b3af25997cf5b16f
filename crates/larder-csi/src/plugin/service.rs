// SPDX-License-Identifier: Apache-2.0
//! Answers the kubelet's registration calls, and the services of CSI.

use std::sync::Arc;

use bytes::Bytes;
use prost::Message;

use super::{
    controller,
    messages::{
        Capabilities, DeleteVolumeRequest, GetPluginInfoResponse, NodeGetInfoResponse,
        NodeGetVolumeStatsRequest, NodeUnpublishVolumeRequest, PluginInfo, ProbeResponse,
        RegistrationStatus,
    },
    publish::Publisher,
    volume::{Volume, parse_target, require},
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
            "/csi.v1.Identity/GetPluginCapabilities" => {
                Ok(Capabilities::only(Capabilities::CONTROLLER_SERVICE).encode_to_vec())
            }
            _ if method.starts_with("/csi.v1.Controller/") => {
                self.call_controller(method, request).await
            }
            _ => self.call_node(method, request).await,
        }
    }

    async fn call_controller(&self, method: &str, request: Bytes) -> Result<Vec<u8>, Status> {
        let server = &self.publisher.server;
        match method {
            "/csi.v1.Controller/ControllerGetCapabilities" => {
                Ok(Capabilities::only(Capabilities::CREATE_DELETE_VOLUME).encode_to_vec())
            }
            "/csi.v1.Controller/CreateVolume" => {
                Ok(controller::create(server, decode(request)?).await?.encode_to_vec())
            }
            "/csi.v1.Controller/DeleteVolume" => {
                let DeleteVolumeRequest { volume_id } = decode(request)?;
                controller::delete(server, volume_id).await.map(|()| Vec::new())
            }
            "/csi.v1.Controller/ValidateVolumeCapabilities" => {
                Ok(controller::validate(server, decode(request)?).await?.encode_to_vec())
            }
            _ => Err(unimplemented(method)),
        }
    }

    async fn call_node(&self, method: &str, request: Bytes) -> Result<Vec<u8>, Status> {
        let server = &self.publisher.server;
        match method {
            "/csi.v1.Node/NodeGetCapabilities" => {
                Ok(Capabilities::only(Capabilities::GET_VOLUME_STATS).encode_to_vec())
            }
            "/csi.v1.Node/NodeGetVolumeStats" => {
                let NodeGetVolumeStatsRequest { volume_id, volume_path } = decode(request)?;
                require("volume id", &volume_id)?;
                require("volume path", &volume_path)?;
                self.publisher.check_published(volume_path.into()).await?;
                Ok(controller::statistics(server, volume_id).await?.encode_to_vec())
            }
            "/csi.v1.Node/NodeGetInfo" => {
                Ok(NodeGetInfoResponse { node_id: server.node.clone() }.encode_to_vec())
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
            _ => Err(unimplemented(method)),
        }
    }
}

fn unimplemented(method: &str) -> Status {
    Code::Unimplemented.because(format!("the driver does not serve {method}"))
}

fn decode<T: Message + Default>(request: Bytes) -> Result<T, Status> {
    T::decode(request)
        .map_err(|error| Code::InvalidArgument.because(format!("malformed request: {error}")))
}
