// SPDX-License-Identifier: Apache-2.0
//! Request signing, with credentials from [`super::chain`] that are cached and refreshed before
//! they expire.
//!
//! A failure to load credentials is cached briefly, so that requests do not each wait for an
//! unresponsive provider. While a refresh keeps failing, the old credential stays in use. When the
//! store rejects a credential, Larder reloads it. A credential that was rotated or expired early is
//! thus replaced without failing the request.
//!
//! A request waits for a load only if there is no valid credential, or if the store rejected the
//! one it used. A credential that expires soon is refreshed in the background. A load has a
//! timeout, and continues even if all its waiters are cancelled.
//!
//! Locking: the cache lock is never held across an await. A second lock, taken before the cache
//! lock, ensures that only one load runs at a time.

use std::{fmt, path::PathBuf, sync::Arc, time::Duration};

use http::{HeaderMap, HeaderValue, StatusCode, request::Parts};
use larder_core::{Clock, Credentials, Error, Result};
use parking_lot::Mutex;
use reqsign_aws_v4::{Credential, RequestSigner};
use reqsign_core::{Context, SignRequest, SigningCredential, time::Timestamp};
use tokio::{sync::OwnedMutexGuard, task::JoinHandle};

use crate::{
    environment::Environment,
    http::{
        StoreHttpClient as HttpClient,
        authenticate::{Authenticator, FileStamps, Rejection},
    },
    profile,
    s3::unicode,
    settings::S3Config,
};

use super::chain::CredentialChain;

/// Timeout for the entire provider chain.
const LOAD_TIMEOUT: Duration = Duration::from_secs(10);
/// The same if it runs a program, which may wait for a person to confirm a login.
const PROCESS_LOAD_TIMEOUT: Duration = Duration::from_secs(25);
/// Minimum interval between credential loads. Without it, every request would trigger a load after
/// a failed load, after a rejection, or if the credential's lifetime is shorter than
/// [`RENEW_BEFORE`].
const LOAD_INTERVAL: Duration = Duration::from_secs(5);
/// Minimum interval between reloads of a rejected credential when loading spawns a process. Most
/// rejections are permanent, and walking a forbidden directory causes thousands of them.
const PROCESS_RELOAD_INTERVAL: Duration = Duration::from_secs(60);
/// How long before its expiry a credential is refreshed.
const RENEW_BEFORE: Duration = Duration::from_secs(300);

/// Signs requests, unless the mount is anonymous.
pub(in crate::s3) struct S3Signer(Option<Arc<CredentialLoader>>);

/// Signs the requests to one service in one region with Signature Version 4. The payload is not
/// signed, because bodies are streamed.
pub(in crate::s3) struct AwsAuthenticator<'a> {
    pub(in crate::s3) signer: &'a S3Signer,
    pub(in crate::s3) service: &'static str,
    pub(in crate::s3) region: &'a str,
    /// An S3 client's credentials, to sign with instead of the mount's.
    pub(in crate::s3) client_keys: Option<&'a Credentials>,
}

/// Loads and caches the credentials of one mount.
struct CredentialLoader {
    chain: CredentialChain,
    /// The mount's `credentials_file` setting, for error messages.
    file: Option<PathBuf>,
    profile: String,
    clock: Clock,
    cache: Mutex<CredentialCache>,
    /// Held for the duration of a load.
    loading: Arc<tokio::sync::Mutex<()>>,
}

#[derive(Default)]
struct CredentialCache {
    credential: Option<Arc<Credential>>,
    /// Monotonic time of the last load.
    loaded_at: Option<Duration>,
    /// Whether the last load returned a credential.
    has_succeeded: bool,
    /// The error of the last load, if it failed.
    failure: Option<Error>,
    /// Monotonic time of the last reload caused by a rejected credential.
    revalidated_at: Option<Duration>,
    /// The state of the profile files before the last load.
    files: FileStamps,
}

/// The state of the cached credential.
enum CredentialState {
    /// Valid, and not yet due for a refresh.
    Valid(Arc<Credential>),
    /// Still valid, but due for a refresh.
    Expiring(Arc<Credential>),
    Missing,
}

impl S3Signer {
    pub(in crate::s3) fn new(
        settings: &S3Config,
        environment: &Environment,
        http: HttpClient,
        clock: Clock,
    ) -> Self {
        if settings.anonymous {
            return Self(None);
        }
        Self(Some(Arc::new(CredentialLoader {
            file: settings.credentials_file.clone(),
            profile: profile::selected_name(settings, environment).unwrap_or("default").to_owned(),
            chain: CredentialChain::new(settings, environment, http),
            clock,
            cache: Mutex::default(),
            loading: Arc::default(),
        })))
    }
}

impl AwsAuthenticator<'_> {
    fn loader(&self) -> Option<&Arc<CredentialLoader>> {
        self.signer.0.as_ref().filter(|_| self.client_keys.is_none())
    }
}

impl Authenticator for AwsAuthenticator<'_> {
    type Identity = Arc<Credential>;

    async fn sign(&self, head: &mut Parts) -> Result<Option<Self::Identity>> {
        let scope = (self.service, self.region);
        if let Some(keys) = self.client_keys {
            return Box::pin(sign_as(keys, head, scope)).await.map(|()| None);
        }
        let Some(loader) = self.loader() else { return Ok(None) };
        let credential = loader.credential().await?;
        sign(loader.chain.context(), &credential, head, scope).await?;
        Ok(Some(credential))
    }

    async fn reload_if_rotated(&self) {
        let Some(loader) = self.loader() else { return };
        let files = loader.chain.file_stamps().await;
        if loader.cache.lock().files == files {
            return;
        }
        let loading = Arc::clone(&loader.loading).lock_owned().await;
        if loader.cache.lock().files != files {
            let _ = loader.spawn_load(loading, false).await;
        }
    }

    async fn renew(&self, rejection: Rejection<Self::Identity>) -> bool {
        // An expired token is a 400, and the response to a HEAD has no code that tells it from any
        // other bad request.
        let suspect = [StatusCode::BAD_REQUEST, StatusCode::UNAUTHORIZED, StatusCode::FORBIDDEN];
        let loader = self.loader().filter(|_| suspect.contains(&rejection.status));
        let Some(loader) = loader else { return false };
        self.reload_if_rotated().await;
        loader.try_refresh(&rejection.identity).await
    }
}

impl CredentialLoader {
    /// Returns whether a credential other than `rejected` is available, either from a concurrent
    /// load or by reloading now. The current credential is kept if the chain returns none.
    async fn try_refresh(self: &Arc<Self>, rejected: &Credential) -> bool {
        if let Some(is_replaced) = self.is_replaced(rejected) {
            return is_replaced;
        }
        let loading = Arc::clone(&self.loading).lock_owned().await;
        if let Some(is_replaced) = self.is_replaced(rejected) {
            return is_replaced;
        }
        let _ = self.spawn_load(loading, true).await;
        self.is_replaced(rejected).unwrap_or(false)
    }

    /// Returns whether a rejected credential has been replaced, or `None` if a reload is needed to
    /// find out.
    fn is_replaced(&self, rejected: &Credential) -> Option<bool> {
        let cache = self.cache.lock();
        if cache.credential.as_ref().is_some_and(|current| !is_same(current, rejected)) {
            return Some(true);
        }
        let every = if self.chain.runs_program() { PROCESS_RELOAD_INTERVAL } else { LOAD_INTERVAL };
        cache.revalidated_at.is_some_and(|at| self.is_within(every, at)).then_some(false)
    }

    fn state(&self) -> CredentialState {
        let now = Timestamp::now();
        match &self.cache.lock().credential {
            Some(credential) if credential.is_valid_at(now + RENEW_BEFORE) => {
                CredentialState::Valid(Arc::clone(credential))
            }
            Some(credential) if credential.is_valid_at(now) => {
                CredentialState::Expiring(Arc::clone(credential))
            }
            _ => CredentialState::Missing,
        }
    }

    async fn credential(self: &Arc<Self>) -> Result<Arc<Credential>> {
        match self.state() {
            CredentialState::Valid(credential) => return Ok(credential),
            CredentialState::Expiring(credential) => {
                self.refresh_in_background();
                return Ok(credential);
            }
            CredentialState::Missing => {}
        }
        let loading = Arc::clone(&self.loading).lock_owned().await;
        // A provider may return the same credential until the moment at which it expires.
        let is_due = !self.was_loaded_recently() || self.cache.lock().has_succeeded;
        if matches!(self.state(), CredentialState::Missing) && is_due {
            let _ = self.spawn_load(loading, false).await;
        }
        match self.state() {
            CredentialState::Valid(credential) | CredentialState::Expiring(credential) => {
                Ok(credential)
            }
            CredentialState::Missing => Err(self.no_credentials().await),
        }
    }

    /// Starts a background refresh, unless a load is recent or already in progress.
    fn refresh_in_background(self: &Arc<Self>) {
        if self.was_loaded_recently() {
            return;
        }
        if let Ok(loading) = Arc::clone(&self.loading).try_lock_owned() {
            self.spawn_load(loading, false);
        }
    }

    /// Spawns a task that loads and caches credentials while holding the `loading` lock.
    /// `after_rejection` is true if the store rejected the cached credential.
    fn spawn_load(
        self: &Arc<Self>,
        loading: OwnedMutexGuard<()>,
        after_rejection: bool,
    ) -> JoinHandle<()> {
        let loader = Arc::clone(self);
        tokio::spawn(async move {
            let files = loader.chain.file_stamps().await;
            let loaded = loader.load().await;
            let now = Some(loader.clock.elapsed());
            let mut cache = loader.cache.lock();
            (cache.loaded_at, cache.files) = (now, files);
            if after_rejection {
                cache.revalidated_at = now;
            }
            (cache.failure, cache.has_succeeded) = (None, matches!(loaded, Ok(Some(_))));
            match loaded {
                Ok(Some(credential)) => cache.credential = Some(Arc::new(credential)),
                Ok(None) => {}
                Err(error) => {
                    if cache.credential.is_some() {
                        tracing::warn!(%error, "failed to refresh AWS credentials");
                    }
                    cache.failure = Some(error);
                }
            }
            drop(cache);
            drop(loading);
        })
    }

    /// Loads credentials from the chain. Fails on timeout or if they have already expired.
    async fn load(&self) -> Result<Option<Credential>> {
        let timeout = if self.chain.runs_program() { PROCESS_LOAD_TIMEOUT } else { LOAD_TIMEOUT };
        let late = || Error::unavailable(format!("timed out after {timeout:?}"));
        let loaded =
            self.clock.timeout(timeout, self.chain.credential()).await.ok_or_else(late)??;
        let is_expired = |given: &Credential| !given.is_valid_at(Timestamp::now());
        if loaded.as_ref().is_some_and(is_expired) {
            return Err(Error::denied("the provider returned expired credentials"));
        }
        Ok(loaded)
    }

    fn was_loaded_recently(&self) -> bool {
        let loaded_at = self.cache.lock().loaded_at;
        loaded_at.is_some_and(|at| self.is_within(LOAD_INTERVAL, at))
    }

    /// Builds the error for a mount that has no usable credentials.
    async fn no_credentials(&self) -> Error {
        let (had, failure) = {
            let cache = self.cache.lock();
            (cache.credential.is_some(), cache.failure.as_ref().map(Error::duplicate))
        };
        if had {
            // The credentials expired and could not be renewed. Return `Unavailable`, as for a
            // store outage, so that cached data is still served.
            let why = failure.map(|failure| format!(": {}", failure.message())).unwrap_or_default();
            return Error::unavailable(format!("the AWS credentials have expired{why}"));
        }
        if let Some(failure) = failure {
            return failure.context("no AWS credentials were found");
        }
        let Some(file) = &self.file else {
            return Error::denied(
                "no AWS credentials were found; set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, \
                 configure a profile or a credentials file, attach an IAM role, or set anonymous \
                 = true for a public bucket",
            );
        };
        let shown = file.display();
        match tokio::fs::File::open(file).await {
            Err(error) => Error::denied(format!(
                "no AWS credentials were found: the credentials file {shown} can't be read"
            ))
            .with_source(error),
            Ok(_) => Error::denied(format!(
                "no AWS credentials were found: the credentials file {shown} has no key pair for \
                 the profile '{}'",
                self.profile
            )),
        }
    }

    fn is_within(&self, time: Duration, at: Duration) -> bool {
        self.clock.elapsed().saturating_sub(at) < time
    }
}

impl fmt::Debug for S3Signer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("S3Signer").field("anonymous", &self.0.is_none()).finish_non_exhaustive()
    }
}

/// Signs a request with an S3 client's credentials.
async fn sign_as(keys: &Credentials, parts: &mut Parts, scope: (&str, &str)) -> Result<()> {
    let credential = Credential {
        access_key_id: keys.access_key_id.to_string(),
        secret_access_key: keys.secret_access_key.to_string(),
        ..Credential::default()
    };
    sign(&Context::new(), &credential, parts, scope).await
}

pub(super) async fn sign(
    context: &Context,
    credential: &Credential,
    parts: &mut Parts,
    (service, region): (&str, &str),
) -> Result<()> {
    // reqsign refuses a credential in its last seconds, but the store accepts it.
    let is_ending = !credential.is_valid_at(Timestamp::now() + RENEW_BEFORE);
    let lasting = is_ending.then(|| Credential { expires_in: None, ..credential.clone() });
    let credential = lasting.as_ref().unwrap_or(credential);
    let spaced = collapse_spaces(&mut parts.headers);
    let wide = unicode::take_non_ascii(&mut parts.headers);
    let signed = RequestSigner::new(service, region)
        .sign_request(context, parts, Some(credential), None)
        .await;
    unicode::restore_and_sign(parts, wide, &credential.secret_access_key);
    parts.headers.extend(spaced);
    signed.map_err(|error| {
        let what = "failed to sign the request";
        Error::invalid(what).with_source(error.to_string())
    })
}

fn is_same(one: &Credential, other: &Credential) -> bool {
    one.access_key_id == other.access_key_id
        && one.secret_access_key == other.secret_access_key
        && one.session_token == other.session_token
}

/// Collapses runs of spaces in header values, which SigV4 requires and reqsign does not do. Returns
/// the original values, which are restored before sending.
fn collapse_spaces(headers: &mut HeaderMap) -> HeaderMap {
    let mut originals = HeaderMap::new();
    for (name, value) in headers.iter_mut() {
        if !value.as_bytes().windows(2).any(|pair| pair == b"  ") {
            continue;
        }
        let mut bytes = value.as_bytes().to_vec();
        bytes.dedup_by(|a, b| *a == b' ' && *b == b' ');
        if let Ok(collapsed) = HeaderValue::from_bytes(&bytes) {
            originals.insert(name, std::mem::replace(value, collapsed));
        }
    }
    originals
}
