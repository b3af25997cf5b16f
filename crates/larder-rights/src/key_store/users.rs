// SPDX-License-Identifier: Apache-2.0
//! Shares the keys of the FUSE mount's users with all nodes.
//!
//! Each assignment in a node's configuration is an entry `user:UID:KEY`, a name that no key can
//! have. A node removes the entries that its configuration has lost, and restores those that it
//! still has. So an assignment ends when the last node has dropped it, and outlives a node that is
//! merely gone.

use std::{collections::BTreeSet, sync::Arc};

use larder_core::{Random, Result};
use larder_replication::{Edit, VersionedMap};
use serde_json::json;

use super::ReplicatedKeyStore;
use crate::identity::UserKeys;

/// Starts the name of an assignment.
pub(super) const PREFIX: &str = "user:";
/// The local field with the assignments that this node's configuration had last.
const PUBLISHED: &str = "users";

impl ReplicatedKeyStore {
    /// Brings the map in line with this node's configuration, and returns the changed entries.
    pub(super) fn publish_users(&self) -> Result<Vec<String>> {
        let Some(own) = self.rights.configured_users() else { return Ok(Vec::new()) };
        let own: BTreeSet<_> =
            own.iter().map(|(uid, key)| format!("{PREFIX}{uid}:{key}")).collect();
        let published: BTreeSet<String> = self.map.local(PUBLISHED);
        let mut records = self.records.lock();
        let map = self.map.snapshot();
        let mut entries = Vec::new();
        for name in own.union(&published) {
            let is_present = map.get(name).is_some_and(|it| it.value.is_some());
            if is_present != own.contains(name) {
                let edit = if is_present { Edit::Remove } else { Edit::Put(json!(true)) };
                let entry = map.prepare(name, edit, self.clock.now(), Random::new().next())?;
                entries.push((name.clone(), Arc::new(entry)));
            }
        }
        let changed = entries.iter().map(|(name, _)| name.clone()).collect();
        self.apply(&mut records, entries);
        if published != own {
            self.map.set_local(PUBLISHED, json!(own));
        }
        Ok(changed)
    }
}

/// Returns the assignments of all nodes.
pub(super) fn assignments(map: &VersionedMap) -> UserKeys {
    let mut users = UserKeys::new();
    for (name, _) in map.iter().filter(|(_, entry)| entry.value.is_some()) {
        if let Some((uid, key)) = name.strip_prefix(PREFIX).and_then(|it| it.split_once(':'))
            && let Ok(uid) = uid.parse()
        {
            users.entry(uid).or_default().push(key.to_owned());
        }
    }
    users
}
