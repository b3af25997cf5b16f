// SPDX-License-Identifier: Apache-2.0
//! `larder up`: runs the whole server in one process, from validation to the final flush.
//!
//! Startup runs the cheap checks, locks the state directory, starts the worker and then the front
//! ends, and finally reports readiness. Stores are probed concurrently (`probe`).
//!
//! Shutdown runs in reverse order. After [`STOP_WAIT_MAX`], or on a second signal, the process
//! exits immediately, as if it had been killed. The only cost is lower performance on the next
//! start.
//!
//! A restart takes another way out (`restart`, `handover`), and its successor another way in
//! (`takeover`).

mod admin;
mod announce;
mod auth;
mod bundle;
mod caches;
mod cluster;
mod components;
pub mod detach;
mod feeds;
mod front_ends;
mod handover;
mod inspection;
mod kubernetes;
mod lock_host;
mod mounts;
mod own_files;
mod peer_routes;
mod precondition_probe;
mod preflight;
mod probe;
mod purge_targets;
mod reload;
mod remembered;
mod restart;
pub mod rules;
mod schedules;
mod signals;
mod store_recovery;
mod takeover;
mod tls;
mod validation;
mod worker;
mod write_back;

use std::{sync::Arc, time::Duration};

use futures::{TryFutureExt, future::OptionFuture};
use larder_client::{
    Filesystem, FilesystemParts, MountRecord,
    access::{AccessLog, AccessLogTarget},
    rights::ReplicatedKeyStore,
};
use larder_core::{Clock, MachineSize, MemoryBudget, Metrics, background::spawn_service};
use larder_fuse::MountWatch;
use larder_fuse::waiting_reads_max;
use larder_jobs::Jobs;
use larder_mounts::{InitialMounts, MountRegistry, MountUsers};
use larder_overview::{DepartedHistory, StatsRecorder};
use larder_protocol::wire::service::Services;
use larder_telemetry::Telemetry;
use larder_ufs::mount::StoreContext;
use larder_worker::{Rule, Worker};
use tokio::task::JoinSet;

pub use cluster::check_peer_address;
pub(crate) use kubernetes::KubernetesArgs;
pub use mounts::{add_saved_mounts, open_stores};
pub use precondition_probe::probe_preconditions;
pub use preflight::run as preflight;
pub use remembered::bring_back;
pub use takeover::detach_all;
pub use validation::check;

use crate::{
    config::Config,
    effective::EffectiveConfig,
    exit::{CliError, CliResult},
    logging::{self, LogGuard},
    machine::{DeferredSignals, disable_huge_pages, raise_descriptor_limit},
    output::Format,
    server_arguments::Up,
    state::{JOBS, STORES, StateDirectory, UPLOADS},
};
use components::ServerComponents;
use front_ends::FrontEnds;
use handover::hand_over;
use probe::StartupProbes;
use restart::Invocation;
use signals::{Ending, ReloadSignal, ShutdownSignals};
use takeover::Takeover;

/// Maximum number of blocking threads, not counting those reserved for reads from unresponsive
/// stores.
const BLOCKING_THREADS_MAX: usize = 512;
/// Idle timeout of a blocking thread. The timeout is short because each thread retains freed memory
/// in its own heap until it exits. Threads are used in rotation, so with a longer timeout even a
/// light load would keep all threads alive after a job has finished.
const BLOCKING_THREAD_IDLE_MAX: Duration = Duration::from_secs(1);
/// Time limit for a graceful shutdown.
const STOP_WAIT_MAX: Duration = Duration::from_secs(15);
/// The blocking pool's limit is fixed at startup, so it allows for this many mounts that are added
/// later. Threads are started only on demand.
const LATE_MOUNTS: usize = 128;

/// Runs the server until it receives a shutdown signal.
pub fn run(mut effective: EffectiveConfig, options: &Up, format: Format) -> CliResult {
    effective.is_detached = options.detached;
    let deferred = DeferredSignals::catch();
    let invocation = Arc::new(Invocation::of_this_process());
    match &mut effective.config.fuse.mountpoint {
        // Resolving a path with a trailing slash accesses the directory, which may be a kept mount.
        Some(point) => *point = point.components().collect(),
        None if options.mark_mountpoint => {
            return Err(CliError::usage("--mark-mountpoint requires --fuse DIR"));
        }
        None if options.keep_mount => {
            return Err(CliError::usage("--keep-mount requires --fuse DIR"));
        }
        None => {}
    }
    let log = start_logging(&effective)?;
    let ending = run_with(&log, effective, &invocation, deferred, options, format);
    let ending = ending.map_err(|failure| {
        if !failure.message.is_empty() {
            log.print(&format!("larder: {}", failure.message));
        }
        CliError::silent(failure.exit)
    })?;
    drop(log);
    if ending == Ending::Restart { Err(invocation.exec()) } else { Ok(()) }
}

/// Starts the first thread, so the files on the server's own mount are closed here.
fn start_logging(effective: &EffectiveConfig) -> CliResult<LogGuard> {
    let EffectiveConfig { config, state, .. } = effective;
    let closed = config.fuse.mountpoint.as_ref().map(|point| own_files::close(point, state));
    let log = logging::start(&config.log.level.0, config.log.format)?;
    own_files::report(&closed.unwrap_or_default());
    Ok(log)
}

fn run_with(
    log: &LogGuard,
    effective: EffectiveConfig,
    invocation: &Arc<Invocation>,
    deferred: DeferredSignals,
    options: &Up,
    format: Format,
) -> CliResult<Ending> {
    let config = &effective.config;
    disable_huge_pages();
    check(config)?;
    let descriptors = raise_descriptor_limit();
    let state = StateDirectory::open(&effective.state)
        .map_err(|error| CliError::from_location_error(&error))?;
    let mounts = config.mount.len() + LATE_MOUNTS;
    let machine = machine_size(config);
    machine.install();
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .enable_all()
        .worker_threads(machine.threads)
        .thread_name("larder")
        .thread_keep_alive(BLOCKING_THREAD_IDLE_MAX)
        .max_blocking_threads(BLOCKING_THREADS_MAX + mounts * waiting_reads_max())
        .build()
        .map_err(|error| CliError::failed(format!("failed to start the async runtime: {error}")))?;
    let outcome = runtime.block_on(async {
        let mut signals = ShutdownSignals::listen()?;
        let hangups = ReloadSignal::listen()?;
        deferred.deliver();
        spawn_service(crate::machine::purge_freed_memory(Clock::system()));
        let zone =
            options.kubernetes.resolve_zone(effective.config.cluster.zone.as_deref()).await?;
        let takeover = Takeover::begin(&effective.config, &state, Arc::clone(invocation), options)?;
        if let Some(point) =
            effective.config.fuse.mountpoint.as_ref().filter(|_| options.mark_mountpoint)
        {
            takeover.mark(point)?;
        }
        let descriptors = descriptors.soft;
        let context =
            ServeContext { log, options, effective, state, zone, descriptors, format, hangups };
        serve(context, takeover, &mut signals).await
    });
    if matches!(outcome, Ok(Ending::HandOver | Ending::KeepMount | Ending::Restart)) {
        std::mem::forget(runtime);
        return outcome;
    }
    // Cancel the remaining tasks, and do not wait for those that cannot be cancelled.
    runtime.shutdown_timeout(Duration::from_millis(100));
    outcome
}

/// The inputs of `serve`.
struct ServeContext<'a> {
    log: &'a LogGuard,
    options: &'a Up,
    effective: EffectiveConfig,
    state: StateDirectory,
    zone: String,
    descriptors: u64,
    format: Format,
    hangups: ReloadSignal,
}

async fn serve(
    context: ServeContext<'_>,
    takeover: Takeover,
    signals: &mut ShutdownSignals,
) -> CliResult<Ending> {
    let ServeContext { log, options, effective, state, zone, descriptors, format, mut hangups } =
        context;
    let clock = Clock::system();
    let metrics = Arc::new(Metrics::new());
    let state = Arc::new(state);
    let caches = caches::resolve(&effective.config.cache, &state)?;
    let id = state.worker_id()?;
    let config = &effective.config;
    let cluster = cluster::join(config, id, zone, &caches, &state, &clock)?;
    let schedules = schedules::from_config(config)?;
    let telemetry =
        Telemetry::start(&metrics.requests, config.log.slow_request.0, &id.to_string(), &clock);
    let seams = StoreContext::new(clock, metrics, memory_budget(config));
    seams.capabilities.persist_to(&state.path(STORES), &seams.clock);
    let initial = mounts::open(&effective, &seams)?;
    let rejection = takeover.store_rejection();
    let mut probes = StartupProbes::start(&initial.configured_stores(), rejection, options).await?;
    let components = open(config, &state, &caches, descriptors, initial, seams).await?;
    let ServerComponents { worker, filesystem, jobs, mounts, .. } = components.clone();
    mounts.start(rejection).await.map_err(|error| CliError::from_location_error(&error))?;
    let (cluster, secret) = cluster.map(|cluster| cluster.start(&components)).unzip();
    let prepared = mounts.wait_for_first().err_into().and_then(|()| probes.check(&worker));
    let prepared = tokio::select! {
        prepared = prepared => prepared,
        () = signals.next() => {
            worker::close(worker).await;
            return Ok(takeover.abandon());
        }
    };
    let start =
        FrontEnds::start(&effective, secret.flatten(), &state, components.clone(), takeover);
    let prepared = prepared.and_then(|()| remembered::prepare(&effective));
    let started = futures::future::ready(prepared).and_then(|()| start).await;
    let outcome = match started {
        Ok(mut front_ends) => {
            if let Err(failure) = remembered::commit(&effective.state) {
                front_ends.begin_shutdown();
                stop(front_ends, components, cluster, signals).await?;
                return Err(failure);
            }
            mounts.start_publishing().await;
            detach::leave_session(options);
            announce::started(log, &front_ends, &filesystem, &caches, format);
            let reloader =
                admin::start(&effective, &caches, &state, log, &front_ends, components.clone());
            let job_tasks = schedules::start(&jobs, schedules, effective.mount_point());
            let end = wait_for_shutdown(&mut front_ends, &mut probes, &worker, signals, options);
            let outcome = tokio::select! {
                outcome = end => outcome,
                () = reloader.run(&mut hangups) => Ok(Ending::Stop),
            };
            drop(job_tasks);
            if let Ok(ending @ (Ending::HandOver | Ending::KeepMount | Ending::Restart)) = outcome {
                // The lock is held until no thread of this process is left.
                std::mem::forget(state);
                return Ok(hand_over(ending, front_ends, components, cluster, signals).await);
            }
            front_ends.begin_shutdown();
            stop(front_ends, components, cluster, signals).await?;
            outcome
        }
        Err(failure) => {
            worker::close(worker).await;
            Err(failure)
        }
    };
    drop(state);
    telemetry.stop().await;
    outcome
}

/// Opens all components that the front ends depend on.
async fn open(
    config: &Config,
    state: &StateDirectory,
    caches: &[caches::ResolvedCache],
    descriptors: u64,
    initial: InitialMounts,
    seams: StoreContext,
) -> CliResult<ServerComponents> {
    let id = state.worker_id()?;
    let StoreContext { clock, metrics, memory: budget, .. } = seams.clone();
    let replicator = larder_replication::Replicator::new(clock.clone(), larder_core::Random::new());
    let key_store = ReplicatedKeyStore::open(state.path("register"), id.to_string(), &replicator)?;
    let stores = initial.stores();
    let mounts = stores.iter().map(|store| store.record.clone()).collect();
    let mut rules = rules::from_config(config);
    rules.extend(
        key_store
            .quotas()
            .into_iter()
            .map(|(key, (bytes, is_cluster_wide))| Rule::share(key, bytes, is_cluster_wide)),
    );
    let worker = worker::open(larder_worker::WorkerParts {
        id,
        metadata: state.path("meta"),
        pages: worker::page_store(caches, config, budget.total(), descriptors),
        rules,
        stores,
        budget,
        clock,
        metrics,
    })
    .await?;
    let filesystem = open_client(config, mounts, &worker, &key_store, &seams)?;
    let jobs = Jobs::open(larder_jobs::JobsConfig {
        id,
        directory: state.path(JOBS),
        filesystem: Arc::clone(&filesystem),
        seams,
    })?;
    let observer = StatsRecorder::new(&filesystem, state.path("history"));
    let departed =
        DepartedHistory::open(state.path("departed"), &replicator, filesystem.clock().clone())?;
    observer.set_departed(departed);
    let purge_targets = Arc::new(purge_targets::PurgeTargets {
        worker: Arc::downgrade(&worker),
        filesystem: Arc::downgrade(&filesystem),
        jobs: jobs.clone(),
        observer: Arc::clone(&observer),
        state: state.path(""),
        waiting: Default::default(),
        adoption: Default::default(),
    });
    key_store.set_purge_target(Arc::clone(&purge_targets) as _);
    let uploads = Arc::new(larder_multipart::Uploads::open(state.path(UPLOADS)));
    let users = MountUsers {
        worker: Arc::clone(&worker),
        filesystem: Arc::clone(&filesystem),
        work: Arc::clone(&purge_targets) as _,
    };
    let locks = Arc::<larder_coordination::LockService>::default();
    filesystem.set_claims(&(Arc::clone(&locks) as _));
    Ok(ServerComponents {
        mounts: MountRegistry::new(initial, users, &replicator),
        worker,
        filesystem,
        jobs,
        key_store,
        replicator,
        purge_targets,
        observer,
        uploads,
        admin: larder_http::AdminSlot::default(),
        cluster: Arc::default(),
        endpoints: Arc::default(),
        locks,
    })
}

/// Creates the file system that the front ends call.
fn open_client(
    config: &Config,
    mounts: Vec<MountRecord>,
    worker: &Arc<Worker>,
    key_store: &ReplicatedKeyStore,
    seams: &StoreContext,
) -> CliResult<Arc<Filesystem>> {
    key_store.rights().set_default_keys(auth::implicit_keys(config)?);
    let filesystem = Filesystem::new(FilesystemParts {
        mounts,
        worker: Services::of(worker),
        rights: Arc::clone(key_store.rights()),
        budget: seams.memory.clone(),
        clock: seams.clock.clone(),
        metrics: Arc::clone(&seams.metrics),
    });
    filesystem.set_parquet_footer_parser(larder_formats::parquet_footer_length);
    filesystem.set_model_header_parser(larder_formats::model_tensors);
    access_log(config, &filesystem)?;
    Ok(filesystem)
}

/// Opens the access log, if one is configured.
fn access_log(config: &Config, filesystem: &Filesystem) -> CliResult {
    let Some(file) = &config.access_log.file else { return Ok(()) };
    let target = match file.to_str() {
        Some("/dev/stdout") => AccessLogTarget::Stdout,
        _ => AccessLogTarget::File(file.clone()),
    };
    let log = AccessLog::open(target, filesystem.clock(), filesystem.metrics());
    let log = log.map_err(|error| CliError::from_location_error(&error))?;
    filesystem.authorizer().set_access_log(log);
    Ok(())
}

fn machine_size(config: &Config) -> MachineSize {
    let cores = || std::thread::available_parallelism().map_or(1, usize::from);
    MachineSize {
        threads: config.general.threads.map_or_else(cores, |threads| threads as usize),
        memory_budget: memory_budget(config).total(),
    }
}

fn memory_budget(config: &Config) -> MemoryBudget {
    MemoryBudget::new(config.general.memory_budget().0)
}

/// Waits for a shutdown signal or the end of a `larder leave` handover. Returns an error if a front
/// end exits unexpectedly or a store fails its startup probe permanently.
async fn wait_for_shutdown(
    front_ends: &mut FrontEnds,
    probes: &mut StartupProbes,
    worker: &Worker,
    signals: &mut ShutdownSignals,
    options: &Up,
) -> CliResult<Ending> {
    let mount = front_ends.mount_watch().filter(|_| options.stop_on_unmount);
    let unmounted = OptionFuture::from(mount.as_ref().map(MountWatch::wait_for_end));
    tokio::select! {
        outcome = front_ends.wait_for_shutdown(signals) => outcome,
        Some(()) = unmounted => Ok(Ending::Stop),
        failure = probes.wait_for_failure(worker) => Err(failure),
        () = worker.wait_until_left() => Ok(Ending::Stop),
    }
}

/// Uploads the queued files. Then stops the jobs, the peer listener, the front ends and the worker,
/// within the shutdown time limit.
async fn stop(
    front_ends: FrontEnds,
    components: ServerComponents,
    cluster: Option<JoinSet<()>>,
    signals: &mut ShutdownSignals,
) -> CliResult {
    tracing::info!("stopping");
    let second_signal = || CliError::failed("received a second signal; exiting immediately");
    let flushed = tokio::select! {
        flushed = front_ends.end_write_back() => flushed,
        () = signals.next() => return Err(second_signal()),
    };
    let stopped = async {
        if components.worker.has_left()
            && let Err(error) = components.observer.hand_over().await
        {
            tracing::warn!(%error, "failed to hand over the history");
        }
        components.jobs.close(components.worker.has_left()).await;
        drop(cluster);
        let released = match components.worker.has_left() {
            true => components.mounts.release_configured().await,
            false => Ok(()),
        };
        front_ends.stop().await;
        components.flush().await;
        flushed.and(released.map_err(CliError::from))
    };
    tokio::select! {
        stopped = tokio::time::timeout(STOP_WAIT_MAX, stopped) => stopped.map_err(|_| {
            let bound = STOP_WAIT_MAX.as_secs();
            CliError::failed(format!("shutdown timed out after {bound} s"))
        })?,
        () = signals.next() => Err(second_signal()),
    }
}
