// SPDX-License-Identifier: Apache-2.0
//! How jobs turned out, and which failures still need a person.

use larder_core::UnixMillis;
use serde::{Deserialize, Serialize};

use super::job::{Course, JobReport};

/// The state of a job as people see it. [`Course`] only says whether a job goes on, and is what
/// nodes exchange: a job that reached its end with failed files is `Done` there and `Failed` here.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum JobOutcome {
    /// It is under way.
    #[default]
    Running,
    /// It waits to be resumed.
    Paused,
    /// Somebody stopped it.
    Stopped,
    /// It ended without a failure.
    Done,
    /// It ended with failed files, or could not go on.
    Failed,
}

/// A job with failures that no later run has made up for, or a schedule that can't start its job.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct JobFailure {
    /// The job; `None` where a schedule could not start one.
    pub id: Option<String>,
    /// Whether it belongs to a schedule.
    pub is_scheduled: bool,
    /// The work, as a command line. Empty for viewers who may not see paths.
    pub what: String,
    /// The cause. Empty for viewers who may not see paths.
    pub why: String,
    /// When the job last changed its state, or when the schedule first failed to start.
    pub since: UnixMillis,
}

impl JobOutcome {
    /// The outcome that follows from a report's course and failures.
    #[must_use]
    pub fn of(report: &JobReport) -> Self {
        match report.state {
            Course::Running => Self::Running,
            Course::Paused => Self::Paused,
            Course::Stopped | Course::Done if report.why.is_some() => Self::Failed,
            Course::Stopped => Self::Stopped,
            Course::Done if report.tally.failed_files > 0 => Self::Failed,
            Course::Done => Self::Done,
        }
    }
}

impl std::fmt::Display for JobOutcome {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.serialize(f)
    }
}
