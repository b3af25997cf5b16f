// SPDX-License-Identifier: Apache-2.0
//! Renders the requests that are waiting, for `status` and `explain`.

use std::time::Duration;

use larder_control::{WaitingRequest, WaitingRequests};

use super::display::{self, count};

/// Younger requests are left out of the summary, because every cache miss waits briefly.
const SUMMARY_AGE_MIN_MS: u64 = 100;

/// Describes the oldest requests in at most `lines_max` lines, which must be at least 1.
pub(super) fn summary(waiting: &WaitingRequests, lines_max: usize) -> Vec<String> {
    let old = waiting.oldest.iter().take_while(|it| it.elapsed_ms >= SUMMARY_AGE_MIN_MS);
    let mut lines = Vec::from_iter(old.map(describe));
    if lines.len() > lines_max {
        lines.truncate(lines_max - 1);
        lines.push(rest(waiting, lines.len()));
    }
    lines
}

/// Describes every listed request, with its sender and the time of each phase.
pub(super) fn details(waiting: &WaitingRequests) -> Vec<String> {
    let mut lines = Vec::from_iter(waiting.oldest.iter().map(|request| {
        let phases = request.phases_ms.iter().filter(|(_, millis)| **millis > 0);
        let mut notes = Vec::from_iter(phases.map(|(phase, ms)| format!("{phase} {}", time(*ms))));
        notes.extend(request.requester.as_ref().map(|requester| format!("from {requester}")));
        notes.extend(request.trace_id.as_ref().map(|id| format!("trace {id}")));
        format!("{} ({})", describe(request), notes.join(", "))
    }));
    if waiting.count > lines.len() as u64 {
        lines.push(rest(waiting, lines.len()));
    }
    lines
}

/// Returns a line such as `12s on store: s3 GetObject /lake/a.csv`.
pub(super) fn describe(request: &WaitingRequest) -> String {
    let WaitingRequest { face, operation, waiting_on, .. } = request;
    let detail = match waiting_on.as_str() {
        "peer" => request.peer.as_ref(),
        _ => request.wait.as_ref().filter(|wait| *wait != waiting_on),
    };
    let detail = detail.map(|detail| format!(" ({detail})")).unwrap_or_default();
    let age = time(request.elapsed_ms);
    let path = request.path.as_deref().unwrap_or_default();
    let line = format!("{age} on {waiting_on}{detail}: {face} {operation} {path}");
    display::sanitize(line.trim_end())
}

fn rest(waiting: &WaitingRequests, shown: usize) -> String {
    format!("and {}", count(waiting.count.saturating_sub(shown as u64), "more request"))
}

fn time(millis: u64) -> String {
    display::duration(Duration::from_millis(millis))
}
