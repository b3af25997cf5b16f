// SPDX-License-Identifier: Apache-2.0
//! Reads the header of a model file from the cache, and builds its table of tensors.
//!
//! A loader has normally read the header already. It is fetched only for a file that is likely to
//! be a model, so other files never cost a request.

use std::{ops::ControlFlow, sync::atomic::Ordering};

use larder_core::{ByteRange, Error, PAGE_SIZE, Result};
use larder_protocol::wire::{
    body::Chunk,
    message::{CacheOutcome, ReadOrigin, ReadRequest},
};

use super::{
    HeaderParser, ModelFile, OpenModels,
    planner::{ModelPlanner, TensorTable},
};
use crate::{extent::VerifyResult, page_run::PageRun, read::next_chunk};

/// Maximum header length. The vocabulary in a GGUF header takes about 10 MiB.
const HEADER_MAX: u64 = 32 << 20;
/// Parsing may take this multiple of the header's length: the bytes, the names and their sort keys.
const MEMORY_FACTOR: u64 = 3;

impl OpenModels {
    /// Reads ever longer prefixes of the file until one contains the header.
    pub(super) async fn read_tensors(&self, file: &ModelFile) -> Result<TensorTable> {
        let parser = file.parser;
        let length = file.status.length;
        let mut end = PAGE_SIZE;
        loop {
            let lease = self.prefetcher.budget.try_acquire(MEMORY_FACTOR * end);
            let lease = lease.ok_or_else(|| Error::unavailable("no memory for the header"))?;
            let chunks = self.read_prefix(file, end).await?;
            let parsing = tokio::task::spawn_blocking(move || {
                let _lease = lease;
                parse(parser, chunks, length)
            });
            let gone = |error| Error::internal("the header parser failed").with_source(error);
            match parsing.await.map_err(gone)?? {
                ControlFlow::Break(tensors) => return Ok(tensors),
                ControlFlow::Continue(needed) if end < needed && needed <= HEADER_MAX => {
                    file.is_likely.store(true, Ordering::Relaxed);
                    end = needed.max(2 * end).min(HEADER_MAX).min(length);
                }
                ControlFlow::Continue(_) => return Err(Error::invalid("the header is too long")),
            }
        }
    }

    async fn read_prefix(&self, file: &ModelFile, end: u64) -> Result<Vec<Chunk>> {
        let worker = &self.worker;
        let range = ByteRange::new(0, end);
        if file.is_likely.load(Ordering::Relaxed) {
            self.load(file, range).await?;
        }
        // Like a peer's read, this one must not count as a client's.
        let request = ReadRequest {
            origin: ReadOrigin::Peer,
            ..ReadRequest::pinned(&file.path, &file.status, range)
        };
        let mut reply = worker.with_timeout(worker.read(request)).await?;
        if reply.head.outcome != CacheOutcome::Hit && !file.is_likely.load(Ordering::Relaxed) {
            return Err(Error::unavailable("the start of the file is not cached"));
        }
        let mut chunks = Vec::new();
        let mut received = 0;
        while received < end {
            let chunk = worker.with_timeout(next_chunk(&mut reply.body)).await?;
            received += match &chunk {
                Chunk::Bytes(streamed) => streamed.bytes.len() as u64,
                Chunk::Resident { part, .. } => part.length(),
            };
            chunks.push(chunk);
        }
        Ok(chunks)
    }
}

/// Verifies and parses the start of a file of `length` bytes. Blocks.
fn parse(
    parser: HeaderParser,
    chunks: Vec<Chunk>,
    length: u64,
) -> Result<ControlFlow<TensorTable, u64>> {
    let mut bytes = Vec::new();
    for chunk in chunks {
        match chunk {
            Chunk::Bytes(streamed) => bytes.extend_from_slice(&streamed.bytes),
            Chunk::Resident { extent, part } => {
                let start = bytes.len();
                bytes.resize(start + part.length() as usize, 0);
                let read = PageRun::of(&extent, None).read(part, &mut bytes[start..]);
                if !matches!(read, VerifyResult::Good) {
                    return Err(Error::corrupt("a cached page of the header is corrupt"));
                }
            }
        }
    }
    let parsed = parser(&bytes, length).map_err(Error::invalid)?;
    Ok(parsed.map_break(|tensors| ModelPlanner::tensor_table(tensors, length)))
}
