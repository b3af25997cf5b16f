// SPDX-License-Identifier: Apache-2.0
//! The default output of `larder status`, which fits one screen however large the cluster is.
//!
//! Screen lines go to problems first, and the mount and node tables share the remaining lines. Each
//! table lists rows with problems first, and ends with a count of the rows that do not fit.

use std::{cmp::Reverse, time::Duration};

use larder_client::message::{MountReport, NodeReport, WorkerReport};
use larder_control::StatusDocument;
use larder_core::{ByteSize, Clock};

use super::{feeds, problems::Problems};
use crate::{
    commands::{
        display::{self, count},
        layout, waiting_requests,
    },
    terminal::Terminal,
};

/// A screen of 24 lines, less one for the prompt.
const HEIGHT: usize = 23;
/// The lines of a table besides its rows: a blank line and the header.
const TABLE_OVERHEAD: usize = 2;
/// The minimum number of rows in each table, however many problems there are. This includes the row
/// that counts the omitted rows.
const MOUNT_ROWS_MIN: usize = 2;
const NODE_ROWS_MIN: usize = 3;
/// The maximum number of lines about waiting requests.
const WAITING_LINES_MAX: usize = 3;
/// The maximum number of lines about feeds of change notifications.
const FEED_LINES_MAX: usize = 2;
const FOOTER: &str =
    "Figures: this node. More: --verbose. All nodes, and why reads wait: --since 1h";

pub(super) fn render(
    status: &StatusDocument,
    problems: &Problems,
    terminal: Terminal,
) -> Vec<String> {
    let worker = status.workers.first();
    let (mounts, nodes) = worker.map_or((&[][..], &[][..]), |it| (&it.mounts[..], &it.nodes[..]));
    let facts = layout::columns(&facts(status, worker), terminal.width);
    let tables = usize::from(!mounts.is_empty()) + usize::from(!nodes.is_empty());
    // The facts and the footer each follow a blank line.
    let free = HEIGHT.saturating_sub(1 + facts.len() + tables * TABLE_OVERHEAD + 2);
    let mounts_min = mounts.len().min(MOUNT_ROWS_MIN);
    let nodes_min = nodes.len().min(NODE_ROWS_MIN);
    let mut lines = problems.render_within(free.saturating_sub(mounts_min + nodes_min), terminal);
    let rows = free.saturating_sub(lines.len());
    let node_rows = rows.saturating_sub(mounts.len().min(rows / 2)).max(nodes_min).min(nodes.len());
    let mount_rows = rows.saturating_sub(node_rows);
    let sections = [
        facts,
        mount_table(mounts, mount_rows, terminal.width),
        node_table(nodes, node_rows, terminal.width),
        vec![FOOTER.to_owned()],
    ];
    for section in sections.into_iter().filter(|it| !it.is_empty()) {
        lines.push(String::new());
        lines.extend(section);
    }
    lines
}

/// Returns a label and a value for the process, each endpoint, the cache, pending uploads and
/// waiting requests.
fn facts(status: &StatusDocument, worker: Option<&WorkerReport>) -> Vec<[String; 2]> {
    let state = status.reason.as_deref().unwrap_or("ready");
    let up = display::duration(Duration::from_secs(worker.map_or(0, |it| it.uptime_s)));
    let server = format!("{state}, up {up}, version {}, pid {}", status.version, status.pid);
    let mut facts = vec![("larder", server)];
    let endpoints = status.faces.iter().filter(|it| it.face != "control");
    facts.extend(endpoints.map(|it| (it.face.as_str(), display::sanitize(&it.address))));
    facts.extend(fuse_features(status).map(|line| ("", line)));
    facts.extend(worker.map(|it| {
        let used = ByteSize(it.resident_bytes);
        let capacity = ByteSize(it.capacity_bytes);
        let memory = ByteSize(it.memory_used_bytes);
        let budget = ByteSize(it.memory_budget_bytes);
        ("cache", format!("{used} of {capacity} used; memory {memory} of {budget}"))
    }));
    let costs = worker.iter().flat_map(|it| &it.mounts).filter_map(|it| it.revalidation.as_ref());
    if let Some(cost) = costs.max_by_key(|it| it.requests_per_day) {
        facts.push(("freshness", display::daily_cost(cost)));
        facts.push(("", display::end_of_revalidation(cost)));
    }
    let pending = status.waiting.as_ref().filter(|it| it.files.count + it.uploads.count > 0);
    if let Some(waiting) = pending {
        let kinds = [(waiting.files.count, "file"), (waiting.uploads.count, "multipart upload")];
        let kinds: Vec<_> = kinds
            .iter()
            .filter(|(number, _)| *number > 0)
            .map(|(number, noun)| count(*number, noun))
            .collect();
        let bytes = ByteSize(waiting.files.bytes.saturating_add(waiting.uploads.bytes));
        facts.push(("uploads", format!("{} pending, {bytes}", kinds.join(" and "))));
    }
    let feeds = status.notifications.iter().take(FEED_LINES_MAX);
    facts.extend(feeds.map(|feed| ("events", feeds::describe(feed, Clock::system().now()))));
    let waiting = waiting_requests::summary(&status.waiting_requests, WAITING_LINES_MAX);
    facts.extend(waiting.into_iter().map(|line| ("waiting", line)));
    facts.into_iter().map(|(label, value)| [label.to_owned(), value]).collect()
}

/// Returns a line that names what the FUSE mount lacks, or else what it has.
fn fuse_features(status: &StatusDocument) -> Option<String> {
    let names = |is_missing: bool| {
        let features = status.fuse_features.iter().filter(|it| it.missing.is_some() == is_missing);
        Vec::from_iter(features.map(|it| it.name.as_str())).join(", ")
    };
    match (names(true), names(false)) {
        (missing, _) if !missing.is_empty() => Some(format!("without {missing}; see `doctor`")),
        (_, present) => (!present.is_empty()).then(|| format!("with {present}")),
    }
}

/// Lists the failing mounts, then the busiest.
fn mount_table(mounts: &[MountReport], rows_max: usize, width: usize) -> Vec<String> {
    let mut mounts = Vec::from_iter(mounts);
    mounts.sort_by_key(|it| (it.last_error.is_none(), Reverse(it.reads)));
    let rows = mounts.into_iter().map(|it| {
        let is_troubled = it.last_error.is_some();
        let cells = [
            it.record.display_name(),
            it.record.uri.clone(),
            display::percent(it.hit_ratio_by_requests()),
            ByteSize(it.cache_read_bytes).to_string(),
            ByteSize(it.store_read_bytes).to_string(),
            if is_troubled { "failing" } else { "ok" }.to_owned(),
        ];
        Row { cells, is_troubled }
    });
    let header = ["MOUNT", "STORE", "HITS HERE", "FROM CACHE", "FROM STORE", "STATE"];
    table(header, rows.collect(), rows_max, width)
}

/// Lists the nodes that are away, leaving or configured differently, then this node and the rest.
fn node_table(nodes: &[NodeReport], rows_max: usize, width: usize) -> Vec<String> {
    let is_up = |node: &NodeReport| matches!(node.state.as_str(), "here" | "ok");
    let mut nodes = Vec::from_iter(nodes);
    nodes.sort_by_key(|it| (is_up(it), it.differs.is_empty()));
    let rows = nodes.into_iter().map(|it| {
        let state = if it.state == "here" { "this node" } else { &it.state };
        let differs = if it.differs.is_empty() { "" } else { ", differs" };
        let cells = [
            it.id.clone(),
            it.address.clone(),
            ByteSize(it.capacity_bytes).to_string(),
            display::percent(it.hit_ratio),
            format!("{state}{}{differs}", display::since(it.away_since)),
        ];
        Row { cells, is_troubled: !is_up(it) || !it.differs.is_empty() }
    });
    table(["NODE", "ADDRESS", "CAPACITY", "HITS", "STATE"], rows.collect(), rows_max, width)
}

struct Row<const N: usize> {
    cells: [String; N],
    is_troubled: bool,
}

/// Renders a header and at most `rows_max` more lines. The last one counts the rows left out.
fn table<const N: usize>(
    header: [&str; N],
    mut rows: Vec<Row<N>>,
    rows_max: usize,
    width: usize,
) -> Vec<String> {
    if rows.is_empty() {
        return Vec::new();
    }
    let shown = if rows.len() > rows_max { rows_max.saturating_sub(1) } else { rows.len() };
    let hidden = rows.split_off(shown);
    let cells = rows.into_iter().map(|row| row.cells.map(|cell| display::sanitize(&cell)));
    let cells: Vec<_> = [header.map(str::to_owned)].into_iter().chain(cells).collect();
    let mut lines = layout::columns(&cells, width);
    if !hidden.is_empty() {
        let state = match hidden.iter().filter(|row| row.is_troubled).count() {
            0 => "all ok".to_owned(),
            troubled => format!("{troubled} of them not ok"),
        };
        lines.push(format!("… and {} more, {state}", hidden.len()));
    }
    lines
}

#[cfg(test)]
mod tests {
    use larder_client::{advice::CapacityAdvice, message::DiskState, waiting::WaitingReport};
    use larder_core::{Freshness, UnixMillis};
    use serde_json::json;

    use super::*;

    /// Returns a status in which the last `troubled` mounts fail and as many nodes are away.
    fn status(mounts: usize, nodes: usize, troubled: usize) -> StatusDocument {
        let long = "long/".repeat(40);
        let mount = |at: usize| {
            json!({
                "record": {"name": format!("mount-{at}"), "uri": format!("s3://{long}"),
                    "freshness": Freshness::default()},
                "store_requests": 0, "store_read_bytes": 0, "cache_read_bytes": 0, "reads": 0,
                "streamed_read_bytes": 0, "loaded_bytes": 0, "reads_hit": 0, "avoided_requests": 0,
                "last_error": (at + troubled >= mounts).then(|| format!("\u{1b}[2J\n{long}")),
            })
        };
        let node = |at: usize| {
            let since = (at + troubled >= nodes).then_some(UnixMillis(0));
            json!({"id": format!("{at:016}"), "address": format!("{long}:{at}"), "share": 0,
                "read_bytes": 0, "state": since.map_or("ok", |_| "away"), "away_since": since})
        };
        let state = if troubled > 0 { DiskState::Faulty } else { DiskState::Serving };
        let disk = json!({"directory": long, "capacity_bytes": 0, "resident_bytes": 0,
            "limit_bytes": 0, "state": state});
        let worker = json!({
            "id": "", "uptime_s": 0, "capacity_bytes": 0, "resident_bytes": 0, "segments": 0,
            "statuses": 0, "memory_budget_bytes": 0, "memory_used_bytes": 0, "rules": [],
            "advice": CapacityAdvice::default(), "disks": [disk],
            "mounts": Vec::from_iter((0..mounts).map(mount)),
            "nodes": Vec::from_iter((0..nodes).map(node)),
        });
        let mut waiting = WaitingReport::default();
        waiting.files.count = 1;
        let faces = ["s3", "http", "fuse"].map(|face| json!({"face": face, "address": long}));
        let status = json!({"version": "1", "pid": 1, "ready": true, "faces": faces, "mounts": [],
            "workers": [worker], "waiting": waiting});
        serde_json::from_value(status).unwrap()
    }

    fn screen(status: &StatusDocument) -> Vec<String> {
        render(status, &Problems::of(status), Terminal { width: 80, has_colour: false })
    }

    #[test]
    fn summary_fits_one_screen_at_any_size() {
        let sizes = [0, 1, 2, 3, 4, 7, 30, 50];
        for (mounts, nodes) in sizes.iter().flat_map(|a| sizes.map(|b| (*a, b))) {
            for troubled in sizes {
                let request = json!({"face": "s3", "operation": "GetObject", "bytes": 0,
                    "path": "\u{1b}[2J\n".repeat(50), "elapsed_ms": 9000, "waiting_on": "store",
                    "phases_ms": {}, "is_slow": true});
                let requests = json!({"count": troubled, "oldest": vec![request; troubled]});
                let waiting_requests = serde_json::from_value(requests).unwrap();
                let status = StatusDocument { waiting_requests, ..status(mounts, nodes, troubled) };
                let lines = screen(&status);
                let fits = |it: &String| it.chars().count() <= 80 && !it.contains(char::is_control);
                assert!(lines.len() <= HEIGHT && lines.iter().all(fits), "{lines:#?}");
                assert_eq!(lines[0] == "All is well.", troubled == 0 && mounts > 0, "{lines:#?}");
            }
        }
    }

    #[test]
    fn troubled_rows_come_first_and_the_rest_is_counted() {
        let text = screen(&status(50, 30, 20)).join("\n");
        for expected in [
            "42 problems need attention.",
            "out of service",
            "node 0000000000000010 at",
            "… and 39 more: mount 19, node 20",
            "\nmount-30 ",
            "… and 49 more, 19 of them not ok",
            "\n0000000000000010 ",
            "… and 28 more, 18 of them not ok",
        ] {
            assert!(text.contains(expected), "{expected} is missing in\n{text}");
        }
    }
}
