// SPDX-License-Identifier: Apache-2.0
//! Answers `larder reload`, `config show`, `doctor` and `bench` from inside the server, which alone
//! has its flags, environment, credentials and resource limits.

use std::sync::Arc;

use futures::{FutureExt, future::BoxFuture, stream::BoxStream};
use larder_client::{Caller, lock_report::ClusterLocks};
use larder_control::{
    BenchBody, BenchLine, BundleLine, Check, Diagnosis, FuseFeature, ReloadReport, RunningConfig,
    RunningSetting, SupportFiles, Verdict,
};
use larder_core::{Error, Result, StoreKind};
use larder_fuse::MountWatch;
use larder_http::{HttpContext, NodeAdmin};
use larder_mounts::{ProbeResult, probe};

use super::{
    bundle,
    caches::ResolvedCache,
    components::ServerComponents,
    front_ends::FrontEnds,
    inspection::{Depth, Inspector, describe_pending},
    precondition_probe::current_stores,
    reload::{ReloadTargets, Reloader},
};
use crate::{
    bench::BenchService,
    diagnosis::{fuse, stores},
    effective::EffectiveConfig,
    logging::{LogGuard, RecentLines},
    state::StateDirectory,
};

#[derive(derive_more::Debug)]
#[debug("Admin")]
struct Admin {
    reloader: Arc<Reloader>,
    inspector: Arc<Inspector>,
    bench: BenchService,
    mount: Option<MountWatch>,
    components: ServerComponents,
    context: HttpContext,
    log: RecentLines,
}

/// Serves the administrative routes of the control socket, and returns the reloader behind them.
pub(super) fn start(
    effective: &EffectiveConfig,
    caches: &[ResolvedCache],
    state: &Arc<StateDirectory>,
    log: &LogGuard,
    front_ends: &FrontEnds,
    components: ServerComponents,
) -> Arc<Reloader> {
    let targets = ReloadTargets {
        components: components.clone(),
        state: Arc::clone(state),
        log_level: log.level(),
        server: front_ends.server.clone(),
    };
    effective.save_applied();
    let reloader = Reloader::new(effective.clone(), caches.to_vec(), targets);
    super::store_recovery::watch(&components);
    let slot = components.admin.clone();
    let mount = front_ends.mount_watch();
    let inspector = Inspector::spawn(Arc::clone(&reloader), components.clone(), mount.clone());
    let ServerComponents { filesystem, mounts, observer, .. } = components.clone();
    let bench = BenchService::new(filesystem, mounts, observer);
    slot.fill(Arc::new(Admin {
        reloader: Arc::clone(&reloader),
        inspector,
        bench,
        mount,
        components,
        context: front_ends.context.clone(),
        log: log.recent(),
    }));
    reloader
}

impl NodeAdmin for Admin {
    fn reload(self: Arc<Self>) -> BoxFuture<'static, ReloadReport> {
        Arc::clone(&self.reloader).reload().boxed()
    }

    fn locks(self: Arc<Self>) -> BoxFuture<'static, ClusterLocks> {
        Box::pin(async move { self.components.locks.list().await })
    }

    fn bundle(self: Arc<Self>) -> BoxFuture<'static, Result<BoxStream<'static, BundleLine>>> {
        Box::pin(async move { bundle::gather(&self.components, Arc::clone(&self) as _).await })
    }

    fn support_files(self: Arc<Self>) -> BoxFuture<'static, Result<SupportFiles>> {
        Box::pin(async move {
            let config = Arc::clone(&self).config().await;
            bundle::own_files(&self.context, config, &self.log).await
        })
    }

    fn last_reload(&self) -> Option<ReloadReport> {
        self.reloader.last_reload()
    }

    fn config(self: Arc<Self>) -> BoxFuture<'static, RunningConfig> {
        Box::pin(async move {
            let pending = describe_pending(self.reloader.pending_changes().await);
            let mut running = self.reloader.running();
            if let Err(error) = super::add_saved_mounts(&mut running) {
                tracing::warn!(%error, "failed to list the settings of the saved mounts");
            }
            let settings = running.layers.effective_settings().into_iter().map(|it| {
                let value = it.value.and_then(|value| serde_json::to_value(value).ok());
                RunningSetting { key: it.key, value, source: it.source }
            });
            let pending = pending.into_iter().map(|check| check.finding).collect();
            RunningConfig { file: running.absolute_file(), settings: settings.collect(), pending }
        })
    }

    fn diagnose(self: Arc<Self>) -> BoxFuture<'static, Diagnosis> {
        Box::pin(async move {
            let (mut checks, stores) =
                tokio::join!(self.inspector.inspect(Depth::Full), self.check_stores());
            checks.extend(self.mount.as_ref().map(fuse::served_mount));
            checks.extend(stores.into_iter().chain(self.check_mounts()));
            Diagnosis { file: self.reloader.running().absolute_file(), checks }
        })
    }

    fn bench(&self, caller: Caller, body: &BenchBody) -> Result<BoxStream<'static, BenchLine>> {
        self.bench.start(caller, body)
    }

    fn failed_checks(self: Arc<Self>) -> BoxFuture<'static, Vec<Check>> {
        Box::pin(async move { [self.inspector.failures().await, self.check_mounts()].concat() })
    }

    fn fuse_features(&self) -> Vec<FuseFeature> {
        self.inspector.fuse_features.lock().clone()
    }

    fn outages(&self) -> Vec<Check> {
        let checks = self.mount.iter().map(fuse::served_mount);
        checks.filter(|check| check.verdict == Verdict::Fail).collect()
    }
}

impl Admin {
    /// Probes the stores. Each result counts as the store's last request in the status.
    async fn check_stores(&self) -> Vec<Check> {
        let ServerComponents { worker, filesystem, .. } = &self.components;
        let mut opened = current_stores(worker, filesystem);
        opened.retain(|store| store.record.kind != StoreKind::Snapshot);
        let results = probe(&opened).await;
        for (mount, result) in &results {
            match result {
                ProbeResult::Reachable => worker.clear_store_error(mount),
                ProbeResult::Unavailable(why) | ProbeResult::Rejected(why) => {
                    worker.record_store_error(mount, &Error::unavailable(why.to_string()));
                }
            }
        }
        stores::reachability(&opened, results, Verdict::Fail)
    }

    fn check_mounts(&self) -> Vec<Check> {
        let problems = self.components.mounts.problems().into_iter();
        let describe =
            |(name, why)| format!("mount {name}: its definition is not in effect: {why}");
        let warnings = self.components.locks.warnings();
        let locks = warnings.into_iter().map(|it| Check::new(Verdict::Warn, "locks", it));
        let overriding =
            self.components.mounts.list().into_iter().filter(|it| it.overrides_cluster);
        let overriding = overriding.map(|it| {
            let finding = format!(
                "mount {}: this node's configuration overrides the cluster's definition",
                it.name
            );
            Check::new(Verdict::Warn, "mount", finding)
        });
        let failed = problems.map(|it| Check::new(Verdict::Fail, "mount", describe(it)));
        failed.chain(overriding).chain(locks).collect()
    }
}
