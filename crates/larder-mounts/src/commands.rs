// SPDX-License-Identifier: Apache-2.0
//! Serves `larder mount`: tests a change on every reachable node, replicates it, and collects what
//! the nodes made of it.
//!
//! A definition holds no secrets, only the names of profiles and files that each node reads for
//! itself.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use futures::future::BoxFuture;
use larder_control::{
    MountChangeBody, MountChangeResult, MountListing, MountOperation, MountOrigin,
};
use larder_core::{Error, ErrorKind, Result, TaskKind};
use larder_replication::Edit;
use serde::{Deserialize, Serialize};
use tokio::time::timeout;

use crate::{
    MountRegistry, MountSelector,
    definition::{Definition, OpenedDefinition},
    probe::{ProbeResult, TEST_TIMEOUT, WRITE_DENIED},
    saved::{self, MAP, command_key},
    single_setting::check_mount_setting,
};

/// Maximum number of mounts that commands define.
const MOUNTS_MAX: usize = 1_000;
/// How long another node has to answer a question.
const ANSWER_TIMEOUT: Duration = TEST_TIMEOUT.saturating_add(Duration::from_secs(5));

/// What the node that runs a command asks all nodes.
#[derive(Debug, Serialize, Deserialize)]
enum PeerQuestion {
    /// Could the mount have these settings, or be removed?
    Test { name: String, values: Option<toml::Table>, force: bool },
    /// Could the node at `by` publish these settings for the mount, or withdraw it?
    Publish { by: String, name: String, values: Option<toml::Table> },
    /// Is the mount's definition in effect?
    Outcome { name: String },
}

/// A node's answer to a [`PeerQuestion`].
#[derive(Debug, Default, Serialize, Deserialize)]
struct PeerAnswer {
    error: Option<(ErrorKind, String)>,
    /// Where the tested settings lead on this node, if the store is shared.
    location: Option<String>,
    /// Whether the node's configuration defines the mount, so that the command has no effect on it.
    is_overridden: bool,
    /// Why programs on the node cannot write to the mount, although it is writable.
    warning: Option<String>,
}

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

    /// Returns the JSON answer to a question that another node's registry has sent.
    ///
    /// Fails if the question is of a later release.
    pub async fn answer_peer(&self, question: &[u8]) -> Result<Vec<u8>> {
        let question = serde_json::from_slice(question)
            .map_err(|_| Error::unsupported("request is not supported by this version"))?;
        Ok(serde_json::to_vec(&self.answer(&question).await).expect("plain values"))
    }

    async fn apply(&self, change: MountChangeBody) -> Result<MountChangeResult> {
        let name = change.name.parse::<MountSelector>()?.to_string();
        let key = command_key(&name);
        let entry_id = || self.map.snapshot().get(&key).map(|entry| entry.id);
        let seen = entry_id();
        let values = self.values_after(&name, &change)?;
        let edit = match &values {
            Some(values) => Edit::Put(serde_json::to_value(values).expect("plain values")),
            None => Edit::Remove,
        };
        let test = PeerQuestion::Test { name: name.clone(), values, force: change.force };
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
            self.map.edit(&key, edit)?.id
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
            answers.into_iter().filter_map(|(node, it)| Some(format!("{node}: {}", it.error?.1)));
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
        let mut defined = saved::commands(&self.map.snapshot());
        let before = defined.remove(name);
        let overriding = self.state.lock().overriding().get(name).map(|it| it.origin);
        let mut values = match (change.verb, before, overriding) {
            (MountOperation::Remove, Some(_), _) => return Ok(None),
            (_, _, Some(origin)) => return Err(overridden(name, origin)),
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
                    "no mount {name} was added by a command; see `larder mount list`"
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
        if let Some((kind, why)) = own.error {
            return Err(Error::new(kind, format!("{why}; nothing was changed")));
        }
        let mut warnings = Vec::new();
        if own.is_overridden {
            warnings.push(format!("{name} stays mounted, because a configuration defines it"));
        }
        for (node, answer) in self.ask_peers(test).await {
            if let Some((kind, why)) = answer.error {
                return Err(Error::new(kind, format!("node {node}: {why}; nothing was changed")));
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

    /// Fails if a node that has adopted `name` from this one has work that `after` would strand.
    pub(crate) async fn check_adopters(
        &self,
        name: &str,
        after: Option<&OpenedDefinition>,
    ) -> Result<()> {
        let Some(nodes) = self.nodes.get() else {
            return Ok(());
        };
        let values = after.filter(|it| it.is_shared()).map(OpenedDefinition::advertised);
        let by = nodes.address().to_owned();
        let name = name.to_owned();
        let answers = self.ask_peers(&PeerQuestion::Publish { by, name, values }).await;
        answers.into_iter().try_for_each(|(node, answer)| match answer.error {
            Some((kind, why)) => Err(Error::new(kind, format!("node {node}: {why}"))),
            None => Ok(()),
        })
    }

    fn test_published(
        &self,
        by: &str,
        name: &str,
        values: &Option<toml::Table>,
    ) -> Result<PeerAnswer> {
        let follows = self.adopted().is_some_and(|it| it.by == by || it.by.is_empty());
        let origin = self.state.lock().overriding().get(name).map(|it| it.origin);
        if follows && origin == Some(MountOrigin::Cluster) {
            let parsed =
                values.clone().and_then(|it| Definition::parse(it, MountOrigin::Cluster).ok());
            let opened = parsed.and_then(|it| self.opener.open_for_test(&it).ok());
            self.check_unused(name, opened.as_ref())?;
        }
        Ok(PeerAnswer::default())
    }

    /// Returns the answers of the nodes that give one. The others do not confirm the change either.
    async fn ask_peers(&self, question: &PeerQuestion) -> Vec<(String, PeerAnswer)> {
        let Some(nodes) = self.nodes.get() else { return Vec::new() };
        let question = serde_json::to_value(question).expect("plain values");
        let answers = nodes.ask_about_mounts(&question, ANSWER_TIMEOUT).await.into_iter();
        answers.filter_map(|(node, it)| Some((node, serde_json::from_value(it).ok()?))).collect()
    }

    /// Answers a question of the node that runs a command, which may be this one.
    async fn answer(&self, question: &PeerQuestion) -> PeerAnswer {
        let answer = match question {
            PeerQuestion::Test { name, values, force } => self.test(name, values, *force).await,
            PeerQuestion::Publish { by, name, values } => self.test_published(by, name, values),
            PeerQuestion::Outcome { name } => self.outcome(name),
        };
        answer.unwrap_or_else(|error| PeerAnswer {
            error: Some((error.kind(), error.to_string())),
            ..PeerAnswer::default()
        })
    }

    fn outcome(&self, name: &str) -> Result<PeerAnswer> {
        if let Some(problem) = self.state.lock().problems.get(name) {
            return Err(Error::unavailable(problem.clone()));
        }
        let is_writable = self.mounts_of(name).iter().any(|it| it.is_writable);
        let warning = self.table.write_warning().filter(|_| is_writable);
        Ok(PeerAnswer { warning, ..PeerAnswer::default() })
    }

    async fn test(
        &self,
        name: &str,
        values: &Option<toml::Table>,
        force: bool,
    ) -> Result<PeerAnswer> {
        if self.state.lock().overriding().contains_key(name) {
            let active = self.state.lock().active.get(name).map(OpenedDefinition::location);
            let location = active.filter(|_| values.is_some());
            return Ok(PeerAnswer { location, is_overridden: true, ..PeerAnswer::default() });
        }
        let open =
            |values| self.opener.open_for_test(&Definition::parse(values, MountOrigin::Command)?);
        let opened = values.clone().map(open).transpose()?;
        if !force {
            if let Some(opened) = &opened
                && let ProbeResult::Unavailable(error) | ProbeResult::Rejected(error) =
                    opened.probe().await
            {
                return Err(error.context(format!("mount {name}")));
            }
            self.check_unused(name, opened.as_ref())?;
        }
        let location = opened.filter(OpenedDefinition::is_shared).map(|it| it.location());
        Ok(PeerAnswer { location, ..PeerAnswer::default() })
    }

    /// Returns the definitions in effect, those that cannot be applied, and the buckets of `*`.
    pub fn list(&self) -> Vec<MountListing> {
        let buckets = self.mounts_of("*");
        let commands = saved::commands(&self.map.snapshot());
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
        let by_command = commands.iter().map(|(name, it)| (name, it, MountOrigin::Command));
        let overriding = state.overriding().iter().map(|(name, it)| (name, &it.values, it.origin));
        let active = state
            .active
            .iter()
            .map(|(name, it)| (name, &it.definition.values, it.definition.origin));
        for (name, values, origin) in by_command.chain(overriding).chain(active) {
            let listing = MountListing {
                shared: state.active.get(name).is_some_and(OpenedDefinition::is_shared),
                overrides_command: origin != MountOrigin::Command && commands.contains_key(name),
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
        overrides_command: false,
        problem: None,
    }
}

fn overridden(name: &str, origin: MountOrigin) -> Error {
    let (source, remedy) = match origin {
        MountOrigin::Flag | MountOrigin::Environment => (
            "the arguments of `larder up`",
            "start it without that --mount, and use `larder mount add`",
        ),
        MountOrigin::Cluster => ("another node's configuration", "change it there"),
        MountOrigin::File | MountOrigin::Command | MountOrigin::Bucket => {
            ("the configuration file", "edit the file and run `larder reload`")
        }
    };
    Error::already_exists(format!(
        "mount {name} is defined by {source}, which a command cannot override; {remedy}"
    ))
}
