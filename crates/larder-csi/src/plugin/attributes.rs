// SPDX-License-Identifier: Apache-2.0
//! The attributes of a volume, which are also the parameters of a StorageClass.

use std::{collections::BTreeMap, time::Duration};

use larder_settings::HumanDuration;

use super::volume::{invalid, parse_path};
use crate::status::Status;

const NAMES: [&str; 7] = ["path", "key", "create", "userNamespace", "writeBack", "load", "pin"];
/// The prefixes of the attributes that Kubernetes adds.
const RESERVED: [&str; 2] = ["csi.storage.k8s.io/", "storage.kubernetes.io/"];
/// Nothing releases a volume's pin when its pods end, so it must expire.
const PIN_TIME_MAX: Duration = Duration::from_secs(30 * 86_400);

/// What the author of a volume has chosen.
#[derive(Debug)]
pub(super) struct Attributes {
    /// The names of the directory and its ancestors, starting with the mount.
    pub(super) names: Vec<String>,
    /// Whether to create the directory if it is missing.
    pub(super) creates: bool,
    /// Whether the pod has `hostUsers: false`, which is not in the kubelet's request.
    pub(super) user_namespace: bool,
    pub(super) key: Option<String>,
    pub(super) write_back: bool,
    pub(super) load: bool,
    pub(super) pin: Option<Duration>,
}

impl Attributes {
    pub(super) fn parse(attributes: &BTreeMap<String, String>) -> Result<Self, Status> {
        let is_known = |name: &&String| NAMES.contains(&name.as_str()) || is_reserved(name);
        if let Some(name) = attributes.keys().find(|name| !is_known(name)) {
            let known = NAMES.join(", ");
            return Err(invalid(format!(
                "unknown volume attribute {name:?}; the attributes are {known}"
            )));
        }
        let attribute = |name: &str| attributes.get(name).map(String::as_str);
        let flag = |name: &str| {
            attribute(name).unwrap_or("false").parse::<bool>().map_err(|_| {
                invalid(format!("the volume attribute {name} must be \"true\" or \"false\""))
            })
        };
        let pin = attribute("pin").map(parse_pin_time).transpose()?;
        Ok(Self {
            names: parse_path(attribute("path").unwrap_or_default())?,
            creates: flag("create")?,
            user_namespace: flag("userNamespace")?,
            key: attribute("key").filter(|it| !it.is_empty()).map(str::to_owned),
            write_back: flag("writeBack")?,
            load: flag("load")? || pin.is_some(),
            pin,
        })
    }

    /// Returns the directory as `/mount/path`.
    pub(super) fn path(&self) -> String {
        format!("/{}", self.names.join("/"))
    }
}

/// Returns whether Kubernetes has added the attribute `name`.
pub(super) fn is_reserved(name: &str) -> bool {
    RESERVED.iter().any(|prefix| name.starts_with(prefix))
}

fn parse_pin_time(text: &str) -> Result<Duration, Status> {
    let time = text.parse::<HumanDuration>().ok().map(|HumanDuration(time)| time);
    time.filter(|it| (Duration::from_secs(1)..=PIN_TIME_MAX).contains(it)).ok_or_else(|| {
        invalid("the volume attribute pin must be a time of at most 30 days, such as \"12h\"")
    })
}
