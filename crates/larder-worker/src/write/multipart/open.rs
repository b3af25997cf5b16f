// SPDX-License-Identifier: Apache-2.0
//! Multipart uploads of a local file that may still be growing. Only the completion changes the
//! stored file. The parts are cached as they are sent.

use std::{
    future::ready,
    sync::{
        Arc,
        atomic::{AtomicU32, Ordering},
    },
    time::Duration,
};

use futures::{FutureExt, TryFutureExt, TryStreamExt};
use larder_async_trait::async_trait;
use larder_core::{Attributes, Error, FileStatus, Path, Result, RetryPolicy};
use larder_protocol::wire::write::{FilePart, OpenUpload, Precondition};
use larder_ufs::{
    mount::{COMPLETION_OUTAGE_MAX, OpenStoreUpload, PreconditionKind},
    priority::Urgency,
};
use parking_lot::Mutex;

use super::parts::CachedUpload;
use crate::{
    mount::Mount,
    write::{condition::store_precondition, task::run_to_completion, writer::Writer},
};

/// The check before a completion outlasts the same outages as the completion itself.
const CHECK_RETRIES: RetryPolicy =
    RetryPolicy::exponential(Duration::from_millis(500), Duration::from_secs(2))
        .with_total_max(COMPLETION_OUTAGE_MAX);

/// Stands for the ETag of a part's last successful attempt, which is the one that is completed.
const LATEST: &str = "latest";

/// An open upload to the store of a mount.
struct WorkerUpload {
    writer: Arc<Writer>,
    mount: Arc<Mount>,
    path: Path,
    upload: Box<dyn OpenStoreUpload>,
    cached: Option<Arc<CachedUpload>>,
    last_number: AtomicU32,
}

impl Writer {
    pub(crate) async fn handle_begin_upload(
        self: &Arc<Self>,
        path: Path,
        attributes: Attributes,
        base: Option<FileStatus>,
    ) -> Result<Box<dyn OpenUpload>> {
        let writer = Arc::clone(self);
        let mount = self.mounts.writable_mount(&path.mount)?;
        // An upload can be aborted only once its id has arrived.
        let begun = run_to_completion(async move {
            let upload = mount.storage.begin_upload(&path.key, &attributes, base).await;
            let upload = mount.record_result(upload)?;
            let cached = CachedUpload::begin(&writer.write_cache, &mount, &path);
            Ok(WorkerUpload { writer, mount, path, upload, cached, last_number: 0.into() })
        });
        Ok(Box::new(begun.await?))
    }
}

#[async_trait]
impl OpenUpload for WorkerUpload {
    fn concurrency(&self) -> usize {
        self.upload.concurrency()
    }

    async fn send(&self, part: FilePart) -> Result<()> {
        self.check_mount()?;
        let FilePart { number, range, mut read, read_for_checksum, final_length } = part;
        // The store's adapter reads the part once for each attempt.
        let attempt = Arc::new(Mutex::new(None));
        if let Some(cached) = &self.cached {
            cached.announce(number);
            let shared = (Arc::clone(cached), Arc::clone(&attempt));
            let uncached = read;
            read = Arc::new(move |range| {
                let (cached, attempt) = shared.clone();
                let cache = move |body| {
                    let (part, body) =
                        cached.cache_part_at(number, Some(range.start), range.length(), body);
                    *attempt.lock() = part;
                    body
                };
                uncached(range).map_ok(cache).boxed()
            });
        }
        self.upload
            .send(&FilePart { number, range, read, read_for_checksum, final_length })
            .await?;
        self.last_number.fetch_max(number, Ordering::Relaxed);
        if let Some(part) = attempt.lock().take() {
            part.set_etag(LATEST);
        }
        Ok(())
    }

    async fn copy(&self, part: &FilePart) -> Result<bool> {
        self.check_mount()?;
        if !self.upload.copy(part).await {
            return Ok(false);
        }
        let FilePart { number, range, .. } = *part;
        self.last_number.fetch_max(number, Ordering::Relaxed);
        // The part stays cached if the caller has its bytes at hand.
        if let Some(cached) = self.cached.clone() {
            cached.announce(number);
            cached.accept(number, LATEST, range.length(), Vec::new());
            if let Ok(body) = (part.read_for_checksum)(range).await
                && let (Some(part), body) =
                    cached.cache_part_at(number, Some(range.start), range.length(), body)
                && body.try_for_each(|_| ready(Ok(()))).await.is_ok()
            {
                part.set_etag(LATEST);
            }
        }
        Ok(true)
    }

    async fn complete(
        self: Box<Self>,
        length: u64,
        only_if: Option<Precondition>,
    ) -> Result<FileStatus> {
        self.check_mount()?;
        let Self { writer, mount, path, upload, cached, last_number } = *self;
        let this = Arc::clone(&writer);
        let target = Arc::clone(&mount);
        let key = path.key.clone();
        this.run_change(&target, key, async move {
            let only_if = only_if.as_ref();
            let check = writer
                .preconditions
                .local_precondition(&mount, &path, only_if, PreconditionKind::CompleteAbsent, false)
                .await;
            let _permit = mount.storage.acquire_write_permit().await;
            let complete = Box::pin(async {
                let status = upload.complete(length, store_precondition(only_if)).await?;
                if let Some(cached) = cached {
                    let parts = (1..=last_number.into_inner()).map(|it| (it, LATEST.to_owned()));
                    cached.complete(&Vec::from_iter(parts), &status.version, true).await;
                }
                Ok(status)
            });
            let urgency = Urgency::Foreground;
            let check =
                || writer.preconditions.lock_and_check(&mount, &path, check.as_ref(), urgency);
            let _lock = CHECK_RETRIES.retry(&writer.clock, check).await?;
            writer.checked_write(&mount, &path, None, urgency, complete).await
        })
        .await
    }
}

impl WorkerUpload {
    /// Fails if the mount was removed or reconfigured after the upload began.
    fn check_mount(&self) -> Result<()> {
        let current = self.writer.mounts.writable_mount(&self.path.mount)?;
        if current.is_retired() || !Arc::ptr_eq(&current, &self.mount) {
            let name = &self.path.mount;
            return Err(Error::unavailable(format!("mount {name} changed during the upload")));
        }
        Ok(())
    }
}
