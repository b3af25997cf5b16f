// SPDX-License-Identifier: Apache-2.0
//! Job outcomes, and failures that need an operator's attention.

use larder_core::UnixMillis;
use serde::{Deserialize, Serialize};

use super::job::{JobReport, JobState};

/// The user-facing state of a job. It differs from [`JobState`], which nodes exchange and which
/// only records whether a job is running. For example, a job that completed with failed files has
/// the state `Done` but the outcome `Failed`.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum JobOutcome {
    /// The job is running.
    #[default]
    Running,
    /// The job is waiting to be resumed.
    Paused,
    /// The job was stopped by a user.
    Stopped,
    /// The job completed without failures.
    Done,
    /// The job completed with failed files, or hit a fatal error.
    Failed,
}

/// A job with failures that no later run has resolved, or a schedule that can't start its job.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct JobFailure {
    /// The job id; `None` if a schedule could not start a job.
    pub id: Option<String>,
    /// Whether the job belongs to a schedule.
    pub is_scheduled: bool,
    /// The job as a command line. Empty for viewers who may not see paths.
    pub what: String,
    /// The cause. Empty for viewers who may not see paths.
    pub why: String,
    /// When the job last changed its state, or when the schedule first failed to start.
    pub since: UnixMillis,
}

impl JobOutcome {
    /// Derives the outcome from a report's state and failures.
    pub fn from_report(report: &JobReport) -> Self {
        match report.state {
            JobState::Running => Self::Running,
            JobState::Paused => Self::Paused,
            JobState::Stopped | JobState::Done if report.why.is_some() => Self::Failed,
            JobState::Stopped => Self::Stopped,
            JobState::Done if report.counters.failed_files > 0 => Self::Failed,
            JobState::Done => Self::Done,
        }
    }
}

impl std::fmt::Display for JobOutcome {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.serialize(f)
    }
}
