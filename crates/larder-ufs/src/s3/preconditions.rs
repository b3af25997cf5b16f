// SPDX-License-Identifier: Apache-2.0
//! Tracks which write preconditions a store enforces.
//!
//! Larder relies on a precondition only after seeing the store enforce it. A store that ignores a
//! precondition returns 200, so the absence of an error proves nothing. Each precondition is
//! assumed to be ignored until a probe shows that it is enforced. A precondition is probed the
//! first time a write depends on it, or is refused for no visible reason. The probe runs in a
//! separate task, so that it cleans up even if the writer is cancelled. AWS S3 is not probed,
//! because it defines these preconditions.

use std::{collections::HashMap, sync::Arc, time::Duration};

use futures::{
    FutureExt,
    future::{BoxFuture, OptionFuture, Shared, join_all},
};
use larder_core::{Error, Result, RetryPolicy, TaskKind, path::SNAPSHOTS};
use parking_lot::Mutex;

use crate::{
    capabilities::MissingCapability,
    layer::budget::Access,
    multipart::needs_multipart,
    priority::{Priority, Urgency},
};

use super::store::S3Store;

/// How long writers wait for a probe, measured from its start.
const WRITER_WAIT_MAX: Duration = Duration::from_secs(3);
/// Timeout for probing all preconditions.
const PROBE_ALL_TIMEOUT: Duration = Duration::from_secs(15);
/// The backoff after an inconclusive probe.
const PROBE_BACKOFF: RetryPolicy =
    RetryPolicy::exponential(Duration::from_secs(10), Duration::from_secs(3_600));

/// A precondition on one kind of request.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum PreconditionKind {
    /// `If-None-Match: *` on PutObject.
    PutAbsent,
    /// `If-Match` on PutObject, where the object exists.
    PutVersion,
    /// `If-Match` on PutObject, where the object does not exist.
    PutPresent,
    /// `If-None-Match: *` on PutObject of a directory marker.
    MarkerAbsent,
    /// `If-None-Match: *` on CompleteMultipartUpload.
    CompleteAbsent,
    /// `If-Match` on CompleteMultipartUpload.
    CompleteVersion,
    /// `If-None-Match: *` on CopyObject.
    CopyAbsent,
    /// `If-Match` on CopyObject.
    CopyVersion,
    /// `If-Match` on DeleteObject.
    DeleteVersion,
    /// `ETag` in DeleteObjects.
    BatchDeleteVersion,
}

impl PreconditionKind {
    /// Returns whether the request completes a multipart upload.
    pub fn is_completion(self) -> bool {
        matches!(self, Self::CompleteAbsent | Self::CompleteVersion)
    }

    pub(crate) const ALL: [Self; 10] = [
        Self::PutAbsent,
        Self::PutVersion,
        Self::PutPresent,
        Self::MarkerAbsent,
        Self::CompleteAbsent,
        Self::CompleteVersion,
        Self::CopyAbsent,
        Self::CopyVersion,
        Self::DeleteVersion,
        Self::BatchDeleteVersion,
    ];

    /// Returns the precondition that stops an upload of `length` bytes from overwriting the object
    /// `name`.
    pub fn for_create(name: &str, length: u64) -> Self {
        match (needs_multipart(length), name.ends_with('/')) {
            (true, _) => Self::CompleteAbsent,
            (false, true) => Self::MarkerAbsent,
            (false, false) => Self::PutAbsent,
        }
    }

    /// Returns the capability that a store is missing if it does not enforce this precondition.
    pub(crate) fn missing_capability(self) -> MissingCapability {
        match self {
            Self::PutAbsent => MissingCapability::WriteConditions,
            Self::PutVersion => MissingCapability::VersionConditions,
            Self::PutPresent => MissingCapability::PresenceConditions,
            Self::MarkerAbsent => MissingCapability::MarkerConditions,
            Self::CompleteAbsent => MissingCapability::CompletionConditions,
            Self::CompleteVersion => MissingCapability::CompletionVersionConditions,
            Self::CopyAbsent => MissingCapability::CopyConditions,
            Self::CopyVersion => MissingCapability::CopyVersionConditions,
            Self::DeleteVersion => MissingCapability::RemovalConditions,
            Self::BatchDeleteVersion => MissingCapability::BatchRemovalConditions,
        }
    }
}

/// The latest probe of each precondition. Probes are tracked per mount, because a mount's
/// credentials or bucket can make a probe inconclusive. Probe results are shared by all mounts of
/// the same bucket.
#[derive(Debug, Default)]
pub(super) struct ProbeAttempts(Mutex<HashMap<PreconditionKind, ProbeAttempt>>);

#[derive(Debug)]
struct ProbeAttempt {
    /// Resolves when the probe finishes or writers stop waiting for it.
    ended: Shared<BoxFuture<'static, ()>>,
    /// Resolves when the probe finishes.
    finished: Shared<BoxFuture<'static, ()>>,
    /// The number of earlier probes of this kind.
    retries: u32,
    retry_at: Duration,
}

/// The request permit under which a probe runs.
#[derive(Debug, Clone, Copy)]
enum ProbePermit {
    Own,
    /// That of a writer that waits for the probe, and may hold the mount's last permit.
    Borrowed,
}

impl S3Store {
    /// Returns whether the store enforces `kind`, probing it if needed, or `None` if still unknown.
    /// Probes write to the store, so call this only for authorized writers, and not while holding a
    /// request permit.
    pub(crate) async fn enforces(self: &Arc<Self>, kind: PreconditionKind) -> Option<bool> {
        if self.known_enforcement(kind).is_none() {
            self.attempt(kind, ProbePermit::Own).await;
        }
        self.known_enforcement(kind)
    }

    /// Returns whether the store was seen to enforce `kind`. Unlike [`Self::enforces`], this waits
    /// for a slow probe, because the caller has no other way to write.
    pub(crate) async fn confirms(self: &Arc<Self>, kind: PreconditionKind) -> bool {
        if self.enforces(kind).await.is_none() {
            self.wait_for_probe(kind).await;
        }
        self.known_enforcement(kind) == Some(true)
    }

    /// Like [`Self::enforces`], for a writer whose precondition the store has refused. The writer
    /// holds a request permit, and waits for a slow probe.
    pub(super) async fn enforces_after_refusal(&self, kind: PreconditionKind) -> Option<bool> {
        if self.known_enforcement(kind).is_none() {
            self.this.upgrade()?.attempt(kind, ProbePermit::Borrowed).await;
            self.wait_for_probe(kind).await;
        }
        self.known_enforcement(kind)
    }

    async fn wait_for_probe(&self, kind: PreconditionKind) {
        let finished =
            { self.probe_attempts.0.lock().get(&kind).map(|attempt| attempt.finished.clone()) };
        self.client.http.clock().timeout(PROBE_ALL_TIMEOUT, OptionFuture::from(finished)).await;
    }

    /// Returns whether the store is known to enforce `kind`, or `None` if unknown.
    pub(crate) fn known_enforcement(&self, kind: PreconditionKind) -> Option<bool> {
        self.capabilities.supports(kind.missing_capability()).or(self.is_amazon().then_some(true))
    }

    /// Probes all preconditions and versioning support again.
    ///
    /// Fails if a probe was inconclusive.
    pub(crate) async fn probe_all(self: &Arc<Self>) -> Result<()> {
        if self.is_amazon() {
            return Ok(());
        }
        self.probe_everything().await
    }

    /// Like [`Self::probe_all`], but also for a store whose behaviour is defined.
    pub(crate) async fn probe_everything(self: &Arc<Self>) -> Result<()> {
        let store = Arc::clone(self);
        let task = TaskKind::Probe.spawn(async move {
            store.with_permit(store.probe_versions()).await?;
            join_all(
                PreconditionKind::ALL.map(|kind| store.probe_and_record(kind, ProbePermit::Own)),
            )
            .await
            .into_iter()
            .collect()
        });
        tokio::select! {
            ended = task => ended.map_err(Error::from_join)?,
            () = self.client.http.clock().sleep(PROBE_ALL_TIMEOUT) => {
                Err(Error::unavailable("timed out probing the store"))
            }
        }
    }

    /// Returns a future for the probe of `kind`. Reuses the last probe if it is in progress or its
    /// retry backoff has not elapsed, and otherwise starts a new one.
    fn attempt(
        self: &Arc<Self>,
        kind: PreconditionKind,
        permit: ProbePermit,
    ) -> Shared<BoxFuture<'static, ()>> {
        let clock = self.client.http.clock().clone();
        let now = clock.elapsed();
        let mut attempts = self.probe_attempts.0.lock();
        let retries = match attempts.get(&kind) {
            Some(last) if now < last.retry_at => return last.ended.clone(),
            Some(last) => last.retries.saturating_add(1),
            None => 0,
        };
        let store = Arc::clone(self);
        let probe = TaskKind::Probe.spawn(async move {
            if let Err(error) = store.probe_and_record(kind, permit).await {
                let store = store.authority();
                tracing::info!(
                    store,
                    ?kind,
                    %error,
                    "cannot tell whether the store enforces preconditions; using HEAD requests"
                );
            }
        });
        let finished = probe.map(drop).boxed().shared();
        let probe = finished.clone();
        let ended = async move {
            let left = (now + WRITER_WAIT_MAX).saturating_sub(clock.elapsed());
            clock.timeout(left, probe).await;
        };
        let ended = ended.boxed().shared();
        let retry_at = now + PROBE_BACKOFF.base_delay(retries);
        attempts.insert(kind, ProbeAttempt { ended: ended.clone(), finished, retries, retry_at });
        ended
    }

    /// Probes one precondition and records the result.
    async fn probe_and_record(&self, kind: PreconditionKind, permit: ProbePermit) -> Result<()> {
        let probe = self.probe(kind).boxed();
        let is_enforced = match permit {
            ProbePermit::Own => self.with_permit(probe).await?,
            ProbePermit::Borrowed => probe.await?,
        };
        match is_enforced {
            true => self.capabilities.mark_supported(kind.missing_capability()),
            false => self.capabilities.mark_missing(kind.missing_capability()),
        }
        Ok(())
    }

    /// Runs a sequence of requests under one permit of the request budget.
    pub(super) async fn with_permit<T>(
        &self,
        requests: impl Future<Output = Result<T>>,
    ) -> Result<T> {
        let Some(share) = self.share.get() else { return requests.await };
        share
            .with_permit(&Priority::new(Urgency::Foreground), Access::Write(SNAPSHOTS), requests)
            .await
    }
}
