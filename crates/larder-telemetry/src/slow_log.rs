// SPDX-License-Identifier: Apache-2.0
//! The slow-request log: a line when a slow request ends, and lines while it is still waiting.
//!
//! A line names the path, never a URL, header or key, so it holds no secret. Each kind of line
//! has its own rate limit, so that a flood of one kind does not hide the other.

use std::{collections::HashMap, mem, sync::Arc, time::Duration};

use larder_core::{
    Clock, RateLimit, TokenBucket,
    background::spawn_service,
    request::{Outcome, Phase, RequestReport, RequestTracker, Wait},
};
use parking_lot::Mutex;
use tokio_util::task::AbortOnDropHandle;

/// How often the waiting requests are checked.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);
const LINES: RateLimit = RateLimit { per_second: 1.0, burst: 20.0 };

/// Logs slow requests from now on. Waiting ones are logged until the handle is dropped.
pub(crate) fn spawn(tracker: &Arc<RequestTracker>, clock: &Clock) -> AbortOnDropHandle<()> {
    let ended = Mutex::new(LineLimiter::new(clock));
    tracker.set_slow_log(move |report, outcome| {
        let admitted = ended.lock().admit();
        admitted.into_iter().for_each(|suppressed| log(report, Some(outcome), suppressed));
    });
    AbortOnDropHandle::new(spawn_service(log_waiting(Arc::clone(tracker), clock.clone())))
}

/// Logs each request when it becomes slow, and again whenever its age has doubled.
async fn log_waiting(tracker: Arc<RequestTracker>, clock: Clock) {
    let mut limiter = LineLimiter::new(&clock);
    let mut logged_at = HashMap::new();
    loop {
        clock.tick(CHECK_INTERVAL).await;
        let threshold = tracker.slow_threshold();
        let earlier = mem::take(&mut logged_at);
        if threshold.is_zero() {
            continue;
        }
        for (id, report) in tracker.waiting().iter().filter(|(_, it)| it.is_slow(threshold)) {
            let recent = earlier.get(id).copied().filter(|age| report.elapsed < *age * 2_u32);
            logged_at.insert(*id, recent.unwrap_or(report.elapsed));
            if recent.is_none()
                && let Some(suppressed) = limiter.admit()
            {
                log(report, None, suppressed);
            }
        }
    }
}

/// Logs a request that has ended with `outcome`, or that is still waiting.
fn log(report: &RequestReport, outcome: Option<Outcome>, suppressed: u64) {
    let millis = |time: Duration| u64::try_from(time.as_millis()).unwrap_or(u64::MAX);
    let phase = |phase| millis(report.time_in(phase));
    let name = |wait: Option<Wait>| wait.map_or("other", Wait::as_str);
    tracing::warn!(
        target: "larder::telemetry::slow_log", face = report.info.front_end.as_str(),
        operation = report.info.operation,
        path = Some(report.path.as_str()).filter(|path| !path.is_empty()),
        requester = report.info.requester.map(|requester| requester.to_string()),
        outcome = outcome.map(Outcome::as_str),
        waiting_on = outcome.is_none().then(|| name(report.waiting_on)),
        longest_wait = name(report.longest_wait()),
        elapsed_ms = millis(report.elapsed),
        queue_ms = phase(Phase::Queue),
        peer_ms = phase(Phase::Peer),
        store_ms = phase(Phase::Store),
        disk_ms = phase(Phase::Disk),
        client_ms = phase(Phase::Client),
        other_ms = phase(Phase::Other),
        bytes = report.bytes,
        peer = report.peer.as_deref(),
        trace_id = report.trace.map(|trace| format!("{:032x}", trace.context.trace_id)),
        suppressed = (suppressed > 0).then_some(suppressed),
        "{}",
        if outcome.is_some() { "slow request" } else { "slow request is still waiting" }
    );
}

struct LineLimiter {
    clock: Clock,
    lines: TokenBucket,
    suppressed: u64,
}

impl LineLimiter {
    fn new(clock: &Clock) -> Self {
        let lines = TokenBucket::new(LINES, clock.elapsed());
        Self { clock: clock.clone(), lines, suppressed: 0 }
    }

    /// If a line may be written, returns how many were suppressed since the last one.
    fn admit(&mut self) -> Option<u64> {
        let admitted = self.lines.reserve(1.0, self.clock.elapsed(), Duration::ZERO);
        self.suppressed += u64::from(admitted.is_none());
        admitted.map(|_| mem::take(&mut self.suppressed))
    }
}

#[cfg(test)]
mod tests {
    use larder_core::UnixMillis;

    use super::*;

    #[test]
    fn lines_over_the_limit_are_counted_in_the_next() {
        let clock = Clock::manual(UnixMillis(0));
        let mut limiter = LineLimiter::new(&clock);
        assert_eq!((0..100).filter_map(|_| limiter.admit()).count(), 20);
        clock.advance(Duration::from_secs(1));
        assert_eq!([limiter.admit(), limiter.admit()], [Some(80), None]);
    }
}
