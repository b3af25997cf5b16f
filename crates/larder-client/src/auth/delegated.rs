// SPDX-License-Identifier: Apache-2.0
//! Delegated authorization: the backing store decides whether a caller has access. Before the cache
//! is consulted, Larder sends the store a request signed with the caller's own credentials. That
//! request transfers no file data.
//!
//! A successful check is cached, keyed by the credentials and the file version or listing. Denials
//! are not cached. The caller's signature has already been verified when this module is called.

use std::{sync::Arc, time::Duration};

use futures::{StreamExt, stream};
use http::{
    HeaderMap, HeaderValue, Method,
    header::{ETAG, IF_MATCH},
};
use larder_core::{
    Clock, Credentials, Error, ErrorKind, FixedCache, MountName, Path, Result, Version,
};
use larder_protocol::wire::{
    message::{StatReply, StatRequest},
    service::{MetadataService, WriteService},
    write::{Effect, ForwardRequest},
};
use larder_rights::{AccessRequest, PolicyDecision, Scope, action};

use super::authorizer::{Authorizer, permission_denied};
use crate::{
    Caller, access::AccessRecord, mount_table::MountTable, resources::Resources,
    worker_link::WorkerLink,
};

const CACHE_ENTRIES_MAX: usize = 65_536;

/// Successful authorizations by stores, each with the authorized version and its expiry time.
#[derive(Debug, Default)]
pub(crate) struct DelegatedAuthCache(
    FixedCache<AuthKey, (Option<Version>, Duration), CACHE_ENTRIES_MAX>,
);

/// Who was authorized for what, and at which revision of the mount table.
type AuthKey = (Credentials, AuthTarget, u64);

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
enum AuthTarget {
    File(Path),
    /// A listing, with its prefix and delimiter.
    Listing(MountName, String, Option<String>),
}

/// Asks the backing store whether a caller may read or list, and caches successful checks.
#[derive(Debug)]
pub struct DelegatedAuth {
    auth_cache: DelegatedAuthCache,
    worker: Arc<WorkerLink<dyn MetadataService>>,
    forwarder: Arc<dyn WriteService>,
    mounts: Arc<MountTable>,
    clock: Clock,
    authorizer: Arc<Authorizer>,
}

impl DelegatedAuth {
    pub(crate) fn new(resources: &Resources, authorizer: &Arc<Authorizer>) -> Arc<Self> {
        Arc::new(Self {
            auth_cache: DelegatedAuthCache::default(),
            worker: WorkerLink::new(&resources.worker.metadata, &resources.clock),
            forwarder: Arc::clone(&resources.worker.writes),
            mounts: Arc::clone(&resources.mounts),
            clock: resources.clock.clone(),
            authorizer: Arc::clone(authorizer),
        })
    }

    /// Checks with the store that the caller may read a file, if authorization is delegated.
    ///
    /// Fails with `Denied` or `NotFound` from the store; `Unavailable` if it gives no usable
    /// response.
    pub async fn authorize_at_store(&self, caller: &Caller, path: &Path) -> Result<()> {
        self.check_with_store(caller, AuthTarget::File(path.clone()), None).await
    }

    /// Checks with the store that the caller may list a prefix, if authorization is delegated.
    pub async fn authorize_listing_at_store(
        &self,
        caller: &Caller,
        mount: &MountName,
        prefix: &str,
        delimiter: Option<&str>,
    ) -> Result<()> {
        let delimiter = delimiter.map(str::to_owned);
        let target = AuthTarget::Listing(mount.clone(), prefix.to_owned(), delimiter);
        self.check_with_store(caller, target, None).await
    }

    /// Runs the file lookup `find`, and returns its result if the store authorizes the caller to
    /// read the version found. If that version turns out to be stale, refreshes the file's metadata
    /// and retries once.
    pub(crate) async fn with_delegated_auth<T, F: Future<Output = Result<T>>>(
        &self,
        caller: &Caller,
        access: &mut AccessRecord,
        path: &Path,
        find: impl Fn() -> F,
        version: fn(&T) -> &Version,
    ) -> Result<T> {
        let once = || async {
            self.authorize_at_store(caller, path).await?;
            let found = find().await?;
            let version = version(&found).clone();
            self.check_with_store(caller, AuthTarget::File(path.clone()), Some(version))
                .await
                .map(|()| found)
        };
        let mut found = Box::pin(once()).await;
        if found.as_ref().is_err_and(|error| error.kind() == ErrorKind::Stale) {
            self.worker
                .fetch_status(StatRequest { now: true, ..StatRequest::new(path.clone()) })
                .await?;
            found = Box::pin(once()).await;
        }
        self.record_store_result(caller, access, action::GET, found)
    }

    /// Returns a file's metadata for an admitted caller, applying delegated authorization.
    pub(crate) async fn authorized_status(
        &self,
        caller: &Caller,
        access: &mut AccessRecord,
        request: StatRequest,
    ) -> Result<StatReply> {
        if self.authorizer.signer(caller, request.path.mount.as_str()).is_none() {
            return access.record_result(self.worker.fetch_status(request).await);
        }
        let find = || self.worker.fetch_status(request.clone());
        Box::pin(
            self.with_delegated_auth(caller, access, &request.path, find, |it| &it.status.version),
        )
        .await
    }

    /// Records the result in the access log, attributing any denial to the store.
    pub(crate) fn record_store_result<T>(
        &self,
        caller: &Caller,
        access: &mut AccessRecord,
        action: &str,
        result: Result<T>,
    ) -> Result<T> {
        if let (Err(error), Some(identity)) = (&result, self.authorizer.identity(caller))
            && error.kind() == ErrorKind::Denied
        {
            let denial = PolicyDecision { allowed: false, statement: Some(Arc::from("store")) };
            access.record_decision(&identity, action, denial);
        }
        access.record_result(result)
    }

    async fn check_with_store(
        &self,
        caller: &Caller,
        target: AuthTarget,
        version: Option<Version>,
    ) -> Result<()> {
        let (AuthTarget::File(Path { mount, .. }) | AuthTarget::Listing(mount, ..)) = &target;
        let (Some(credentials), Some(ttl)) = (
            self.authorizer.signer(caller, mount.as_str()),
            self.mounts.delegated_auth_ttl(mount.as_str()),
        ) else {
            return Ok(());
        };
        let cache_key = (credentials.clone(), target.clone(), self.mounts.revision());
        let now = self.clock.elapsed();
        // With a `version`, compare only the versions. The caller has just checked the expiry time,
        // by calling this with `None`.
        let is_valid = |(known, until): (Option<Version>, _)| {
            if version.is_some() { known == version } else { now < until }
        };
        if self.auth_cache.0.get(&cache_key).is_some_and(is_valid) {
            return Ok(());
        }
        let mut request = target
            .request(&self.mounts.mount(mount)?.bucket.unwrap_or_default().prefix, credentials);
        let etag =
            version.as_ref().and_then(|it| HeaderValue::from_bytes(it.to_etag().as_bytes()).ok());
        request.headers.extend(etag.map(|etag| (IF_MATCH, etag)));
        let reply = self.worker.with_timeout(self.forwarder.forward(request)).await?;
        let store_version =
            reply.headers.get(ETAG).and_then(|it| it.to_str().ok()).map(Version::from_etag);
        self.auth_cache.0.remove(&cache_key);
        match reply.status.as_u16() {
            200 if version.is_none() || version == store_version => {
                self.auth_cache.0.insert(cache_key, (store_version, now + ttl))
            }
            200 | 412 => return Err(Error::stale("the file was overwritten; retry the request")),
            404 | 405 => return Err(Error::not_found("the file does not exist in the store")),
            400..=403 => {
                return Err(
                    permission_denied(&target.access_request()).context("denied by the store")
                );
            }
            code => {
                return Err(Error::unavailable(format!(
                    "authorization check failed: the store returned HTTP {code}"
                )));
            }
        }
        Ok(())
    }
}

impl AuthTarget {
    fn access_request(&self) -> AccessRequest<'_> {
        match self {
            Self::File(path) => AccessRequest {
                action: action::GET,
                mount: path.mount.as_str(),
                scope: Scope::File(path.key.name()),
            },
            Self::Listing(mount, prefix, _) => AccessRequest {
                action: action::LIST,
                mount: mount.as_str(),
                scope: Scope::Listing(Some(prefix), None),
            },
        }
    }

    /// Builds the authorization request for the store. `root` is the mount's key prefix.
    fn request(&self, root: &str, signer: Credentials) -> ForwardRequest {
        let name = [root, self.access_request().scope.key()].concat();
        let (mount, method, query) = match self {
            Self::File(path) => {
                (&path.mount, Method::HEAD, vec![("versionId", path.key.version_id())])
            }
            Self::Listing(mount, _, delimiter) => {
                let query = vec![
                    ("list-type", Some("2")),
                    ("max-keys", Some("1")),
                    ("prefix", Some(&name)),
                    ("delimiter", delimiter.as_deref()),
                ];
                (mount, Method::GET, query)
            }
        };
        ForwardRequest {
            mount: mount.clone(),
            query: query
                .into_iter()
                .filter_map(|(name, value)| Some((name.to_owned(), value?.to_owned())))
                .collect(),
            name: (method == Method::HEAD).then_some(name),
            method,
            headers: HeaderMap::new(),
            length: 0,
            body: stream::empty().boxed(),
            trailer: None,
            effect: Effect::None,
            signer: Some(signer),
        }
    }
}
