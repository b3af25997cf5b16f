// SPDX-License-Identifier: Apache-2.0
//! A map of versioned entries with tombstones. This is a pure state machine: the caller supplies
//! the time and the random ids.
//!
//! Of two entries with the same key, the one with the higher version `(epoch, changed, id)` wins.
//! Both numbers are hybrid logical clocks: an edit always outranks the entry that it was made
//! from, whatever the nodes' clocks say. Wall time only orders concurrent edits of the same kind.
//!
//! | edit | epoch | outranks a concurrent |
//! |---|---|---|
//! | [`Edit::Put`] of a live key | unchanged | |
//! | [`Edit::Replace`] | + 1 | `Put` |
//! | [`Edit::Remove`] | + [`REMOVAL_STEP`] or more | `Put`, `Replace` |
//! | `Put` of a removed key | above the tombstone's | edit of the removed value |
//!
//! Tombstones never expire, because a node or a backup may return after any length of time. There
//! is one for each key that was ever removed, and [`KEYS_MAX`] bounds the keys.

use std::{collections::BTreeMap, sync::Arc};

use larder_core::{Error, Random, Result, UnixMillis};
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use serde_json::{Map, Value};

use crate::{Fingerprints, Record};

/// The least that a removal adds to the epoch, and thus the number of concurrent replacements that
/// it is certain to outrank. It also adds the age of the key in milliseconds. A larger step would
/// put `changed`, which is never below the epoch, visibly into the future.
const REMOVAL_STEP: i64 = 1_000;
/// The number of keys, tombstones included, at which a node refuses to create another.
const KEYS_MAX: usize = 200_000;
/// The maximum size of a value as JSON, so that an entry fits in one message.
const VALUE_BYTES_MAX: usize = 256 << 10;

/// A change to one key.
#[derive(Debug, Clone)]
pub enum Edit {
    /// Creates the key or changes its value.
    Put(Value),
    /// Like `Put`, but no concurrent `Put` can undo it.
    Replace(Value),
    /// Leaves a tombstone.
    Remove,
}

/// One version of a key.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Entry {
    /// The most significant part of the version.
    #[serde(rename = "born")]
    pub epoch: i64,
    /// When the edit was made, or later if the version requires it.
    pub changed: UnixMillis,
    /// A random id that distinguishes this edit from all others.
    pub id: u64,
    /// `None` for a tombstone.
    #[serde(rename = "key")]
    pub value: Option<Value>,
    /// Other fields, including those of newer releases. They are stored and passed on unchanged.
    #[serde(flatten)]
    pub annotations: Map<String, Value>,
}

/// Entries by key.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct VersionedMap(BTreeMap<String, Arc<Entry>>);

impl Entry {
    /// Returns the value, unless this is a tombstone or the value is not a `T`.
    pub fn parse<T: DeserializeOwned>(&self) -> Option<T> {
        T::deserialize(self.value.as_ref()?).ok()
    }

    /// Returns whether this entry wins a merge with `other`.
    pub fn outranks(&self, other: &Self) -> bool {
        let version = |it: &Self| (it.epoch, it.changed, it.id);
        match version(self) == version(other) {
            true => self.field_count() > other.field_count(),
            false => version(self) > version(other),
        }
    }

    /// Counts fields at any depth. Two copies of one version differ only if one has passed through
    /// a release that drops unknown fields, and then the fuller copy wins.
    fn field_count(&self) -> u64 {
        fn count(value: &Value) -> u64 {
            1 + match value {
                Value::Object(fields) => fields.values().map(count).sum(),
                Value::Array(items) => items.iter().map(count).sum(),
                _ => 0,
            }
        }
        self.value.iter().chain(self.annotations.values()).map(count).sum()
    }

    fn fingerprint(&self) -> u64 {
        let mix = |value| Random::seeded(value).next();
        mix(mix(self.id) ^ self.field_count())
    }
}

impl VersionedMap {
    /// Returns a key's entry, which may be a tombstone.
    pub fn get(&self, key: &str) -> Option<&Arc<Entry>> {
        self.0.get(key)
    }

    /// Returns all entries, including tombstones, sorted by key.
    pub fn iter(&self) -> impl ExactSizeIterator<Item = (&String, &Arc<Entry>)> {
        self.0.iter()
    }

    /// Returns the entry that results from an edit, for [`VersionedMap::merge`]. `id` is random.
    ///
    /// Fails with `Invalid` if the value is too large or the map has too many keys.
    pub fn prepare(&self, key: &str, edit: Edit, now: UnixMillis, id: u64) -> Result<Entry> {
        let previous = self.get(key);
        if previous.is_none() && self.0.len() >= KEYS_MAX {
            return Err(Error::invalid(format!(
                "cannot add {key}: {KEYS_MAX} names have been used; reuse a removed name"
            )));
        }
        let later = previous.map_or(now.0, |it| now.0.max(it.changed.0.saturating_add(1)));
        let after = |step| previous.map_or(later, |it| it.epoch.saturating_add(step));
        let is_live = previous.is_some_and(|it| it.value.is_some());
        let (epoch, value) = match edit {
            Edit::Put(value) if is_live => (after(0), Some(value)),
            Edit::Replace(value) if is_live => (after(1), Some(value)),
            Edit::Put(value) | Edit::Replace(value) => (later.max(after(1)), Some(value)),
            Edit::Remove => (later.max(after(if is_live { REMOVAL_STEP } else { 1 })), None),
        };
        if value.as_ref().is_some_and(|it| it.to_string().len() > VALUE_BYTES_MAX) {
            let limit = VALUE_BYTES_MAX >> 10;
            return Err(Error::invalid(format!("{key} is larger than {limit} KiB; shorten it")));
        }
        let changed = UnixMillis(later.max(epoch));
        Ok(Entry { epoch, changed, id, value, annotations: Map::new() })
    }

    /// Stores `entry` if it outranks the key's current one, and returns whether it did.
    pub fn merge(&mut self, key: &str, entry: Arc<Entry>) -> bool {
        let is_newer = self.is_newer(key, &entry);
        if is_newer {
            self.0.insert(key.to_owned(), entry);
        }
        is_newer
    }

    pub(crate) fn is_newer(&self, key: &str, entry: &Entry) -> bool {
        self.get(key).is_none_or(|own| entry.outranks(own))
    }

    pub(crate) fn discard(&mut self, key: &str) {
        self.0.remove(key);
    }

    pub(crate) fn fingerprints(&self) -> Fingerprints {
        self.iter().map(|(key, entry)| (key.clone(), entry.fingerprint())).collect()
    }

    pub(crate) fn digest(&self) -> u64 {
        self.0.values().fold(0, |sum, entry| sum.wrapping_add(entry.fingerprint()))
    }

    pub(crate) fn export(&self, key: &str) -> Vec<Record> {
        let encode = |entry| (key.to_owned(), serde_json::to_value(entry).expect("plain values"));
        self.get(key).map(encode).into_iter().collect()
    }
}

/// Decodes the records that a [`VersionedMap`] exported. A record that is not an [`Entry`] is
/// skipped and reported in the result, so that it does not hold up the others.
pub fn decode_entries(records: Vec<Record>) -> (Vec<(String, Arc<Entry>)>, Result<()>) {
    let mut entries = Vec::new();
    let mut result = Ok(());
    for (key, value) in records {
        match serde_json::from_value(value) {
            Ok(entry) => entries.push((key, entry)),
            Err(_) => result = Err(Error::unsupported(format!("{key} needs a newer release"))),
        }
    }
    (entries, result)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn edited(map: &VersionedMap, edit: Edit, now: i64) -> VersionedMap {
        let mut next = map.clone();
        let entry = map.prepare("k", edit, UnixMillis(now), now.cast_unsigned()).unwrap();
        assert!(next.merge("k", Arc::new(entry)), "an edit outranks its predecessor");
        next
    }

    fn winner(one: &VersionedMap, other: &VersionedMap) -> Option<Value> {
        let mut left = one.clone();
        let mut right = other.clone();
        left.merge("k", Arc::clone(other.get("k").unwrap()));
        right.merge("k", Arc::clone(one.get("k").unwrap()));
        assert_eq!(left, right);
        left.get("k").unwrap().value.clone()
    }

    #[test]
    fn kind_of_edit_decides_before_the_clock() {
        let added = edited(&VersionedMap::default(), Edit::Put(json!("added")), 100);
        let put = edited(&added, Edit::Put(json!("put")), 9_000_000);
        let replaced = edited(&added, Edit::Replace(json!("replaced")), 50);
        assert_eq!(winner(&put, &replaced), Some(json!("replaced")));
        let often = (1..REMOVAL_STEP)
            .fold(added.clone(), |map, at| edited(&map, Edit::Replace(json!(at)), 9_000_000));
        let removed = edited(&added, Edit::Remove, 10);
        let again = edited(&removed, Edit::Put(json!("again")), 5);
        for concurrent in [&put, &replaced, &often] {
            assert_eq!(winner(concurrent, &removed), None);
            assert_eq!(winner(concurrent, &again), Some(json!("again")));
        }
    }

    #[test]
    fn unknown_fields_survive_and_win_over_a_stripped_copy() {
        let full =
            json!({"born": 1, "changed": 1, "id": u64::MAX, "key": {"a": 1, "b": 2}, "c": 3});
        let stripped = json!({"born": 1, "changed": 1, "id": u64::MAX, "key": {"a": 1}});
        let mut map = VersionedMap::default();
        let mut digests = Vec::new();
        for copy in [&stripped, &full, &stripped] {
            map.merge("k", serde_json::from_value(copy.clone()).unwrap());
            digests.push(map.digest());
        }
        assert_eq!(map.export("k"), [("k".to_owned(), full)]);
        assert_ne!(digests[0], digests[1]);
    }

    #[test]
    fn record_that_is_no_entry_does_not_hold_up_others() {
        let mut records = vec![("newer".to_owned(), json!([]))];
        records.extend(edited(&VersionedMap::default(), Edit::Remove, 1).export("k"));
        let (entries, result) = decode_entries(records);
        assert!(entries.len() == 1 && result.is_err());
    }

    #[test]
    fn limits_refuse_new_keys_but_never_a_removal() {
        let mut map = VersionedMap::default();
        let now = UnixMillis(1);
        let large = Edit::Put(json!("x".repeat(VALUE_BYTES_MAX)));
        assert!(map.prepare("k", large, now, 1).is_err());
        let entry = Arc::new(map.prepare("k", Edit::Put(json!(1)), now, 1).unwrap());
        map.0.extend((0..KEYS_MAX).map(|at| (format!("{at:06}"), Arc::clone(&entry))));
        assert!(map.prepare("k", Edit::Put(json!(1)), now, 2).is_err());
        assert!(map.prepare("000007", Edit::Remove, now, 2).is_ok());
    }
}
