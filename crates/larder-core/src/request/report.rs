// SPDX-License-Identifier: Apache-2.0
//! A request's timing at one moment, and the rule for when a request is slow.

use std::{sync::Arc, time::Duration};

use super::{Phase, RequestInfo, RequestTrace, Wait, timeline::WaitTimes};

/// A transfer may take the slow-request threshold once more for each this many bytes.
const BYTES_PER_THRESHOLD: u64 = 64 << 20;

/// Where a request has spent its time, up to now or up to its end.
#[derive(Debug, Clone)]
pub struct RequestReport {
    /// The kind of request and its sender.
    pub info: RequestInfo,
    /// The file or prefix, as `/mount/key`. Empty if it is not known.
    pub path: String,
    /// The time since the request arrived.
    pub elapsed: Duration,
    /// The body bytes received and sent.
    pub bytes: u64,
    /// What the request is waiting for.
    pub waiting_on: Option<Wait>,
    /// The address of the last peer that was asked.
    pub peer: Option<Arc<str>>,
    /// The request's span, if it is traced.
    pub trace: Option<RequestTrace>,
    /// The first waits of a traced request, in order.
    pub intervals: Vec<WaitInterval>,
    pub(super) times: WaitTimes,
    /// The longest period in which no body bytes moved.
    pub(super) stall_max: Duration,
}

/// One period in which a request waited.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct WaitInterval {
    /// What it waited for.
    pub wait: Wait,
    /// The time from the request's arrival to the start of the wait.
    pub offset: Duration,
    /// The length of the wait.
    pub duration: Duration,
}

impl RequestReport {
    /// Returns the total time of one kind of wait.
    pub fn time_waiting(&self, wait: Wait) -> Duration {
        self.times[wait as usize]
    }

    /// Returns the time spent in a phase. The times of all phases add up to `elapsed`.
    pub fn time_in(&self, phase: Phase) -> Duration {
        if phase == Phase::Other {
            return self.elapsed.saturating_sub(self.times.iter().sum());
        }
        let waits = Wait::ALL.into_iter().filter(|wait| wait.phase() == phase);
        waits.map(|wait| self.time_waiting(wait)).sum()
    }

    /// Returns the phase that the request is in.
    pub fn phase(&self) -> Phase {
        self.waiting_on.map_or(Phase::Other, Wait::phase)
    }

    /// Returns the wait that took longest, unless more time was spent outside any wait.
    pub fn longest_wait(&self) -> Option<Wait> {
        let longest = Wait::ALL.into_iter().max_by_key(|wait| self.time_waiting(*wait));
        longest.filter(|wait| self.time_waiting(*wait) > self.time_in(Phase::Other))
    }

    /// Returns whether the request has stalled for `threshold`, or has taken longer than its size
    /// explains. A large transfer that keeps moving is not slow. A zero threshold matches nothing.
    pub fn is_slow(&self, threshold: Duration) -> bool {
        let allowances = u32::try_from(1 + self.bytes / BYTES_PER_THRESHOLD).unwrap_or(u32::MAX);
        !threshold.is_zero()
            && !self.info.is_administrative()
            && (self.stall_max >= threshold || self.elapsed >= threshold.saturating_mul(allowances))
    }
}
