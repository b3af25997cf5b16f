// SPDX-License-Identifier: Apache-2.0
//! The cached credentials of a store, whichever cloud issues them. This is the one place where
//! credentials are cached and renewed.
//!
//! A request waits for a load only if there is no valid credential, or if the store rejected the
//! one it used. A credential that expires soon is refreshed in the background, and stays in use
//! while that fails. A failure is cached briefly, so that requests do not each wait for an
//! unresponsive provider. A load continues even if all its waiters are cancelled.
//!
//! Locking: `loading` is taken before `state`, which is never held across an await.

use std::{os::unix::fs::MetadataExt, path::PathBuf, sync::Arc, time::Duration};

use futures::future::BoxFuture;
use http::StatusCode;
use larder_core::{Clock, Error, Result, TaskKind};
use parking_lot::Mutex;
use reqsign_core::{SigningCredential, time::Timestamp};
use tokio::{sync::OwnedMutexGuard, task::JoinHandle, time::timeout};

/// How long before its expiry a credential is refreshed.
pub(crate) const RENEW_BEFORE: Duration = Duration::from_secs(300);
/// Timeout for a load, which may run a program that waits for a person to confirm a login.
const LOAD_TIMEOUT: Duration = Duration::from_secs(25);
/// Minimum interval between loads after a failure or a rejection, and of short-lived credentials.
const LOAD_INTERVAL: Duration = Duration::from_secs(5);
/// That interval doubles up to this while reloads don't help. Most rejections are permanent, and
/// walking a forbidden directory causes thousands of them.
const FUTILE_INTERVAL: Duration = Duration::from_secs(60);
/// How far ahead the clock of a store may be that still accepts signatures.
const SKEW_MAX: Duration = Duration::from_secs(15 * 60);
/// How long to wait for the metadata of a credentials file, whose file system may hang.
const STAT_TIMEOUT: Duration = Duration::from_secs(1);
/// A credential that is valid for this long has no expiry.
const FOREVER: Duration = Duration::from_secs(2_000 * 365 * 24 * 60 * 60);

/// The credential type of one cloud.
pub(crate) trait Secret: SigningCredential {
    /// Returns what tells this credential from any other.
    fn identity(&self) -> impl PartialEq;
}

/// Loads and caches the credentials of one mount.
pub(crate) struct CredentialCache<K> {
    load: Box<dyn Fn() -> BoxFuture<'static, Result<K>> + Send + Sync>,
    /// The files that may hold the credentials, and that another program may rewrite.
    files: Vec<PathBuf>,
    clock: Clock,
    state: Mutex<State<K>>,
    loading: Arc<tokio::sync::Mutex<()>>,
}

struct State<K> {
    credential: Option<Arc<K>>,
    /// The error of the last load, if it failed.
    failure: Option<Error>,
    next_load: Duration,
    reloaded: Reload,
    /// The stamp of each file before the last load, or `None` if its metadata was unreadable.
    stamps: Vec<Option<FileStamp>>,
}

/// The last load that a rejection caused.
#[derive(Default)]
struct Reload {
    at: Duration,
    /// How long the next such load has to wait.
    interval: Duration,
}

/// The metadata that changes when a file is rewritten or replaced.
#[derive(PartialEq, Eq)]
struct FileStamp {
    inode: u64,
    length: u64,
    ctime: i64,
    ctime_nsec: i64,
}

/// What has become of a credential that the store rejected.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Renewal {
    Unchanged,
    /// There is a new credential, but the provider issues a new one for every load.
    Reissued,
    /// The rejected credential has expired or was rotated, and there is a new credential.
    Replaced,
}

impl<K: Secret> CredentialCache<K> {
    pub(crate) fn new<F: Future<Output = Result<K>> + Send + 'static>(
        files: Vec<PathBuf>,
        clock: Clock,
        load: impl Fn() -> F + Send + Sync + 'static,
    ) -> Arc<Self> {
        let (credential, failure, next_load, reloaded, stamps) = Default::default();
        let state = Mutex::new(State { credential, failure, next_load, reloaded, stamps });
        Arc::new(Self {
            load: Box::new(move || Box::pin(load())),
            files,
            clock,
            state,
            loading: Arc::default(),
        })
    }

    /// Returns a valid credential.
    pub(crate) async fn get(self: &Arc<Self>) -> Result<Arc<K>> {
        let is_due = || self.state.lock().next_load <= self.clock.elapsed();
        if let Some(credential) = self.valid() {
            if !credential.is_valid_at(Timestamp::now() + RENEW_BEFORE)
                && is_due()
                && let Ok(loading) = Arc::clone(&self.loading).try_lock_owned()
            {
                self.spawn_load(loading);
            }
            return Ok(credential);
        }
        let loading = Arc::clone(&self.loading).lock_owned().await;
        // A provider may return the same credential until the moment at which it expires.
        if self.valid().is_none() && (is_due() || self.state.lock().failure.is_none()) {
            let _ = self.spawn_load(loading).await;
        }
        self.valid().ok_or_else(|| match &*self.state.lock() {
            State { credential: None, failure: Some(failure), .. } => failure.duplicate(),
            // As in an outage of the store, cached data is still served.
            State { failure, .. } => {
                let why = failure.as_ref().map_or("try again", Error::message);
                Error::unavailable(format!("the store's credentials have expired: {why}"))
            }
        })
    }

    /// Reloads the credentials if their files have changed since they were loaded.
    pub(super) async fn reload_if_rotated(self: &Arc<Self>) {
        let stamps = self.read_stamps().await;
        if self.state.lock().stamps == stamps {
            return;
        }
        let loading = Arc::clone(&self.loading).lock_owned().await;
        if self.state.lock().stamps != stamps {
            let _ = self.spawn_load(loading).await;
        }
    }

    /// Looks for a credential other than the one that the store has `rejected` with `status`.
    pub(super) async fn renew(self: &Arc<Self>, rejected: &K, status: StatusCode) -> Renewal {
        self.reload_if_rotated().await;
        let is_new = || self.valid().is_some_and(|it| it.identity() != rejected.identity());
        if !is_new() {
            let loading = Arc::clone(&self.loading).lock_owned().await;
            if !is_new() && self.begin_reload() {
                let _ = self.spawn_load(loading).await;
            }
        }
        let now = Timestamp::now();
        let skew = if status == StatusCode::BAD_REQUEST { SKEW_MAX } else { Duration::ZERO };
        let is_running = rejected.is_valid_at(now + skew) && !rejected.is_valid_at(now + FOREVER);
        match is_new() {
            false => Renewal::Unchanged,
            true if is_running && status != StatusCode::UNAUTHORIZED => Renewal::Reissued,
            true => Renewal::Replaced,
        }
    }

    /// Records that the store has accepted a request that was repeated with a new credential.
    pub(super) fn confirm_renewal(&self) {
        self.state.lock().reloaded.interval = LOAD_INTERVAL;
    }

    fn begin_reload(&self) -> bool {
        let Reload { at, interval } = &mut self.state.lock().reloaded;
        let now = self.clock.elapsed();
        let is_due = now >= *at + *interval;
        if is_due {
            let doubled = if now < *at + 2 * *interval { 2 * *interval } else { LOAD_INTERVAL };
            (*at, *interval) = (now, doubled.min(FUTILE_INTERVAL));
        }
        is_due
    }

    fn valid(&self) -> Option<Arc<K>> {
        self.state.lock().credential.clone().filter(|it| it.is_valid_at(Timestamp::now()))
    }

    fn spawn_load(self: &Arc<Self>, loading: OwnedMutexGuard<()>) -> JoinHandle<()> {
        let cache = Arc::clone(self);
        TaskKind::Maintenance.spawn(async move {
            let _loading = loading;
            let stamps = cache.read_stamps().await;
            let loaded = match cache.clock.timeout(LOAD_TIMEOUT, (cache.load)()).await {
                None => Err(Error::unavailable("loading the store's credentials timed out")),
                Some(Ok(it)) if !it.is_valid_at(Timestamp::now()) => {
                    Err(Error::denied("the provider returned expired credentials"))
                }
                Some(loaded) => loaded,
            };
            let mut state = cache.state.lock();
            let pause = loaded.as_ref().err().and_then(Error::retry_after).unwrap_or(LOAD_INTERVAL);
            (state.next_load, state.stamps) = (cache.clock.elapsed() + pause, stamps);
            if let (Err(error), Some(_)) = (&loaded, &state.credential) {
                tracing::warn!(%error, "failed to refresh the store's credentials");
            }
            state.failure = loaded.map(|it| state.credential = Some(Arc::new(it))).err();
        })
    }

    async fn read_stamps(&self) -> Vec<Option<FileStamp>> {
        let mut stamps = Vec::new();
        for file in &self.files {
            let found = timeout(STAT_TIMEOUT, tokio::fs::metadata(file)).await;
            let found = found.ok().and_then(Result::ok);
            stamps.push(found.map(|metadata| FileStamp {
                inode: metadata.ino(),
                length: metadata.len(),
                ctime: metadata.ctime(),
                ctime_nsec: metadata.ctime_nsec(),
            }));
        }
        stamps
    }
}
