// SPDX-License-Identifier: Apache-2.0
//! Finds the problems in a status document, and renders them below the verdict (the line that
//! states the overall health).

use std::collections::BTreeMap;

use clap::builder::styling::AnsiColor;
use larder_client::{
    message::{DiskReport, DiskState, MountReport, NodeReport, OmittedReport},
    waiting::{WaitingReport, WaitingState},
};
use larder_control::{
    Check, ReloadReport, StatusDocument, WaitingRequests, job_health::JobFailure,
};

use crate::{
    commands::{
        display::{self, count},
        failed_uploads::FailedUpload,
        forget::REMEDY,
        layout, waiting_requests,
    },
    output::Terminal,
};

/// The width of the severity column: that of `warning: `.
const LABEL_WIDTH: usize = 9;
/// The number of lines that one problem may take in the summary.
const LINES_PER_PROBLEM_MAX: usize = 4;

/// Everything that is wrong, the most severe first.
#[derive(Debug)]
pub(super) struct Problems(Vec<Problem>);

#[derive(Debug)]
struct Problem {
    severity: Severity,
    /// The heading under which the problem is counted if there is no space to show it.
    topic: &'static str,
    message: String,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Severity {
    /// Data is unavailable or at risk, or a disk has failed.
    Error,
    Warning,
    /// Worth knowing, but does not affect the verdict.
    Note,
}

impl Problems {
    pub(super) fn find(status: &StatusDocument, kept: &[FailedUpload]) -> Self {
        let mut all = Self(Vec::new());
        if let Some(reason) = &status.reason {
            all.add(Severity::Error, "server", &format!("the server is {reason}"));
        }
        all.add_uploads(status.waiting.as_ref(), kept);
        for worker in &status.workers {
            worker.mounts.iter().for_each(|it| all.add_mount(it));
            worker.disks.iter().for_each(|it| all.add_disk(it));
            all.add_nodes(&worker.nodes);
        }
        all.add_requests(&status.waiting_requests);
        status.last_reload.iter().for_each(|it| all.add_reload(it));
        status.job_failures.iter().for_each(|it| all.add_job(it));
        for problem in status.notifications.iter().filter_map(super::feeds::problem) {
            all.add(Severity::Warning, "notifications", &problem);
        }
        if status.broken_files > 0 {
            let example = status.broken.first().map(|it| format!(", such as {it}"));
            let files = count(status.broken_files as u64, "corrupt file");
            let message = format!("{files} read{}", example.unwrap_or_default());
            all.add(Severity::Warning, "files", &message);
        }
        all.0.sort_by_key(|it| it.severity);
        all
    }

    /// Adds the findings about files that were written to the bare mount point.
    pub(super) fn add_strays(&mut self, strays: &[Check]) {
        strays.iter().for_each(|it| self.add(Severity::Error, "writes", &it.finding));
        self.0.sort_by_key(|it| it.severity);
    }

    /// Renders the verdict and every problem in full, one per line.
    pub(super) fn render_all(&self, terminal: Terminal) -> Vec<String> {
        let lines = self.0.iter().map(|it| it.severity.label(terminal) + &it.message);
        [self.verdict(terminal)].into_iter().chain(lines).collect()
    }

    /// Renders the verdict and the problems in at most `height` lines. `height` must be at least 2.
    /// To save space, problems are shortened first. Any that still do not fit are replaced by a
    /// count per topic.
    pub(super) fn render_within(&self, height: usize, terminal: Terminal) -> Vec<String> {
        let mut lines = vec![self.verdict(terminal)];
        for lines_each in (1..=LINES_PER_PROBLEM_MAX).rev() {
            let all: Vec<_> =
                self.0.iter().flat_map(|it| it.render(lines_each, terminal)).collect();
            if all.len() < height {
                lines.extend(all);
                return lines;
            }
        }
        // Show the first problem of every topic before the second problem of any topic, so that
        // fifty failing stores do not hide one failed disk.
        let (mut seen, mut ranked) = (BTreeMap::new(), Vec::from_iter(&self.0));
        ranked.sort_by_cached_key(|it| {
            let rank = seen.entry(it.topic).and_modify(|rank| *rank += 1).or_insert(0_usize);
            (it.severity == Severity::Note, *rank)
        });
        let (shown, hidden) = ranked.split_at_mut(height.saturating_sub(2));
        shown.sort_by_key(|it| it.severity);
        lines.extend(shown.iter().flat_map(|it| it.render(1, terminal)));
        let mut counts = BTreeMap::new();
        hidden.iter().for_each(|it| *counts.entry(it.topic).or_insert(0_usize) += 1);
        let counts: Vec<_> = counts.iter().map(|(topic, n)| format!("{topic} {n}")).collect();
        let more = format!("… and {} more: {}", hidden.len(), counts.join(", "));
        lines.push(layout::truncate(&more, terminal.width));
        lines
    }

    fn verdict(&self, terminal: Terminal) -> String {
        let problems = self.0.iter().filter(|it| it.severity != Severity::Note).count();
        let text = match problems {
            0 => return terminal.paint("All is well.", AnsiColor::Green),
            1 => "1 problem needs attention.".to_owned(),
            _ => format!("{problems} problems need attention."),
        };
        terminal.paint(&text, self.0[0].severity.colour())
    }

    fn add(&mut self, severity: Severity, topic: &'static str, message: &str) {
        self.0.push(Problem { severity, topic, message: display::sanitize(message) });
    }

    /// A request that waits for its own client is no problem of this node.
    fn add_requests(&mut self, waiting: &WaitingRequests) {
        let mut slow = waiting.oldest.iter().filter(|it| it.is_slow && it.waiting_on != "client");
        if let Some(oldest) = slow.next() {
            let oldest = waiting_requests::describe(oldest);
            let message = format!("requests are slow; the oldest has waited {oldest}");
            self.add(Severity::Warning, "requests", &message);
        }
    }

    /// Uploads are summed up, because a truncated command for a single file is dangerous to paste.
    fn add_uploads(&mut self, waiting: Option<&WaitingReport>, kept: &[FailedUpload]) {
        if !kept.is_empty() {
            let files = count(kept.len() as u64, "written file");
            let message = format!("{files} not uploaded; `larder status --verbose` has the remedy");
            self.add(Severity::Error, "uploads", &message);
        }
        let Some(WaitingReport { files, .. }) = waiting else {
            let message = "failed to read pending uploads from the state directory";
            return self.add(Severity::Error, "uploads", message);
        };
        let is_stuck = |state| matches!(state, WaitingState::Refused | WaitingState::Left);
        let stuck: Vec<_> = files.oldest.iter().filter(|it| is_stuck(it.state)).collect();
        let Some(first) = stuck.first() else { return };
        let at_least = if files.count > files.oldest.len() as u64 { "at least " } else { "" };
        let message = format!(
            "{at_least}{} not reaching the store, such as {}: {}",
            count(stuck.len() as u64, "written file"),
            first.path.as_deref().unwrap_or("one of unknown name"),
            first.why.as_deref().unwrap_or("start Larder with --fuse and --writable to upload it"),
        );
        self.add(Severity::Error, "uploads", &message);
    }

    fn add_mount(&mut self, mount: &MountReport) {
        let name = &mount.record.name;
        if let Some(error) = &mount.last_error {
            self.add(Severity::Error, "mounts", &format!("mount {name}: {error}"));
        }
        for OmittedReport { why, names, example, .. } in &mount.omitted {
            let example = example.escape_debug();
            let message = format!("{name} skips names that {why}: {names}, such as '{example}'");
            self.add(Severity::Note, "mounts", &message);
        }
    }

    fn add_disk(&mut self, disk: &DiskReport) {
        let (directory, state) = (&disk.directory, disk.state.as_str());
        let severity = match disk.state {
            DiskState::Faulty => Some(Severity::Error),
            DiskState::Full => Some(Severity::Warning),
            DiskState::Comparing | DiskState::Draining | DiskState::Drained => Some(Severity::Note),
            DiskState::Serving => None,
        };
        if let Some(severity) = severity {
            let why = disk.fault.as_ref().map(|why| format!(": {why}")).unwrap_or_default();
            self.add(severity, "cache", &format!("{state}: cache directory {directory}{why}"));
        }
        if let Some(pages @ 1..) = disk.scrub.map(|it| it.rotten_pages) {
            let pages = count(pages, "corrupt page");
            let message = format!("{pages} found in {directory}; its disk may be failing");
            self.add(Severity::Warning, "cache", &message);
        }
    }

    fn add_nodes(&mut self, nodes: &[NodeReport]) {
        if let Some(split) = NodeReport::partition_warning(nodes.iter()) {
            self.add(Severity::Warning, "nodes", &format!("{split}; {REMEDY}"));
        }
        for NodeReport { id, differs, .. } in nodes {
            for difference in differs {
                self.add(Severity::Warning, "nodes", &format!("node {id}: {difference}"));
            }
        }
    }

    fn add_reload(&mut self, reload: &ReloadReport) {
        if let Some(error) = &reload.error {
            let error = error.replace('\n', "; ");
            let message = format!("the last reload failed and changed nothing: {error}");
            self.add(Severity::Warning, "config", &message);
        }
        for why in &reload.refused {
            self.add(Severity::Warning, "config", &format!("the last reload skipped {why}"));
        }
        for change in &reload.needs_restart {
            self.add(Severity::Warning, "config", &format!("needs `larder restart`: {change}"));
        }
    }

    fn add_job(&mut self, failure: &JobFailure) {
        let JobFailure { what, why, .. } = failure;
        let kind = if failure.is_scheduled { "scheduled job" } else { "job" };
        let message = match &failure.id {
            Some(id) => format!("{kind} {id} has failures: {why}; see `larder jobs {id}` ({what})"),
            None => {
                let since = display::since(Some(failure.since));
                format!("{kind} has failed to start{since}: {why} ({what})")
            }
        };
        self.add(Severity::Warning, "jobs", &message);
    }
}

impl Problem {
    fn render(&self, lines_max: usize, terminal: Terminal) -> Vec<String> {
        let mut lines = layout::wrap(&self.message, terminal.width - LABEL_WIDTH, lines_max);
        for (at, line) in lines.iter_mut().enumerate() {
            let margin =
                if at == 0 { self.severity.label(terminal) } else { " ".repeat(LABEL_WIDTH) };
            line.insert_str(0, &margin);
        }
        lines
    }
}

impl Severity {
    fn label(self, terminal: Terminal) -> String {
        let word = match self {
            Self::Error => "error:",
            Self::Warning => "warning:",
            Self::Note => "note:",
        };
        terminal.paint(word, self.colour()) + &" ".repeat(LABEL_WIDTH - word.len())
    }

    fn colour(self) -> AnsiColor {
        match self {
            Self::Error => AnsiColor::Red,
            Self::Warning => AnsiColor::Yellow,
            Self::Note => AnsiColor::Cyan,
        }
    }
}
