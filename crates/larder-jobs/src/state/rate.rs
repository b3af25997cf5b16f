// SPDX-License-Identifier: Apache-2.0
//! Estimates a job's recent throughput and remaining time.

use std::{collections::VecDeque, time::Duration};

use larder_protocol::wire::job::{JobCounters, JobRate, JobReport, JobState};

/// Number of samples to keep; one is taken per second.
const SAMPLES_MAX: usize = 30;

/// A sliding window of (time, files done, bytes done) samples.
#[derive(Debug, Clone, Default)]
pub(crate) struct RateEstimator(VecDeque<(Duration, u64, u64)>);

impl RateEstimator {
    pub(crate) fn record(&mut self, now: Duration, counters: &JobCounters) {
        if self.0.len() == SAMPLES_MAX {
            self.0.pop_front();
        }
        self.0.push_back((now, counters.files_done(), counters.bytes_done()));
    }

    pub(crate) fn rate(&self, report: &JobReport) -> Option<JobRate> {
        let first = self.0.front()?;
        let last = self.0.back()?;
        let seconds = last.0.saturating_sub(first.0).as_secs_f64();
        if seconds == 0.0 || report.state != JobState::Running {
            return None;
        }
        let files_per_second = last.1.saturating_sub(first.1) as f64 / seconds;
        let bytes_per_second = last.2.saturating_sub(first.2) as f64 / seconds;
        let left = |all: u64, done: u64, rate: f64| {
            (rate > 0.0).then(|| (all.saturating_sub(done) as f64 / rate).ceil() as u64)
        };
        let seconds_left = left(report.bytes_found, last.2, bytes_per_second)
            .or_else(|| left(report.files_found, last.1, files_per_second))
            .filter(|_| report.is_listed);
        Some(JobRate { files_per_second, bytes_per_second, seconds_left })
    }
}
