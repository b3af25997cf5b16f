// SPDX-License-Identifier: Apache-2.0
//! The one list of health checks, [`CHECKS`].
//!
//! A node runs them on its own status and publishes the result there. `larder status`, `larder
//! doctor`, the dashboard, the metrics and `/readyz` only present that result, so they cannot
//! disagree. The checks do no I/O. What needs a look at the machine arrives as a failed [`Check`]
//! of the server, under the name of a health check.

use larder_client::{
    message::{DiskReport, DiskState, MountReport, NodeReport, OmittedReport},
    waiting::WaitingReport,
};
use larder_control::{
    Check, FeedReport, HealthProblem, StatusDocument,
    Verdict::{self, Fail, Ok as Note, Warn},
    job_health::JobFailure,
};
use larder_core::StoreKind;

use crate::pending_writes::is_failing;

/// The suggested fix for unreachable nodes.
const AWAY_REMEDY: &str = "start the missing nodes, or run `larder forget NODE` for any that is \
    permanently gone; under an autoscaler, set cluster.expire_after";
/// The name of the check whose problems are about the members, and not about the node itself.
pub(crate) const MEMBERS: &str = "node";
/// How the summary of a failing store begins. It names no node, because many report the same.
pub(crate) const STORE_FAILURE: &str = "Requests to the store of";

/// One aspect of a node's health.
#[derive(Debug)]
pub struct HealthCheck {
    /// The subject in `larder doctor`, and the label in the metrics.
    pub name: &'static str,
    /// Whether a failure means that the node can't serve. A failing store or disk does not: cached
    /// data is still readable, and taking the node from a load balancer would make it worse.
    stops_serving: bool,
    /// Sums up a failure that the server has observed under this name.
    failure: &'static str,
    run: fn(&mut Report<'_>, &StatusDocument),
}

/// All health checks.
pub static CHECKS: [HealthCheck; 14] = [
    check("server", "Larder is not serving", server).stops_serving(),
    check("fuse", "The FUSE mount is lost", |_, _| {}).stops_serving(),
    check("state", "The state directory is not usable", |_, _| {}),
    check("writes", "Written files are not reaching their store", writes),
    check("mount", "The definition of a mount is not in effect", mounts),
    check("locks", "File locks are not shared with other nodes", |_, _| {}),
    check("cache", "A cache directory is not usable", disks),
    check(MEMBERS, "The cluster is inconsistent", nodes),
    check("requests", "Requests are slow", requests),
    check("config", "The configuration is not in effect", reload),
    check("keys", "A policy allows what it is meant to deny", |_, _| {}),
    check("jobs", "Jobs are failing", jobs),
    check("files", "Corrupt Parquet files were read", files),
    check("notifications", "Change notifications are failing", feeds),
];

/// Runs all checks, and returns their problems, the most severe first. `observed` are the checks of
/// its machine that the server has failed.
pub fn problems(status: &StatusDocument, observed: &[Check]) -> Vec<HealthProblem> {
    let own = status.workers.first().and_then(|worker| worker.nodes.first());
    let mut report = Report::new(own.map_or("", |node| &node.address));
    for check in &CHECKS {
        report.check = check;
        for failed in observed.iter().filter(|it| it.subject == check.name) {
            report.add(failed.verdict, &failed.finding);
        }
        (check.run)(&mut report, status);
    }
    report.problems.sort_by_key(|it| (it.verdict != Fail, it.verdict != Warn));
    report.problems
}

/// Returns whether a node with this problem can't serve.
pub fn stops_serving(problem: &HealthProblem) -> bool {
    problem.verdict == Fail && CHECKS.iter().any(|it| it.name == problem.check && it.stops_serving)
}

const fn check(
    name: &'static str,
    failure: &'static str,
    run: fn(&mut Report<'_>, &StatusDocument),
) -> HealthCheck {
    HealthCheck { name, stops_serving: false, failure, run }
}

impl HealthCheck {
    const fn stops_serving(self) -> Self {
        Self { stops_serving: true, ..self }
    }
}

/// Collects the problems of one node.
struct Report<'a> {
    /// The node's address, or `this node` outside of a cluster.
    node: &'a str,
    check: &'static HealthCheck,
    problems: Vec<HealthProblem>,
}

impl<'a> Report<'a> {
    fn new(address: &'a str) -> Self {
        let node = if address.is_empty() { "this node" } else { address };
        Self { node, check: &CHECKS[0], problems: Vec::new() }
    }

    /// Adds a problem of the current check, with its usual summary and command.
    fn add(&mut self, verdict: Verdict, detail: impl Into<String>) -> &mut HealthProblem {
        self.add_as(verdict, format!("{} on {}", self.check.failure, self.node), detail)
    }

    fn add_as(
        &mut self,
        verdict: Verdict,
        summary: String,
        detail: impl Into<String>,
    ) -> &mut HealthProblem {
        self.problems.push(HealthProblem {
            check: self.check.name.to_owned(),
            verdict,
            summary,
            private_summary: None,
            detail: detail.into(),
            since: None,
            command: "larder doctor".to_owned(),
        });
        self.problems.last_mut().expect("pushed above")
    }
}

fn server(report: &mut Report<'_>, status: &StatusDocument) {
    if let Some(reason) = &status.reason {
        report.add(Fail, format!("the server is {reason}"));
    }
}

/// Uploads are summed up, because a truncated command for a single file is dangerous to paste.
fn writes(report: &mut Report<'_>, status: &StatusDocument) {
    let Some(WaitingReport { files, kept, .. }) = &status.waiting else {
        let summary = format!("The state directory of {} is not responding", report.node);
        let detail = "failed to read pending uploads from the state directory; check its disk";
        report.add_as(Fail, summary, detail).command = "dmesg".to_owned();
        return;
    };
    if kept.count > 0 {
        let files = count(kept.count, "written file");
        report.add(Fail, format!("{files} not uploaded; `larder status --verbose` has the remedy"));
    }
    let stuck: Vec<_> = files.oldest.iter().filter(|it| is_failing(it)).collect();
    let Some(first) = stuck.first() else { return };
    let at_least = if files.count > files.oldest.len() as u64 { "at least " } else { "" };
    let detail = format!(
        "{at_least}{} not reaching the store, such as {}: {}",
        count(stuck.len() as u64, "written file"),
        first.path.as_deref().unwrap_or("one of unknown name"),
        first.why.as_deref().unwrap_or("start Larder with --fuse and --writable to upload it"),
    );
    report.add(Fail, detail);
}

fn mounts(report: &mut Report<'_>, status: &StatusDocument) {
    if status.workers.iter().any(|it| it.mounts.is_empty()) {
        let detail = "this node has no mounts; run `larder mount add NAME URI`, or start the \
                      other nodes with --shared NAME";
        report.add_as(Warn, format!("There are no mounts on {}", report.node), detail).command =
            "larder status".to_owned();
    }
    let mounts = status.workers.iter().flat_map(|worker| &worker.mounts);
    for MountReport { record, last_error, failing_since, omitted, .. } in mounts {
        let name = &record.name;
        let public = if record.kind == StoreKind::Snapshot { "a snapshot" } else { name.as_str() };
        if let Some(error) = last_error {
            let problem =
                report.add_as(Fail, store_summary(public), format!("mount {name}: {error}"));
            problem.private_summary = Some(store_summary(&record.display_name()));
            problem.since = *failing_since;
        }
        for OmittedReport { why, names, example, .. } in omitted {
            let example = example.escape_debug();
            let detail = format!("{name} skips names that {why}: {names}, such as '{example}'");
            report.add_as(Note, format!("Listings of {public} skip names"), detail);
        }
    }
}

fn store_summary(mount: &str) -> String {
    format!("{STORE_FAILURE} {mount} are failing")
}

fn disks(report: &mut Report<'_>, status: &StatusDocument) {
    let disks = status.workers.iter().flat_map(|worker| &worker.disks);
    (1..).zip(disks).for_each(|(number, it)| disk(report, number, it));
    let mut rules = status.workers.iter().flat_map(|it| &it.rules);
    if rules.any(|it| it.path.starts_with("pinned") && Some(it.resident_bytes) > it.pin_bytes) {
        let summary = format!("Pinned files exceed three quarters of the cache of {}", report.node);
        let detail = "not all pinned files are protected; release a pin, or enlarge the cache";
        report.add_as(Warn, summary, detail).command = "larder pins".to_owned();
    }
}

fn disk(report: &mut Report<'_>, number: usize, disk: &DiskReport) {
    let directory = &disk.directory;
    let state = disk.state.as_str();
    let node = report.node;
    let mut add = |verdict, what: &str, detail: String| {
        let summary = |name: &dyn std::fmt::Display| format!("Disk {name} of {node} {what}");
        report.add_as(verdict, summary(&number), detail).private_summary = Some(summary(directory));
    };
    let resume = format!("run `larder cache resume {directory}`");
    match disk.state {
        DiskState::Faulty => {
            let why = disk.fault.as_deref().unwrap_or("its disk failed");
            let remedy = format!("once the disk is repaired, {resume}");
            add(Fail, "has failed", format!("{state}: {directory}: {why}; {remedy}"));
        }
        DiskState::Full => {
            let detail =
                format!("{directory}: {state}; free up space and {resume}, or reduce its size");
            add(Warn, "is full of data from other programs", detail);
        }
        DiskState::Drained => {
            let remedy = format!("it is safe to remove; to use it again, {resume}");
            add(Note, "is drained", format!("{directory}: {state}; {remedy}"));
        }
        DiskState::Comparing | DiskState::Draining => {
            add(Note, "is in maintenance", format!("{directory}: {state}"));
        }
        DiskState::Serving => {}
    }
    if let Some(pages @ 1..) = disk.scrub.map(|it| it.rotten_pages) {
        let detail = format!(
            "the scrubber found and dropped {} in {directory}; the disk may be failing, so check \
             it (smartctl -a) or run `larder cache drain {directory}`",
            count(pages, "corrupt page")
        );
        add(Warn, "had corrupt pages and may be failing", detail);
    }
}

fn nodes(report: &mut Report<'_>, status: &StatusDocument) {
    let nodes = status.workers.first().map_or(&[][..], |worker| &worker.nodes);
    for NodeReport { id, address, state, away_since, differs, .. } in nodes {
        if state == "away" {
            let detail = format!("node {id} at {address} is unreachable");
            let problem = report.add_as(Fail, format!("Node {address} is away"), detail);
            (problem.since, problem.command) = (*away_since, "systemctl status larder".to_owned());
        }
        for what in differs {
            // These differ during every rolling upgrade or reload.
            let is_mild = what.starts_with("it runs larder") || what.starts_with("its configured");
            let verdict = if is_mild { Warn } else { Fail };
            let detail = format!("node {id} at {address}: {what}");
            report.add_as(verdict, format!("Node {address}: {what}"), detail);
        }
    }
    if let Some(split) = NodeReport::partition_warning(nodes.iter()) {
        let summary = format!("{split}. If a node is permanently gone, remove it from the cluster");
        report.add_as(Warn, summary, format!("{split}; {AWAY_REMEDY}")).command =
            "larder forget NODE".to_owned();
    }
}

/// A request that waits for its own client is no problem of this node.
fn requests(report: &mut Report<'_>, status: &StatusDocument) {
    let mut waiting = status.waiting_requests.oldest.iter();
    let Some(oldest) = waiting.find(|it| it.is_slow && it.waiting_on != "client") else { return };
    let seconds = oldest.elapsed_ms.div_ceil(1_000);
    let phase = &oldest.waiting_on;
    let detail = format!("requests are slow; the oldest has waited {seconds} s, now on {phase}");
    report.add(Warn, detail).command = "larder status".to_owned();
}

fn reload(report: &mut Report<'_>, status: &StatusDocument) {
    let Some(reload) = &status.last_reload else { return };
    if let Some(error) = &reload.error {
        let error = error.replace('\n', "; ");
        report.add(Warn, format!("the last reload failed and changed nothing: {error}"));
    }
    for why in &reload.refused {
        report.add(Fail, format!("the last reload skipped {why}"));
    }
    for change in &reload.needs_restart {
        report.add(Warn, format!("needs `larder restart`: {change}"));
    }
}

fn jobs(report: &mut Report<'_>, status: &StatusDocument) {
    status.job_failures.iter().for_each(|it| job(report, it));
}

fn job(report: &mut Report<'_>, JobFailure { id, is_scheduled, what, why, since }: &JobFailure) {
    let kind = if *is_scheduled { "Scheduled job" } else { "Job" };
    let node = report.node;
    let lower = kind.to_lowercase();
    let Some(id) = id else {
        let summary = format!("A schedule on {node} can't start its job");
        let detail = format!("{lower} has failed to start: {why} ({what})");
        report.add_as(Warn, summary, detail).since = Some(*since);
        return;
    };
    let place = if node == "this node" { String::new() } else { format!(" on {node}") };
    let command = format!("larder jobs {id}");
    let detail = format!("{lower} {id} has failures: {why}; see `{command}` ({what})");
    report.add_as(Warn, format!("{kind} {id}{place} has failures"), detail).command = command;
}

fn files(report: &mut Report<'_>, status: &StatusDocument) {
    if status.broken_files > 0 {
        let example = status.broken.first().map(|it| format!(", such as {it}"));
        let files = count(status.broken_files as u64, "corrupt file");
        report.add(Warn, format!("{files} read{}", example.unwrap_or_default()));
    }
}

fn feeds(report: &mut Report<'_>, status: &StatusDocument) {
    for feed in &status.notifications {
        if let Some(cause) = feed_problem(feed) {
            report.add(Warn, format!("notifications {}: {cause}", feed.name));
        }
    }
}

fn feed_problem(feed: &FeedReport) -> Option<String> {
    if feed.problem.is_some() {
        feed.problem.clone()
    } else if feed.rejected_requests > 0 && feed.last_contact.is_none() {
        let requests = count(feed.rejected_requests, "request");
        Some(format!("{requests} had no valid token; give the store the one in token_file"))
    } else {
        let is_useless = feed.events > 0 && feed.events == feed.unmounted_events;
        is_useless.then(|| "all events are about buckets that have no mount".to_owned())
    }
}

fn count(number: u64, noun: &str) -> String {
    format!("{number} {noun}{}", if number == 1 { "" } else { "s" })
}
