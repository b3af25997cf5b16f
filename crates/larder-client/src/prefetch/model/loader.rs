// SPDX-License-Identifier: Apache-2.0
//! The background task of a model file: reads the header, then runs the planned loads.
//!
//! The loads have bulk priority, so they yield to readers at the store and wait for the disk.

use std::{
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use futures::{StreamExt, stream::FuturesUnordered};
use larder_core::{ByteRange, Clock, Error, MemoryBudget, Result};
use larder_protocol::wire::{
    message::LoadReply,
    service::{AdminService, ReadService},
};
use tokio::sync::Semaphore;

use super::{ModelFile, planner::TensorTable, share::CompetingFiles};
use crate::{prefetch::Prefetcher, resources::Resources, worker_link::WorkerLink};

/// Maximum concurrent loads for all files. One file can take half, so that a slow store does not
/// hold up the others.
const STREAMS_MAX: usize = 64;
/// How often, and after what time, a model's header is read again after a transient error.
const HEADER_RETRIES: u32 = 5;
const HEADER_RETRY_DELAY: Duration = Duration::from_secs(1);

/// Runs the background tasks of model files.
#[derive(Debug)]
pub(super) struct ModelLoader {
    pub(super) worker: Arc<WorkerLink<dyn ReadService>>,
    admin: Arc<dyn AdminService>,
    pub(super) budget: MemoryBudget,
    prefetcher: Arc<Prefetcher>,
    clock: Clock,
    streams: Semaphore,
    competing: CompetingFiles,
}

impl ModelLoader {
    pub(super) fn new(resources: &Resources, prefetcher: &Arc<Prefetcher>) -> Arc<Self> {
        Arc::new(Self {
            worker: WorkerLink::new(&resources.worker.reads, &resources.clock),
            admin: Arc::clone(&resources.worker.admin),
            budget: resources.budget.clone(),
            prefetcher: Arc::clone(prefetcher),
            clock: resources.clock.clone(),
            streams: Semaphore::new(STREAMS_MAX),
            competing: CompetingFiles::default(),
        })
    }

    pub(super) async fn run(self: Arc<Self>, file: Arc<ModelFile>) {
        // An error can be ignored here: if it matters, a read will report it.
        if let Err(error) = self.prefetch(&file).await {
            tracing::debug!(path = %file.path, %error, "not prefetching the file as a model");
        }
        file.end();
    }

    async fn prefetch(&self, file: &ModelFile) -> Result<()> {
        while !file.is_ended() && !file.planner().needs_tensors() {
            file.changed.notified().await;
        }
        if file.is_ended() {
            return Ok(());
        }
        let tensors = self.read_tensors_with_retries(file).await?;
        let lease = self.budget.try_acquire(tensors.memory());
        let _lease = lease.ok_or_else(|| Error::unavailable("no memory for the tensor table"))?;
        let report = self.worker.with_timeout(self.admin.report()).await?;
        file.is_likely.store(true, Ordering::Relaxed);
        file.update(|planner| planner.start(tensors));
        self.run_loads(file, report.capacity_bytes).await
    }

    async fn read_tensors_with_retries(&self, file: &ModelFile) -> Result<TensorTable> {
        for _ in 0..HEADER_RETRIES {
            match self.read_tensors(file).await {
                Err(error) if error.is_transient() && file.is_likely.load(Ordering::Relaxed) => {}
                result => return result,
            }
            self.clock.sleep(HEADER_RETRY_DELAY).await;
        }
        self.read_tensors(file).await
    }

    /// Runs the planned loads for a cache of `capacity` bytes, until one fails permanently.
    async fn run_loads(&self, file: &ModelFile, capacity: u64) -> Result<()> {
        let mut share = self.competing.share(file.status.length);
        let mut loads = FuturesUnordered::new();
        while !file.is_ended() {
            let has_unread = file.planner().has_unread();
            let (others, other_bytes) = share.update(has_unread);
            let memory = self.prefetcher.readahead_limit();
            let (next, generation) = {
                let mut planner = file.planner();
                planner.share_cache(capacity, others, other_bytes);
                (planner.next_load(loads.len(), memory), planner.generation())
            };
            if let Some(range) = next {
                loads.push(async move {
                    let _stream = self.streams.acquire().await;
                    (range, generation, self.load(file, range).await)
                });
                continue;
            }
            let (range, generation, reply) = tokio::select! {
                () = file.changed.notified() => continue,
                Some(load) = loads.next() => load,
            };
            match reply.map(|reply| reply.not_kept_bytes == 0) {
                Ok(is_kept) => file.update(|it| it.record_load(range, generation, is_kept)),
                Err(error) if error.is_transient() => file.update(|it| it.record_failure(range)),
                Err(error) => return Err(error),
            };
        }
        Ok(())
    }

    pub(super) async fn load(&self, file: &ModelFile, range: ByteRange) -> Result<LoadReply> {
        self.prefetcher.load_range(&file.path, &file.status, range).await
    }
}
