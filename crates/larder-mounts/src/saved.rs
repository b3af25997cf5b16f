// SPDX-License-Identifier: Apache-2.0
//! The cluster's mounts in the replicated map, which has an entry `mount/NAME` for each.
//!
//! An entry's value is the mount's settings, with a mark if they come from a node's configuration.
//! Such a mount applies only while the node is in a cluster.
//!
//! A configuration may be applied to a map that is outdated, or before its node has met the
//! cluster. So its entries get the lowest version that can do their job, and lose against whatever
//! a command has done meanwhile.

use std::{collections::BTreeMap, fs, path::Path, sync::Arc};

use larder_control::MountOrigin;
use larder_core::{Clock, FileId, MountName, Result, UnixMillis};
use larder_replication::{Edit, Entry, ReplicatedMap, VersionedMap};
use serde::Deserialize;

/// The name of the replicated map, and of its file in the state directory.
pub(crate) const MAP: &str = "mounts";
/// The file in which release 0.5 kept the mounts that it had from another node's configuration.
const ADOPTED_FILE: &str = "cluster-mounts.json";
/// The epoch of its mounts, which is below that of any other entry.
const ADOPTED_EPOCH: i64 = -(1 << 52);

const KEY_PREFIX: &str = "mount/";
/// The key that is added to a mount's stored settings if a configuration has defined it.
const FROM_CONFIGURATION: &str = "from_configuration";

/// One of the cluster's mounts.
#[derive(Debug, Clone)]
pub struct SavedMount {
    /// The settings that were given explicitly.
    pub values: toml::Table,
    /// `Command`, or `Cluster` if the settings come from a configuration.
    pub origin: MountOrigin,
}

#[derive(Deserialize)]
struct AdoptedFile {
    /// The tables of the mounts as JSON, or an empty text.
    mounts: String,
}

impl SavedMount {
    /// Returns the mount of `entry`, unless it was removed or does not apply to this node.
    pub(crate) fn of(entry: &Entry, is_clustered: bool) -> Option<Self> {
        let mut values: toml::Table = entry.parse()?;
        match values.remove(FROM_CONFIGURATION) {
            Some(_) => is_clustered.then_some(Self { values, origin: MountOrigin::Cluster }),
            None => Some(Self { values, origin: MountOrigin::Command }),
        }
    }

    pub(crate) fn to_json(&self) -> serde_json::Value {
        let mut values = self.values.clone();
        if self.origin == MountOrigin::Cluster {
            values.insert(FROM_CONFIGURATION.to_owned(), true.into());
        }
        serde_json::json!(values)
    }
}

/// Returns the cluster's mounts by name, as the node in `state` has saved them.
pub fn saved_mounts(state: &Path, is_clustered: bool) -> BTreeMap<String, SavedMount> {
    mounts_in(&inspect(state), is_clustered)
}

/// Returns whether the cluster has ever had the mount `name` or `*`, as saved in `state`.
pub fn was_ever_added(state: &Path, name: &MountName) -> bool {
    let map = inspect(state);
    [name.as_str(), "*"].iter().any(|name| map.get(&mount_key(name)).is_some())
}

pub(crate) fn mount_key(name: &str) -> String {
    format!("{KEY_PREFIX}{name}")
}

pub(crate) fn mounts_in(map: &VersionedMap, is_clustered: bool) -> BTreeMap<String, SavedMount> {
    let all = map.iter().filter_map(|(key, entry)| {
        Some((key.strip_prefix(KEY_PREFIX)?.to_owned(), SavedMount::of(entry, is_clustered)?))
    });
    all.collect()
}

/// Returns the first entry of a name that a configuration defines at the time `now`. Its epoch is
/// negative, so that an earlier definition outranks it.
pub(crate) fn first_entry(mount: &SavedMount, now: UnixMillis) -> Arc<Entry> {
    entry(Some(mount), -now.0, now)
}

/// Returns the entry with which a configuration changes `base`, or with `None` removes it.
pub(crate) fn next_entry(base: &Entry, mount: Option<&SavedMount>) -> Arc<Entry> {
    entry(mount, base.epoch, UnixMillis(base.changed.0 + 1))
}

/// Applies a command's change of `key`, which outranks all that configurations have defined.
///
/// Fails if the map has no room for it.
pub(crate) fn apply_command(
    map: &ReplicatedMap,
    key: &str,
    mount: Option<&SavedMount>,
    now: UnixMillis,
) -> Result<Arc<Entry>> {
    match (map.snapshot().get(key), mount) {
        (Some(base), Some(_)) if base.epoch < 0 => {
            let raised = entry(mount, 0, now);
            map.merge(vec![(key.to_owned(), Arc::clone(&raised))]);
            Ok(raised)
        }
        _ => map.edit(key, mount.map_or(Edit::Remove, |it| Edit::Put(it.to_json()))),
    }
}

fn entry(mount: Option<&SavedMount>, epoch: i64, changed: UnixMillis) -> Arc<Entry> {
    let value = mount.map(SavedMount::to_json);
    let id = FileId::of_uri(&serde_json::json!([value, epoch, changed]).to_string()).0 as u64;
    Arc::new(Entry { epoch, changed, id, value, annotations: serde_json::Map::new() })
}

/// Opens the map in `state`.
///
/// Fails if its file is unreadable.
pub(crate) fn open(state: &Path, clock: Clock) -> Result<Arc<ReplicatedMap>> {
    let map = ReplicatedMap::open(MAP, state.join(MAP), clock)?;
    map.merge(adopted_entries(state).unwrap_or_default());
    Ok(map)
}

fn inspect(state: &Path) -> VersionedMap {
    let mut map = ReplicatedMap::inspect(&state.join(MAP)).unwrap_or_default();
    for (key, entry) in adopted_entries(state).unwrap_or_default() {
        map.merge(&key, entry);
    }
    map
}

/// Returns the mounts of `ADOPTED_FILE` as entries that any edit or removal outranks.
fn adopted_entries(state: &Path) -> Option<Vec<(String, Arc<Entry>)>> {
    let file: AdoptedFile =
        serde_json::from_slice(&fs::read(state.join(ADOPTED_FILE)).ok()?).ok()?;
    let tables: Vec<toml::Table> = serde_json::from_str(&file.mounts).ok()?;
    let entry_of = |values: toml::Table| {
        let key = mount_key(values.get("name")?.as_str()?);
        let saved = SavedMount { values, origin: MountOrigin::Cluster };
        Some((key, entry(Some(&saved), ADOPTED_EPOCH, UnixMillis(0))))
    };
    tables.into_iter().map(entry_of).collect()
}
