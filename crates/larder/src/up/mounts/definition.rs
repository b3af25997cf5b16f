// SPDX-License-Identifier: Apache-2.0
//! A mount's settings together with their origin, and the store that they open.

use std::{collections::BTreeMap, path::PathBuf, sync::Arc, time::Duration};

use larder_control::MountOrigin;
use larder_core::{Clock, Error, MemoryBudget, Metrics, MountName, Result};
use larder_ufs::{
    environment::Environment,
    location::is_s3,
    mount::{S3Config, StoreContext, list_buckets},
};
use larder_worker::OpenedMount;
use tokio::time::timeout;

use super::stores::{
    check_selector, check_store, is_globally_reachable, open_store, s3_config, via,
};
use crate::{
    config::{Config, ConfigLayers, ConfigSource, Mount, MountSelector},
    effective::EffectiveConfig,
    state::UPLOAD_JOURNAL,
    up::probe::{ProbeResult, probe_within},
};

/// How long a store has to answer when a change is tested.
pub(super) const TEST_TIMEOUT: Duration = Duration::from_secs(10);
/// Settings that name something on one machine, which other nodes do not adopt.
const NODE_LOCAL: [&str; 3] = ["profile", "credentials_file", "ca_file"];

/// Definitions by mount name, which may be `*`.
pub(super) type Definitions = BTreeMap<String, Definition>;

/// One `[[mount]]` table.
#[derive(Debug, Clone)]
pub(super) struct Definition {
    /// The settings that were given explicitly.
    pub(super) values: toml::Table,
    pub(super) mount: Mount,
    pub(super) origin: MountOrigin,
}

/// A definition that is valid on this node.
#[derive(Clone)]
pub(super) struct OpenedDefinition {
    pub(super) definition: Definition,
    /// The store; `None` for `*`.
    pub(super) store: Option<Arc<OpenedMount>>,
}

/// Opens stores with the settings of this node.
pub(super) struct StoreOpener {
    /// The configuration at startup, for the node's own directories and addresses.
    config: Config,
    pub(super) state: PathBuf,
    via: Option<String>,
    seams: StoreContext,
}

impl Definition {
    /// Parses settings that come from a command or from another node.
    pub(super) fn parse(values: toml::Table, origin: MountOrigin) -> Result<Self> {
        let mut layers = ConfigLayers::with_defaults();
        layers.adopt_mount(&values, ConfigSource::Cluster)?;
        let mount = Config::from_layers(&layers)?.mount.pop().expect("one table was added");
        Ok(Self { values, mount, origin })
    }

    /// Returns the mounts of the configuration file and the flags.
    pub(super) fn configured(effective: &EffectiveConfig) -> Definitions {
        let tables = effective.layers.tables_of("mount");
        let origins = tables.iter().map(|table| match table.source_of("uri") {
            Some(ConfigSource::Flag) => MountOrigin::Flag,
            Some(ConfigSource::Environment) => MountOrigin::Environment,
            _ => MountOrigin::File,
        });
        let values = tables.iter().map(|table| table.explicit()).zip(origins);
        let all = values.zip(&effective.config.mount).map(|((values, origin), mount)| {
            (mount.name.to_string(), Self { values, mount: mount.clone(), origin })
        });
        all.collect()
    }

    /// Returns the names of the settings in which `other` differs.
    pub(super) fn differences(&self, other: &Self) -> Vec<String> {
        let mut all = self.values.clone();
        all.extend(other.values.clone());
        let names = all.into_iter().map(|(name, _)| name);
        names.filter(|name| self.values.get(name) != other.values.get(name)).collect()
    }

    fn s3(&self) -> S3Config {
        s3_config(&self.mount).completed_from(&Environment::from_process())
    }
}

impl OpenedDefinition {
    /// Returns a text that is equal for two definitions exactly if they show the same files.
    pub(super) fn location(&self) -> String {
        match &self.store {
            Some(store) => store.record.location_id(),
            None => self.definition.s3().endpoint.unwrap_or_default(),
        }
    }

    /// Returns whether all nodes see the same files in the store.
    pub(super) fn is_shared(&self) -> bool {
        let mount = &self.definition.mount;
        match &self.store {
            Some(store) => store.record.is_shared,
            None => {
                let endpoint = self.definition.s3().endpoint;
                mount.shared || is_globally_reachable(&mount.uri, endpoint.as_deref())
            }
        }
    }

    /// Returns the settings that other nodes adopt. Node-local credential and CA settings are
    /// omitted. The endpoint and region are filled in from the environment.
    pub(super) fn advertised(&self) -> toml::Table {
        let mut values = self.definition.values.clone();
        values.retain(|name, _| NODE_LOCAL.iter().all(|local| *local != name));
        if is_s3(&self.definition.mount.uri) {
            let S3Config { endpoint, region, .. } = self.definition.s3();
            for (name, value) in [("endpoint", endpoint), ("region", region)] {
                values.extend(value.map(|value| (name.to_owned(), value.into())));
            }
        }
        values
    }

    /// Sends one list request to the store.
    pub(super) async fn probe(&self) -> ProbeResult {
        match &self.store {
            Some(store) => probe_within(store, TEST_TIMEOUT).await,
            None => probe_buckets(&self.definition.mount).await,
        }
    }
}

/// Lists the buckets of the mount `*` once.
pub(crate) async fn probe_buckets(mount: &Mount) -> ProbeResult {
    let (settings, environment) = (s3_config(mount), Environment::from_process());
    match timeout(TEST_TIMEOUT, list_buckets(&settings, &environment, Clock::system())).await {
        Ok(Ok(_)) => ProbeResult::Reachable,
        Ok(Err(error)) if error.is_transient() => ProbeResult::Unavailable(error),
        Ok(Err(error)) => ProbeResult::Rejected(error),
        Err(_) => ProbeResult::Unavailable(Error::unavailable("ListBuckets timed out")),
    }
}

impl StoreOpener {
    pub(super) fn new(effective: &EffectiveConfig, seams: StoreContext) -> Self {
        let EffectiveConfig { config, state, .. } = effective;
        Self { via: via(config), config: config.clone(), state: state.clone(), seams }
    }

    /// Validates a definition and opens its store for serving. No request is awaited.
    pub(super) fn open(&self, definition: &Definition) -> Result<OpenedDefinition> {
        let opened = self.open_in(definition, &self.seams)?;
        opened.store.iter().for_each(|store| self.start_upload_journal(store));
        Ok(opened)
    }

    /// Like [`Self::open`], but the store leaves no trace in metrics, budgets or journals.
    pub(super) fn open_for_test(&self, definition: &Definition) -> Result<OpenedDefinition> {
        let memory = MemoryBudget::clone(&self.seams.memory);
        self.open_in(definition, &StoreContext::new(Clock::system(), Metrics::new().into(), memory))
    }

    /// Opens one of the buckets of `*`.
    pub(super) fn open_bucket(&self, name: &MountName, mount: &Mount) -> Result<OpenedMount> {
        open_store(name, mount, &self.via, &Environment::from_process(), &self.seams)
    }

    /// Aborts multipart uploads left behind by an earlier process, and starts journaling new ones.
    pub(super) fn start_upload_journal(&self, store: &OpenedMount) {
        if store.record.is_writable {
            tokio::spawn(store.storage.enable_journal(&self.state.join(UPLOAD_JOURNAL)));
        }
    }

    fn open_in(&self, definition: &Definition, seams: &StoreContext) -> Result<OpenedDefinition> {
        let (mount, definition) = (&definition.mount, definition.clone());
        check_selector(mount)?;
        let MountSelector::One(name) = &mount.name else {
            return Ok(OpenedDefinition { definition, store: None });
        };
        let store = open_store(name, mount, &self.via, &Environment::from_process(), seams)?;
        check_store(&self.config, &store.record)?;
        // The worker hides the cache directories.
        let own = self.config.fuse.mountpoint.iter().chain([&self.state]);
        own.for_each(|directory| store.storage.hide_directory(directory));
        Ok(OpenedDefinition { definition, store: Some(Arc::new(store)) })
    }
}
