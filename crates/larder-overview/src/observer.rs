// SPDX-License-Identifier: Apache-2.0
//! Records this node's statistics and collects those of its peers.

use std::{
    collections::BTreeMap,
    fmt::Debug,
    path::PathBuf,
    sync::{Arc, OnceLock},
    time::Duration,
};

use futures::future::{BoxFuture, join_all};
use larder_async_trait::async_trait;
use larder_client::{
    Filesystem,
    dataset::RuleReport,
    message::{DiskReport, NodeReport, WorkerReport},
    waiting::WaitingState,
};
use larder_control::{HealthProblem, StatusDocument};
use larder_core::{
    Error, Path, Result,
    metric::{MountLabels, WaitingLabels},
    unblock,
};
use larder_protocol::wire::{job::JobReport, job_health::JobFailure};
use serde::{Deserialize, Serialize};
use tokio::{sync::Mutex, task::spawn_blocking, time::timeout};

use crate::{
    DepartedHistory, Overview, TeamUsage, TrafficStats, Viewer,
    activity::ActivityMeter,
    document::OverviewScope,
    history::{History, HistoryRange, Period, RETENTION, TICK},
    pending_writes::PendingWrites,
    timeline::ActivitySteps,
};

/// The interval between saves, which bounds the statistics lost in a crash.
const SAVE_INTERVAL: Duration = Duration::from_secs(20);
/// Timeout for a peer's response, and for the final save at shutdown.
const WAIT_MAX: Duration = Duration::from_secs(3);
/// Maximum number of problems that a node contributes to an overview.
const PROBLEMS_MAX: usize = 200;

/// Fetches statistics from peers.
#[async_trait]
pub trait OverviewPeers: Debug + Send + Sync {
    /// Returns the result of [`StatsRecorder::view`] on the peer at `address`.
    async fn view(&self, address: &str, seconds: u32) -> Result<NodeView>;
}

/// The statistics and health that a node reports about itself.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct NodeView {
    pub(crate) past: HistoryRange,
    pub(crate) activity: ActivitySteps,
    pub(crate) disks: Vec<DiskReport>,
    pub(crate) rules: Vec<RuleReport>,
    /// Per mount: the error of the last store request, and the number of reads delayed by a limit.
    pub(crate) stores: BTreeMap<String, (Option<String>, i64)>,
    /// The number of written files whose upload to the store is stuck; `None` if the disk does not
    /// respond.
    pub(crate) stuck_files: Option<u64>,
    /// `None` while the node starts, or if the disk does not respond.
    pub(crate) pending_writes: Option<PendingWrites>,
    pub(crate) broken_files: usize,
    pub(crate) job_failures: Vec<JobFailure>,
    /// The results of the health checks. Empty while the node starts.
    pub(crate) problems: Vec<HealthProblem>,
}

/// Callback that returns this node's status.
#[derive(derive_more::Debug)]
#[debug("StatusSource")]
struct StatusSource(Box<dyn Fn() -> BoxFuture<'static, Result<StatusDocument>> + Send + Sync>);

/// The history, and the cumulative totals at the last sample.
#[derive(Debug)]
struct Recording {
    history: History,
    mounts: BTreeMap<String, TrafficStats>,
    meter: ActivityMeter,
}

/// Records the statistics history of one node.
#[derive(Debug)]
pub struct StatsRecorder {
    filesystem: Arc<Filesystem>,
    directory: PathBuf,
    state: Arc<Mutex<Recording>>,
    peers: OnceLock<Arc<dyn OverviewPeers>>,
    status: OnceLock<StatusSource>,
    departed: OnceLock<DepartedHistory>,
    /// Serializes overview requests, so that peers receive one query at a time.
    query_lock: Mutex<()>,
    /// Serializes access to the history files. Held from collecting the pending changes until they
    /// are written, and while the files are read.
    save_lock: Mutex<()>,
}

impl StatsRecorder {
    /// Creates a recorder that stores its history in `directory`. Does no I/O.
    pub fn new(filesystem: &Arc<Filesystem>, directory: PathBuf) -> Arc<Self> {
        let meter = ActivityMeter::new(filesystem.clock().elapsed());
        let state = Recording { history: History::default(), mounts: BTreeMap::new(), meter };
        Arc::new(Self {
            filesystem: Arc::clone(filesystem),
            directory,
            state: Arc::new(Mutex::new(state)),
            peers: OnceLock::new(),
            status: OnceLock::new(),
            departed: OnceLock::new(),
            query_lock: Mutex::default(),
            save_lock: Mutex::default(),
        })
    }

    /// Sets the cluster's peers. Only the first call has an effect.
    pub fn set_peers(&self, peers: Arc<dyn OverviewPeers>) {
        self.peers.get_or_init(|| peers);
    }

    /// Sets the history of the nodes that have left. Only the first call has an effect.
    pub fn set_departed(&self, departed: DepartedHistory) {
        self.departed.get_or_init(|| departed);
    }

    /// Gives this node's totals to its peers, because it leaves.
    pub async fn hand_over(&self) -> Result<()> {
        let Some(departed) = self.departed.get() else { return Ok(()) };
        let id = self.sample().await?.id;
        let totals = self.state.lock().await.history.totals();
        self.filesystem.clock().within(WAIT_MAX, departed.add(&id, totals)).await
    }

    /// Sets the callback that returns this node's status. Only the first call has an effect.
    pub fn watch_status(
        &self,
        status: impl Fn() -> BoxFuture<'static, Result<StatusDocument>> + Send + Sync + 'static,
    ) {
        self.status.get_or_init(|| StatusSource(Box::new(status)));
    }

    /// Records and saves the history until `shutdown` resolves.
    pub async fn run(self: Arc<Self>, shutdown: impl Future<Output = ()>) {
        let directory = self.directory.clone();
        let mut is_read = false;
        let keep = async {
            let guard = self.save_lock.lock().await;
            let former = spawn_blocking(move || History::read(&directory)).await;
            self.state.lock().await.history.merge(former.unwrap_or_default());
            is_read = true;
            drop(guard);
            let mut was_failing = false;
            loop {
                self.filesystem.clock().sleep(SAVE_INTERVAL).await;
                self.departed.get().inspect(|it| it.expire(self.now()));
                let saved = self.save().await;
                if let (Err(error), false) = (&saved, was_failing) {
                    tracing::warn!(%error, "cannot save the history; keeping it in memory only");
                }
                was_failing = saved.is_err();
            }
        };
        tokio::select! { () = shutdown => {}, () = keep => {}, () = self.sample_each_tick() => {} }
        if is_read && !matches!(timeout(WAIT_MAX, self.save()).await, Ok(Ok(()))) {
            tracing::warn!("cannot save the latest statistics to the history");
        }
    }

    /// Removes the prefixes that match `covers` from the history, in memory and on disk.
    ///
    /// Fails if the worker does not respond, or the disk fails.
    pub async fn purge(&self, covers: impl Fn(&Path) -> bool + Send + 'static) -> Result<()> {
        let _guard = self.save_lock.lock().await;
        self.sample().await?;
        self.state.lock().await.history.purge(&covers);
        // Also purge the history files on disk directly, because right after startup they have not
        // been loaded into memory yet.
        let directory = self.directory.clone();
        let rewrite = move || History::read(&directory).purge(covers).write(&directory);
        let written = unblock(rewrite).await?;
        written.map_err(|error| {
            Error::unavailable("cannot write the statistics history to disk").with_source(error)
        })
    }

    async fn save(&self) -> Result<()> {
        let _guard = self.save_lock.lock().await;
        self.sample().await?;
        let changes = self.state.lock().await.history.changes(self.now());
        let directory = self.directory.clone();
        let written = unblock(move || changes.write(&directory)).await?;
        written.map_err(|error| {
            Error::unavailable("cannot write the statistics history to disk").with_source(error)
        })
    }

    /// Samples at the end of each of the shortest periods, however long a save takes.
    async fn sample_each_tick(&self) {
        const TICK_MILLIS: i64 = TICK * 1_000;
        let clock = self.filesystem.clock();
        loop {
            let left = TICK_MILLIS - clock.now().0.rem_euclid(TICK_MILLIS);
            clock.sleep(Duration::from_millis(left.unsigned_abs())).await;
            // If this sample fails, the next one covers its time.
            let _ = self.sample().await;
        }
    }

    /// Adds the activity since the last sample to the history.
    async fn sample(&self) -> Result<WorkerReport> {
        let Recording { history, mounts: last, meter } = &mut *self.state.lock().await;
        let report = self.filesystem.report().await?;
        let bills = self.filesystem.metrics().payer_bills.take();
        let mut period = Period::default();
        for mount in &report.mounts {
            let labels = MountLabels { mount: mount.record.name.to_string() };
            let throttled =
                self.filesystem.metrics().store_throttled.get(&labels).map(|it| it.get());
            let all = TrafficStats::of(mount, throttled.unwrap_or(0));
            let before = last.insert(labels.mount.clone(), all).unwrap_or_default();
            period.mounts.insert(labels.mount, all.since(before));
        }
        let used = self.filesystem.authorizer().usage().take();
        for (account, counts) in &used {
            period.top.count(account, *counts);
            let mount = report.mounts.iter().find(|it| it.record.name.as_str() == account.mount);
            let stats = period
                .mounts
                .entry(mount.map(|_| account.mount.clone()).unwrap_or_default())
                .or_default();
            stats.refusals += counts.refusals;
            if let Some(key) = account.key.clone() {
                period.teams.entry(key).or_default().add(&TeamUsage::of(counts));
            }
        }
        for ((mount, payer), totals) in bills {
            let mount = report.mounts.iter().find(|it| it.record.name.as_str() == &*mount);
            if let Some(prices) = mount.and_then(|it| it.record.prices) {
                period.teams.entry(payer.name().to_owned()).or_default().cost +=
                    prices.cost_of(totals);
            }
        }
        period.mounts.retain(|_, stats| *stats != TrafficStats::default());
        let clock = self.filesystem.clock();
        let mut activity = meter.sample(clock.elapsed(), self.filesystem.metrics(), &report.mounts);
        activity.count_denials(period.total().refusals);
        // A sample taken just after the end of a period belongs to that period.
        let middle = clock.now().0 - i64::try_from(activity.millis / 2).unwrap_or(0);
        history.add_activity(middle / 1_000, &activity);
        if !period.mounts.is_empty() || !period.teams.is_empty() || !used.is_empty() {
            history.add(middle / 1_000, &period);
        }
        Ok(report)
    }

    /// Returns this node's current state and its statistics for the last `seconds` seconds.
    pub async fn view(&self, seconds: u32) -> Result<NodeView> {
        let report = self.sample().await?;
        let state = Arc::clone(&self.state).lock_owned().await;
        let now = self.now();
        let query = move || {
            let history = &state.history;
            let seconds = seconds.into();
            (history.query(now, seconds), history.query_activity(now, seconds))
        };
        let (past, activity) = unblock(query).await?;
        let stores = report.mounts.into_iter().map(|mount| {
            let labels =
                WaitingLabels { mount: mount.record.name.to_string(), class: "foreground" };
            let held =
                self.filesystem.metrics().store_waiting.get(&labels).map_or(0, |it| it.get());
            (labels.mount, (mount.last_error, held))
        });
        let stores = stores.collect();
        let disks = report.disks;
        let stuck_files = Some(0);
        let view = NodeView {
            rules: report.rules,
            past,
            activity,
            disks,
            stores,
            stuck_files,
            ..NodeView::default()
        };
        // A node that is starting has no status yet.
        let Some(status) = self.status.get() else { return Ok(view) };
        let StatusDocument { waiting, broken_files, job_failures, problems, .. } =
            status.0().await?;
        let mut problems = problems.unwrap_or_default();
        problems.truncate(PROBLEMS_MAX);
        let pending_writes = waiting.as_ref().map(PendingWrites::of);
        let stuck_files = waiting.map(|waiting| {
            let is_stuck = |state| matches!(state, WaitingState::Refused | WaitingState::Left);
            let stuck = waiting.files.oldest.iter().filter(|it| is_stuck(it.state));
            waiting.kept.count + stuck.count() as u64
        });
        Ok(NodeView { stuck_files, pending_writes, broken_files, job_failures, problems, ..view })
    }

    /// Returns the cluster's current state and its statistics for the last `since`. With `only`,
    /// the id or address of a node, the statistics are those of that node.
    ///
    /// Fails with `Invalid` if `since` exceeds the retention period, `NotFound` if `only` is not a
    /// member.
    pub async fn overview(
        &self,
        since: Duration,
        only: Option<&str>,
        jobs: Vec<JobReport>,
        viewer: &Viewer,
    ) -> Result<Overview> {
        let seconds = u32::try_from(since.as_secs()).ok().filter(|it| i64::from(*it) <= RETENTION);
        let seconds = seconds
            .ok_or_else(|| Error::invalid("the history covers only 31 days; use 31d or less"))?;
        let _guard = self.query_lock.lock().await;
        let WorkerReport { id, mut nodes, .. } = self.filesystem.report().await?;
        if nodes.is_empty() {
            nodes.push(NodeReport {
                id,
                state: "here".to_owned(),
                share: 1_000,
                ..NodeReport::default()
            });
        }
        let only = only.map(|name| find_node(&nodes, name)).transpose()?;
        let queries = nodes.into_iter().enumerate().map(|(at, node)| async move {
            let view = match self.peers.get() {
                _ if at == 0 => self.view(seconds).await.ok(),
                Some(peers) if node.state != "away" => {
                    let view = peers.view(&node.address, seconds);
                    timeout(WAIT_MAX, view).await.ok().and_then(Result::ok)
                }
                _ => None,
            };
            (node, view)
        });
        let nodes = join_all(queries).await;
        let seconds = i64::from(seconds);
        let present: Vec<_> =
            nodes.iter().filter(|(_, view)| view.is_some()).map(|(node, _)| &*node.id).collect();
        let departed = self.departed.get().filter(|_| only.is_none());
        let past = departed.map(|it| it.query(self.now(), seconds, &present)).unwrap_or_default();
        let scope =
            OverviewScope { seconds, only, departed: NodeView { past, ..NodeView::default() } };
        Ok(Overview::of(&self.filesystem, scope, nodes, jobs, viewer))
    }

    fn now(&self) -> i64 {
        self.filesystem.clock().now().0 / 1_000
    }
}

/// Returns the id of the node with the id or address `name`. An address may also belong to a dead
/// predecessor, so a reachable node is preferred.
fn find_node(nodes: &[NodeReport], name: &str) -> Result<String> {
    let named = nodes.iter().filter(|it| it.id == name || it.address == name);
    let node = named.min_by_key(|it| it.state == "away").ok_or_else(|| {
        Error::not_found("no member has this id or address; `larder status` lists the members")
    })?;
    Ok(node.id.clone())
}
