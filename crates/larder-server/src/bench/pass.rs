// SPDX-License-Identifier: Apache-2.0
//! Runs the requests of a workload concurrently for a bounded time, and measures them.
//!
//! Each task is timed as one long request, in a tracker of its own pass. So its waits are recorded
//! like those of any client, but stay out of the node's latency histograms and slow-request log.

use std::{
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    time::Duration,
};

use futures::future::join_all;
use larder_core::{
    Error, Result, TaskKind,
    metric::MountLabels,
    request::{FrontEnd, RequestClass, RequestInfo, RequestTimer, RequestTracker, Wait},
    unblock,
};
use tokio_util::sync::CancellationToken;

use super::{
    context::RunContext,
    measurement::{Measurement, Tally},
};
use crate::machine::LoadCounters;

const REQUEST: RequestInfo = RequestInfo {
    front_end: FrontEnd::Http,
    class: RequestClass::Read,
    operation: "bench",
    requester: None,
};

/// A numbered series of requests.
pub(super) trait Workload: Send + Sync + 'static {
    /// Whether a request in progress is dropped when the pass ends.
    const IS_INTERRUPTIBLE: bool;

    /// Returns the number of requests. It may fall during a pass.
    fn count(&self) -> usize;

    /// Makes one request, and counts its bytes as they move.
    fn request(
        &self,
        context: &RunContext,
        index: usize,
        tally: &mut Tally,
    ) -> impl Future<Output = Result<()>> + Send;
}

/// The bounds of a pass.
#[derive(Debug, Clone, Copy)]
pub(super) struct PassBounds {
    pub(super) concurrency: usize,
    pub(super) time: Duration,
}

struct Pass<W> {
    context: Arc<RunContext>,
    workload: Arc<W>,
    next_index: AtomicUsize,
    deadline: Duration,
    stopped: CancellationToken,
    tracker: Arc<RequestTracker>,
}

struct FinishedTask {
    tally: Tally,
    /// Keeps the task's waits in the tracker.
    _timer: RequestTimer,
}

/// Returns when all tasks have ended. The first failure of a request stops the others.
pub(super) async fn measure<W: Workload>(
    context: &Arc<RunContext>,
    workload: &Arc<W>,
    bounds: PassBounds,
) -> Result<Measurement> {
    let clock = context.filesystem.clock();
    let throttled_before = throttled(context);
    let counters_before = unblock(LoadCounters::read).await?;
    let started = clock.elapsed();
    let pass = Arc::new(Pass {
        context: Arc::clone(context),
        workload: Arc::clone(workload),
        next_index: AtomicUsize::new(0),
        deadline: started + bounds.time,
        stopped: context.cancelled.child_token(),
        tracker: Arc::default(),
    });
    let concurrency = bounds.concurrency.min(workload.count());
    let tasks = (0..concurrency).map(|_| TaskKind::Request.spawn(Arc::clone(&pass).run_task()));
    let tasks = join_all(tasks).await;
    let elapsed = clock.elapsed().saturating_sub(started).max(Duration::from_micros(1));
    let counters = unblock(LoadCounters::read).await?;
    let reports = pass.tracker.waiting();
    let time_waiting = |wait| reports.iter().map(|(_, report)| report.time_waiting(wait)).sum();
    let mut tally = Tally::default();
    for task in tasks {
        tally += task.map_err(Error::from_join)??.tally;
    }
    Ok(Measurement {
        tally,
        elapsed,
        concurrency,
        has_all_readers: concurrency == context.options.readers,
        waits: Wait::ALL.into_iter().map(|wait| (wait, time_waiting(wait))).collect(),
        load: counters.since(&counters_before, elapsed),
        throttled: throttled(context).saturating_sub(throttled_before),
    })
}

impl<W: Workload> Pass<W> {
    async fn run_task(self: Arc<Self>) -> Result<FinishedTask> {
        let clock = self.context.filesystem.clock();
        let started = clock.elapsed();
        // Polling a token locks it, so tasks don't share one.
        let stopped = self.stopped.child_token();
        let mut timer = RequestTimer::start(&self.tracker, REQUEST, || None);
        let mut tally = Tally::default();
        let mut requests = Box::pin(self.make_requests(&stopped, &mut tally));
        let end = clock.timeout(self.deadline.saturating_sub(started), stopped.cancelled());
        let outcome = tokio::select! {
            outcome = timer.run(requests.as_mut()) => outcome,
            _ = end, if W::IS_INTERRUPTIBLE => Ok(()),
        };
        drop(requests);
        outcome.inspect_err(|_| self.stopped.cancel())?;
        tally.busy = clock.elapsed().saturating_sub(started);
        Ok(FinishedTask { tally, _timer: timer })
    }

    async fn make_requests(&self, stopped: &CancellationToken, tally: &mut Tally) -> Result<()> {
        while !stopped.is_cancelled() && self.context.filesystem.clock().elapsed() < self.deadline {
            let index = self.next_index.fetch_add(1, Ordering::Relaxed);
            if index >= self.workload.count() {
                break;
            }
            self.workload.request(&self.context, index, tally).await?;
        }
        Ok(())
    }
}

fn throttled(context: &RunContext) -> u64 {
    let labels = MountLabels { mount: context.options.path.mount.as_str().to_owned() };
    context.filesystem.metrics().store_throttled.get(&labels).map_or(0, |it| it.get())
}
