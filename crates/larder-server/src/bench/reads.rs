// SPDX-License-Identifier: Apache-2.0
//! The workloads that read: directly, cold and warm, and the load that precedes a warm pass.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use futures::TryStreamExt;
use larder_client::{
    ReadOptions,
    message::{CacheOutcome, LoadPart, LoadRequest},
};
use larder_core::{ByteRange, PAGE_SIZE, Result};
use larder_protocol::wire::{batch::BatchScope, write::FetchRequest};
use larder_ufs::ByteStream;

use super::{context::RunContext, measurement::Tally, pass::Workload, sample::Chunk};

/// How often a warm pass reads its data, if time allows. Once is usually too short to measure.
const WARM_ROUNDS_MAX: usize = 32;

/// How the chunks are read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ReadMethod {
    Direct,
    Cold,
    /// Caches what is missing. The tally counts the bytes that this takes from the store.
    Load,
    /// Reads repeatedly, but no longer than until the first miss.
    Warm,
}

/// The reads of one pass.
pub(super) struct Reads {
    method: ReadMethod,
    chunks: Vec<Chunk>,
    /// The bytes of each chunk that have been read or loaded.
    progress: Vec<AtomicU64>,
    has_missed: AtomicBool,
}

impl Reads {
    pub(super) fn new(method: ReadMethod, chunks: Vec<Chunk>) -> Arc<Self> {
        let progress = chunks.iter().map(|_| AtomicU64::new(0)).collect();
        Arc::new(Self { method, chunks, progress, has_missed: AtomicBool::new(false) })
    }

    /// Returns the whole pages that have been read or loaded.
    pub(super) fn covered(&self) -> Vec<Chunk> {
        let chunks = self.chunks.iter().zip(&self.progress);
        Vec::from_iter(chunks.filter_map(|(Chunk { file, range }, progress)| {
            let reached = range.start + progress.load(Relaxed);
            let end = if reached >= range.end { range.end } else { reached - reached % PAGE_SIZE };
            let range = ByteRange::new(range.start, end);
            (!range.is_empty()).then(|| Chunk { file: Arc::clone(file), range })
        }))
    }

    /// Returns whether a read through the cache needed data from the store.
    pub(super) fn has_missed(&self) -> bool {
        self.has_missed.load(Relaxed)
    }

    async fn fetch(&self, context: &RunContext, index: usize, tally: &mut Tally) -> Result<()> {
        let started = context.filesystem.clock().elapsed();
        let chunk = &self.chunks[index];
        let request = FetchRequest {
            path: chunk.file.path.clone(),
            version: Some(chunk.file.status.version.clone()),
            span: chunk.span(),
            feeds_upload: false,
        };
        let reply = context.filesystem.fetch(&context.caller, request).await?;
        count_response(context, started, tally);
        self.drain(reply.body, index, tally).await
    }

    async fn read(&self, context: &RunContext, index: usize, tally: &mut Tally) -> Result<()> {
        let started = context.filesystem.clock().elapsed();
        let chunk = &self.chunks[index];
        let options = ReadOptions { span: chunk.span(), ..ReadOptions::default() };
        let stream = context.filesystem.read(&context.caller, &chunk.file.path, options).await?;
        count_response(context, started, tally);
        if matches!(stream.head.outcome, CacheOutcome::Miss | CacheOutcome::Part) {
            self.has_missed.store(true, Relaxed);
        }
        self.drain(stream.into_stream(), index, tally).await
    }

    async fn load(&self, context: &RunContext, index: usize, tally: &mut Tally) -> Result<()> {
        let Chunk { file, range } = &self.chunks[index];
        let part = Some(LoadPart { status: file.status.clone(), range: *range });
        let request =
            LoadRequest { part, at_owners: true, ..LoadRequest::whole(file.path.clone()) };
        let reply = context.filesystem.load(&context.caller, request).await?;
        tally.bytes += reply.fetched_bytes;
        if reply.not_kept_bytes == 0 {
            self.progress[index].store(range.length(), Relaxed);
        }
        Ok(())
    }

    async fn drain(&self, mut body: ByteStream, index: usize, tally: &mut Tally) -> Result<()> {
        while let Some(bytes) = body.try_next().await? {
            tally.bytes += bytes.len() as u64;
            self.progress[index].fetch_add(bytes.len() as u64, Relaxed);
            drop(bytes);
            // A cached body is always ready, and would keep its thread from the node's clients.
            if self.method == ReadMethod::Warm {
                tokio::task::yield_now().await;
            }
        }
        Ok(())
    }
}

impl Workload for Reads {
    const IS_INTERRUPTIBLE: bool = true;

    fn count(&self) -> usize {
        match self.method {
            ReadMethod::Direct | ReadMethod::Cold | ReadMethod::Load => self.chunks.len(),
            ReadMethod::Warm if self.has_missed() => 0,
            ReadMethod::Warm => self.chunks.len() * WARM_ROUNDS_MAX,
        }
    }

    async fn request(&self, context: &RunContext, index: usize, tally: &mut Tally) -> Result<()> {
        let index = index % self.chunks.len();
        let outcome = match self.method {
            ReadMethod::Direct => self.fetch(context, index, tally).await,
            ReadMethod::Load => self.load(context, index, tally).await,
            // The reads of a batch cause no prefetch of other files, which would exceed the plan.
            ReadMethod::Cold | ReadMethod::Warm => {
                BatchScope::run(Box::pin(self.read(context, index, tally))).await
            }
        };
        outcome.map_err(|it| it.context(format!("failed to read {}", self.chunks[index].file.path)))
    }
}

fn count_response(context: &RunContext, started: Duration, tally: &mut Tally) {
    tally.requests += 1;
    tally.latency += context.filesystem.clock().elapsed().saturating_sub(started);
}
