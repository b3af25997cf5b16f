// SPDX-License-Identifier: Apache-2.0
//! Admits one run at a time, and streams its lines. A run has a task of its own, so that it can
//! remove its temporary files after the client has left.

use std::{sync::Arc, time::Duration};

use futures::{
    StreamExt,
    stream::{self, BoxStream},
};
use larder_client::{Caller, Filesystem};
use larder_control::{BenchBody, BenchLine};
use larder_core::{Error, Result, TaskKind};
use larder_mounts::MountRegistry;
use larder_overview::StatsRecorder;
use tokio::sync::{Mutex, mpsc};
use tokio_util::sync::CancellationToken;

use super::{
    context::{RunContext, RunOptions},
    limit::RateLimits,
    plan::Plan,
    room::CacheRoom,
    rows,
};

const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(10);
/// A run sends a plan, four rows and its end.
const LINES_MAX: usize = 6;

/// Runs the measurements of `larder bench`. Cheap to clone.
#[derive(Clone)]
pub(crate) struct BenchService {
    filesystem: Arc<Filesystem>,
    mounts: Arc<MountRegistry>,
    observer: Arc<StatsRecorder>,
    running: Arc<Mutex<()>>,
}

impl BenchService {
    pub(crate) fn new(
        filesystem: Arc<Filesystem>,
        mounts: Arc<MountRegistry>,
        observer: Arc<StatsRecorder>,
    ) -> Self {
        Self { filesystem, mounts, observer, running: Arc::default() }
    }

    /// Starts a run, which stops when the stream is dropped.
    pub(crate) fn start(
        &self,
        caller: Caller,
        body: &BenchBody,
    ) -> Result<BoxStream<'static, BenchLine>> {
        let options = RunOptions::parse(body, &self.filesystem)?;
        let running = Arc::clone(&self.running).try_lock_owned().map_err(|_| {
            Error::already_exists("another `larder bench` is running on this node; wait for it")
        })?;
        let cancelled = CancellationToken::new();
        let cancel_on_drop = cancelled.clone().drop_guard();
        let filesystem = Arc::clone(&self.filesystem);
        // Each read is logged by itself, without locking the entry of this request.
        let caller = Caller { entry: None, ..caller };
        let context = Arc::new(RunContext { filesystem, caller, options, cancelled });
        let (sender, receiver) = mpsc::channel(LINES_MAX);
        let service = self.clone();
        TaskKind::Job.spawn(async move {
            let send = |line| {
                let _client_has_left = sender.try_send(line);
            };
            let outcome = Box::pin(service.run(&context, &send)).await;
            drop(running);
            send(BenchLine::End(outcome.err().map(Into::into)));
        });
        let lines = stream::unfold(receiver, move |mut receiver| {
            let _owned_by_stream = &cancel_on_drop;
            async move {
                let line = tokio::time::timeout(HEARTBEAT_INTERVAL, receiver.recv()).await;
                Some((line.unwrap_or(Some(BenchLine::Heartbeat))?, receiver))
            }
        });
        Ok(lines.boxed())
    }

    async fn run(&self, context: &Arc<RunContext>, send: &impl Fn(BenchLine)) -> Result<()> {
        let planning = Box::pin(self.plan(context));
        let Some(plan) = context.cancelled.run_until_cancelled(planning).await.transpose()? else {
            return Ok(());
        };
        send(BenchLine::Plan(plan.announcement(&context.options)));
        if context.options.is_dry_run {
            return Ok(());
        }
        let limits = RateLimits::of(&context.options.path.mount, &self.mounts.list());
        rows::measure(context, plan, limits, &|row| send(BenchLine::Row(row))).await
    }

    async fn plan(&self, context: &RunContext) -> Result<Plan> {
        let mount = &context.options.path.mount;
        self.filesystem.discover(mount.as_str()).await?;
        if context.options.writes {
            self.filesystem.authorizer().check_writable(mount)?;
        }
        let room = CacheRoom::find(context, &self.observer).await?;
        Plan::choose(context, &room).await
    }
}
