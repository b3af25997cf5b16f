// SPDX-License-Identifier: Apache-2.0
//! Job and schedule failures that still need an operator's attention.
//!
//! A failure is reported until a later run of the same work finishes. Starting a run clears
//! nothing; otherwise the alert for an always-failing schedule would flap. Without a later run, a
//! failure expires one day after its job finished, unless its schedule is still configured on this
//! node.

use std::{collections::BTreeSet, time::Duration};

use larder_core::UnixMillis;
use larder_protocol::wire::{
    job::{JobOptions, JobReport, JobState},
    job_health::{JobFailure, JobOutcome},
};

use crate::{engine::jobs::Jobs, kinds};

/// How long the failure of a job is reported if no schedule will repeat it.
const EXPIRY: Duration = Duration::from_secs(24 * 3_600);

impl Jobs {
    /// Returns the job and schedule failures that still need attention.
    pub fn failures(&self) -> Vec<JobFailure> {
        let mut reports = self.reports();
        let now = self.0.clock().now();
        reports.retain(|report| !kinds::of(&report.job.work).properties().is_frequent);
        let schedules = &self.0.registry.schedules;
        let mut failures = unresolved(&reports, &schedules.names(), now);
        failures.extend(schedules.start_failures());
        failures
    }
}

fn unresolved(
    reports: &[JobReport],
    schedules: &BTreeSet<String>,
    now: UnixMillis,
) -> Vec<JobFailure> {
    let has_expired = |report: &JobReport| {
        let repeats = report.job.schedule.as_ref().is_some_and(|name| schedules.contains(name));
        report.state.has_ended() && !repeats && now.since(report.since) >= EXPIRY
    };
    let mut failures: Vec<JobFailure> = Vec::new();
    for report in reports.iter().filter(|report| !has_expired(report)) {
        if let Some(why) = cause(report)
            && !reports.iter().any(|later| supersedes(later, report))
        {
            failures.push(JobFailure {
                id: Some(report.job.id.clone()),
                is_scheduled: report.job.schedule.is_some(),
                what: report.job.work.to_string(),
                why,
                since: report.since,
            });
        }
    }
    failures
}

/// Returns why a job counts as failed, or `None` if it does not. Dry runs never count as failed,
/// nor do usage errors that were already shown to the user. A scheduled job that finds no files
/// counts as failed, because its source is usually gone and no one sees its exit code.
fn cause(report: &JobReport) -> Option<String> {
    let found_nothing = report.job.schedule.is_some()
        && report.outcome == JobOutcome::Done
        && report.files_found + report.counters.excluded_files == 0;
    match (&report.why, report.counters.failed_files) {
        _ if report.job.options.is_dry_run => None,
        _ if kinds::of(&report.job.work).is_reported_mistake(report) => None,
        // A mistyped path or a full cache is no fault of a node.
        (Some(_), 0) if report.state == JobState::Done && report.job.schedule.is_none() => None,
        (Some(fault), _) => Some(fault.why.clone()),
        (None, 0) => found_nothing.then(|| "the source is empty or missing".to_owned()),
        (None, 1) => Some("1 file failed".to_owned()),
        (None, count) => Some(format!("{count} files failed")),
    }
}

/// Returns whether the job `later` repeated the work of `earlier`, so that the result of `earlier`
/// no longer matters.
fn supersedes(later: &JobReport, earlier: &JobReport) -> bool {
    let new = &later.job;
    let old = &earlier.job;
    let covers = |new: &[String], old: &[String]| new.is_empty() || new == old;
    let limits =
        |it: &JobOptions| [it.min_size, it.max_size, it.min_age_seconds, it.max_age_seconds];
    new.began > old.began
        && matches!(later.outcome, JobOutcome::Done | JobOutcome::Failed)
        && !new.options.is_dry_run
        && covers(&new.options.include, &old.options.include)
        && covers(&new.options.exclude, &old.options.exclude)
        && (limits(&new.options) == limits(&old.options) || limits(&new.options) == [None; 4])
        && (new.options.sample.is_none() || new.options.sample == old.options.sample)
        && new.work.command_line() == old.work.command_line()
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    const DAY_MS: i64 = 86_400_000;

    fn report(began: i64, state: &str, failed_files: u64, options: &Value) -> JobReport {
        let report = json!({
            "id": format!("job{began}"), "work": {"load": {"path": "/lake"}}, "uid": 0,
            "began": began, "node": 1, "choice": options, "schedule": "nightly", "state": state,
            "since": began, "files_found": 2, "bytes_found": 2, "is_listed": true,
            "tally": {"failed_files": failed_files},
        });
        let report: JobReport = serde_json::from_value(report).unwrap();
        JobReport { outcome: JobOutcome::from_report(&report), ..report }
    }

    fn ids(reports: &[JobReport], schedules: &[&str], now: i64) -> Vec<String> {
        let schedules = schedules.iter().map(ToString::to_string).collect();
        let failures = unresolved(reports, &schedules, UnixMillis(now));
        failures.into_iter().filter_map(|failure| failure.id).collect()
    }

    #[test]
    fn only_a_finished_run_of_the_same_work_clears_a_failure() {
        let after = |state, failed_files, options| {
            let later = report(2, state, failed_files, &options);
            ids(&[report(1, "done", 1, &json!({})), later], &[], 3)
        };
        assert!(after("done", 0, json!({})).is_empty());
        assert_eq!(after("done", 1, json!({})), ["job2"]);
        assert_eq!(after("running", 0, json!({})), ["job1"]);
        assert_eq!(after("stopped", 0, json!({})), ["job1"]);
        assert_eq!(after("done", 0, json!({"is_dry_run": true})), ["job1"]);
        assert_eq!(after("done", 0, json!({"exclude": ["broken"]})), ["job1"]);
        assert_eq!(after("done", 0, json!({"min_size": 1000})), ["job1"]);
    }

    #[test]
    fn a_failure_expires_unless_its_schedule_is_configured() {
        let failed = [report(1, "done", 1, &json!({}))];
        assert_eq!(ids(&failed, &[], DAY_MS), ["job1"]);
        assert!(ids(&failed, &[], 2 * DAY_MS).is_empty());
        assert_eq!(ids(&failed, &["nightly"], 6 * DAY_MS), ["job1"]);
    }
}
