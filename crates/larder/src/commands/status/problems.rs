// SPDX-License-Identifier: Apache-2.0
//! Renders the results of the health checks below the verdict (the line that states the overall
//! health).

use std::collections::BTreeMap;

use clap::builder::styling::AnsiColor;
use larder_control::{HealthProblem, StatusDocument, Verdict};
use larder_overview::health;

use crate::{
    commands::{display, layout},
    terminal::Terminal,
};

/// The width of the severity column: the length of `warning: `.
const LABEL_WIDTH: usize = 9;
/// The number of lines that one problem may take in the summary.
const LINES_PER_PROBLEM_MAX: usize = 4;

/// Everything that is wrong, the most severe first.
#[derive(Debug)]
pub(super) struct Problems(Vec<HealthProblem>);

/// Returns the problems of a server. For a server of an earlier release, the problems are derived
/// from its status.
pub(crate) fn problems_of(status: &StatusDocument) -> Vec<HealthProblem> {
    let mut problems = status.problems.clone().unwrap_or_else(|| health::problems(status, &[]));
    for problem in &mut problems {
        let since = problem.since.map(|at| format!(" (since {})", display::local_time(at)));
        problem.detail = display::sanitize(&problem.detail) + &since.unwrap_or_default();
    }
    problems
}

impl Problems {
    pub(super) fn of(status: &StatusDocument) -> Self {
        Self(problems_of(status))
    }

    /// Renders the verdict and every problem in full, one per line.
    pub(super) fn render_all(&self, terminal: Terminal) -> Vec<String> {
        let lines = self.0.iter().map(|it| label(it.verdict, terminal) + &it.detail);
        [self.verdict(terminal)].into_iter().chain(lines).collect()
    }

    /// Renders the verdict and the problems in at most `height` lines. `height` must be at least 2.
    /// To save space, problems are shortened first. Any that still do not fit are replaced by a
    /// count per check.
    pub(super) fn render_within(&self, height: usize, terminal: Terminal) -> Vec<String> {
        let mut lines = vec![self.verdict(terminal)];
        for lines_each in (1..=LINES_PER_PROBLEM_MAX).rev() {
            let all: Vec<_> =
                self.0.iter().flat_map(|it| render(it, lines_each, terminal)).collect();
            if all.len() < height {
                lines.extend(all);
                return lines;
            }
        }
        // Show the first problem of every kind before the second problem of any kind, so that
        // fifty failing stores do not hide one failed disk.
        let mut seen = BTreeMap::new();
        let mut ranked = Vec::from_iter(&self.0);
        ranked.sort_by_cached_key(|it| {
            let rank = seen.entry((&it.check, it.verdict == Verdict::Fail));
            let rank = rank.and_modify(|rank| *rank += 1).or_insert(0_usize);
            (it.verdict == Verdict::Ok, *rank)
        });
        let (shown, hidden) = ranked.split_at_mut(height.saturating_sub(2));
        shown.sort_by_key(|it| (it.verdict != Verdict::Fail, it.verdict != Verdict::Warn));
        lines.extend(shown.iter().flat_map(|it| render(it, 1, terminal)));
        let mut counts = BTreeMap::new();
        hidden.iter().for_each(|it| *counts.entry(&it.check).or_insert(0_usize) += 1);
        let counts: Vec<_> = counts.iter().map(|(check, n)| format!("{check} {n}")).collect();
        let more = format!("… and {} more: {}", hidden.len(), counts.join(", "));
        lines.push(layout::truncate(&more, terminal.width));
        lines
    }

    fn verdict(&self, terminal: Terminal) -> String {
        let problems = self.0.iter().filter(|it| it.verdict != Verdict::Ok).count();
        let text = match problems {
            0 => return terminal.paint("All is well.", AnsiColor::Green),
            1 => "1 problem needs attention.".to_owned(),
            _ => format!("{problems} problems need attention."),
        };
        terminal.paint(&text, style(self.0[0].verdict).1)
    }
}

fn render(problem: &HealthProblem, lines_max: usize, terminal: Terminal) -> Vec<String> {
    let mut lines = layout::wrap(&problem.detail, terminal.width - LABEL_WIDTH, lines_max);
    for (at, line) in lines.iter_mut().enumerate() {
        let margin =
            if at == 0 { label(problem.verdict, terminal) } else { " ".repeat(LABEL_WIDTH) };
        line.insert_str(0, &margin);
    }
    lines
}

fn label(verdict: Verdict, terminal: Terminal) -> String {
    let (word, colour) = style(verdict);
    terminal.paint(word, colour) + &" ".repeat(LABEL_WIDTH - word.len())
}

fn style(verdict: Verdict) -> (&'static str, AnsiColor) {
    match verdict {
        Verdict::Fail => ("error:", AnsiColor::Red),
        Verdict::Warn => ("warning:", AnsiColor::Yellow),
        Verdict::Ok => ("note:", AnsiColor::Cyan),
    }
}
