// SPDX-License-Identifier: Apache-2.0
//! A volume's definition, parsed from the kubelet's request. Whoever may create a pod chooses the
//! attributes of an inline volume, so none of them is trusted.

use std::{
    collections::BTreeMap,
    path::{Component, Path, PathBuf},
};

use serde::Deserialize;

use super::{
    attributes::Attributes,
    bind::BindOptions,
    messages::{NodePublishVolumeRequest, VolumeCapability},
};
use crate::status::{Code, Status};

/// The attribute or secret in which the kubelet passes the pod's tokens.
const TOKENS: &str = "csi.storage.k8s.io/serviceAccount.tokens";
/// The audience that the CSIDriver object requests a token for.
const AUDIENCE: &str = "larder";

/// A volume to publish.
pub(super) struct Volume {
    pub(super) target: PathBuf,
    pub(super) attributes: Attributes,
    pub(super) token: Option<String>,
    pub(super) options: BindOptions,
    /// `namespace/name`, for the log.
    pub(super) pod: String,
}

#[derive(Deserialize)]
struct Token {
    token: String,
}

pub(super) fn invalid(message: impl Into<String>) -> Status {
    Code::InvalidArgument.because(message)
}

/// Fails if a required field of a request is empty.
pub(super) fn require(name: &str, value: &str) -> Result<(), Status> {
    match value.is_empty() {
        true => Err(invalid(format!("the {name} is missing"))),
        false => Ok(()),
    }
}

/// Checks the fields that identify a published volume, and returns its target.
pub(super) fn parse_target(volume_id: &str, target: &str) -> Result<PathBuf, Status> {
    require("volume id", volume_id)?;
    let path = Path::new(target);
    let is_plain = path.components().all(|it| it != Component::ParentDir);
    match path.is_absolute() && is_plain && path.file_name().is_some() {
        true => Ok(path.components().collect()),
        false => Err(invalid("the target path is missing, or is not an absolute path")),
    }
}

impl Volume {
    pub(super) fn parse(request: &NodePublishVolumeRequest) -> Result<Self, Status> {
        let target = parse_target(&request.volume_id, &request.target_path)?;
        let capability = request.volume_capability.as_ref();
        let capability = capability.ok_or_else(|| invalid("the volume capability is missing"))?;
        let options = parse_options(capability, request.readonly)?;
        let attributes = &request.volume_context;
        let attribute = |name: &str| attributes.get(name).map(String::as_str);
        let tokens = attributes.get(TOKENS).or(request.secrets.get(TOKENS));
        let tokens: Option<BTreeMap<String, Token>> =
            tokens.and_then(|text| serde_json::from_str(text).ok());
        let pod = ["csi.storage.k8s.io/pod.namespace", "csi.storage.k8s.io/pod.name"];
        Ok(Self {
            target,
            attributes: Attributes::parse(attributes)?,
            token: tokens.and_then(|mut it| it.remove(AUDIENCE)).map(|it| it.token),
            options,
            pod: pod.map(|name| attribute(name).unwrap_or_default()).join("/"),
        })
    }

    pub(super) fn token(&self) -> Result<String, Status> {
        self.token.clone().ok_or_else(|| {
            Code::PermissionDenied.because(format!(
                "the kubelet sent no service account token; the CSIDriver object needs \
                 tokenRequests with the audience \"{AUDIENCE}\""
            ))
        })
    }
}

pub(super) fn parse_path(path: &str) -> Result<Vec<String>, Status> {
    let names: Vec<_> = path.split('/').filter(|it| !it.is_empty()).map(str::to_owned).collect();
    let is_plain = |name: &String| name != "." && name != ".." && !name.contains('\0');
    match path.starts_with('/') && !names.is_empty() && names.iter().all(is_plain) {
        true => Ok(names),
        false => Err(invalid(format!(
            "set the volume attribute path to a directory as /MOUNT or /MOUNT/DIRECTORY, without \
             `.` or `..`; it is {path:?}"
        ))),
    }
}

pub(super) fn parse_options(
    capability: &VolumeCapability,
    readonly: bool,
) -> Result<BindOptions, Status> {
    let Some(mount) = &capability.mount else {
        return Err(invalid("Larder has no block volumes; set the volumeMode to Filesystem"));
    };
    let is_read_only =
        readonly || capability.access_mode.as_ref().is_some_and(|it| it.is_read_only());
    let mut options = BindOptions { is_read_only, is_noexec: false };
    for flag in mount.mount_flags.iter().flat_map(|it| it.split(',')) {
        match flag.trim() {
            "ro" => options.is_read_only = true,
            "noexec" => options.is_noexec = true,
            // Every volume behaves like this.
            "" | "rw" | "nosuid" | "nodev" | "noatime" => {}
            other => {
                return Err(invalid(format!(
                    "unsupported mount option {other:?}; the options are ro, rw, noexec, nosuid, \
                     nodev and noatime"
                )));
            }
        }
    }
    Ok(options)
}
