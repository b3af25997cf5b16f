// SPDX-License-Identifier: Apache-2.0
//! The mounts that the state directory holds, and their keys in the replicated map.
//!
//! The map has an entry `mount/NAME` for each mount that `larder mount` defines, and an entry
//! `node/ADDRESS` with the shared mounts of each node that configures some. A node that adopts such
//! a list keeps a copy, which it serves at its next start.

use std::{collections::BTreeMap, fs, path::Path};

use larder_cluster::PeerMounts;
use larder_control::MountOrigin;
use larder_core::{Error, MountName, Result};
use larder_replication::{ReplicatedMap, VersionedMap};

use crate::definition::{Definition, Definitions};

/// The name of the replicated map, and of its file in the state directory.
pub(crate) const MAP: &str = "mounts";
/// The file that holds the adopted mounts.
pub(crate) const ADOPTED: &str = "cluster-mounts.json";

const COMMAND_PREFIX: &str = "mount/";

/// Returns the settings of the mounts that the node in `state` has adopted, by name, or `None` if
/// no node has ever answered it.
pub fn adopted_mounts(state: &Path) -> Option<BTreeMap<String, toml::Table>> {
    Some(read_adopted(state)?.1.into_iter().map(|(name, it)| (name, it.values)).collect())
}

/// Returns the settings of the mounts that `larder mount` defines, by name, as saved in `state`.
pub fn command_mounts(state: &Path) -> BTreeMap<String, toml::Table> {
    commands(&ReplicatedMap::inspect(&state.join(MAP)).unwrap_or_default())
}

/// Returns whether `larder mount` has ever defined `name` or `*`, as saved in `state`.
pub fn was_ever_added(state: &Path, name: &MountName) -> bool {
    let map = ReplicatedMap::inspect(&state.join(MAP)).unwrap_or_default();
    [name.as_str(), "*"].iter().any(|name| map.get(&command_key(name)).is_some())
}

pub(crate) fn command_key(name: &str) -> String {
    format!("{COMMAND_PREFIX}{name}")
}

pub(crate) fn node_key(address: &str) -> String {
    format!("node/{address}")
}

/// Returns the name and settings of each mount that `larder mount` defines.
pub(crate) fn commands(map: &VersionedMap) -> BTreeMap<String, toml::Table> {
    let all = map.iter().filter_map(|(key, entry)| {
        Some((key.strip_prefix(COMMAND_PREFIX)?.to_owned(), entry.parse()?))
    });
    all.collect()
}

/// Returns the mounts that the last run adopted, if they are readable.
pub(crate) fn read_adopted(state: &Path) -> Option<(PeerMounts, Definitions)> {
    let saved: PeerMounts = serde_json::from_slice(&fs::read(state.join(ADOPTED)).ok()?).ok()?;
    parse_adopted(&saved.mounts).ok().map(|definitions| (saved, definitions))
}

/// Parses the mounts that another node advertises. An empty text means none.
pub(crate) fn parse_adopted(advertised: &str) -> Result<Definitions> {
    if advertised.is_empty() {
        return Ok(Definitions::new());
    }
    let tables: Vec<toml::Table> = serde_json::from_str(advertised).map_err(|error| {
        Error::unsupported("another node advertised mounts that this version cannot parse")
            .with_source(error)
    })?;
    let all = tables.into_iter().map(|values| Definition::parse(values, MountOrigin::Cluster));
    all.collect::<Result<_>>().map(Definition::by_name)
}
