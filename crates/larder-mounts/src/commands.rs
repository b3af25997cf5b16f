// SPDX-License-Identifier: Apache-2.0
//! Serves `larder mount`: tests a change on every reachable node, replicates it, and collects what
//! the nodes made of it.
//!
//! A definition holds no secrets, only the names of profiles and files that each node reads for
//! itself.

use std::{collections::BTreeMap, sync::Arc};

use futures::future::BoxFuture;
use larder_control::{
    MountChangeBody, MountChangeResult, MountListing, MountOperation, MountOrigin,
};
use larder_core::{Error, ErrorKind, Result, TaskKind};
use tokio::time::timeout;

use crate::{
    MountRegistry, MountSelector,
    definition::OpenedDefinition,
    probe::{TEST_TIMEOUT, WRITE_DENIED},
    questions::{PeerQuestion, TestDepth},
    saved::{MAP, SavedMount, apply_command, mount_key},
    single_setting::check_mount_setting,
};

/// The number of the cluster's mounts at which commands add no more.
const MOUNTS_MAX: usize = 1_000;

impl MountRegistry {
    /// Tests a change, and applies it on all nodes. It runs to its end even if the caller leaves.
    pub fn change(
        self: Arc<Self>,
        change: MountChangeBody,
    ) -> BoxFuture<'static, Result<MountChangeResult>> {
        let task = TaskKind::Request.spawn(async move { self.apply(change).await });
        let aborted = |error| Error::internal("the mount change was aborted").with_source(error);
        Box::pin(async move { task.await.map_err(aborted)? })
    }

    async fn apply(&self, change: MountChangeBody) -> Result<MountChangeResult> {
        let name = change.name.parse::<MountSelector>()?.to_string();
        let key = mount_key(&name);
        let entry_id = || self.map.snapshot().get(&key).map(|entry| entry.id);
        let seen = entry_id();
        let values = self.values_after(&name, &change)?;
        let saved =
            values.clone().map(|values| SavedMount { values, origin: MountOrigin::Command });
        let depth = if change.force { TestDepth::Definition } else { TestDepth::Store };
        let test = PeerQuestion::Test { name: name.clone(), values, depth };
        let mut warnings = self.test_everywhere(&name, &test).await?;
        let superseded = || {
            Error::stale(format!(
                "mount {name} was changed by another command at the same time; check `larder \
                 mount list`, then repeat your change"
            ))
        };
        let id = {
            let _changing = self.changing.lock().await;
            if entry_id() != seen {
                return Err(superseded());
            }
            apply_command(&self.map, &key, saved.as_ref(), self.filesystem().clock().now())?.id
        };
        let confirmation = self.replicator.confirm(MAP, std::slice::from_ref(&key), None).await;
        if entry_id() != Some(id) {
            return Err(superseded());
        }
        let outcome = PeerQuestion::Outcome { name: name.clone() };
        let own = ("this node".to_owned(), self.answer(&outcome).await);
        let answers: Vec<_> = [own].into_iter().chain(self.ask_peers(&outcome).await).collect();
        for (node, answer) in &answers {
            warnings.extend(answer.warning.as_ref().map(|it| format!("{node}: {it}")));
        }
        let failed =
            answers.iter().filter_map(|(node, it)| Some(format!("{node}: {}", it.result().err()?)));
        let failed: Vec<_> = failed.collect();
        let unconfirmed = confirmation.unconfirmed();
        if let Some(nodes) = self.nodes.get().filter(|_| failed.is_empty()) {
            let record = self.mounts_of(&name).pop().filter(|it| it.is_shared && name != "*");
            nodes.wait_for_mount_reports(&name, record.map(|it| it.location_id())).await;
        }
        let mount = self.list().into_iter().find(|it| it.name == name);
        let may_surprise = self.nodes.get().is_some() && !change.settings.contains_key("shared");
        if mount.as_ref().is_some_and(|it| may_surprise && !it.shared && it.problem.is_none()) {
            warnings.push(format!(
                "{name} is not shared, so each node reads and caches it separately; if all nodes \
                 see the same files there, run `larder mount set {name} --set shared=true`"
            ));
        }
        if change.settings.contains_key("writable") && !change.force {
            warnings.extend(self.write_denial(&name).await);
        }
        Ok(MountChangeResult { mount, unconfirmed, failed, warnings })
    }

    /// Returns a warning if the store of a writable mount denies the probe of its preconditions.
    async fn write_denial(&self, name: &str) -> Option<String> {
        let store = self.state.lock().active.get(name)?.store.clone();
        let store = store.filter(|it| it.record.is_writable)?;
        let error = timeout(TEST_TIMEOUT, store.storage.probe_preconditions()).await.ok()?.err()?;
        (error.kind() == ErrorKind::Denied).then(|| {
            format!("{name}: {WRITE_DENIED}: {error}; check the permissions of the credentials")
        })
    }

    /// Returns the settings that `change` gives the mount, or `None` if it removes the mount.
    fn values_after(&self, name: &str, change: &MountChangeBody) -> Result<Option<toml::Table>> {
        let mut defined = self.all_saved();
        let before = defined.remove(name).map(|it| it.values);
        let configured = self.state.lock().configured.get(name).map(|it| it.origin);
        // The cluster's definition can be removed where the configuration only hides it.
        let removes_hidden =
            change.verb == MountOperation::Remove && before.is_some() && !self.is_source(name);
        let mut values = match (change.verb, before, configured.filter(|_| !removes_hidden)) {
            (_, _, Some(origin)) => return Err(overridden(name, origin)),
            (MountOperation::Remove, Some(_), None) => return Ok(None),
            (MountOperation::Set, Some(before), None) => before,
            (MountOperation::Add, Some(_), None) => {
                return Err(Error::already_exists(format!(
                    "mount {name} already exists; change it with `larder mount set`"
                )));
            }
            (MountOperation::Add, None, None) if defined.len() >= MOUNTS_MAX => {
                return Err(Error::invalid(format!(
                    "commands may add at most {MOUNTS_MAX} mounts"
                )));
            }
            (MountOperation::Add, None, None) => toml::Table::new(),
            (MountOperation::Set | MountOperation::Remove, None, None) => {
                return Err(Error::not_found(format!(
                    "there is no mount {name} to change; see `larder mount list`"
                )));
            }
        };
        for (setting, value) in &change.settings {
            let value = Some(value).filter(|it| !it.is_null()).map(toml::Value::try_from);
            let value = value.transpose().map_err(|_| Error::invalid("a value is malformed"))?;
            check_mount_setting(setting, value.as_ref())?;
            match value {
                Some(value) => values.insert(setting.clone(), value),
                None => values.remove(setting),
            };
        }
        values.insert("name".to_owned(), name.into());
        Ok(Some(values))
    }

    /// Fails unless every node that answers accepts a change. Returns warnings.
    async fn test_everywhere(&self, name: &str, test: &PeerQuestion) -> Result<Vec<String>> {
        let own = self.answer(test).await;
        let unchanged =
            |error: Error| Error::new(error.kind(), format!("{error}; nothing was changed"));
        own.result().map_err(unchanged)?;
        let mut warnings = Vec::new();
        if own.is_overridden {
            warnings.push(format!("{name} stays mounted, because a configuration defines it"));
        }
        for (node, answer) in self.ask_peers(test).await {
            answer.result().map_err(|it| unchanged(it.context(format!("node {node}"))))?;
            if answer.is_source {
                return Err(Error::already_exists(format!(
                    "mount {name} is defined by another node's configuration, which a command \
                     cannot override; change it on {node}"
                )));
            }
            if own.location.is_some() && answer.location != own.location {
                let remedy = match answer.is_overridden {
                    true => "its configuration defines that name; choose another",
                    false => "its environment names another endpoint; add --set endpoint=URL",
                };
                return Err(Error::invalid(format!(
                    "node {node}: mount {name} would refer to another store there, because {remedy}"
                )));
            }
            if answer.is_overridden {
                warnings.push(format!("node {node} keeps the {name} of its configuration"));
            }
        }
        Ok(warnings)
    }

    /// Returns the definitions in effect, those that cannot be applied, and the buckets of `*`.
    pub fn list(&self) -> Vec<MountListing> {
        let buckets = self.mounts_of("*");
        let saved = self.all_saved();
        let sources = self.sources();
        let state = self.state.lock();
        let mut all = BTreeMap::new();
        for bucket in buckets {
            let listing = MountListing {
                uri: bucket.uri,
                writable: bucket.is_writable,
                shared: bucket.is_shared,
                ..listing(bucket.name.as_str(), &toml::Table::new(), MountOrigin::Bucket)
            };
            all.insert(listing.name.clone(), listing);
        }
        let of_cluster = saved.iter().map(|(name, it)| (name, &it.values, it.origin));
        let configured = state.configured.iter().map(|(name, it)| (name, &it.values, it.origin));
        let active = state
            .active
            .iter()
            .map(|(name, it)| (name, &it.definition.values, it.definition.origin));
        for (name, values, origin) in of_cluster.chain(configured).chain(active) {
            let shared = state.active.get(name).is_some_and(OpenedDefinition::is_shared);
            let listing = MountListing {
                shared,
                overrides_cluster: state.configured.contains_key(name)
                    && (saved.contains_key(name) || (shared && self.node().is_clustered))
                    && !sources.contains(name),
                problem: state.problems.get(name).cloned(),
                ..listing(name, values, origin)
            };
            all.insert(name.clone(), listing);
        }
        all.into_values().collect()
    }
}

fn listing(name: &str, values: &toml::Table, origin: MountOrigin) -> MountListing {
    let settings = values.iter().filter(|(it, _)| !matches!(it.as_str(), "name" | "uri"));
    let as_json = |value| serde_json::to_value(value).expect("plain values");
    MountListing {
        name: name.to_owned(),
        uri: values.get("uri").and_then(toml::Value::as_str).unwrap_or_default().to_owned(),
        origin,
        writable: values.get("writable").and_then(toml::Value::as_bool).unwrap_or(false),
        shared: false,
        settings: settings.map(|(name, value)| (name.clone(), as_json(value))).collect(),
        overrides_cluster: false,
        problem: None,
    }
}

fn overridden(name: &str, origin: MountOrigin) -> Error {
    let (source, remedy) = match origin {
        MountOrigin::Flag | MountOrigin::Environment => (
            "the arguments of `larder up`",
            "start it without that --mount, and use `larder mount add`",
        ),
        _ => ("the configuration file", "edit the file and run `larder reload`"),
    };
    Error::already_exists(format!(
        "mount {name} is defined by {source}, which a command cannot override; {remedy}"
    ))
}
