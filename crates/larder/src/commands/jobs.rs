// SPDX-License-Identifier: Apache-2.0
//! `larder jobs`: lists, watches and controls background jobs.

use std::{path::Path, time::Duration};

use indicatif::HumanBytes;
use larder_control::{
    JobStateBody,
    job::{JobKind, JobRate, JobReport, JobState},
    job_health::JobOutcome,
};
use larder_server::{
    exit::{CliError, CliResult, Exit},
    output::{self, Format},
};

use super::{
    display, filter_warnings,
    follow::{JobSubmission, file_progress, report_outcome, watch},
    layout, server,
};
use crate::{
    arguments::{JobCommand, Jobs},
    job_arguments::{JobArgs, format_flags},
};

pub(super) async fn run(state: &Path, options: &Jobs, format: Format) -> CliResult {
    if let Some(command) = &options.order {
        return change_state(state, command, format).await;
    }
    let jobs: Vec<JobReport> = server::get(state, "/v1/jobs", &[("all_kinds", "true")]).await?;
    let Some(id) = &options.id else {
        return print_jobs(&jobs, format);
    };
    if options.follow && !options.retry_failed {
        let last = watch(state, id, format, |_| ()).await?;
        if format == Format::Json {
            output::json(&last)?;
        }
        filter_warnings::about_losses(&last).iter().for_each(output::warning);
        return report_outcome(&last, "the job found no files", format);
    }
    let mut found = jobs.iter().filter(|job| job.job.id.starts_with(id.as_str()));
    match (found.next(), found.next()) {
        (Some(job), None) if options.retry_failed => {
            let work = job.job.work.clone();
            let seen = None;
            let detach = false;
            let choose = &JobArgs::with_report(options.report.clone());
            let missing = "none of the failed files exist any more";
            JobSubmission { state, work, seen, choose, missing, detach, format }.retry(id).await
        }
        (Some(job), None) => {
            print_job(job, format)?;
            if format == Format::Json {
                return Ok(());
            }
            for fault in job.counters.errors.iter().chain(&job.why) {
                output::line(&format!("  {} {}", fault.path, fault.why))?;
            }
            job.waiting.iter().try_for_each(|why| output::line(&format!("  waiting: {why}")))
        }
        (None, _) => Err(CliError::new(Exit::NotFound, format!("job {id} not found"))),
        _ => Err(CliError::usage(format!(
            "job ID prefix {id} is ambiguous: it matches several jobs"
        ))),
    }
}

async fn change_state(state: &Path, command: &JobCommand, format: Format) -> CliResult {
    let (id, course) = match command {
        JobCommand::Pause(job) => (&job.id, JobState::Paused),
        JobCommand::Resume(job) => (&job.id, JobState::Running),
        JobCommand::Stop(job) => (&job.id, JobState::Stopped),
    };
    let body = JobStateBody { id: id.clone(), state: course };
    match server::post(state, "/v1/jobs/order", &body).await.map_err(CliError::from) {
        Ok(job) => print_job(&job, format),
        // No store is unavailable here: some node has not confirmed the change.
        Err(error) if error.exit == Exit::Unavailable => {
            Err(CliError { exit: Exit::Failed, ..error })
        }
        Err(error) => Err(error),
    }
}

fn print_jobs(jobs: &[JobReport], format: Format) -> CliResult {
    if format == Format::Json {
        return jobs.iter().try_for_each(|job| print_job(job, format));
    }
    if jobs.is_empty() {
        output::message("larder: no jobs");
        return Ok(());
    }
    let header = ["ID", "STARTED", "STATE", "PROGRESS", "COMMAND"].map(str::to_owned);
    let rows: Vec<_> = [header].into_iter().chain(jobs.iter().map(row)).collect();
    output::line(&layout::columns(&rows, usize::MAX).join("\n"))
}

fn print_job(report: &JobReport, format: Format) -> CliResult {
    // Compute the outcome here, because a server from an earlier release does not send it.
    let outcome = JobOutcome::from_report(report);
    format.print(&JobReport { outcome, ..report.clone() }, &row(report).join("  "))
}

fn row(report: &JobReport) -> [String; 5] {
    let JobReport { job, rate, counters, bytes_found, .. } = report;
    let count = match job.work {
        // Its failures are nodes, not files.
        JobKind::Free { .. } => counters.files,
        _ => counters.files_done(),
    };
    let files = file_progress(report, count);
    let failed = match counters.failed_files {
        0 => String::new(),
        failed => format!(", {failed} failed"),
    };
    let rate = match report.waiting {
        Some(_) => ", waiting".to_owned(),
        None => rate.map(speed).unwrap_or_default(),
    };
    let done = HumanBytes(counters.bytes_done());
    let total = HumanBytes(*bytes_found);
    [
        job.id.clone(),
        display::timestamp(job.began),
        JobOutcome::from_report(report).to_string(),
        format!("{files}, {done} of {total}{failed}{rate}"),
        job.work.to_string() + &format_flags(&job.options),
    ]
}

fn speed(JobRate { files_per_second, bytes_per_second, seconds_left }: JobRate) -> String {
    let left =
        seconds_left.map(|it| format!(", {} left", display::duration(Duration::from_secs(it))));
    let bytes = HumanBytes(bytes_per_second as u64);
    format!(", {files_per_second:.0} files/s, {bytes}/s{}", left.unwrap_or_default())
}
