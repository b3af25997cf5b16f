// SPDX-License-Identifier: Apache-2.0
//! Which write preconditions a store enforces.
//!
//! A store that ignores a precondition answers 200, so the absence of an error proves nothing.
//! Each one counts as ignored until a probe has seen it enforced. A probe runs when a write first
//! depends on its result, in a task of its own, so that it cleans up even if the writer stops
//! waiting. Amazon's own service defines these preconditions and is not probed.

use std::{
    collections::HashMap,
    sync::{Arc, Mutex, PoisonError},
    time::Duration,
};

use futures::{
    FutureExt,
    future::{BoxFuture, Shared, join_all},
};
use larder_core::{Error, Result};

use crate::{
    abilities::Lack,
    priority::{Priority, Urgency},
};

use super::store::S3Store;

/// How long after the start of a probe writers stop waiting for it.
const WRITER_WAIT_MAX: Duration = Duration::from_secs(3);
/// How long a probe of all preconditions is waited for.
const SURVEY_WAIT_MAX: Duration = Duration::from_secs(15);
/// The backoff after an inconclusive probe doubles between these.
const BACKOFF_MIN: Duration = Duration::from_secs(10);
const BACKOFF_MAX: Duration = Duration::from_secs(3_600);

/// A precondition on one kind of request.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Guard {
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

impl Guard {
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

    /// The one that keeps an upload of `length` bytes from replacing the object `name`.
    #[must_use]
    pub fn of_new_object(name: &str, length: u64) -> Self {
        match (super::goes_in_parts(length), name.ends_with('/')) {
            (true, _) => Self::CompleteAbsent,
            (false, true) => Self::MarkerAbsent,
            (false, false) => Self::PutAbsent,
        }
    }

    /// What a store lacks that does not enforce it.
    pub(crate) fn lack(self) -> Lack {
        match self {
            Self::PutAbsent => Lack::WriteConditions,
            Self::PutVersion => Lack::VersionConditions,
            Self::PutPresent => Lack::PresenceConditions,
            Self::MarkerAbsent => Lack::MarkerConditions,
            Self::CompleteAbsent => Lack::CompletionConditions,
            Self::CompleteVersion => Lack::CompletionVersionConditions,
            Self::CopyAbsent => Lack::CopyConditions,
            Self::CopyVersion => Lack::CopyVersionConditions,
            Self::DeleteVersion => Lack::RemovalConditions,
            Self::BatchDeleteVersion => Lack::BatchRemovalConditions,
        }
    }
}

/// The latest probe of each precondition. They belong to the mount, whose credentials and bucket
/// may be why one is inconclusive; results belong to the endpoint.
#[derive(Debug, Default)]
pub(super) struct Attempts(Mutex<HashMap<Guard, Attempt>>);

#[derive(Debug)]
struct Attempt {
    /// Ready when the probe has ended or is no longer waited for.
    ended: Shared<BoxFuture<'static, ()>>,
    backoff: Duration,
    retry_at: Duration,
}

impl S3Store {
    /// Whether the store enforces `guard`. Probes it while that is undecided (`None`), so only who
    /// may write asks, and not while holding a place in the request budget.
    pub(crate) async fn enforces(self: &Arc<Self>, guard: Guard) -> Option<bool> {
        if self.verdict(guard).is_none() {
            self.attempt(guard).await;
        }
        self.verdict(guard)
    }

    /// Whether the store enforces `guard`; `None`: undecided.
    fn verdict(&self, guard: Guard) -> Option<bool> {
        self.abilities.verdict(guard.lack()).or(self.is_amazon().then_some(true))
    }

    /// Probes all preconditions anew, and whether the store has versions.
    ///
    /// # Errors
    /// Why a probe was inconclusive.
    pub(crate) async fn survey(self: &Arc<Self>) -> Result<()> {
        if self.is_amazon() {
            return Ok(());
        }
        let store = Arc::clone(self);
        let survey = tokio::spawn(async move {
            store.admitted(store.probe_versions()).await?;
            join_all(Guard::ALL.map(|guard| store.settle(guard))).await.into_iter().collect()
        });
        tokio::select! {
            ended = survey => ended.map_err(|_| Error::internal("the probe was abandoned"))?,
            () = self.client.http.clock().sleep(SURVEY_WAIT_MAX) => {
                Err(Error::unavailable("the store did not answer in time"))
            }
        }
    }

    /// The probe under way, a new one, or the last one while its backoff lasts.
    fn attempt(self: &Arc<Self>, guard: Guard) -> Shared<BoxFuture<'static, ()>> {
        let clock = self.client.http.clock().clone();
        let now = clock.elapsed();
        let mut attempts = self.attempts.0.lock().unwrap_or_else(PoisonError::into_inner);
        let backoff = match attempts.get(&guard) {
            Some(last) if now < last.retry_at => return last.ended.clone(),
            Some(last) => (last.backoff * 2).min(BACKOFF_MAX),
            None => BACKOFF_MIN,
        };
        let store = Arc::clone(self);
        let probe = tokio::spawn(async move {
            if let Err(error) = store.settle(guard).await {
                let store = store.authority();
                tracing::info!(store, ?guard, %error, "probe inconclusive; checking by HEAD");
            }
        });
        let ended = async move {
            let left = (now + WRITER_WAIT_MAX).saturating_sub(clock.elapsed());
            tokio::select! {
                _ = probe => {}
                () = clock.sleep(left) => {}
            }
        };
        let ended = ended.boxed().shared();
        attempts.insert(guard, Attempt { ended: ended.clone(), backoff, retry_at: now + backoff });
        ended
    }

    /// Probes one precondition and records the result.
    async fn settle(&self, guard: Guard) -> Result<()> {
        match self.admitted(Box::pin(self.probe(guard))).await? {
            true => self.abilities.confirm(guard.lack()),
            false => self.abilities.learn(guard.lack()),
        }
        Ok(())
    }

    /// Runs requests that go one after the other at one place of the budget.
    async fn admitted<T>(&self, requests: impl Future<Output = Result<T>>) -> Result<T> {
        let Some(share) = self.share.get() else { return requests.await };
        share.admitted(&Priority::new(Urgency::Foreground), requests, |_| false).await
    }
}
