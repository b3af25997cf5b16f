// SPDX-License-Identifier: Apache-2.0
//! Starts a job and shows its progress until it completes. Progress appears as a bar on a terminal,
//! and otherwise as a line every few seconds. It can also be printed as JSON. The job keeps running
//! if the command exits.

use std::{path::Path, time::Duration};

use indicatif::{HumanBytes, ProgressBar};
use larder_control::{
    ControlClient, ControlError, DirectoryIdentity, JobBody, RetryBody,
    job::{
        FileResult, JobError, JobKind, JobOptions, JobReport, JobState, LoadProgress, ResultCode,
    },
};
use larder_core::Clock;
use larder_server::{
    exit::{CliError, CliResult, Exit},
    output::{self, BestEffortOutput, Format},
};
use serde::Serialize;
use tokio::signal::ctrl_c;

use super::{display, filter_warnings, locations::resolve_options, server};
use crate::{
    job_arguments::{JobArgs, ReportWriter},
    paths::filters,
};

/// Interval between progress lines when stderr is not a terminal.
const LINE_INTERVAL: Duration = Duration::from_secs(5);

/// A job to submit, and how to report on it.
pub(super) struct JobSubmission<'a> {
    pub(super) state: &'a Path,
    pub(super) work: JobKind,
    /// Identifies the local directory that the job works on, if any.
    pub(super) seen: Option<DirectoryIdentity>,
    pub(super) choose: &'a JobArgs,
    /// The error message to use if the job finds no files.
    pub(super) missing: &'a str,
    pub(super) detach: bool,
    pub(super) format: Format,
}

/// The JSON output line for one file.
#[derive(Serialize)]
struct FileOutput<'a> {
    /// Set only in a dry run.
    #[serde(skip_serializing_if = "Option::is_none")]
    mark: Option<ResultCode>,
    path: &'a str,
    length: u64,
}

impl JobSubmission<'_> {
    /// Starts the job and follows it, unless `detach` is set.
    pub(super) async fn run(self) -> CliResult {
        let options = resolve_options(self.choose)?;
        let files = self.choose.files()?;
        let report = self.choose.create_report()?;
        self.watch_and_report(self.submit(options, files).await?, report).await
    }

    /// Starts and follows a job that retries the failed files of job `id`.
    pub(super) async fn retry(self, id: &str) -> CliResult {
        let report = self.choose.create_report()?;
        let body = RetryBody { id: id.to_owned(), names_files: self.needs_file_results() };
        let started = server::post(self.state, "/v1/jobs/retry", &body).await?;
        self.watch_and_report(started, report).await
    }

    async fn watch_and_report(
        &self,
        started: JobReport,
        mut report: Option<ReportWriter>,
    ) -> CliResult {
        let outcome = self.watch(started, report.as_mut()).await;
        report.map_or(Ok(()), ReportWriter::finish).and(outcome)
    }

    fn is_check(&self) -> bool {
        matches!(self.work, JobKind::Check { .. }) && !self.choose.dry_run
    }

    fn is_load(&self) -> bool {
        matches!(self.work, JobKind::Load { .. })
    }

    /// Returns whether each file is printed to stdout.
    fn prints_files(&self) -> bool {
        !self.detach
            && (self.choose.dry_run
                || self.is_check()
                || (self.format == Format::Json && !self.is_load()))
    }

    /// A restore's preview lists changes, and without `--delete` it leaves extra files alone.
    fn hides_extra_files(&self) -> bool {
        self.choose.is_internal
            && matches!(&self.work, JobKind::Copy(copy) if copy.removes_extra.is_none())
    }

    fn needs_file_results(&self) -> bool {
        self.prints_files() || self.choose.report.is_some()
    }

    pub(super) async fn submit(
        &self,
        mut options: JobOptions,
        mut files: Option<Vec<String>>,
    ) -> Result<JobReport, ControlError> {
        let work = self.work.clone();
        let seen = self.seen.clone();
        if !self.choose.is_internal {
            let mount_point = match filters::needs_mount_point(&options, &work) {
                true => server::status(self.state).await?.mount_point(),
                false => None,
            };
            filters::resolve_patterns(&mut options, &work, mount_point.as_ref());
        }
        let has_full_paths = files.as_deref_mut().is_some_and(filters::resolve_list);
        let trusts_history = self.choose.trusts_history;
        let names_files = self.needs_file_results();
        let is_confirmed = self.choose.is_confirmed;
        let body = JobBody {
            work,
            seen,
            names_files,
            options,
            files,
            has_full_paths,
            trusts_history,
            is_confirmed,
        };
        // The server reads a table's metadata, or measures a directory, before it replies.
        match body.options.table.is_some() || body.options.pin_seconds.is_some() {
            true => server::post_long_running(self.state, "/v1/jobs", &body).await,
            false => server::post(self.state, "/v1/jobs", &body).await,
        }
    }

    pub(super) async fn watch(
        &self,
        started: JobReport,
        mut report: Option<&mut ReportWriter>,
    ) -> CliResult {
        let is_load = self.is_load();
        let &Self { state, missing, detach, format, .. } = self;
        announce_snapshot(&started.job.options, format);
        if detach {
            return format.print(&started, &started.job.id);
        }
        let id = started.job.id;
        if let (Some(window), Format::Text) = (&started.job.options.window, format) {
            output::message(&format!("job {id} runs only during {window}"));
        }
        let mut printer = BestEffortOutput::default();
        // In text mode the file lines come last, because they would garble the progress bar.
        let prints_files_first = self.needs_file_results() && format == Format::Json && !is_load;
        if prints_files_first {
            self.print_files(&id, &mut printer, report.take()).await?;
        }
        let last = watch(state, &id, format, |report| {
            if is_load && format == Format::Json && !self.choose.dry_run {
                printer.json(&LoadProgress::from(report));
            }
        })
        .await?;
        if self.needs_file_results() && !prints_files_first {
            self.print_files(&id, &mut printer, report).await?;
        }
        if self.choose.dry_run && format == Format::Json {
            printer.json(&last);
        }
        filter_warnings::for_job(&last, self.choose.is_internal).iter().for_each(output::warning);
        report_outcome(&last, missing, format)?;
        printer.finish()
    }

    /// Writes the result for each file to stdout and to the report.
    async fn print_files(
        &self,
        id: &str,
        printer: &mut BestEffortOutput,
        mut report: Option<&mut ReportWriter>,
    ) -> CliResult {
        let files = ControlClient::connect(self.state).await?;
        let incomplete = |error: ControlError| {
            let CliError { exit, message, .. } = error.into();
            let remedy = format!("see `larder jobs {id}` and the server's log");
            CliError::new(exit, format!("the list of files is incomplete: {message}; {remedy}"))
        };
        let files = files.get_stream("/v1/jobs/files", &[("id", id)]).await;
        let mut files = files.map_err(incomplete)?.lines::<FileResult>();
        let printer = async {
            while let Some(line) = files.next().await.map_err(incomplete)? {
                if let Some(report) = &mut report {
                    report.add(&line)?;
                }
                let FileResult { mark, path, length, why } = &line;
                match (why, self.format) {
                    (Some(_), Format::Json)
                        if self.is_check() || self.choose.options().sample.is_some() =>
                    {
                        printer.json(&line)
                    }
                    (Some(why), Format::Text) if self.is_check() && *mark != ResultCode::Failed => {
                        printer.line(&format!("{path}: {why}"))
                    }
                    _ => {}
                }
                let is_problem = *mark == ResultCode::Failed || why.is_some();
                if self.is_check() || is_problem || !self.prints_files() {
                    continue;
                }
                match self.format {
                    Format::Json => {
                        let mark = self.choose.dry_run.then_some(*mark);
                        printer.json(&FileOutput { mark, path, length: *length });
                    }
                    Format::Text if *mark == ResultCode::Same => {}
                    Format::Text if *mark == ResultCode::Extra && self.hides_extra_files() => {}
                    Format::Text => printer.line(&format!("{mark} {path}")),
                }
            }
            Ok(())
        };
        interruptible(id, printer).await
    }
}

/// Starts a job that takes no options, and prints it without waiting for it.
pub(super) async fn start_detached(state: &Path, work: JobKind, format: Format) -> CliResult {
    let options = JobOptions::default();
    let body = JobBody {
        work,
        seen: None,
        names_files: false,
        options,
        files: None,
        has_full_paths: false,
        trusts_history: false,
        is_confirmed: false,
    };
    let started: JobReport = server::post(state, "/v1/jobs", &body).await?;
    format.print(&started, &started.job.id)
}

/// Says which snapshot of a table a job loads.
fn announce_snapshot(options: &JobOptions, format: Format) {
    let snapshot = options.table.as_ref().and_then(|table| table.snapshot.as_ref());
    if let Some(skipped) = snapshot.map(|it| it.skipped_files).filter(|it| *it > 0) {
        output::warning(format!(
            "skipping {skipped} of the table's files, which are outside its \
             directory; if you trust the table's writers, load them with --external-files"
        ));
    }
    match snapshot {
        Some(snapshot) if snapshot.is_guess => output::message(&format!(
            "loading {}, the latest in the directory; if the table's catalog names another file, \
             load that one",
            display::sanitize(&snapshot.description)
        )),
        Some(snapshot) if format == Format::Text => {
            output::message(&format!("loading {}", display::sanitize(&snapshot.description)));
        }
        _ => {}
    }
}

/// Shows a job's progress until it finishes, and calls `on_report` for each update.
pub(super) async fn watch(
    state: &Path,
    id: &str,
    format: Format,
    mut on_report: impl FnMut(&JobReport),
) -> CliResult<JobReport> {
    let reply = ControlClient::connect(state).await?;
    let mut reports =
        reply.get_stream("/v1/jobs/follow", &[("id", id)]).await?.lines::<JobReport>();
    let mut progress = ProgressReporter::new(format);
    let watching = async {
        let mut last = None;
        while let Some(report) = reports.next().await? {
            on_report(&report);
            progress.update(&report);
            last = Some(report);
        }
        Ok(last)
    };
    let last: CliResult<Option<JobReport>> = interruptible(id, watching).await;
    progress.bar.finish_and_clear();
    last?.filter(|last| last.state.has_ended()).ok_or_else(|| {
        let message = format!(
            "larder shut down before the job finished; the job resumes on the next start, and \
             you can watch it with `larder jobs {id} --follow`"
        );
        CliError::new(Exit::Unavailable, message)
    })
}

/// Runs `watching` until it completes or the user presses Ctrl-C, which leaves the job running.
async fn interruptible<T>(id: &str, watching: impl Future<Output = CliResult<T>>) -> CliResult<T> {
    tokio::select! {
        done = watching => done,
        _ = ctrl_c() => Err(CliError::new(Exit::Interrupted, format!(
            "the job is still running; watch it with `larder jobs {id} --follow`, pause it with \
             `larder jobs pause {id}`, or stop it with `larder jobs stop {id}`"
        ))),
    }
}

/// Prints the outcome of a finished job, and returns an error if it did not succeed.
pub(super) fn report_outcome(last: &JobReport, missing: &str, format: Format) -> CliResult {
    let counters = &last.counters;
    let files = counters.files + counters.same_files + counters.excluded_files;
    let named = |fault: &JobError| match fault.path.as_str() {
        "" => fault.why.clone(),
        path => format!("{path}: {}", fault.why),
    };
    match (files, counters.errors.as_slice()) {
        // It is not an error if nothing was cached.
        (0, []) if matches!(last.job.work, JobKind::Free { .. }) => {}
        (0, []) if last.state == JobState::Done => {
            return Err(CliError::new(Exit::NotFound, missing));
        }
        _ if last.why.is_some() => {}
        // If the only result is one failure, report just that, without a summary.
        (0, [fault]) if matches!(last.job.work, JobKind::Load { .. }) => {
            return Err(CliError::new(fault.kind.into(), named(fault)));
        }
        (0, [fault]) => return Err(CliError::failed(named(fault))),
        _ => {}
    }
    counters.errors.iter().for_each(|it| output::message(&format!("larder: {}", named(it))));
    if format == Format::Text && (files > 0 || last.why.is_none()) {
        output::message(&summary(last));
    }

    if let Some(JobError { kind, why, .. }) = &last.why {
        let exit = if counters.failed_files > 0 { Exit::Failed } else { (*kind).into() };
        return Err(CliError::new(exit, why));
    }
    match (counters.failed_files, last.state) {
        (0, JobState::Stopped) => Err(CliError::failed("the job was stopped")),
        (0, _)
            if counters.files + counters.same_files == 0
                && matches!(last.job.work, JobKind::Verify(_) | JobKind::Scan { .. }) =>
        {
            let message = "nothing was verified, because the filters select no file; change them";
            Err(CliError::new(Exit::NotFound, message))
        }
        (0, _) if counters.not_kept_bytes > 0 && matches!(last.job.work, JobKind::Load { .. }) => {
            let bytes = HumanBytes(counters.not_kept_bytes);
            output::warning(format!(
                "{bytes} not cached: a rule excludes the files; see `larder rules`"
            ));
            Ok(())
        }
        (0, _) => Ok(()),
        (count, _) if matches!(last.job.work, JobKind::Snapshot { .. }) => {
            let message =
                format!("the snapshot has {}; see above", display::count(count, "finding"));
            Err(CliError::failed(message))
        }
        (count, _) => {
            let retry = format!("`larder jobs {} --retry-failed", last.job.id);
            let (when, purpose) = match only_verifies(&last.job.work) {
                true => ("after a repair, ", "check again"),
                false => ("", "retry"),
            };
            let rest = match count > counters.errors.len() as u64 {
                true => format!("run {retry} --report FILE` to {purpose} and list them all"),
                false => format!("{when}run {retry}` to {purpose}"),
            };
            let files = display::count(count, "file");
            Err(CliError::failed(format!("{files} failed; see above; {rest}")))
        }
    }
}

/// Returns whether the failures of such a job are mostly findings, which a retry only repeats.
fn only_verifies(kind: &JobKind) -> bool {
    matches!(kind, JobKind::Verify(_) | JobKind::Scan { .. } | JobKind::Check { .. })
}

/// Formats the progress of a job that has finished `done` files, such as `3/8+ files`.
pub(super) fn file_progress(report: &JobReport, done: u64) -> String {
    // A file that is only at the destination can fail, although no listing of the source found it.
    let total = report.files_found.max(done);
    let more = if report.is_listed { "" } else { "+" };
    format!("{done}/{total}{more} files")
}

fn summary(last: &JobReport) -> String {
    let counters = &last.counters;
    let took = display::duration(last.since.since(last.job.began));
    if only_verifies(&last.job.work) && !last.job.options.is_dry_run {
        let files = display::count(counters.same_files, "file");
        let bytes = HumanBytes(counters.same_bytes);
        let is_check = matches!(last.job.work, JobKind::Check { .. });
        let unsure = match counters.files {
            0 => String::new(),
            1 if is_check => " (1 other is unchecked: no check applies to it)".to_owned(),
            count if is_check => {
                format!(" ({count} others are unchecked: no check applies to them)")
            }
            1 => " (1 other was read, but has no checksum)".to_owned(),
            count => format!(" ({count} others were read, but have no checksum)"),
        };
        return format!("{files}, {bytes} verified{unsure} in {took}");
    }
    let bytes = HumanBytes(counters.bytes.saturating_sub(counters.removed_bytes));
    let files = display::count(counters.files.saturating_sub(counters.removed_files), "file");
    let files = format!("{files}, {bytes}");
    let mut more = Vec::new();
    if counters.removed_files > 0 {
        let verb = if last.job.options.is_dry_run { "would be removed" } else { "removed" };
        more.push(format!("{} {verb}", display::count(counters.removed_files, "other")));
    }
    if matches!(last.job.work, JobKind::Load { .. }) {
        more.push(format!("{} from the store", HumanBytes(counters.fetched_bytes)));
    }
    if counters.same_files > 0 {
        more.push(format!("{} already up to date", display::count(counters.same_files, "other")));
    }
    if counters.excluded_files > 0 {
        more.push(format!("{} skipped", display::count(counters.excluded_files, "other")));
    }
    let more = if more.is_empty() { String::new() } else { format!(" ({})", more.join(", ")) };
    if !last.job.options.is_dry_run {
        return format!("{files}{more} in {took}");
    }
    let cost = match counters.cost {
        0.0 => String::new(),
        cost => format!(" at a cost of {}", display::cost(Some(cost))),
    };
    let requests = display::count(counters.requests, "request");
    format!("dry run: would process {files}{more}, with about {requests}{cost}")
}

/// Shows job progress as a bar on a terminal, or as periodic lines otherwise.
struct ProgressReporter {
    format: Format,
    bar: ProgressBar,
    clock: Clock,
    started: Duration,
    last_printed: Duration,
    /// The last reason for waiting that was printed.
    waiting: Option<String>,
}

impl ProgressReporter {
    fn new(format: Format) -> Self {
        let clock = Clock::system();
        let started = clock.elapsed();
        let bar = display::progress_bar(format);
        Self { format, bar, clock, started, last_printed: started, waiting: None }
    }

    fn update(&mut self, report: &JobReport) {
        if let Some(why) = report.waiting.as_ref().filter(|_| report.waiting != self.waiting) {
            self.bar.suspend(|| output::message(&format!("waiting: {why}")));
        }
        self.waiting.clone_from(&report.waiting);
        if self.format == Format::Json {
            return;
        }
        let counters = &report.counters;
        let done = counters.bytes_done();
        let files = file_progress(report, counters.files_done());
        self.bar.set_length(report.bytes_found);
        self.bar.set_position(done);
        let now = self.clock.elapsed();
        if self.bar.is_hidden() && now >= self.last_printed + LINE_INTERVAL {
            self.last_printed = now;
            let seconds = now.saturating_sub(self.started).as_secs_f64().max(0.001);
            let rate = HumanBytes((done as f64 / seconds) as u64);
            let done = HumanBytes(done);
            let total = HumanBytes(report.bytes_found);
            output::message(&format!("{files}, {done} of {total}, {rate}/s"));
        }
        self.bar.set_message(files);
    }
}
