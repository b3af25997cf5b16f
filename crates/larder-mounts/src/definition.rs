// SPDX-License-Identifier: Apache-2.0
//! A mount's settings together with their origin, and the store that they open.

use std::{collections::BTreeMap, path::PathBuf, sync::Arc};

use larder_control::MountOrigin;
use larder_core::{Clock, MemoryBudget, Metrics, MountName, Result, TaskKind};
use larder_ufs::{
    environment::Environment,
    location::is_s3,
    mount::{S3Config, StoreContext},
};
use larder_worker::OpenedMount;

use crate::{
    Mount, MountSelector, OwnLocations,
    probe::{ProbeResult, TEST_TIMEOUT, probe_buckets, probe_within},
    settings::SECTION,
    stores::{is_shared, open_store, s3_config},
};

/// Settings that name something on one machine, which the cluster does not get.
const NODE_LOCAL: [&str; 3] = ["profile", "credentials_file", "ca_file"];

/// Definitions by mount name, which may be `*`.
pub(crate) type Definitions = BTreeMap<String, Definition>;

/// One `[[mount]]` table.
#[derive(Debug, Clone)]
pub struct Definition {
    /// The settings that were given explicitly.
    pub(crate) values: toml::Table,
    pub(crate) mount: Mount,
    pub(crate) origin: MountOrigin,
}

/// A definition that is valid on this node.
#[derive(Clone)]
pub(crate) struct OpenedDefinition {
    pub(crate) definition: Definition,
    /// The store; `None` for `*`.
    pub(crate) store: Option<Arc<OpenedMount>>,
}

/// What the registry has to know of its node. It is fixed at startup.
pub struct NodeSettings {
    /// The state directory.
    pub state: PathBuf,
    /// The directory in which stores journal their multipart uploads.
    pub upload_journal: PathBuf,
    /// What must not be a mount's store.
    pub own: OwnLocations,
    /// The name that identifies the cluster in requests to stores.
    pub via: Option<String>,
    /// Whether the node listens for other nodes.
    pub is_clustered: bool,
}

/// Opens stores with the settings of this node.
pub(crate) struct StoreOpener {
    pub(crate) node: NodeSettings,
    pub(crate) seams: StoreContext,
}

impl Definition {
    /// Parses the settings that `origin` gives explicitly. Unknown ones are ignored.
    ///
    /// Fails with `Invalid` if a value is invalid or a required one is missing.
    pub fn parse(values: toml::Table, origin: MountOrigin) -> Result<Self> {
        let known = SECTION.known(&values)?.into_iter();
        let mount = SECTION.parse(known.map(|(name, it)| (name.to_owned(), it)).collect())?;
        Ok(Self { values, mount, origin })
    }

    /// Returns whether this node's own file or flags define the mount.
    pub(crate) fn is_configured(&self) -> bool {
        !matches!(self.origin, MountOrigin::Command | MountOrigin::Cluster)
    }

    pub(crate) fn by_name(all: Vec<Self>) -> Definitions {
        all.into_iter().map(|it| (it.mount.name.to_string(), it)).collect()
    }

    /// Returns the names of the settings in which `other` differs.
    pub(crate) fn differences(&self, other: &Self) -> Vec<String> {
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
    pub(crate) fn location(&self) -> String {
        match &self.store {
            Some(store) => store.record.location_id(),
            None => self.definition.s3().endpoint.unwrap_or_default(),
        }
    }

    /// Returns whether all nodes see the same files in the store.
    pub(crate) fn is_shared(&self) -> bool {
        match &self.store {
            Some(store) => store.record.is_shared,
            None => is_shared(&self.definition.mount, self.definition.s3().endpoint.as_deref()),
        }
    }

    /// Returns the settings that the cluster gets. Node-local credential and CA settings are
    /// omitted. The endpoint and region are filled in from the environment.
    pub(crate) fn advertised(&self) -> toml::Table {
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
    pub(crate) async fn probe(&self) -> ProbeResult {
        match &self.store {
            Some(store) => probe_within(store, TEST_TIMEOUT).await,
            None => probe_buckets(&self.definition.mount).await,
        }
    }
}

impl StoreOpener {
    /// Validates a definition and opens its store for serving. No request is awaited.
    pub(crate) fn open(&self, definition: &Definition) -> Result<OpenedDefinition> {
        let opened = self.open_in(definition, &self.seams)?;
        opened.store.iter().for_each(|store| self.start_upload_journal(store));
        Ok(opened)
    }

    /// Like [`Self::open`], but the store leaves no trace in metrics, budgets or journals.
    pub(crate) fn open_for_test(&self, definition: &Definition) -> Result<OpenedDefinition> {
        let memory = MemoryBudget::clone(&self.seams.memory);
        self.open_in(definition, &StoreContext::new(Clock::system(), Metrics::new().into(), memory))
    }

    /// Opens one of the buckets of `*`.
    pub(crate) fn open_bucket(&self, name: &MountName, mount: &Mount) -> Result<OpenedMount> {
        open_store(name, mount, &self.node.via, &self.seams)
    }

    /// Aborts multipart uploads left behind by an earlier process, and starts journaling new ones.
    pub(crate) fn start_upload_journal(&self, store: &OpenedMount) {
        if store.record.is_writable {
            TaskKind::Recovery.spawn(store.storage.enable_journal(&self.node.upload_journal));
        }
    }

    fn open_in(&self, definition: &Definition, seams: &StoreContext) -> Result<OpenedDefinition> {
        let mount = &definition.mount;
        let definition = definition.clone();
        mount.check_selector()?;
        let MountSelector::One(name) = &mount.name else {
            return Ok(OpenedDefinition { definition, store: None });
        };
        let store = open_store(name, mount, &self.node.via, seams)?;
        self.node.own.check(&store.record)?;
        // The worker hides the cache directories.
        let own = self.node.own.mountpoint.iter().chain([&self.node.state]);
        own.for_each(|directory| store.storage.hide_directory(directory));
        Ok(OpenedDefinition { definition, store: Some(Arc::new(store)) })
    }
}
