// SPDX-License-Identifier: Apache-2.0
//! How a named key is stored as a replicated entry.

use std::{collections::BTreeMap, sync::Arc};

use larder_core::{Credentials, Random, Result, UnixMillis};
use larder_replication::{Edit, Entry, VersionedMap};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::Limits;

/// The annotation of a tombstone that lists the access key ids of the removed key.
const REVOKED: &str = "revoked";

/// The valid keys, by name.
pub(super) type KeyRecords = BTreeMap<String, Arc<KeyRecord>>;

/// The stored form of a named key.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct KeyRecord {
    #[serde(rename = "pair")]
    pub(crate) credentials: Credentials,
    /// The credentials from before the last rotation, and when they expire.
    pub(crate) former: Option<(Credentials, UnixMillis)>,
    pub(crate) policy: Option<String>,
    /// Whether `policy` has passed [`Policy::admit`](crate::Policy::admit). Releases up to 0.5.0
    /// stored policies without that check.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) is_admitted: bool,
    pub(crate) limits: Limits,
    /// The fields of newer releases, which an edit on this node preserves.
    #[serde(flatten)]
    pub(crate) unknown: serde_json::Map<String, Value>,
}

impl KeyRecord {
    pub(crate) fn all_credentials(&self) -> impl Iterator<Item = &Credentials> {
        [&self.credentials]
            .into_iter()
            .chain(self.former.iter().map(|(credentials, _)| credentials))
    }
}

/// Returns the entry that changes the key `name` to `key`, or removes it. New credentials replace
/// the old ones, so that a concurrent policy change can't revive those.
pub(super) fn next_entry(
    map: &VersionedMap,
    name: &str,
    key: Option<&KeyRecord>,
    now: UnixMillis,
) -> Result<Arc<Entry>> {
    let known = map.get(name).and_then(|entry| entry.parse::<KeyRecord>());
    let edit = match key {
        Some(key) if known.as_ref().is_some_and(|it| it.credentials == key.credentials) => {
            Edit::Put(json!(key))
        }
        Some(key) => Edit::Replace(json!(key)),
        None => Edit::Remove,
    };
    let mut entry = map.prepare(name, edit, now, Random::new().next())?;
    if let Some(removed) = known.filter(|_| key.is_none()) {
        let ids: Vec<_> = removed.all_credentials().map(|it| &it.access_key_id).collect();
        entry.annotations.insert(REVOKED.to_owned(), json!(ids));
    }
    Ok(Arc::new(entry))
}

/// If the merge of two entries would keep removed credentials valid, returns the key without them.
///
/// A release without a replicator versions a rotation like a new key, so its rotation can outrank a
/// concurrent removal. The grace period of that rotation must not apply to the removed credentials.
pub(super) fn without_revoked(one: &Entry, other: &Entry) -> Option<KeyRecord> {
    let (winner, loser) = if one.outranks(other) { (one, other) } else { (other, one) };
    let revoked = loser.annotations.get(REVOKED)?.as_array()?;
    let mut key: KeyRecord = winner.parse()?;
    let (former, _) = key.former.take()?;
    revoked.contains(&json!(former.access_key_id)).then_some(key)
}
