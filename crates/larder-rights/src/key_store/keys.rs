// SPDX-License-Identifier: Apache-2.0
//! Adds, updates and removes keys. The changes in one call are applied atomically.

use std::{
    collections::{BTreeMap, HashSet},
    num::NonZeroU64,
    sync::Arc,
};

use larder_core::{Credentials, Error, Result, UnixMillis};
use larder_replication::Entry;
use serde::{Deserialize, Serialize};

use super::{
    KeyRecord, MAP, ReplicatedKeyStore, cache_quotas,
    record::{KeyRecords, next_entry},
};
use crate::{
    AccessControl, Limits, Policy, UnknownMounts, secret::generate_credentials, session::parent_of,
};

/// The entries that a batch of changes has made, by key name.
type Entries = BTreeMap<String, Arc<Entry>>;

const KEYS_MAX: usize = 20_000;
/// The maximum number of changes in one call: enough to replace all keys.
const CHANGES_MAX: usize = 2 * KEYS_MAX;
/// The maximum number of changes to one key in one call. Each copies the key's policy.
const CHANGES_PER_KEY_MAX: usize = 4;
/// The maximum number of keys with a cache quota; the page store supports only a limited number of
/// classes.
const QUOTAS_MAX: usize = 100;
/// The lowest allowed bandwidth limit. A lower one would delay individual reads beyond client
/// timeouts.
const BYTES_PER_SECOND_MIN: u64 = 64 << 10;

/// An operation on a key.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum KeyOperation {
    /// Create a new key.
    Add,
    /// Update the key's policy or limits, keeping its credentials.
    #[default]
    Set,
    /// Replace the key's credentials.
    Rotate,
    /// Remove the key.
    Remove,
}

/// A change to one key. Omitted fields keep their values, and a limit of zero removes the limit.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct KeyChange {
    /// The key's name.
    pub name: String,
    /// The operation to perform.
    pub verb: KeyOperation,
    /// The new policy, as JSON text.
    pub policy: Option<String>,
    /// The new credentials. They are generated if omitted.
    #[serde(rename = "pair")]
    pub credentials: Option<Credentials>,
    /// How long the previous credentials stay valid after a rotation, in seconds.
    pub keep_s: u32,
    /// See [`Limits::requests_per_second`].
    pub requests_per_second: Option<u64>,
    /// See [`Limits::bytes_per_second`].
    pub bytes_per_second: Option<u64>,
    /// See [`Limits::cache_bytes`].
    pub cache_bytes: Option<u64>,
    /// See [`Limits::is_share`].
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_share: bool,
    /// Whether the policy may restrict mounts that this node does not have.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub allow_unknown_mounts: bool,
}

/// A key's details, for display.
#[derive(Clone, Serialize, Deserialize)]
pub struct KeyReport {
    /// The key's name.
    pub name: String,
    /// The access key id.
    pub access_key_id: Arc<str>,
    /// The secret, returned only once, when it is generated.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub secret_access_key: Option<Arc<str>>,
    /// When the key was last changed.
    pub changed: UnixMillis,
    /// The key's limits.
    #[serde(flatten)]
    pub limits: Limits,
    /// The key's policy.
    pub policy: Option<serde_json::Value>,
}

/// The result of a batch of key changes.
#[derive(Serialize, Deserialize)]
pub struct KeyChangeResult {
    /// The keys that were added or modified.
    pub keys: Vec<KeyReport>,
    /// One message for each node that has not confirmed the changes.
    #[serde(rename = "untold")]
    pub unconfirmed: Vec<String>,
    /// The keys whose change was overridden by a concurrent change on another node.
    #[serde(default)]
    #[serde(rename = "overtaken")]
    pub superseded: Vec<String>,
    /// The parts of the new policies that have no effect.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<String>,
}

impl ReplicatedKeyStore {
    /// Returns all keys sorted by name, without their secrets.
    pub fn keys(&self) -> Vec<KeyReport> {
        let entries = self.map.snapshot();
        entries.iter().filter_map(|(name, entry)| report(name, entry, false)).collect()
    }

    /// Returns the name and the mistake of each key whose policy was stored without
    /// [admission](Policy::admit), and has a restriction that matches nothing.
    pub fn void_restrictions(&self, mounts: &[&str]) -> Vec<(String, String)> {
        let records = self.records.lock().clone();
        let unchecked = records.into_iter().filter(|(_, key)| !key.is_admitted);
        let mistakes = unchecked.filter_map(|(name, key)| {
            let mistake = Policy::void_restriction(key.policy.as_ref()?, &name, mounts)?;
            Some((name, mistake))
        });
        mistakes.collect()
    }

    /// Applies key changes and pushes them to all nodes. The caller, who knows the mounts, has
    /// passed them to [`KeyChange::admit_policy`].
    ///
    /// # Errors
    /// The error of the first invalid change. In that case nothing is changed.
    pub async fn change(self: &Arc<Self>, changes: Vec<KeyChange>) -> Result<KeyChangeResult> {
        let mut entries = Entries::new();
        let mut keys = Vec::new();
        let now = self.clock.now();
        {
            let mut records = self.records.lock();
            let mut next = (*self.map.snapshot()).clone();
            let mut next_records = records.clone();
            for change in &changes {
                let known = next_records.get(&change.name).map(|key| &**key);
                let key = change.applied(known, now)?;
                change.check_owners(known, &self.rights)?;
                if key.as_ref() != known {
                    let entry = next_entry(&next, &change.name, key.as_ref(), now)?;
                    let shows_secret =
                        change.verb != KeyOperation::Set && change.credentials.is_none();
                    keys.extend(report(&change.name, &entry, shows_secret));
                    next_records.remove(&change.name);
                    next_records.extend(key.map(|key| (change.name.clone(), Arc::new(key))));
                    next.merge(&change.name, Arc::clone(&entry));
                    entries.insert(change.name.clone(), entry);
                }
            }
            if changes.iter().any(|it| it.verb != KeyOperation::Remove) {
                check(&next_records)?;
            }
            self.apply(&mut records, entries.clone().into_iter().collect());
        }
        for KeyChange { name, verb, .. } in
            changes.iter().filter(|it| entries.contains_key(&it.name))
        {
            tracing::info!(name, ?verb, "key changed");
        }
        let names: Vec<String> = entries.keys().cloned().collect();
        let unconfirmed = self.replicator.confirm(MAP, &names, None).await.unconfirmed();
        let superseded = self.superseded_keys(&changes, &entries);
        keys.retain(|key| !superseded.contains(&key.name));
        Ok(KeyChangeResult { keys, unconfirmed, superseded, warnings: Vec::new() })
    }

    /// Returns the keys whose change has since been overridden.
    fn superseded_keys(&self, changes: &[KeyChange], made: &Entries) -> Vec<String> {
        let records = self.records.lock();
        let lost = changes.iter().filter(|change| {
            let now = records.get(&change.name).map(|key| &**key);
            let made = made.get(&change.name);
            made.is_some_and(|made| !change.is_in_effect(made.parse().as_ref(), now))
        });
        lost.map(|change| change.name.clone()).collect()
    }
}

impl KeyChange {
    /// Fails with `Invalid` if `changes` are more than one call may make.
    pub fn check_count(changes: &[Self]) -> Result<()> {
        if changes.len() > CHANGES_MAX {
            return Err(Error::invalid(format!(
                "at most {CHANGES_MAX} key changes are allowed in one request; split it"
            )));
        }
        let mut names: Vec<_> = changes.iter().map(|it| &it.name).collect();
        names.sort_unstable();
        if names.chunk_by(PartialEq::eq).any(|same| same.len() > CHANGES_PER_KEY_MAX) {
            return Err(Error::invalid(format!(
                "one request may change a key at most {CHANGES_PER_KEY_MAX} times; merge them"
            )));
        }
        Ok(())
    }

    /// Fails with `Invalid` unless the new policy is [admitted](Policy::admit).
    pub fn admit_policy(&self, mounts: &[&str]) -> Result<()> {
        let Some(text) = &self.policy else { return Ok(()) };
        let unknown =
            if self.allow_unknown_mounts { UnknownMounts::Allow } else { UnknownMounts::Refuse };
        Policy::admit(text, &self.name, mounts, unknown).map_err(|error| error.context(&self.name))
    }

    /// Returns the [warnings](Policy::warnings) about the new policy, each with the key's name.
    pub fn policy_warnings(&self, mounts: &[&str]) -> Vec<String> {
        let warnings = self.policy.iter().flat_map(|it| Policy::warnings(it, &self.name, mounts));
        warnings.map(|warning| format!("{}: {warning}", self.name)).collect()
    }

    /// Returns whether this change is still in effect, by comparing the record it produced (`made`)
    /// with the current record (`now`). Fields that the change did not set are ignored.
    fn is_in_effect(&self, made: Option<&KeyRecord>, now: Option<&KeyRecord>) -> bool {
        let Some((made, now)) = made.zip(now) else { return made.is_none() && now.is_none() };
        let own = made.limits;
        let other = now.limits;
        let limits = [
            (self.requests_per_second, own.requests_per_second == other.requests_per_second),
            (self.bytes_per_second, own.bytes_per_second == other.bytes_per_second),
            (self.cache_bytes, own.cache_bytes == other.cache_bytes),
        ];
        (self.verb == KeyOperation::Set || now.all_credentials().any(|it| *it == made.credentials))
            && (self.policy.is_none() || made.policy == now.policy)
            && limits.into_iter().all(|(requested, is_same)| requested.is_none() || is_same)
    }

    /// Rejects changes that involve owner credentials. If a named key shared those credentials,
    /// removing or rotating the key would give its user full access.
    fn check_owners(&self, known: Option<&KeyRecord>, rights: &AccessControl) -> Result<()> {
        let is_owner =
            |credentials: &&Credentials| rights.owner(&credentials.access_key_id).is_some();
        if let Some(Credentials { access_key_id: id, .. }) =
            self.credentials.as_ref().filter(is_owner)
        {
            return Err(Error::invalid(format!(
                "{id} is already in use; use different credentials"
            )));
        }
        let ending = known.filter(|_| self.verb != KeyOperation::Set);
        match ending.and_then(|key| key.all_credentials().find(is_owner)) {
            Some(Credentials { access_key_id: id, .. }) => Err(Error::invalid(format!(
                "access key {id} of {} is also in s3.credentials_files and would gain owner \
                 access; remove it from there and send SIGHUP first",
                self.name
            ))),
            None => Ok(()),
        }
    }

    fn applied(&self, known: Option<&KeyRecord>, now: UnixMillis) -> Result<Option<KeyRecord>> {
        let name = &self.name;
        if !is_name(name, 64) {
            return Err(Error::invalid(format!(
                "invalid key name {name:?}; use 1 to 64 letters, digits and -_.@+="
            )));
        }
        let credentials =
            || self.credentials.clone().map_or_else(generate_credentials, validate_credentials);
        let mut key = match (self.verb, known) {
            (KeyOperation::Add, None) => KeyRecord {
                credentials: credentials()?,
                former: None,
                policy: None,
                is_admitted: false,
                limits: Limits::default(),
                unknown: serde_json::Map::new(),
            },
            (KeyOperation::Add, Some(_)) => {
                return Err(Error::already_exists(format!(
                    "key {name} already exists; use `larder keys set` to change it"
                )));
            }
            (_, None) => {
                return Err(Error::not_found(format!(
                    "key {name} does not exist; run `larder keys list` to see all keys"
                )));
            }
            (KeyOperation::Remove, _) => return Ok(None),
            (KeyOperation::Set, Some(key)) => key.clone(),
            (KeyOperation::Rotate, Some(key)) => {
                let until = UnixMillis(now.0 + i64::from(self.keep_s) * 1_000);
                let former = (until > now).then(|| (key.credentials.clone(), until));
                KeyRecord { credentials: credentials()?, former, ..key.clone() }
            }
        };
        if let Some(text) = &self.policy {
            Policy::parse(text, name, name).map_err(|error| error.context(name))?;
            key.policy = Some(text.trim_start_matches('\u{feff}').to_owned());
            key.is_admitted = true;
        }
        if self.bytes_per_second.is_some_and(|rate| (1..BYTES_PER_SECOND_MIN).contains(&rate)) {
            return Err(Error::invalid(
                "the bandwidth limit must be at least 64KiB per second, or 0 for no limit",
            ));
        }
        let set = |limit: &mut Option<_>, requested: Option<u64>| {
            *limit = requested.map_or(*limit, NonZeroU64::new)
        };
        set(&mut key.limits.requests_per_second, self.requests_per_second);
        set(&mut key.limits.bytes_per_second, self.bytes_per_second);
        set(&mut key.limits.cache_bytes, self.cache_bytes);
        key.limits.is_share = self.cache_bytes.map_or(key.limits.is_share, |_| self.is_share);
        Ok(Some(key))
    }
}

fn is_name(name: &str, length_max: usize) -> bool {
    (1..=length_max).contains(&name.len())
        && name.bytes().all(|c| c.is_ascii_alphanumeric() || b"-_.@+=".contains(&c))
}

fn validate_credentials(credentials: Credentials) -> Result<Credentials> {
    let is_valid = is_name(&credentials.access_key_id, 128)
        && parent_of(&credentials.access_key_id).is_none()
        && (1..=256).contains(&credentials.secret_access_key.len());
    is_valid.then_some(credentials).ok_or_else(|| {
        Error::invalid("invalid credentials; provide a long-term access key and its secret")
    })
}

/// Checks the constraints that span all keys: count limits and unique access keys.
fn check(records: &KeyRecords) -> Result<()> {
    if records.len() > KEYS_MAX || cache_quotas(records).len() > QUOTAS_MAX {
        return Err(Error::invalid(format!(
            "at most {KEYS_MAX} keys are allowed, {QUOTAS_MAX} of them with a cache quota; \
             remove some"
        )));
    }
    let mut seen = HashSet::new();
    match records
        .values()
        .flat_map(|key| key.all_credentials())
        .find(|it| !seen.insert(&it.access_key_id))
    {
        Some(duplicate) => Err(Error::invalid(format!(
            "{} is already in use; use different credentials",
            duplicate.access_key_id
        ))),
        None => Ok(()),
    }
}

fn report(name: &str, entry: &Entry, with_secret: bool) -> Option<KeyReport> {
    let KeyRecord { credentials, policy, limits, .. } = entry.parse()?;
    Some(KeyReport {
        name: name.to_owned(),
        access_key_id: credentials.access_key_id,
        secret_access_key: with_secret.then_some(credentials.secret_access_key),
        changed: entry.changed,
        limits,
        policy: policy.as_ref().and_then(|text| serde_json::from_str(text).ok()),
    })
}
