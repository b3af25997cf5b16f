// SPDX-License-Identifier: Apache-2.0
//! Access-log entries for the start of scheduled jobs and the end of every job.

use larder_client::access::{AccessLogEntry, FinalStatus};
use larder_core::Error;
use larder_protocol::wire::{
    job::{Job, JobReport},
    job_health::JobOutcome,
};

use crate::{
    engine::scheduler::{Scheduler, report_of},
    task::context::caller,
};

impl Scheduler {
    /// Logs the start of a scheduled job. Other jobs are logged by the request that starts them.
    pub(crate) fn log_scheduled(&self, job: &Job) {
        if job.schedule.is_some() {
            drop(self.entry("JOB.START", job));
        }
    }

    /// Logs the jobs that have ended since the last call.
    pub(crate) fn log_ended(&self) {
        for JobReport { job, outcome, why, counters, .. } in self.registry.newly_ended(report_of) {
            let Some(entry) = self.entry("JOB.END", &job) else { return };
            entry.set("state", outcome.to_string());
            entry.set("files", counters.files);
            entry.set("bytes", counters.bytes);
            entry.set("removed_files", counters.removed_files);
            entry.set("failed_files", counters.failed_files);
            match why.as_ref().or(counters.errors.first()) {
                Some(fault) => entry.fail(&Error::new(fault.kind, &fault.why)),
                None if outcome != JobOutcome::Done => entry.set_outcome(FinalStatus::Failed),
                None => {}
            }
        }
    }

    fn entry(&self, operation: &str, job: &Job) -> Option<AccessLogEntry> {
        let entry = AccessLogEntry::event(self.filesystem.authorizer().access_log()?, operation);
        // Jobs started through the dashboard API have no user; the API request's own entry records
        // the access key.
        if job.uid != u32::MAX {
            entry.signed_by(&caller(job).principal);
        }
        entry.set("job", &*job.id);
        entry.set("work", job.work.to_string());
        entry.set("started_on", job.node.to_string());
        entry.set("scheduled", job.schedule.is_some());
        entry.set("dry_run", job.options.is_dry_run);
        Some(entry)
    }
}
