// SPDX-License-Identifier: Apache-2.0
//! Bandwidth limit for a job on this node.
//!
//! Files in flight share the limit. Their number is capped so that each makes progress every
//! second, because stores drop idle connections.

use std::{sync::Arc, time::Duration};

use futures::{StreamExt, TryStreamExt, stream};
use larder_client::write::FetchReply;
use larder_core::{Clock, Error, RateLimit, Result, TokenBucket};
use larder_protocol::wire::job::JobOptions;
use parking_lot::Mutex;
use tokio::sync::{Semaphore, SemaphorePermit};

/// Bytes transferred per step.
const STEP: u64 = 64 << 10;

/// A limit in bytes per second.
#[derive(Debug)]
pub(crate) struct Throttle {
    clock: Clock,
    pub(crate) bytes_per_second: u64,
    /// Token bucket with no burst allowance, so a job cannot save up bandwidth while idle.
    bucket: Mutex<TokenBucket>,
    /// Limits the number of files in flight, so that each gets bandwidth every second. Has one
    /// permit per `STEP` bytes of the per-second rate limit.
    steps: Semaphore,
}

impl Throttle {
    /// Returns the job's throttle, or `None` if it has no limit.
    pub(crate) fn from_options(options: &JobOptions, clock: &Clock) -> Result<Option<Arc<Self>>> {
        let Some(bytes_per_second) = options.bytes_per_second else { return Ok(None) };
        if bytes_per_second == 0 {
            return Err(Error::invalid(
                "the bandwidth limit must be at least 1 byte per second; pause the job instead",
            ));
        }
        let limit = RateLimit { per_second: bytes_per_second as f64, burst: 0.0 };
        let bucket = Mutex::new(TokenBucket::new(limit, clock.elapsed()));
        let steps = Semaphore::new(steps(bytes_per_second) as usize);
        Ok(Some(Arc::new(Self { clock: clock.clone(), bytes_per_second, bucket, steps })))
    }

    /// Waits for the permits that a file needs in order to transfer `bytes` at a time.
    pub(crate) async fn acquire(&self, bytes: u64) -> SemaphorePermit<'_> {
        let wanted = steps(bytes).min(steps(self.bytes_per_second));
        self.steps.acquire_many(wanted).await.expect("the semaphore is never closed")
    }

    /// Sleeps for the time that it takes to transfer `bytes` at the rate limit.
    pub(crate) async fn spend(&self, bytes: u64) {
        let wait = self.bucket.lock().reserve(bytes as f64, self.clock.elapsed(), Duration::MAX);
        self.clock.sleep(wait.unwrap_or_default()).await;
    }

    /// Wraps a file's body so that it streams no faster than the limit.
    pub(crate) fn limit(self: &Arc<Self>, file: FetchReply) -> FetchReply {
        let throttle = Arc::clone(self);
        let steps = file.body.map_ok(|mut chunk| {
            let steps = std::iter::from_fn(move || {
                let length = chunk.len().min(STEP as usize);
                (length > 0).then(|| Ok(chunk.split_to(length)))
            });
            stream::iter(steps)
        });
        let body = steps.try_flatten().and_then(move |step| {
            let throttle = Arc::clone(&throttle);
            async move {
                throttle.spend(step.len() as u64).await;
                Ok(step)
            }
        });
        FetchReply { body: body.boxed(), ..file }
    }
}

/// Returns `bytes` divided by `STEP`, but at least 1.
fn steps(bytes: u64) -> u32 {
    u32::try_from(bytes / STEP).unwrap_or(u32::MAX).max(1)
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use larder_core::{FileStatus, UnixMillis, Version};

    use super::*;

    fn throttle(bytes_per_second: u64, clock: &Clock) -> Arc<Throttle> {
        let options =
            JobOptions { bytes_per_second: Some(bytes_per_second), ..JobOptions::default() };
        Throttle::from_options(&options, clock).expect("a valid limit").expect("a limit")
    }

    #[tokio::test]
    async fn two_files_share_the_limit_and_are_slowed_within_a_chunk() {
        let clock = Clock::manual(UnixMillis(0));
        let pace = throttle(2 * STEP, &clock);
        let read = |letter: u8| {
            let chunk = Bytes::from(vec![letter; 4 * STEP as usize]);
            let version = Version::new("v");
            let modified = UnixMillis(0);
            let status = FileStatus {
                length: chunk.len() as u64,
                version,
                modified,
                attributes: None,
                execute_bits: 0,
            };
            let body = stream::iter([Ok(chunk)]).boxed();
            let mut body = pace.limit(FetchReply { status, body }).body;
            let count = Arc::new(std::sync::atomic::AtomicU64::new(0));
            let counted = Arc::clone(&count);
            let reading = tokio::spawn(async move {
                while let Some(step) = body.next().await {
                    let length = step.expect("the read succeeds").len() as u64;
                    counted.fetch_add(length, std::sync::atomic::Ordering::SeqCst);
                }
            });
            (count, reading)
        };
        let files = [read(1), read(2)];
        for halves in 0..=8 {
            for _ in 0..100 {
                tokio::task::yield_now().await;
            }
            let read: u64 =
                files.iter().map(|(it, _)| it.load(std::sync::atomic::Ordering::SeqCst)).sum();
            assert_eq!(read, halves * STEP);
            clock.advance(Duration::from_millis(500));
        }
        let wrong = JobOptions { bytes_per_second: Some(0), ..JobOptions::default() };
        assert!(Throttle::from_options(&wrong, &clock).is_err());
    }

    #[tokio::test]
    async fn in_flight_files_are_capped_by_the_limit() {
        let pace = throttle(3 * STEP, &Clock::manual(UnixMillis(0)));
        let small = pace.acquire(0).await;
        let large = pace.acquire(2 * STEP).await;
        assert_eq!(pace.steps.available_permits(), 0);
        drop((small, large));
        let _largest = pace.acquire(1 << 40).await;
        assert_eq!(pace.steps.available_permits(), 0);
    }
}
