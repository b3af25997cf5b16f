// SPDX-License-Identifier: Apache-2.0
//! Estimates a job's recent throughput and remaining time.

use std::{collections::VecDeque, time::Duration};

use larder_protocol::wire::job::{JobCounters, JobRate, JobReport, JobState};

/// Number of samples to keep; one is taken per second.
const SAMPLES_MAX: usize = 30;

/// A sliding window of samples of a job's progress.
#[derive(Debug, Clone, Default)]
pub(crate) struct RateEstimator(VecDeque<Sample>);

/// How much a job had done at one time.
#[derive(Debug, Clone)]
struct Sample {
    at: Duration,
    files: u64,
    bytes: u64,
}

impl RateEstimator {
    pub(crate) fn record(&mut self, now: Duration, counters: &JobCounters) {
        if self.0.len() == SAMPLES_MAX {
            self.0.pop_front();
        }
        self.0.push_back(Sample {
            at: now,
            files: counters.files_done(),
            bytes: counters.bytes_done(),
        });
    }

    pub(crate) fn rate(&self, report: &JobReport) -> Option<JobRate> {
        let first = self.0.front()?;
        let last = self.0.back()?;
        let seconds = last.at.saturating_sub(first.at).as_secs_f64();
        if seconds == 0.0 || report.state != JobState::Running {
            return None;
        }
        let files_per_second = last.files.saturating_sub(first.files) as f64 / seconds;
        let bytes_per_second = last.bytes.saturating_sub(first.bytes) as f64 / seconds;
        let left = |all: u64, done: u64, rate: f64| {
            (rate > 0.0).then(|| (all.saturating_sub(done) as f64 / rate).ceil() as u64)
        };
        let seconds_left = left(report.bytes_found, last.bytes, bytes_per_second)
            .or_else(|| left(report.files_found, last.files, files_per_second))
            .filter(|_| report.is_listed);
        Some(JobRate { files_per_second, bytes_per_second, seconds_left })
    }
}
