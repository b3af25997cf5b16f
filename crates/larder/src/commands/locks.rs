// SPDX-License-Identifier: Apache-2.0
//! `larder locks`: who holds each file lock and each claim on a name, and who waits.

use std::path::Path;

use larder_client::lock_report::{ClusterLocks, LockReport};
use larder_server::{
    exit::CliResult,
    output::{self, Format},
};

use super::{display, layout, server};

const HEADER: [&str; 5] = ["STATE", "NODE", "PID", "KIND", "FILE"];

pub(super) async fn run(state: &Path, format: Format) -> CliResult {
    let all: ClusterLocks = server::get(state, "/v1/locks", &[]).await?;
    for node in &all.unanswered {
        output::message(&format!(
            "larder: node {node} did not list its locks; see `larder status`"
        ));
    }
    for node in &all.truncated {
        output::message(&format!("larder: node {node} has more locks than are shown"));
    }
    if all.locks.is_empty() {
        return format.print(&all, "No lock is held or awaited.");
    }
    let mut rows = vec![HEADER.map(str::to_owned)];
    rows.extend(all.locks.iter().map(row));
    format.print(&all, &layout::columns(&rows, usize::MAX).join("\n"))
}

fn row(lock: &LockReport) -> [String; 5] {
    let or_dash = |text: Option<String>| text.unwrap_or_else(|| "-".to_owned());
    [
        if lock.is_waiting { "waiting" } else { "holding" }.to_owned(),
        or_dash(lock.node.clone()),
        or_dash(lock.pid.map(|pid| pid.to_string())),
        lock.kind.clone(),
        display::sanitize(&lock.uri),
    ]
}
