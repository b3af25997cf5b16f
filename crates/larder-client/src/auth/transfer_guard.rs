// SPDX-License-Identifier: Apache-2.0
//! Enforces a key's byte rate limit during a transfer, and aborts the transfer if the key loses its
//! permission.

use std::sync::Arc;

use futures::{StreamExt, TryStreamExt};
use larder_core::{
    Clock, Path, Result,
    request::{self, Wait},
};
use larder_protocol::wire::{service::LoadService, write::ByteStream};
use larder_rights::{AccessControl, AccessRequest, Identity, RequestContext, Scope};

use super::authorizer::{Authorizer, permission_denied};
use crate::{
    Caller,
    access::{Action, AuthBasis},
    mount_table::MountTable,
    resources::Resources,
};

/// The identity and action against which a running transfer is checked.
#[derive(Debug)]
pub(crate) struct TransferGuard {
    identity: Arc<Identity>,
    context: RequestContext,
    action: Box<str>,
    pub(crate) is_delegated: bool,
}

/// Applies a key's rate limit, cache quota and current permissions to its transfers.
#[derive(Debug)]
pub(crate) struct TransferLimiter {
    worker: Arc<dyn LoadService>,
    mounts: Arc<MountTable>,
    clock: Clock,
    authorizer: Arc<Authorizer>,
}

impl TransferLimiter {
    pub(crate) fn new(resources: &Resources, authorizer: &Arc<Authorizer>) -> Arc<Self> {
        let Resources { mounts, clock, .. } = resources.clone();
        let worker = Arc::clone(&resources.worker.loads);
        let authorizer = Arc::clone(authorizer);
        Arc::new(Self { worker, mounts, clock, authorizer })
    }

    /// Creates the guard for a caller that is being admitted; `None` if the caller is unrestricted.
    pub(crate) fn transfer_guard(
        &self,
        caller: &Caller,
        action: Action,
        path: &Path,
    ) -> Option<TransferGuard> {
        let identity = self.authorizer.identity(caller)?;
        let action = match caller.permissions.basis(action, path.mount.as_str(), path.key.as_str())
        {
            AuthBasis::Policy(request) => request.action.into(),
            AuthBasis::Incidental => action.iam_action(path.key.as_str()).into(),
        };
        let is_delegated = self.mounts.delegated_auth_ttl(path.mount.as_str()).is_some();
        Some(TransferGuard { identity, context: caller.context(), action, is_delegated })
    }

    /// Attributes the file to the caller's key, for its cache quota and for prefetching.
    pub(crate) fn charge(&self, guard: Option<&TransferGuard>, path: &Path) {
        if let Some(key) = guard.and_then(TransferGuard::key_name) {
            self.worker.charge(path.clone(), key);
        }
    }

    /// Wraps a body in a transfer guard, unless the caller is unrestricted.
    pub(crate) fn guard_body(
        &self,
        caller: &Caller,
        action: Action,
        path: &Path,
        body: ByteStream,
    ) -> ByteStream {
        let Some(guard) = self.transfer_guard(caller, action, path) else { return body };
        self.charge(Some(&guard), path);
        let rights = Arc::clone(self.authorizer.rights());
        let all = Arc::new((guard, rights, self.clock.clone(), path.clone()));
        body.and_then(move |bytes| {
            let all = Arc::clone(&all);
            async move {
                let (guard, rights, clock, path) = &*all;
                guard.throttle(rights, clock, path, bytes.len() as u64).await.map(|()| bytes)
            }
        })
        .boxed()
    }
}

impl TransferGuard {
    /// Returns the name of the caller's key.
    pub(crate) fn key_name(&self) -> Option<&str> {
        self.identity.key().map(|_| self.identity.name())
    }

    pub(crate) fn is_outdated(&self, rights: &AccessControl) -> bool {
        self.depends_on_time() || rights.refresh(&self.identity).is_some()
    }

    /// Returns whether a date condition can revoke the permission during the transfer.
    pub(crate) fn depends_on_time(&self) -> bool {
        self.identity.depends_on_time()
    }

    pub(crate) fn is_rate_limited(&self) -> bool {
        self.identity.limits().bytes_per_second.is_some()
    }

    /// Returns whether the caller's policy allows the same transfer of another file.
    pub(crate) fn allows(&self, path: &Path) -> bool {
        let scope = Scope::File(path.key.name());
        let request = AccessRequest { action: &self.action, mount: path.mount.as_str(), scope };
        self.identity.authorize(&request, &self.context, self.is_delegated).allowed
    }

    /// Charges `bytes` to the rate limit, waits if necessary, and rechecks the permission.
    ///
    /// Fails with `Denied` if the permission was revoked.
    pub(crate) async fn throttle(
        &self,
        rights: &AccessControl,
        clock: &Clock,
        path: &Path,
        bytes: u64,
    ) -> Result<()> {
        let wait = rights
            .refresh(&self.identity)
            .as_ref()
            .unwrap_or(&self.identity)
            .throttle_bytes(clock, bytes);
        if !wait.is_zero() {
            request::note_path(path.mount.as_str(), &[path.key.name()]);
            let _waiting = request::wait(Wait::KeyLimit);
            Box::pin(clock.sleep(wait)).await;
        }
        let timed = || self.depends_on_time().then(|| Arc::clone(&self.identity));
        let Some(identity) = rights.refresh(&self.identity).or_else(timed) else { return Ok(()) };
        let action = &self.action;
        let scope = Scope::File(path.key.name());
        let request = AccessRequest { action, mount: path.mount.as_str(), scope };
        if identity.authorize(&request, &self.context, self.is_delegated).allowed {
            Ok(())
        } else {
            Err(permission_denied(&request))
        }
    }
}
