// SPDX-License-Identifier: Apache-2.0
//! Queues traced requests and exports them in batches.
//!
//! A request only tries to put its report into a bounded queue. One task exports one batch at a
//! time. So a slow or dead collector costs traces, but neither time nor memory.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::{Duration, SystemTime},
};

use larder_core::{
    Clock, Error, Random, Result,
    background::spawn_service,
    request::{
        Outcome, RequestInfo, RequestReport, RequestTrace, RequestTracker, TraceContext, Tracer,
    },
};
use tokio::{sync::mpsc, time::timeout};
use tokio_util::{sync::CancellationToken, task::AbortOnDropHandle};

use crate::{
    collector::Collector,
    environment::TraceSettings,
    sampler::Sampler,
    spans::{self, FinishedRequest},
};

const LOG: &str = "larder::telemetry::exporter";
/// How long a shutdown waits for the last export.
const FLUSH_WAIT_MAX: Duration = Duration::from_millis(250);
/// The minimum time between two warnings of one kind.
const WARNING_INTERVAL: Duration = Duration::from_secs(60);

/// The running export. Dropping it ends the export.
pub(crate) struct ExportTask {
    task: AbortOnDropHandle<()>,
    state: Arc<ExportState>,
}

#[derive(Default)]
struct ExportState {
    random: Random,
    stopping: CancellationToken,
    /// Whether the last export failed.
    is_failing: AtomicBool,
    /// The requests whose traces were lost since the last warning about that.
    dropped: AtomicU64,
}

struct QueueTracer {
    sampler: Sampler,
    queue: mpsc::Sender<FinishedRequest>,
    state: Arc<ExportState>,
}

struct Exporter {
    collector: Collector,
    state: Arc<ExportState>,
    clock: Clock,
    failure_warned_at: Option<Duration>,
    loss_warned_at: Option<Duration>,
}

impl ExportTask {
    /// Enables tracing in `tracker` and starts the export.
    ///
    /// Fails with `Invalid` if the CA file is unusable.
    pub(crate) fn spawn(
        tracker: &RequestTracker,
        settings: TraceSettings,
        clock: &Clock,
    ) -> Result<Self> {
        let TraceSettings { collector, sampler, resource, delay, queue_max, batch_max } = settings;
        let collector = Collector::new(collector, resource)?;
        let state = Arc::<ExportState>::default();
        tracing::info!(target: LOG, collector = collector.address(), "exporting traces");
        let (queue, mut queued) = mpsc::channel(queue_max);
        tracker.set_tracer(QueueTracer { sampler, queue, state: Arc::clone(&state) });
        let mut exporter = Exporter {
            collector,
            state: Arc::clone(&state),
            clock: clock.clone(),
            failure_warned_at: None,
            loss_warned_at: None,
        };
        let task = spawn_service(async move {
            while let Some(batch) = exporter.next_batch(&mut queued, batch_max, delay).await {
                Box::pin(exporter.export(&batch)).await;
            }
        });
        Ok(Self { task: AbortOnDropHandle::new(task), state })
    }

    /// Exports what is queued, unless the collector is failing or does not keep up.
    pub(crate) async fn flush(self) {
        self.state.stopping.cancel();
        if !self.state.is_failing.load(Ordering::Relaxed) {
            let _traces_may_be_lost = timeout(FLUSH_WAIT_MAX, self.task).await;
        }
    }
}

impl Tracer for QueueTracer {
    fn sample(&self, info: &RequestInfo, parent: Option<TraceContext>) -> Option<RequestTrace> {
        self.sampler.sample(info, parent, &self.state.random)
    }

    #[expect(clippy::disallowed_methods, reason = "spans need a finer time than `Clock` has")]
    fn record(&self, report: RequestReport, outcome: Outcome) {
        let started = SystemTime::now() - report.elapsed;
        if self.queue.try_send(FinishedRequest { report, outcome, started }).is_err() {
            self.state.dropped.fetch_add(1, Ordering::Relaxed);
        }
    }
}

impl Exporter {
    /// Waits until a batch is full or its first request has waited for `delay`. Returns `None` once
    /// the process is stopping and the queue is empty.
    async fn next_batch(
        &self,
        queued: &mut mpsc::Receiver<FinishedRequest>,
        batch_max: usize,
        delay: Duration,
    ) -> Option<Vec<FinishedRequest>> {
        let mut batch = Vec::new();
        let mut deadline = Box::pin(self.clock.sleep(delay));
        while batch.len() < batch_max {
            let room = batch_max - batch.len();
            let has_started = !batch.is_empty();
            tokio::select! {
                biased;
                1.. = queued.recv_many(&mut batch, room) => {}
                () = self.state.stopping.cancelled() => break,
                () = &mut deadline, if has_started => break,
            }
        }
        Some(batch).filter(|batch| !batch.is_empty())
    }

    async fn export(&mut self, batch: &[FinishedRequest]) {
        let sent = self.collector.export(spans::convert(batch, &self.state.random)).await;
        self.state.is_failing.store(sent.is_err(), Ordering::Relaxed);
        if let Err(error) = sent {
            self.state.dropped.fetch_add(batch.len() as u64, Ordering::Relaxed);
            self.warn_of_failure(&error);
        }
        let has_lost = self.state.dropped.load(Ordering::Relaxed) > 0;
        if has_lost && is_due(&mut self.loss_warned_at, self.clock.elapsed()) {
            tracing::warn!(
                target: LOG, requests = self.state.dropped.swap(0, Ordering::Relaxed),
                "dropped traces; check the collector, or trace less with OTEL_TRACES_SAMPLER"
            );
        }
    }

    fn warn_of_failure(&mut self, error: &Error) {
        if is_due(&mut self.failure_warned_at, self.clock.elapsed()) {
            tracing::warn!(
                target: LOG, collector = self.collector.address(), %error,
                "failed to export traces; check the collector and its certificate, and that \
                 OTEL_EXPORTER_OTLP_PROTOCOL matches the port (usually 4317 for grpc, 4318 for \
                 http/protobuf)"
            );
        }
    }
}

/// Returns whether a warning may be repeated, and if so records that it was.
fn is_due(warned_at: &mut Option<Duration>, now: Duration) -> bool {
    let is_due = warned_at.is_none_or(|at| now >= at + WARNING_INTERVAL);
    if is_due {
        *warned_at = Some(now);
    }
    is_due
}
