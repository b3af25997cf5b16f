// SPDX-License-Identifier: Apache-2.0
//! Connects `larder-mounts` to the configuration and to the control API.

use std::sync::Arc;

use futures::future::BoxFuture;
use larder_cluster::ClusterKey;
use larder_control::{MountChangeBody, MountChangeResult, MountListing, MountOrigin};
use larder_core::{Error, MountName, MountPoints, Result, path};
use larder_http::MountControl;
use larder_mounts::{
    Definition, InitialMounts, Mount, MountRegistry, MountSelector, NodeSettings, OwnLocations,
};
use larder_ufs::mount::StoreContext;
use larder_worker::OpenedMount;
use std::path::PathBuf;

use crate::{
    config::{Config, ConfigSource, ConfigTable},
    effective::{EffectiveConfig, state_of},
    state::UPLOAD_JOURNAL,
};

/// The control API's access to the registry.
pub(super) struct MountCommands(pub(super) Arc<MountRegistry>);

impl MountControl for MountCommands {
    fn list(&self) -> Vec<MountListing> {
        self.0.list()
    }

    fn change(&self, change: MountChangeBody) -> BoxFuture<'static, Result<MountChangeResult>> {
        Arc::clone(&self.0).change(change)
    }
}

/// Opens the configured and the saved mounts.
pub(super) fn open(effective: &EffectiveConfig, seams: &StoreContext) -> Result<InitialMounts> {
    let EffectiveConfig { config, state, .. } = effective;
    let node = NodeSettings {
        state: state.clone(),
        upload_journal: state.join(UPLOAD_JOURNAL),
        own: own_locations(config),
        via: via(config),
        is_clustered: config.cluster.listen.is_some(),
    };
    InitialMounts::open(node, configured(effective), seams.clone())
}

/// Returns the mounts of the configuration file and the flags.
pub(super) fn configured(effective: &EffectiveConfig) -> Vec<Definition> {
    let origin = |table: &ConfigTable| match table.source_of("uri") {
        Some(ConfigSource::Flag) => MountOrigin::Flag,
        Some(ConfigSource::Environment) => MountOrigin::Environment,
        _ => MountOrigin::File,
    };
    let tables = effective.layers.tables_of("mount").iter();
    let all = tables.map(|it| Definition::parse(it.explicit(), origin(it)));
    all.map(|it| it.expect("`Config` has parsed the same tables")).collect()
}

/// Adds the cluster's mounts to a configuration, unless it overrides them.
///
/// Fails with `Invalid` if a saved mount is invalid.
pub fn add_saved_mounts(effective: &mut EffectiveConfig) -> Result<()> {
    let EffectiveConfig { config, layers, state, .. } = effective;
    for (name, saved) in larder_mounts::saved_mounts(state, config.cluster.listen.is_some()) {
        let source = match saved.origin {
            MountOrigin::Cluster => ConfigSource::Cluster,
            _ => ConfigSource::Command,
        };
        if !layers.has_mount(&name) {
            layers.adopt_mount(&saved.values, source)?;
        }
    }
    *config = Config::from_layers(layers)?;
    Ok(())
}

/// Returns the definition of the mount that has the absolute `path`, which a setting names. Returns
/// `None` if the path only leads to mounts, or if its mount may come at run time: the node gets all
/// its mounts then, or the cluster has ever had it.
///
/// Fails with `Invalid` if this node can't have the path.
pub(super) fn mount_of<'a>(config: &'a Config, path: &str) -> Result<Option<&'a Mount>> {
    let find = |name: MountSelector| config.mount.iter().find(|mount| mount.name == name);
    let state = state_of(config).ok();
    let directory = format!("{}/", path.trim_matches('/'));
    for name in path::directories(&directory)
        .filter_map(|it| MountName::from_user_input(&format!("/{it}")).ok())
    {
        let all_buckets = || find(MountSelector::AllBuckets).filter(|_| name.is_plain());
        let defined = find(MountSelector::One(name.clone())).or_else(all_buckets);
        let was_added = |state: &PathBuf| larder_mounts::was_ever_added(state, &name);
        if defined.is_some() || state.as_ref().is_some_and(was_added) {
            return Ok(defined);
        }
    }
    let is_inside =
        |it: &Mount| matches!(&it.name, MountSelector::One(name) if name.overlap(path).is_some());
    if config.mount.is_empty() || config.mount.iter().any(is_inside) {
        return Ok(None);
    }
    let name = MountPoints::default().resolve(path)?.mount;
    let known = Vec::from_iter(config.mount.iter().map(|mount| mount.name.to_string()));
    Err(Error::invalid(format!("there is no mount '{name}'; available: {}", known.join(", "))))
}

/// Opens the store of every configured mount.
pub fn open_stores(config: &Config, seams: &StoreContext) -> Result<Vec<OpenedMount>> {
    larder_mounts::open_stores(&config.mount, &via(config), seams)
}

pub(super) fn own_locations(config: &Config) -> OwnLocations {
    let caches = config.cache.iter().map(|cache| &cache.path);
    OwnLocations {
        mountpoint: config.fuse.mountpoint.clone(),
        directories: config.general.state.iter().chain(caches).cloned().collect(),
        s3_listener: config.s3.listen.0,
    }
}

/// Returns the name that identifies this cluster in requests to stores, derived from the cluster
/// key.
pub(super) fn via(config: &Config) -> Option<String> {
    let key = ClusterKey::read(config.cluster.key_file.as_ref()?).ok()?;
    Some(hex::encode(&key.derive("via")[..8]))
}
