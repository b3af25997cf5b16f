// SPDX-License-Identifier: Apache-2.0
//! Warnings about what a finished job left out: by patterns that probably did not work as
//! intended, and from the attributes of copies.

use larder_control::job::{Hit, JobKind, JobReport};

use super::display::count;

/// Maximum number of patterns to list; an exclude file may contain thousands.
const NAMED_MAX: usize = 5;

/// Returns the warnings about a finished job. `is_internal` says that a command made its patterns.
pub(super) fn for_job(report: &JobReport, is_internal: bool) -> Vec<String> {
    let mut warnings = if is_internal { Vec::new() } else { about_filters(report) };
    warnings.extend(about_losses(report));
    warnings
}

/// Returns the warnings about the attributes and the files that a copy could not take along.
pub(super) fn about_losses(report: &JobReport) -> Vec<String> {
    let mut warnings = Vec::new();
    let dropped = report.counters.dropped_attributes.iter();
    let dropped: Vec<_> =
        dropped.map(|(name, files)| format!("{name} ({})", count(*files, "file"))).collect();
    if !dropped.is_empty() {
        warnings.push(format!("not kept at the destination: {}", dropped.join(", ")));
    }
    if report.counters.vanished_files > 0 {
        let files = count(report.counters.vanished_files, "file");
        warnings.push(format!("skipped {files} that vanished from the source during the job"));
    }
    warnings
}

fn about_filters(report: &JobReport) -> Vec<String> {
    let JobReport { job, counters: tally, is_listed, files_found, .. } = report;
    let is_complete = *is_listed && tally.files_done() + tally.deferred_files >= *files_found;
    if !is_complete || job.options.revision.is_none() {
        return Vec::new();
    }
    let include = &job.options.include;
    let exclude = &job.options.exclude;
    let hits = &tally.pattern_hits;
    let mut warnings = Vec::new();
    for (at, pattern) in include.iter().enumerate() {
        if hits.contains(at, Hit::Selected) {
            continue;
        }
        warnings.push(if hits.contains(at, Hit::Matched) {
            format!(
                "--include '{pattern}' had no effect: its files also match an --exclude, which \
                 takes precedence"
            )
        } else if exclude.is_empty() {
            format!("--include '{pattern}' matched nothing; to match a directory, use 'NAME/'")
        } else {
            format!("--include '{pattern}' matched nothing outside of excluded directories")
        });
    }
    let unmatched = exclude
        .iter()
        .zip(include.len()..)
        .filter(|(_, index)| !hits.contains(*index, Hit::Matched));
    warnings.extend(unmatched.map(|(pattern, _)| format!("--exclude '{pattern}' matched nothing")));
    if warnings.len() > NAMED_MAX + 1 {
        let more = warnings.split_off(NAMED_MAX).len();
        warnings.push(format!("{more} more patterns had no effect"));
    }
    if tally.spared_files > 0 {
        let verb = if tally.spared_files == 1 { "matches" } else { "match" };
        let outcome = match &job.work {
            JobKind::Copy(copy) if !copy.moves => "such files are copied, but never removed",
            _ => "such files are skipped",
        };
        warnings.push(format!(
            "{} {verb} an --exclude only under other tools' pattern rules: {outcome}; to \
             exclude a whole directory, give its path relative to the job's directory, such as \
             'uploads/'",
            count(tally.spared_files, "file")
        ));
    }
    warnings
}
