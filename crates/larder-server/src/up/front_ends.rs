// SPDX-License-Identifier: Apache-2.0
//! Starts, supervises and stops all front ends together.
//!
//! If a front end exits or panics, the process shuts down gracefully: a partly working server that
//! looks healthy is worse than none.

use std::{future::Future, net::TcpListener, path::PathBuf, sync::Arc, time::Duration};

use futures::FutureExt;
use larder_client::Filesystem;
use larder_cluster::ClusterKey;
use larder_control::FrontEndAddress;
use larder_core::{Error, Result};
use larder_csi::{Provisioner, Volumes};
use larder_fuse::MountWatch;
use larder_http::{ControlFrontEnd, HttpContext, PublicFrontEnd, Readiness};
use larder_keeper::KeeperLink;
use larder_mounts::WorkerSnapshotHost;
use larder_notifications::Feeds;
use larder_s3::S3FrontEnd;
use larder_snapshots::Snapshots;
use larder_staging::StagingBacklog;
use tokio::{runtime, sync::watch, task::JoinSet, time::timeout};
use tokio_util::sync::CancellationToken;

use super::{
    components::ServerComponents,
    feeds,
    mounts::MountCommands,
    precondition_probe,
    restart::Restarter,
    signals::{Ending, ShutdownSignals},
    takeover::{KeptMount, Takeover},
    tls::TlsConfigs,
    validation::Predecessor,
    write_back::WriteBack,
};
use crate::{
    config::Config,
    credentials,
    effective::EffectiveConfig,
    exit::{CliError, CliResult},
    state::{STAGING, StateDirectory, UPLOADS},
};

/// How long in-flight requests may delay a handover. New connections wait meanwhile.
const HANDOVER_DRAIN_MAX: Duration = Duration::from_secs(2);

/// How long `--keep-mount` waits for a keeper, which may be restarting.
const KEEPER_WAIT_MAX: Duration = Duration::from_secs(15);

/// The running front ends and their background tasks.
pub(super) struct FrontEnds {
    /// The address of each front end.
    pub(super) addresses: Vec<FrontEndAddress>,
    /// The credentials file of the S3 front end.
    pub(super) credentials: PathBuf,
    /// The credentials file that is valid on every node of the cluster.
    pub(super) cluster_credentials: Option<PathBuf>,
    pub(super) context: HttpContext,
    pub(super) keeper: KeeperLink,
    /// What a changed configuration finds in use.
    pub(super) server: watch::Sender<Predecessor>,
    /// Whether SIGTERM leaves the mount with a separately started keeper.
    keeps_mount: bool,
    running: JoinSet<&'static str>,
    pub(super) fuse: Option<KeptMount>,
    write_back: Arc<WriteBack>,
    readiness: Readiness,
    stopping: CancellationToken,
    /// Cancelled when `larder restart` has passed its checks.
    restart: CancellationToken,
    s3_handover: larder_s3::Handover,
}

impl FrontEnds {
    /// Starts all front ends. The worker must already be running. If a cluster secret is provided,
    /// also derives credentials from it that are valid on every node.
    pub(super) async fn start(
        effective: &EffectiveConfig,
        secret: Option<ClusterKey>,
        state: &StateDirectory,
        components: ServerComponents,
        mut takeover: Takeover,
    ) -> CliResult<Self> {
        let config = &effective.config;
        let ServerComponents { filesystem, jobs, key_store, observer, .. } = &components;
        let snapshots = open_snapshots(state, &components)?;
        takeover.wait_for_peers(catch_up(&components)).await?;
        let control = control_front_end(state, &components).await?;
        let tls = TlsConfigs::load(config, filesystem.clock())?;
        let feeds = open_feeds(config, filesystem)?;
        let http = takeover.http_front_end(config)?.with_tls(tls.http.clone());
        let (credentials, cluster_credentials) = write_credentials_files(state, secret)?;
        let own: Vec<_> = [&credentials].into_iter().chain(&cluster_credentials).cloned().collect();
        let s3 = s3_front_end(config, takeover.s3_listener(config)?, &tls, &own, &components)?;
        publish_endpoints(&components, &tls, &s3, &http);
        let restarter =
            Restarter::new(&takeover, effective, [s3.local_addr(), http.address()], own);
        let keeper = restarter.keeper.clone();
        let restart = restarter.accepted.clone();
        let server = restarter.predecessor.clone();
        let adoption = components.purge_targets.adoption.lock().await;
        let waiting = Arc::new(StagingBacklog::new(state.path(STAGING), state.path(UPLOADS)));
        let keeps_mount = takeover.keeps_mount;
        let write_back = WriteBack::new(config, state, &components, &waiting)?;
        let settings = fuse_settings(effective, state, &components, Arc::clone(&write_back));
        let fuse = mount_fuse(config, settings, &components, waiting.clone(), takeover).await?;
        write_back.barriers.on_mounted(&components);
        let control = control.with_volumes(volumes(config, &components, fuse.as_ref())?);
        let control =
            control.with_restart(restarter.into_hook(fuse.as_ref().map(KeptMount::continuity)));
        let s3_handover = s3.handover();
        let addresses = addresses(&tls, &s3, &http, &control, fuse.as_ref());
        let waiting = components.purge_targets.waiting.get_or_init(|| waiting);
        drop(adoption);
        let readiness = Readiness::default();
        let stopping = CancellationToken::new();
        let context = HttpContext {
            waiting: Arc::clone(waiting),
            key_store: Arc::clone(key_store),
            observer: Arc::clone(observer),
            snapshots: Some(Arc::clone(&snapshots)),
            filesystem: Arc::clone(filesystem),
            admin: components.admin.clone(),
            jobs: jobs.clone(),
            feeds,
            readiness: readiness.clone(),
            front_ends: addresses.clone(),
            version: env!("CARGO_PKG_VERSION"),
        };
        let running = spawn(control, http, s3, context.clone(), snapshots, &components, &stopping);
        Ok(Self {
            context,
            addresses,
            credentials,
            cluster_credentials,
            keeper,
            server,
            keeps_mount,
            running,
            fuse,
            write_back,
            readiness,
            stopping,
            restart,
            s3_handover,
        })
    }

    /// Returns a handle that tells whether programs still reach the FUSE mount, if there is one.
    pub(super) fn mount_watch(&self) -> Option<MountWatch> {
        self.fuse.as_ref().map(|it| it.front_end.watch())
    }

    /// Marks the process as not ready and ends the keeper, while it continues to serve requests.
    pub(super) fn begin_shutdown(&self) {
        self.readiness.set_stopping();
        tokio::task::block_in_place(|| self.keeper.release());
    }

    /// Waits for a signal or a restart request. Returns an error if a front end exits first.
    pub(super) async fn wait_for_shutdown(
        &mut self,
        signals: &mut ShutdownSignals,
    ) -> CliResult<Ending> {
        tokio::select! {
            ending = signals.next_ending() => Ok(self.ending_after(ending)),
            () = self.restart.cancelled() => Ok(Ending::Restart),
            Some(ended) = self.running.join_next() => {
                let cause = match ended {
                    Ok(name) => format!("the {name} front end exited unexpectedly"),
                    Err(error) => format!("a front end failed: {error}"),
                };
                Err(CliError::failed(format!("{cause}; see the log for details")))
            }
        }
    }

    /// Returns how the server ends after a signal that asks for `ending`.
    fn ending_after(&self, ending: Ending) -> Ending {
        let has_keeper = || self.keeper.wait_for_separate(true, KEEPER_WAIT_MAX);
        match ending {
            Ending::Stop if self.keeps_mount && tokio::task::block_in_place(has_keeper) => {
                Ending::KeepMount
            }
            _ => ending,
        }
    }

    /// Stops queuing uploads, and waits for the queued uploads. The wait has no time limit, but
    /// ends when an upload fails.
    pub(super) async fn end_write_back(&self) -> CliResult {
        self.write_back.stop();
        self.write_back.barriers.pass_last().await.map_err(|error| {
            CliError::failed(format!("not all files have reached the store: {error}"))
        })
    }

    /// Unmounts FUSE and lets in-flight requests finish. Each front end has its own timeout.
    pub(super) async fn stop(mut self) {
        self.stopping.cancel();
        let unmounted = end_mount(self.fuse.take(), KeptMount::unmount);
        let ended = async { while self.running.join_next().await.is_some() {} };
        tokio::join!(unmounted, ended);
    }

    /// Stops accepting connections, which then wait for the successor, and lets in-flight requests
    /// finish briefly.
    pub(super) async fn drain(&mut self) {
        self.s3_handover.retire_connections().await;
        self.stopping.cancel();
        let ended = async { while self.running.join_next().await.is_some() {} };
        if timeout(HANDOVER_DRAIN_MAX, ended).await.is_err() {
            tracing::warn!("some requests are still in flight; their clients must retry");
        }
    }

    /// Stops serving the FUSE mount without unmounting it, and returns its mount point.
    pub(super) async fn hand_over_mount(&mut self) -> Option<PathBuf> {
        let mountpoint = self.fuse.as_ref().map(|it| it.front_end.mountpoint().to_owned());
        end_mount(self.fuse.take(), KeptMount::hand_over).await;
        mountpoint
    }
}

/// Runs the listeners and the background tasks until `stopping` is cancelled.
fn spawn(
    control: ControlFrontEnd,
    http: PublicFrontEnd,
    s3: S3FrontEnd,
    context: HttpContext,
    snapshots: Arc<Snapshots>,
    components: &ServerComponents,
    stopping: &CancellationToken,
) -> JoinSet<&'static str> {
    let ServerComponents { key_store, mounts, observer, replicator, .. } = components;
    let end = || stopping.clone().cancelled_owned();
    let mut running = JoinSet::new();
    context.share_status();
    running.spawn(named("history", Arc::clone(observer).run(end())));
    running.spawn(named("control", control.run(context.clone(), end())));
    running.spawn(named("http", http.run(context.clone(), end())));
    for (name, work) in [
        ("replication", Arc::clone(replicator).run()),
        ("key store", Arc::clone(key_store).run().boxed()),
        ("mounts", Arc::clone(mounts).run().boxed()),
        ("notifications", context.feeds.run()),
        ("snapshots", snapshots.run().boxed()),
    ] {
        running.spawn(named(name, stopping.clone().run_until_cancelled_owned(work).map(drop)));
    }
    let s3 = s3.run(end().boxed());
    running.spawn(named("s3", async move {
        if let Err(error) = s3.await {
            tracing::error!(%error, "the S3 front end failed");
        }
    }));
    running
}

async fn end_mount(mount: Option<KeptMount>, end: fn(KeptMount) -> Result<()>) {
    let Some(mount) = mount else { return };
    match tokio::task::spawn_blocking(move || end(mount)).await {
        Ok(Ok(())) => {}
        Ok(Err(error)) => tracing::warn!(%error, "unmounting failed"),
        Err(error) => tracing::error!(%error, "unmounting panicked"),
    }
}

/// Writes the node's and the cluster's credentials files as needed, and returns their paths.
fn write_credentials_files(
    state: &StateDirectory,
    secret: Option<ClusterKey>,
) -> Result<(PathBuf, Option<PathBuf>)> {
    let credentials = state.path("credentials");
    credentials::ensure_node_credentials(&credentials)?;
    let cluster_credentials = state.path("cluster-credentials");
    if let Some(secret) = &secret {
        credentials::write_cluster_credentials(&cluster_credentials, secret)?;
    }
    let cluster_credentials = secret.map(|_| cluster_credentials);
    Ok((credentials, cluster_credentials))
}

async fn named(name: &'static str, task: impl Future<Output = ()>) -> &'static str {
    task.await;
    name
}

fn url(is_encrypted: bool, address: std::net::SocketAddr) -> String {
    format!("{}://{address}", scheme(is_encrypted))
}

fn open_feeds(config: &Config, filesystem: &Arc<Filesystem>) -> CliResult<Arc<Feeds>> {
    Ok(Feeds::new(Arc::clone(filesystem), feeds::from_config(config, filesystem.clock())?))
}

/// Tells the other components where the S3 and the HTTP front end listen.
fn publish_endpoints(
    components: &ServerComponents,
    tls: &TlsConfigs,
    s3: &S3FrontEnd,
    http: &PublicFrontEnd,
) {
    components.endpoints.s3.get_or_init(|| (scheme(tls.s3.is_some()), s3.local_addr()));
    components.endpoints.http.get_or_init(|| (scheme(tls.http.is_some()), http.address()));
}

fn scheme(is_encrypted: bool) -> &'static str {
    if is_encrypted { "https" } else { "http" }
}

fn addresses(
    tls: &TlsConfigs,
    s3: &S3FrontEnd,
    http: &PublicFrontEnd,
    control: &ControlFrontEnd,
    fuse: Option<&KeptMount>,
) -> Vec<FrontEndAddress> {
    let listeners = [
        ("s3", url(tls.s3.is_some(), s3.local_addr())),
        ("http", url(tls.http.is_some(), http.address())),
        ("control", control.path().display().to_string()),
    ];
    let listeners = listeners.map(|(face, address)| FrontEndAddress {
        face: face.to_owned(),
        address,
        root: None,
    });
    let fuse = fuse.map(|it| FrontEndAddress {
        face: "fuse".to_owned(),
        address: it.front_end.mountpoint().display().to_string(),
        root: it.root.clone(),
    });
    listeners.into_iter().chain(fuse).collect()
}

fn s3_front_end(
    config: &Config,
    listener: TcpListener,
    tls: &TlsConfigs,
    own: &[PathBuf],
    components: &ServerComponents,
) -> CliResult<S3FrontEnd> {
    let ServerComponents { filesystem, uploads, endpoints, .. } = components;
    let keys =
        credentials::load_files(own.iter().chain(config.s3.credentials_files.iter().flatten()))?;
    let settings = larder_s3::Settings {
        address: config.s3.listen.0,
        anonymous: config.s3.anonymous,
        via: super::mounts::via(config),
        base_domains: config.s3.base_domains.clone().unwrap_or_default(),
        cors_origins: config.s3.cors_origins.clone().unwrap_or_default(),
        uploads: Some(Arc::clone(uploads)),
        endpoints: Arc::clone(endpoints),
        tls: tls.s3.clone(),
        issuers: super::auth::issuers(config, filesystem.clock())?,
        ..larder_s3::Settings::default()
    };
    Ok(S3FrontEnd::with_listener(listener, settings, keys, Arc::clone(filesystem))?)
}

async fn control_front_end(
    state: &StateDirectory,
    components: &ServerComponents,
) -> Result<ControlFrontEnd> {
    let control = ControlFrontEnd::bind(&state.socket()).await?;
    let control = control.with_probe(precondition_probe::on_request(components));
    let provisioner = Provisioner::new(Arc::clone(&components.filesystem), components.jobs.clone());
    let control = control.with_provisioner(Arc::new(provisioner));
    Ok(control.with_mounts(Arc::new(MountCommands(Arc::clone(&components.mounts)))))
}

fn volumes(
    config: &Config,
    ServerComponents { filesystem, jobs, .. }: &ServerComponents,
    fuse: Option<&KeptMount>,
) -> Result<Arc<Volumes>> {
    Ok(Arc::new(Volumes {
        filesystem: Arc::clone(filesystem),
        jobs: jobs.clone(),
        issuers: super::auth::issuers(config, filesystem.clock())?,
        mounts: fuse.map(|it| Arc::clone(&it.key_mounts)),
    }))
}

/// Opens the snapshots, and makes them available to jobs.
fn open_snapshots(
    state: &StateDirectory,
    components: &ServerComponents,
) -> CliResult<Arc<Snapshots>> {
    let host = Box::new(WorkerSnapshotHost::new(&components.mounts, state.worker_id()?.0));
    let snapshots = Snapshots::open(&components.filesystem, host, state.path(""));
    components.jobs.set_snapshots(&snapshots);
    Ok(snapshots)
}

/// Waits until this node has the keys and the mounts of its cluster.
fn catch_up(components: &ServerComponents) -> impl Future<Output = Result<()>> + use<> {
    let keys = Arc::clone(&components.key_store);
    let mounts = Arc::clone(&components.mounts);
    async move { tokio::join!(keys.catch_up(), mounts.catch_up()).0 }
}

fn fuse_settings(
    EffectiveConfig { config, view, .. }: &EffectiveConfig,
    state: &StateDirectory,
    components: &ServerComponents,
    write_back: Arc<WriteBack>,
) -> larder_fuse::Settings {
    components.locks.set_local_mounts(config.fuse.local_locks.clone().unwrap_or_default());
    let configured = config.mount.iter().map(|it| it.writable);
    let writable: Vec<_> =
        configured.chain(components.filesystem.mounts().iter().map(|it| it.is_writable)).collect();
    // A node without mounts cannot know yet, and may lack the privilege to remount.
    let starts_read_only = !writable.is_empty() && !writable.contains(&true);
    larder_fuse::Settings {
        allow_other: config.fuse.allow_other,
        passthrough: config.fuse.passthrough,
        owners: config.fuse.owners,
        trash: config.fuse.trash.clone(),
        view: view.clone(),
        // A writable mount can be added at any time.
        staging: Some(state.path(STAGING)),
        keep_free_percent: config.general.keep_free_percent.unwrap_or(0),
        starts_read_only,
        locks: Arc::clone(&components.locks),
        write_back: Some(write_back),
        name_helper: Some(larder_fuse::NameHelperCommand("drop-names")),
        ..Default::default()
    }
}

/// Mounts FUSE or adopts the kept mount on a blocking thread, if a mount point is configured.
async fn mount_fuse(
    config: &Config,
    settings: larder_fuse::Settings,
    components: &ServerComponents,
    backlog: Arc<StagingBacklog>,
    takeover: Takeover,
) -> CliResult<Option<KeptMount>> {
    let mountpoint = config.fuse.mountpoint.clone();
    let ServerComponents { filesystem, mounts, .. } = components.clone();
    let handle = runtime::Handle::current();
    let mounted = tokio::task::spawn_blocking(move || {
        let fuse = mountpoint.map(|it| (settings, it));
        let mount = takeover.finish(fuse, &filesystem, &backlog, handle)?;
        mount.iter().for_each(|it| mounts.set_observer(it.observer()));
        Ok(mount)
    });
    let mounted = mounted.await.map_err(Error::from_join).flatten();
    mounted.map_err(|error| CliError::from_location_error(&error))
}
