// SPDX-License-Identifier: Apache-2.0
//! Opens and closes the worker on blocking threads.

use std::sync::Arc;

use larder_core::{ByteSize, MachineSize, unblock};
use larder_pages::{DirectoryOptions, PageStoreOptions, ScrubOptions};
use larder_worker::{Worker, WorkerParts};

use super::caches::ResolvedCache;
use crate::{
    config::Config,
    exit::{CliError, CliResult},
};

/// The page store may keep open the descriptor limit divided by this.
const DESCRIPTORS_DIVISOR: u64 = 4;
/// Pages queued for writing may use the memory budget divided by this.
const FILL_QUEUE_DIVISOR: u64 = 4;
/// With a large budget, the queue grows beyond its default to the budget divided by this, up to two
/// pieces on a small machine. A fast link can deliver those before the disk has taken them.
const BURST_QUEUE_DIVISOR: u64 = 16;
const BURST_QUEUE_MAX: ByteSize = ByteSize(256 << 20);
/// The cache leaves this much more of a disk free than is configured, so that it shrinks before a
/// file that is being written runs out of space.
const STAGING_ROOM_PERCENT: u32 = 5;

/// Sizes the page store for a process with this memory `budget` and limit of `descriptors`.
pub(super) fn page_store(
    caches: &[ResolvedCache],
    config: &Config,
    budget: u64,
    descriptors: u64,
) -> PageStoreOptions {
    let options =
        |it: &ResolvedCache| DirectoryOptions { path: it.path.clone(), capacity: it.size };
    let defaults = PageStoreOptions::default();
    let queue = ByteSize(budget / FILL_QUEUE_DIVISOR).min(defaults.fill_queue_bytes_max);
    let machine = MachineSize::current();
    let scaled = |size: ByteSize| ByteSize(machine.scale(size.0 as usize) as u64);
    let queue = ByteSize(budget / BURST_QUEUE_DIVISOR).clamp(queue, scaled(BURST_QUEUE_MAX));
    let descriptors_max = (descriptors / DESCRIPTORS_DIVISOR).clamp(64, 8192);
    PageStoreOptions {
        index_bytes_max: ByteSize(budget),
        directories: caches.iter().map(options).collect(),
        descriptors_max: usize::try_from(descriptors_max).unwrap_or(64),
        fill_threads: machine.scale(defaults.fill_threads),
        fill_queue_bytes_max: queue,
        unflushed_bytes_max: scaled(defaults.unflushed_bytes_max),
        scrub: ScrubOptions { bytes_per_second: config.scrub.rate, ..ScrubOptions::default() },
        keep_free_percent: config.general.keep_free_percent.map(|it| it + STAGING_ROOM_PERCENT),
        ..defaults
    }
}

pub(super) async fn open(parts: WorkerParts) -> CliResult<Arc<Worker>> {
    let opened = unblock(move || Worker::open(parts)).await.flatten();
    opened.map_err(|error| CliError::from_location_error(&error))
}

/// Flushes and closes the worker. A failure only costs performance on the next start.
pub(super) async fn close(worker: Arc<Worker>) {
    match tokio::task::spawn_blocking(move || worker.close()).await {
        Ok(Ok(())) => tracing::info!("stopped"),
        Ok(Err(error)) => tracing::warn!(%error, "the cache was not closed cleanly"),
        Err(error) => tracing::error!(%error, "closing the cache panicked"),
    }
}
