// SPDX-License-Identifier: Apache-2.0
//! Answers the calls about the volumes of claims. A volume's id is the path of its directory.

use std::collections::BTreeMap;

use larder_control::{PathBody, ProvisionedVolume, VolumeUsage};

use super::{
    attributes::{Attributes, is_reserved},
    messages::{
        CapacityRange, Confirmed, CreateVolumeRequest, CreateVolumeResponse, CreatedVolume,
        NodeGetVolumeStatsResponse, Usage, ValidateVolumeCapabilitiesRequest,
        ValidateVolumeCapabilitiesResponse, VolumeCapability,
    },
    server_link::ServerLink,
    volume::{invalid, parse_options, require},
};
use crate::status::{Code, Status};

/// The parameter in which the `external-provisioner` passes the claim's namespace.
const NAMESPACE: &str = "csi.storage.k8s.io/pvc/namespace";

pub(super) async fn create(
    server: &ServerLink,
    request: CreateVolumeRequest,
) -> Result<CreateVolumeResponse, Status> {
    require("volume name", &request.name)?;
    require_capabilities(&request.volume_capabilities)?;
    check_capabilities(&request.volume_capabilities)?;
    if request.volume_content_source.is_some() {
        return Err(invalid(
            "a claim cannot have a dataSource; copy the files with `larder cp -r`",
        ));
    }
    let CapacityRange { required_bytes, limit_bytes } = request.capacity_range.unwrap_or_default();
    let (Ok(least), Ok(most)) = (u64::try_from(required_bytes), u64::try_from(limit_bytes)) else {
        return Err(invalid("the capacity is negative"));
    };
    let fits = |capacity: u64| capacity >= least && (most == 0 || capacity <= most);
    if !fits(least) {
        return Err(invalid("the claim requests more storage than its limit"));
    }
    let volume_context = attributes_of(&request.name, request.parameters)?;
    let wanted = ProvisionedVolume { path: volume_context["path"].clone(), capacity: least };
    let ProvisionedVolume { path, capacity } = server.ask("/v1/volumes/create", &wanted).await?;
    if !fits(capacity) {
        return Err(Code::AlreadyExists.because(format!("{path} exists, with {capacity} bytes")));
    }
    let volume = CreatedVolume { capacity_bytes: capacity, volume_id: path, volume_context };
    Ok(CreateVolumeResponse { volume: Some(volume) })
}

pub(super) async fn delete(server: &ServerLink, volume_id: String) -> Result<(), Status> {
    require("volume id", &volume_id)?;
    server.ask("/v1/volumes/delete", &PathBody { path: volume_id }).await
}

pub(super) async fn validate(
    server: &ServerLink,
    request: ValidateVolumeCapabilitiesRequest,
) -> Result<ValidateVolumeCapabilitiesResponse, Status> {
    let ValidateVolumeCapabilitiesRequest { volume_id, volume_capabilities } = request;
    require("volume id", &volume_id)?;
    require_capabilities(&volume_capabilities)?;
    let found: Option<ProvisionedVolume> =
        server.ask("/v1/volumes/find", &PathBody { path: volume_id }).await?;
    found.ok_or_else(|| Code::NotFound.because("the driver has not created that volume"))?;
    let (confirmed, message) = match check_capabilities(&volume_capabilities) {
        Ok(()) => (Some(Confirmed { volume_capabilities }), String::new()),
        Err(refusal) => (None, refusal.message),
    };
    Ok(ValidateVolumeCapabilitiesResponse { confirmed, message })
}

/// Reports nothing for static and inline volumes, whose capacity the driver does not know.
pub(super) async fn statistics(
    server: &ServerLink,
    volume_id: String,
) -> Result<NodeGetVolumeStatsResponse, Status> {
    let usage: Option<VolumeUsage> =
        server.ask("/v1/volumes/usage", &PathBody { path: volume_id }).await?;
    let usage = usage.map(|it| Usage::in_bytes(it.bytes, it.capacity));
    Ok(NodeGetVolumeStatsResponse { usage: Vec::from_iter(usage) })
}

fn require_capabilities(capabilities: &[VolumeCapability]) -> Result<(), Status> {
    capabilities.first().map(drop).ok_or_else(|| invalid("the volume capabilities are missing"))
}

/// Refuses at the claim what would later be refused at each of its pods.
fn check_capabilities(capabilities: &[VolumeCapability]) -> Result<(), Status> {
    capabilities.iter().try_for_each(|it| parse_options(it, false).map(drop))
}

/// Returns the attributes of the volume `name`. Kubernetes makes that name from the claim's UID, so
/// no two claims get the same directory.
fn attributes_of(
    name: &str,
    mut parameters: BTreeMap<String, String>,
) -> Result<BTreeMap<String, String>, Status> {
    let namespace = parameters.remove(NAMESPACE).ok_or_else(|| {
        invalid("the claim's namespace is missing; give the provisioner --extra-create-metadata")
    })?;
    if let Some(odd) = [&namespace, name].iter().find(|it| it.is_empty() || it.contains('/')) {
        return Err(invalid(format!("{odd:?} cannot be the name of a directory")));
    }
    parameters.retain(|name, _| !is_reserved(name));
    let root = Attributes::parse(&parameters).map_err(|refusal| {
        invalid(format!("correct the StorageClass's parameters: {}", refusal.message))
    })?;
    parameters.insert("path".into(), format!("{}/{namespace}/{name}", root.path()));
    Ok(parameters)
}
