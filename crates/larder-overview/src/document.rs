// SPDX-License-Identifier: Apache-2.0
//! The statistics of all nodes, aggregated for one viewer. The HTTP front end's `openapi.json`
//! documents each field.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
};

use larder_client::{
    Filesystem,
    dataset::{PinReport, RuleReport},
    message::{DiskReport, NodeReport},
    rights::AccessControl,
};
use larder_core::UnixMillis;
use larder_protocol::wire::{
    job::{JobRate, JobReport, JobState},
    job_health::JobOutcome,
};
use serde::{Deserialize, Serialize};

use crate::{
    NodeView, TeamUsage, TopRow, TrafficStats, Viewer,
    findings::{self, Finding},
    history::{Period, steps},
    pending_writes::PendingWrites,
    teams::{TeamPins, add_remainder},
    timeline::{ActivitySummary, Timeline},
    top::GroupBy,
};

/// Maximum rows in each top table.
const ROWS_MAX: usize = 20;
const FINISHED_JOBS_MAX: usize = 5;

/// The health and statistics of a cluster.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct Overview {
    now: UnixMillis,
    is_owner: bool,
    /// The id of the node that the statistics are limited to.
    #[serde(default)]
    node: Option<String>,
    /// Detected problems, most severe first.
    pub findings: Vec<Finding>,
    /// Whether every node reported its statistics.
    pub is_complete: bool,
    /// Whether any mount has prices configured.
    pub has_prices: bool,
    /// Totals over the requested time range.
    pub total: TrafficStats,
    /// The statistics of each interval in the range.
    pub steps: Vec<StatsInterval>,
    #[serde(default)]
    timeline: Timeline,
    nodes: Vec<NodeSummary>,
    mounts: Vec<MountSummary>,
    /// The prefixes with the most missed bytes.
    pub prefixes: Vec<TopRow>,
    /// The access keys with the most missed bytes.
    pub keys: Vec<TopRow>,
    /// The client addresses with the most missed bytes.
    pub clients: Vec<TopRow>,
    /// The combinations of access key and prefix with the most missed bytes.
    pub readers: Vec<TopRow>,
    /// The combinations of access key and prefix with the most denied requests.
    pub refusals: Vec<TopRow>,
    /// What each access key has used.
    #[serde(default)]
    pub teams: BTreeMap<String, TeamUsage>,
    /// The pins of the named keys that have a share or are in `teams`.
    #[serde(default)]
    team_pins: BTreeMap<String, TeamPins>,
    /// The rules and shares, with what all nodes have cached under them.
    #[serde(default)]
    pub rules: Vec<RuleReport>,
    jobs: Vec<JobSummary>,
}

/// One interval of the time series: a minute, an hour or six hours.
#[derive(Debug, Serialize, Deserialize)]
pub struct StatsInterval {
    /// The start of the interval.
    pub at: UnixMillis,
    /// The statistics of the interval.
    pub figures: TrafficStats,
}

#[derive(Debug, Serialize, Deserialize)]
struct NodeSummary {
    #[serde(flatten)]
    report: NodeReport,
    /// `None` if the node did not report.
    figures: Option<TrafficStats>,
    /// `None` if the node did not report.
    #[serde(default)]
    activity: Option<ActivitySummary>,
    disks: Vec<DiskReport>,
    stuck_files: Option<u64>,
    /// `None` if the node did not report them.
    #[serde(default)]
    pending_writes: Option<PendingWrites>,
    broken_files: usize,
}

#[derive(Debug, Default, Serialize, Deserialize)]
struct MountSummary {
    name: String,
    uri: String,
    figures: TrafficStats,
    error: Option<String>,
    held_reads: i64,
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct JobSummary {
    id: String,
    what: String,
    state: JobState,
    #[serde(default)]
    outcome: JobOutcome,
    since: UnixMillis,
    /// Whether the job failed or skipped files, and no later run has resolved that.
    needs_care: bool,
    why: Option<String>,
    files: u64,
    files_found: u64,
    bytes: u64,
    bytes_found: u64,
    failed_files: u64,
    is_listed: bool,
    rate: Option<JobRate>,
}

/// What the statistics of an overview cover. Findings, nodes and jobs are always the cluster's.
pub(crate) struct OverviewScope {
    pub(crate) seconds: i64,
    /// The id of a single node.
    pub(crate) only: Option<String>,
    /// The sum of the nodes that have left.
    pub(crate) departed: NodeView,
}

impl Overview {
    /// Returns the cache directories of each node, starting with this one.
    pub fn disks_by_node(&self) -> impl Iterator<Item = &[DiskReport]> {
        self.nodes.iter().map(|it| it.disks.as_slice())
    }

    /// Returns the bytes that count against the share or quota of an access key, if it has one.
    pub fn cached_by(&self, key: &str) -> Option<u64> {
        self.rules
            .iter()
            .find(|it| it.path.strip_prefix("key ") == Some(key))
            .map(|it| it.resident_bytes)
    }

    /// Gives each team of the overview its pins, as far as `viewer` may list them.
    #[must_use]
    pub fn with_pins(
        self,
        mut pins: Vec<PinReport>,
        rights: &AccessControl,
        viewer: &Viewer,
    ) -> Self {
        pins.retain(|it| viewer.sees(&format!("{}/", it.path.trim_end_matches('/'))));
        let with_share = self.rules.iter().filter_map(|it| it.path.strip_prefix("key "));
        let keys: BTreeSet<_> = self.teams.keys().map(String::as_str).chain(with_share).collect();
        let pins_of =
            |key: &str| Some((key.to_owned(), TeamPins::of(&rights.named_identity(key), &pins)?));
        Self { team_pins: keys.into_iter().filter_map(pins_of).collect(), ..self }
    }

    pub(crate) fn of(
        filesystem: &Filesystem,
        OverviewScope { seconds, only, departed }: OverviewScope,
        nodes: Vec<(NodeReport, Option<NodeView>)>,
        jobs: Vec<JobReport>,
        viewer: &Viewer,
    ) -> Self {
        let now = filesystem.clock().now();
        let is_owner = viewer.is_owner();
        let views = || nodes.iter().filter_map(|(_, view)| view.as_ref());
        let selected =
            nodes.iter().filter(|(node, _)| only.as_ref().is_none_or(|id| *id == node.id));
        let selected: Vec<_> =
            selected.filter_map(|(_, view)| view.as_ref()).chain([&departed]).collect();
        let mut sum = Period::default();
        selected.iter().for_each(|it| sum.add(&it.past.sum));
        let total = sum.total();
        add_remainder(&mut sum.teams, total.cost);
        let activity: Vec<_> = selected.iter().map(|it| &it.activity).collect();
        let records = filesystem.mounts();
        let mounts = records.iter().filter(|record| viewer.sees_mount(record)).map(|record| {
            let stores = || views().filter_map(|it| it.stores.get(record.name.as_str()));
            let error = stores().find_map(|(error, _)| error.as_deref());
            MountSummary {
                name: record.display_name(),
                uri: if viewer.has_key() { record.uri.clone() } else { String::new() },
                figures: sum.mounts.get(record.name.as_str()).copied().unwrap_or_default(),
                error: error
                    .map(|it| if is_owner { it } else { "the last request failed" }.to_owned()),
                held_reads: stores().map(|(_, held_reads)| held_reads).sum(),
            }
        });
        let rows = |by, sees: &dyn Fn(&TopRow) -> bool| {
            sum.top
                .rows(by)
                .into_iter()
                .filter(|it| it.counts.reads > 0 && sees(it))
                .take(ROWS_MAX)
                .collect()
        };
        let mut refusals = sum.top.rows(GroupBy::Reader);
        refusals.retain(|it| it.counts.refusals > 0 && viewer.sees_key(&it.key));
        refusals.sort_by_key(|it| Reverse(it.counts.refusals));
        refusals.truncate(ROWS_MAX);
        let failures = views().flat_map(|it| &it.job_failures);
        let failed: Vec<&str> = failures.filter_map(|it| it.id.as_deref()).collect();
        Self {
            now,
            is_owner,
            node: only,
            findings: findings::of(&nodes, is_owner),
            is_complete: views().count() == nodes.len(),
            has_prices: records.iter().any(|it| it.prices.is_some()),
            total,
            steps: StatsInterval::all(now.0 / 1_000, seconds, &selected),
            timeline: Timeline::of(now.0 / 1_000, seconds, &activity),
            mounts: mounts.collect(),
            prefixes: rows(GroupBy::Prefix, &|it| viewer.sees(&it.name)),
            keys: rows(GroupBy::Key, &|it| viewer.sees_key(&it.name)),
            clients: rows(GroupBy::Client, &|_| is_owner),
            readers: rows(GroupBy::Reader, &|it| viewer.sees_key(&it.key) && viewer.sees(&it.name)),
            refusals,
            teams: sum.teams.into_iter().filter(|(key, _)| viewer.sees_key(key)).collect(),
            team_pins: BTreeMap::new(),
            rules: sum_rules(&selected, viewer),
            jobs: JobSummary::all(jobs, viewer, &failed),
            nodes: nodes
                .into_iter()
                .map(|(node, view)| NodeSummary::of(node, view, is_owner))
                .collect(),
        }
    }
}

impl StatsInterval {
    fn all(now: i64, seconds: i64, views: &[&NodeView]) -> Vec<Self> {
        let (from, step) = steps(now, seconds);
        let one = |at| {
            let mut figures = TrafficStats::default();
            views.iter().filter_map(|it| it.past.steps.get(&at)).for_each(|it| figures.add(*it));
            Self { at: UnixMillis(at * 1_000), figures }
        };
        (from..=now).step_by(step as usize).map(one).collect()
    }
}

impl NodeSummary {
    fn of(report: NodeReport, view: Option<NodeView>, is_owner: bool) -> Self {
        let figures = view.as_ref().map(|it| it.past.sum.total());
        let activity = view.as_ref().map(|it| ActivitySummary::of(it.activity.values()));
        let NodeView { mut disks, stuck_files, pending_writes, broken_files, .. } =
            view.unwrap_or_default();
        for disk in disks.iter_mut().filter(|_| !is_owner) {
            (disk.directory, disk.fault) = (String::new(), None);
        }
        Self { report, figures, activity, disks, stuck_files, pending_writes, broken_files }
    }
}

impl JobSummary {
    /// Returns the active jobs, then the newest finished ones and those with unresolved failures.
    fn all(mut reports: Vec<JobReport>, viewer: &Viewer, failed: &[&str]) -> Vec<Self> {
        reports.sort_by_key(|it| (is_finished(it.state), Reverse(it.job.began)));
        let newest = reports.partition_point(|it| !is_finished(it.state)) + FINISHED_JOBS_MAX;
        let one = |it: &JobReport| {
            let (verb, locations) = it.job.work.command_line();
            let is_seen = locations.iter().all(|location| viewer.sees(location));
            Self {
                id: it.job.id.clone(),
                what: if is_seen { it.job.work.to_string() } else { verb.to_owned() },
                state: it.state,
                outcome: it.outcome,
                since: it.since,
                needs_care: failed.contains(&it.job.id.as_str()),
                why: it.why.as_ref().filter(|_| viewer.is_owner()).map(|it| it.why.clone()),
                files: it.counters.files_done(),
                files_found: it.files_found,
                bytes: it.counters.bytes_done(),
                bytes_found: it.bytes_found,
                failed_files: it.counters.failed_files,
                is_listed: it.is_listed,
                rate: it.rate,
            }
        };
        let all = reports.iter().map(one).enumerate();
        all.filter(|(at, it)| *at < newest || it.needs_care).map(|(_, it)| it).collect()
    }
}

fn is_finished(state: JobState) -> bool {
    matches!(state, JobState::Done | JobState::Stopped)
}

fn sum_rules(views: &[&NodeView], viewer: &Viewer) -> Vec<RuleReport> {
    let mut rules: Vec<_> = views.iter().flat_map(|it| it.rules.clone()).collect();
    rules.retain(|it| {
        it.path.strip_prefix("key ").map_or(viewer.is_owner(), |key| viewer.sees_key(key))
    });
    rules.sort_by(|one, other| one.path.cmp(&other.path));
    let sum = |same: &[RuleReport]| RuleReport {
        resident_bytes: same.iter().map(|it| it.resident_bytes).sum(),
        resident_files: same.iter().map(|it| it.resident_files).sum(),
        ..same[0].clone()
    };
    rules.chunk_by(|one, other| one.path == other.path).map(sum).collect()
}
