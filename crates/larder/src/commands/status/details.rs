// SPDX-License-Identifier: Apache-2.0
//! `larder status --verbose`: complete tables of the nodes, cache directories, mounts and rules.

use std::time::Duration;

use comfy_table::Table;
use larder_client::message::{DiskReport, NodeReport, ScrubReport, WorkerReport};
use larder_control::StatusDocument;
use larder_core::{ByteSize, Clock};
use larder_server::{exit::CliResult, output};

use crate::commands::{
    display::{self, table},
    failed_uploads::{self, FailedUpload},
    pending_uploads, waiting_requests,
};

pub(super) fn print(status: &StatusDocument, kept: &[FailedUpload]) -> CliResult {
    let ready = status.reason.as_deref().unwrap_or("ready");
    output::line(&format!("larder {} (pid {}): {ready}", status.version, status.pid))?;
    for face in &status.faces {
        output::line(&format!("  {:8} {}", face.face, face.address))?;
    }
    let now = Clock::system().now();
    for feed in &status.notifications {
        output::line(&format!("  {:8} {}", "events", super::feeds::describe(feed, now)))?;
    }
    status.workers.iter().try_for_each(worker)?;
    if status.waiting_requests.count > 0 {
        output::line(&format!("waiting requests: {}", status.waiting_requests.count))?;
        let lines = waiting_requests::details(&status.waiting_requests);
        lines.iter().try_for_each(|line| output::line(&format!("  {line}")))?;
    }
    if status.broken_files > 0 {
        output::line(&format!("corrupt files that were read: {}", status.broken_files))?;
        for path in &status.broken {
            output::line(&format!("  {}", display::sanitize(path)))?;
        }
    }
    let waiting = status.waiting.as_ref().and_then(|it| pending_uploads::render(it, now));
    let mut uploads = waiting.into_iter().chain(failed_uploads::messages(kept));
    uploads.try_for_each(|text| output::line(&text))
}

fn worker(report: &WorkerReport) -> CliResult {
    let up = display::duration(Duration::from_secs(report.uptime_s));
    output::line(&format!(
        "\nthis node, {}: up {up}, {} metadata entries, memory {} of {}",
        report.id,
        report.statuses,
        ByteSize(report.memory_used_bytes),
        ByteSize(report.memory_budget_bytes),
    ))?;
    let tables = [
        (!report.nodes.is_empty()).then(|| nodes(&report.nodes).to_string()),
        Some(disks(&report.disks)),
        Some(mounts(report).to_string()),
        Some(savings(report).to_string()),
        bill(report),
        (!report.rules.is_empty())
            .then(|| display::rules(&report.rules, "CACHED HERE").to_string()),
    ];
    tables.iter().flatten().try_for_each(|table| output::line(&format!("\n{table}")))
}

fn mounts(report: &WorkerReport) -> Table {
    let mut mounts =
        table(["MOUNT", "STORE", "FRESHNESS", "REQUESTS", "FROM STORE", "FROM CACHE", "STATE"]);
    for mount in &report.mounts {
        mounts.add_row([
            mount.record.display_name(),
            mount.record.uri.clone(),
            display::freshness(mount.record.freshness),
            mount.store_requests.to_string(),
            ByteSize(mount.store_read_bytes).to_string(),
            ByteSize(mount.cache_read_bytes).to_string(),
            mount.last_error.clone().unwrap_or_else(|| "ok".to_owned()),
        ]);
    }
    mounts
}

fn nodes(reports: &[NodeReport]) -> Table {
    let headers = ["NODE", "ADDRESS", "STATE", "CAPACITY", "OWNS", "HITS", "SENT HERE"];
    let mut nodes = table(headers);
    for node in reports {
        nodes.add_row([
            node.id.clone(),
            node.address.clone(),
            node.state.clone() + &display::since(node.away_since),
            ByteSize(node.capacity_bytes).to_string(),
            display::percent(Some(f64::from(node.share) / 1000.0)),
            display::percent(node.hit_ratio),
            ByteSize(node.read_bytes).to_string(),
        ]);
    }
    nodes
}

/// Builds the table of hit ratios and savings. Shows `-` if nothing has been read yet or no price
/// is set.
fn savings(report: &WorkerReport) -> Table {
    let headers = [
        "MOUNT",
        "READS",
        "HITS",
        "WAITED",
        "BYTES HIT",
        "FETCHED PER MISSED BYTE",
        "COST",
        "COST AVOIDED",
    ];
    let mut savings = table(headers);
    for mount in &report.mounts {
        let amplification = mount.read_amplification();
        savings.add_row([
            mount.record.display_name(),
            mount.reads.to_string(),
            display::percent(mount.hit_ratio_by_requests()),
            display::percent(
                (mount.accesses > 0).then(|| mount.accesses_waited as f64 / mount.accesses as f64),
            ),
            display::percent(mount.hit_ratio_by_bytes()),
            amplification.map_or_else(|| "-".to_owned(), |ratio| format!("{ratio:.2}")),
            display::cost(mount.cost),
            display::cost(mount.cost_avoided),
        ]);
    }
    savings
}

/// Formats the store requests by cause, and what prefetching and revalidation have come to.
fn bill(report: &WorkerReport) -> Option<String> {
    report.mounts.iter().find(|it| !it.causes.is_empty())?;
    let mut causes =
        table(["MOUNT", "CAUSE", "REQUESTS", "OF THOSE AT A LISTING'S PRICE", "BYTES", "COST"]);
    let mut notes = Vec::new();
    for mount in &report.mounts {
        let name = mount.record.display_name();
        for it in &mount.causes {
            causes.add_row([
                name.clone(),
                it.cause.clone(),
                it.requests.to_string(),
                it.lists.to_string(),
                ByteSize(it.read_bytes).to_string(),
                display::cost(it.cost),
            ]);
        }
        notes.extend(mount.revalidation.iter().map(|it| {
            format!(
                "revalidating {name}: {}; {}",
                display::daily_cost(it),
                display::end_of_revalidation(it)
            )
        }));
    }
    if report.prefetched_bytes > 0 {
        let all = ByteSize(report.prefetched_bytes);
        let unread = ByteSize(report.prefetched_unread_bytes);
        notes.push(format!("prefetched: {all}, of which nobody has read {unread}"));
    }
    Some([causes.to_string()].into_iter().chain(notes).collect::<Vec<_>>().join("\n"))
}

/// Formats the table of cache directories.
pub(crate) fn disks(reports: &[DiskReport]) -> String {
    let mut disks = table(["CACHE", "USED", "CAPACITY", "SCRUBBED", "STATE"]);
    for disk in reports {
        let state = disk.state.as_str();
        disks.add_row([
            disk.directory.clone(),
            ByteSize(disk.resident_bytes).to_string(),
            ByteSize(disk.limit_bytes).to_string(),
            disk.scrub.map_or("off".to_owned(), scrubbed),
            disk.fault.as_ref().map_or(state.to_owned(), |why| format!("{state}: {why}")),
        ]);
    }
    disks.to_string()
}

fn scrubbed(scrub: ScrubReport) -> String {
    let last = scrub.last_pass_age_s.map_or_else(
        || format!("{} % so far", scrub.done_percent),
        |age| format!("{} ago", display::duration(Duration::from_secs(age))),
    );
    match scrub.rotten_pages {
        0 => last,
        corrupt => format!("{last}, {corrupt} corrupt pages"),
    }
}
