// SPDX-License-Identifier: Apache-2.0
//! Selects and configures the adapter for a mount's URI.

use std::sync::Arc;

use larder_core::{Clock, MemoryBudget, Metrics, MountName, Random, Result};
use tokio::sync::Semaphore;

use super::store::MountedStore;
use crate::{
    UnderStorage,
    adapter::UploadResources,
    capabilities::CapabilityTable,
    environment::Environment,
    layer::{
        budget::{BudgetShare, Budgets, ShareSpec},
        meter::{Meter, Metered},
    },
    limits::{limits, max_write_permits},
    local::{LocalStore, OwnDirectories},
    location::MountUri,
    s3::S3Store,
    settings::StoreConfig,
    skipped::SkippedNames,
};

/// The shared dependencies that are injected into a store.
#[derive(Debug, Clone)]
pub struct StoreContext {
    /// The time source.
    pub clock: Clock,
    /// The source of retry jitter.
    pub random: Arc<Random>,
    /// The metrics registry.
    pub metrics: Arc<Metrics>,
    /// The request budgets, shared by all mounts of the same store.
    pub budgets: Budgets,
    /// The memory budget for buffering upload parts.
    pub memory: MemoryBudget,
    /// The detected capabilities of all stores.
    pub capabilities: CapabilityTable,
}

impl StoreContext {
    /// Creates a context with its own budgets, shared only by the stores that are opened with it.
    pub fn new(clock: Clock, metrics: Arc<Metrics>, memory: MemoryBudget) -> Self {
        let random = Arc::new(Random::new());
        let budgets = Budgets::default();
        let capabilities = CapabilityTable::default();
        Self { clock, random, metrics, budgets, memory, capabilities }
    }

    fn upload_resources(&self, share: &BudgetShare, meter: &Meter) -> UploadResources {
        UploadResources {
            share: share.clone(),
            memory: self.memory.clone(),
            meter: meter.clone(),
            clock: self.clock.clone(),
        }
    }
}

/// Opens the store of a mount using the environment of this process. No request is sent, so a
/// missing bucket or directory is only detected on first use.
///
/// Fails with `Invalid` if the URI or a setting is invalid.
pub fn open(
    config: &StoreConfig,
    mount: &MountName,
    context: StoreContext,
) -> Result<MountedStore> {
    open_in(&Environment::from_process(), config, mount, context)
}

/// Like [`open`], but with an explicit environment.
///
/// Fails with `Invalid` if the URI or a setting is invalid.
pub fn open_in(
    environment: &Environment,
    config: &StoreConfig,
    mount: &MountName,
    context: StoreContext,
) -> Result<MountedStore> {
    let limits = limits(config)?;
    let meter = Meter::new(mount, Arc::clone(&context.metrics), context.clock.clone());
    let skipped = SkippedNames::default();
    let own_directories = OwnDirectories::default();
    let mut s3 = None;
    let mut local = None;
    let mut remote = None;
    let share_of = |address: &str| {
        let spec = ShareSpec { mount, limits };
        context.budgets.share(address, spec, context.clock.clone(), Arc::clone(&context.metrics))
    };
    let (share, store): (BudgetShare, Arc<dyn UnderStorage>) = match MountUri::parse(&config.uri)? {
        MountUri::S3 { bucket, prefix } => {
            let settings = config.s3.completed_from(environment);
            let adapter_context = crate::s3::S3StoreContext {
                clock: context.clock.clone(),
                meter: meter.clone(),
                skipped: skipped.clone(),
                memory: context.memory,
                capabilities: context.capabilities.clone(),
            };
            let root = crate::s3::S3Root { bucket, prefix };
            let store = S3Store::new(root, &settings, environment, adapter_context)?;
            s3 = Some(Arc::clone(&store));
            let share = share_of(store.authority());
            store.set_share(share.clone());
            (share, Arc::new(Metered::new(store, meter)))
        }
        MountUri::Remote(remote_uri) => {
            let share = share_of(&remote_uri.endpoint(config, environment)?);
            let resources = context.upload_resources(&share, &meter);
            let store =
                Arc::new(remote_uri.open(config, environment, skipped.clone(), resources)?);
            remote = Some((Arc::clone(&store), meter.clone()));
            (share, Arc::new(Metered::new(store, meter)))
        }
        MountUri::Local { directory } => {
            let address = format!("file://{}", directory.display());
            let adapter_context = crate::local::LocalStoreContext {
                clock: context.clock.clone(),
                random: Arc::clone(&context.random),
                skipped: skipped.clone(),
                own: own_directories.clone(),
            };
            let store = LocalStore::new(directory, adapter_context);
            local = Some((store.clone(), meter.clone()));
            (share_of(&address), Arc::new(Metered::new(store, meter)))
        }
    };
    let mounted = MountedStore::new(store, share, context.clock, context.random);
    let write_permits = Arc::new(Semaphore::new(max_write_permits(limits.concurrent_requests)));
    let is_serial = limits.concurrent_requests == 1;
    Ok(MountedStore {
        skipped,
        own_directories,
        s3,
        local,
        remote,
        write_permits,
        is_serial,
        ..mounted
    })
}
