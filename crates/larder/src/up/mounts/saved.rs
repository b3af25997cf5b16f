// SPDX-License-Identifier: Apache-2.0
//! The mounts that the state directory holds, and their keys in the replicated map.
//!
//! The map has an entry `mount/NAME` for each mount that `larder mount` defines, and an entry
//! `node/ADDRESS` with the shared mounts of each node that configures some. A node that adopts such
//! a list keeps a copy, because nodes of earlier releases do not publish theirs in the map.

use std::{fs, path::Path};

use larder_cluster::PeerMounts;
use larder_control::MountOrigin;
use larder_core::{Error, MountName, Result};
use larder_replication::{ReplicatedMap, VersionedMap};

use super::definition::{Definition, Definitions};
use crate::{
    config::{Config, ConfigSource},
    effective::{EffectiveConfig, state_of},
};

/// The name of the replicated map, and of its file in the state directory.
pub(super) const MAP: &str = "mounts";
/// The file that holds the adopted mounts.
pub(super) const ADOPTED: &str = "cluster-mounts.json";

const COMMAND_PREFIX: &str = "mount/";

/// Adds the adopted mounts and those that `larder mount` defines to a configuration, unless it
/// overrides them.
///
/// # Errors
/// `Invalid` if a saved mount is invalid.
pub(crate) fn add_saved_mounts(effective: &mut EffectiveConfig) -> Result<()> {
    let EffectiveConfig { config, layers, state, .. } = effective;
    let adopts = config.mount.is_empty() && config.cluster.listen.is_some();
    let adopted = read_adopted(state).filter(|_| adopts).map(|it| parse_adopted(&it.mounts));
    let adopted = adopted.transpose()?.unwrap_or_default().into_iter();
    let adopted =
        adopted.map(|(name, it): (String, Definition)| (name, it.values, ConfigSource::Cluster));
    let map = ReplicatedMap::inspect(&state.join(MAP));
    let commands = map.iter().flat_map(commands);
    for (name, values, source) in
        adopted.chain(commands.map(|(name, values)| (name, values, ConfigSource::Command)))
    {
        if !layers.has_mount(&name) {
            layers.adopt_mount(&values, source)?;
        }
    }
    *config = Config::from_layers(layers)?;
    Ok(())
}

/// Returns whether a setting may refer to the mount `name`, although `config` does not define it:
/// the node gets all its mounts at run time, or `larder mount` has ever defined this one.
pub(crate) fn may_exist(config: &Config, name: &MountName) -> bool {
    let is_known = |map: VersionedMap| {
        [name.as_str(), "*"].iter().any(|name| map.get(&command_key(name)).is_some())
    };
    config.mount.is_empty()
        || state_of(config)
            .is_ok_and(|it| ReplicatedMap::inspect(&it.join(MAP)).is_some_and(is_known))
}

pub(super) fn command_key(name: &str) -> String {
    format!("{COMMAND_PREFIX}{name}")
}

pub(super) fn node_key(address: &str) -> String {
    format!("node/{address}")
}

/// Returns the name and settings of each mount that `larder mount` defines.
pub(super) fn commands(map: &VersionedMap) -> impl Iterator<Item = (String, toml::Table)> {
    map.iter().filter_map(|(key, entry)| {
        Some((key.strip_prefix(COMMAND_PREFIX)?.to_owned(), entry.parse()?))
    })
}

/// Returns the mounts that the last run adopted, if they are readable.
pub(crate) fn read_adopted(state: &Path) -> Option<PeerMounts> {
    let saved: PeerMounts = serde_json::from_slice(&fs::read(state.join(ADOPTED)).ok()?).ok()?;
    parse_adopted(&saved.mounts).is_ok().then_some(saved)
}

/// Parses the mounts that another node advertises. An empty text means none.
pub(super) fn parse_adopted(advertised: &str) -> Result<Definitions> {
    if advertised.is_empty() {
        return Ok(Definitions::new());
    }
    let tables: Vec<toml::Table> = serde_json::from_str(advertised).map_err(|error| {
        Error::unsupported("another node advertised mounts that this version cannot parse")
            .with_source(error)
    })?;
    let parse = |values| {
        Definition::parse(values, MountOrigin::Cluster).map(|it| (it.mount.name.to_string(), it))
    };
    tables.into_iter().map(parse).collect()
}
