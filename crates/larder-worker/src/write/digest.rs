// SPDX-License-Identifier: Apache-2.0
//! Computes the MD5 of cached bytes while the store copies them.
//!
//! A store that reports the MD5 of a copy has to hash the same bytes, so both finish at about the
//! same time. A digest that is much later is given up, which only costs a fetch.

use std::{sync::Arc, time::Duration};

use futures::TryStreamExt;
use larder_core::{ByteRange, Clock, FileContent, SEGMENT_SIZE, TaskKind};
use larder_pages::PageStore;
use larder_ufs::COPY_PART_SIZE;
use md5::{Digest, Md5};
use tokio::{sync::Semaphore, task::JoinHandle};

use crate::{
    resources::Resources,
    reuse::{Copies, read_cached},
};

/// Maximum number of digests that are computed at once. Each holds a few chunks in memory.
const RUNNING_MAX: usize = 4;
/// How long a finished copy waits for its digest: this, plus the time that the store took divided
/// by [`WAIT_DIVISOR`].
const WAIT_MIN: Duration = Duration::from_secs(2);
const WAIT_DIVISOR: u32 = 4;

/// Computes the digests of cached contents.
#[derive(Debug)]
pub(super) struct Digests {
    pages: Arc<PageStore>,
    copies: Arc<Copies>,
    clock: Clock,
    running: Semaphore,
}

/// A digest that is being computed. Dropping this cancels it.
pub(super) struct PendingDigest {
    task: JoinHandle<Option<[u8; 16]>>,
    clock: Clock,
    started: Duration,
}

impl Digests {
    pub(super) fn new(resources: &Resources, copies: &Arc<Copies>) -> Arc<Self> {
        let Resources { pages, clock, .. } = resources.clone();
        let copies = Arc::clone(copies);
        Arc::new(Self { pages, copies, clock, running: Semaphore::new(RUNNING_MAX) })
    }

    /// Starts to hash `range` of a content, whole or as the parts of a multipart copy.
    pub(super) fn start(
        self: &Arc<Self>,
        of: FileContent,
        range: ByteRange,
        in_parts: bool,
    ) -> PendingDigest {
        let this = Arc::clone(self);
        let task = TaskKind::Upload.spawn(async move {
            if !in_parts {
                return this.compute(of, range).await;
            }
            let mut hasher = Md5::new();
            for start in (range.start..range.end).step_by(COPY_PART_SIZE as usize) {
                let part = ByteRange::new(start, range.end.min(start + COPY_PART_SIZE));
                hasher.update(this.compute(of, part).await?);
            }
            Some(hasher.finalize().into())
        });
        PendingDigest { task, clock: self.clock.clone(), started: self.clock.elapsed() }
    }

    async fn compute(&self, content: FileContent, range: ByteRange) -> Option<[u8; 16]> {
        let holder = self.copies.holder(content)?;
        if self.pages.cached_prefix(holder, range).cached < range.length() {
            return None;
        }
        let _permit = self.running.acquire().await.ok()?;
        let mut hasher = Md5::new();
        let mut position = range.start;
        while position < range.end {
            let next = ByteRange::new(position, range.end.min(position + SEGMENT_SIZE));
            // The pages may pass from the holder to the content itself at any time.
            let (mut bytes, end) = match read_cached(&self.pages, content, next) {
                Some(cached) => cached,
                None => self.copies.read(content, next).await?,
            };
            while let Some(chunk) = bytes.try_next().await.ok()? {
                hasher.update(&chunk);
            }
            position = end;
        }
        Some(hasher.finalize().into())
    }
}

impl PendingDigest {
    /// Returns the MD5 in hexadecimal, if all bytes are cached and it is ready soon. Call this when
    /// the store has finished the copy.
    pub(super) async fn finish(mut self) -> Option<String> {
        let wait = WAIT_MIN + self.clock.elapsed().saturating_sub(self.started) / WAIT_DIVISOR;
        let digest = self.clock.timeout(wait, &mut self.task).await?.ok()??;
        Some(format!("{:032x}", u128::from_be_bytes(digest)))
    }
}

impl Drop for PendingDigest {
    fn drop(&mut self) {
        self.task.abort();
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;

    use futures::FutureExt;
    use larder_core::UnixMillis;

    use super::*;

    #[tokio::test]
    async fn a_stalled_digest_delays_a_copy_by_a_fraction_of_its_time() {
        let clock = Clock::manual(UnixMillis(0));
        let task = tokio::spawn(std::future::pending());
        let digest = PendingDigest { task, clock: clock.clone(), started: clock.elapsed() };
        clock.advance(Duration::from_secs(8));
        let mut finish = pin!(digest.finish());
        for expected in [None, None, None, None, Some(None)] {
            assert_eq!(finish.as_mut().now_or_never(), expected);
            clock.advance(Duration::from_secs(1));
        }
    }
}
