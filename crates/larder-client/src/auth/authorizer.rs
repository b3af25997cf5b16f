// SPDX-License-Identifier: Apache-2.0
//! Authorization: evaluates a caller's policies, and returns the [`Grant`] that changes require.
//!
//! A read is a single call, evaluated on admission. Other requests take several calls, so the front
//! end first authorizes the request as a whole.

use std::{
    sync::{Arc, OnceLock},
    time::Duration,
};

use larder_core::{
    Clock, Credentials, Error, MountName, Result, path,
    request::{self, Wait},
};
use larder_rights::{AccessControl, AccessRequest, Identity, PolicyDecision, action};

use crate::{
    Caller, FrontEndKind, Grant, Principal,
    access::{AccessLog, AccessRecord, Action},
    mount_table::MountTable,
    resources::Resources,
    usage::UsageTracker,
};

/// Maximum time an S3 request waits for its access key's rate limit. Requests through the FUSE
/// mount wait indefinitely.
const THROTTLE_WAIT_MAX: Duration = Duration::from_secs(1);

/// Evaluates policies, admits calls, and owns the access log and the usage counters.
#[derive(Debug)]
pub struct Authorizer {
    access_log: OnceLock<Arc<AccessLog>>,
    pub(super) usage: UsageTracker,
    pub(super) mounts: Arc<MountTable>,
    rights: Arc<AccessControl>,
    clock: Clock,
}

impl Authorizer {
    pub(crate) fn new(resources: &Resources) -> Arc<Self> {
        let Resources { mounts, rights, clock, .. } = resources.clone();
        let usage = UsageTracker::default();
        Arc::new(Self { access_log: OnceLock::new(), usage, mounts, rights, clock })
    }

    /// Returns the access control state, which holds the named access keys and their policies.
    pub(crate) fn rights(&self) -> &Arc<AccessControl> {
        &self.rights
    }

    /// Returns the caller's current identity and policies; `None` if the caller is unrestricted.
    pub(crate) fn identity(&self, caller: &Caller) -> Option<Arc<Identity>> {
        match (&caller.principal, caller.front_end) {
            (Principal::Restricted(_, identity), _) => {
                self.rights().refresh(identity).or_else(|| Some(Arc::clone(identity)))
            }
            (Principal::User(user), FrontEndKind::Mount) => self.rights().user_identity(*user),
            (Principal::Anonymous, FrontEndKind::S3) => self.rights().anonymous_identity(),
            _ => None,
        }
    }

    /// Evaluates the caller's policies without logging.
    pub fn evaluate(&self, caller: &Caller, request: &AccessRequest<'_>) -> PolicyDecision {
        match self.identity(caller) {
            Some(identity) => self.evaluate_identity(&identity, caller, request),
            None => PolicyDecision { allowed: true, statement: None },
        }
    }

    pub(super) fn evaluate_identity(
        &self,
        identity: &Identity,
        caller: &Caller,
        request: &AccessRequest<'_>,
    ) -> PolicyDecision {
        // The store does not know about snapshots, so it cannot authorize access to one.
        let origin = identity.origin(request.mount);
        if origin != request.mount
            && identity.key().is_some()
            && self.mounts.delegated_auth_ttl(origin).is_some()
        {
            let statement = Some("a snapshot of a mount whose store decides".into());
            return PolicyDecision { allowed: false, statement };
        }
        let is_delegated = self.mounts.delegated_auth_ttl(request.mount).is_some();
        identity.authorize(request, &caller.context(), is_delegated)
    }

    /// Authorizes a request, and logs the decision.
    pub(crate) fn authorize(&self, caller: &Caller, request: &AccessRequest<'_>) -> Result<Grant> {
        let mut grant = Grant::of(caller);
        self.extend_grant(&mut grant, request).map(|()| grant)
    }

    /// Authorizes an additional access that a request needs, and adds the permission to `grant`.
    ///
    /// # Errors
    /// As [`crate::Filesystem::authorize`]; the grant is then unchanged.
    pub fn extend_grant(&self, grant: &mut Grant, request: &AccessRequest<'_>) -> Result<()> {
        if let Some(identity) = self.identity(grant) {
            let decision = self.evaluate_identity(&identity, grant, request);
            self.enforce_decision(grant, request, decision)?;
            grant.allow(request);
        }
        Ok(())
    }

    /// Checks that a caller still has a permission. Only a denial is logged.
    pub fn reauthorize(&self, caller: &Caller, request: &AccessRequest<'_>) -> Result<()> {
        let decision = self.evaluate(caller, request);
        if decision.allowed { Ok(()) } else { self.enforce_decision(caller, request, decision) }
    }

    /// Logs a policy decision that the caller has already evaluated, and fails if it is a denial.
    /// Does not create a grant.
    ///
    /// Fails with `Denied` unless the decision allows the request.
    pub fn enforce_decision(
        &self,
        caller: &Caller,
        request: &AccessRequest<'_>,
        decision: PolicyDecision,
    ) -> Result<()> {
        let Some(identity) = self.identity(caller) else { return Ok(()) };
        let action = match request.action {
            action::LIST => Action::List,
            action::DELETE | "s3:DeleteObjectVersion" => Action::Remove,
            other if other.starts_with("s3:Get") => Action::Read,
            _ => Action::Write,
        };
        // If the request names no valid mount, use a placeholder. Its log line takes the bucket
        // from the HTTP request instead.
        let mount = MountName::new(request.mount).or_else(|_| MountName::new("none"))?;
        if !decision.allowed {
            self.usage.account(caller, mount.as_str(), request.scope.key()).record_denial();
        }
        self.begin_access(caller, action, &mount, request.scope.key())
            .enforce(&identity, request, decision)
    }

    /// Counts a request against its key's rate limit, and waits until it may proceed.
    ///
    /// Fails with `Exhausted` if the wait would be too long.
    pub async fn throttle(&self, caller: &Caller) -> Result<()> {
        let Some(identity) = self.identity(caller) else { return Ok(()) };
        let max_wait =
            if caller.front_end == FrontEndKind::S3 { THROTTLE_WAIT_MAX } else { Duration::MAX };
        let wait = identity.throttle_request(&self.clock, max_wait)?;
        if !wait.is_zero() {
            let _waiting = request::wait(Wait::KeyLimit);
            Box::pin(self.clock.sleep(wait)).await;
        }
        Ok(())
    }

    /// Returns the caller's credentials if the mount delegates authorization to its store.
    pub(crate) fn signer(&self, caller: &Caller, mount: &str) -> Option<Credentials> {
        let identity = self.identity(caller)?;
        self.mounts.delegated_auth_ttl(mount)?;
        Some(identity.key()?.credentials().clone())
    }

    /// Returns the usage tracker.
    pub fn usage(&self) -> &UsageTracker {
        &self.usage
    }

    pub(super) fn begin_access(
        &self,
        caller: &Caller,
        action: Action,
        mount: &MountName,
        key: &str,
    ) -> AccessRecord {
        match self.access_log.get() {
            Some(log) => log.begin(caller, action, mount, key),
            None => AccessRecord::default(),
        }
    }

    /// Enables access logging. Only the first call has an effect.
    pub fn set_access_log(&self, log: AccessLog) {
        // Keep the first log: a second one would write to the same file.
        let _ = self.access_log.set(Arc::new(log));
    }

    /// Returns the access log, if it is enabled.
    pub fn access_log(&self) -> Option<&Arc<AccessLog>> {
        self.access_log.get()
    }
}

impl AccessRecord {
    pub(crate) fn enforce(
        &mut self,
        identity: &Arc<Identity>,
        request: &AccessRequest<'_>,
        decision: PolicyDecision,
    ) -> Result<()> {
        let outcome = if decision.allowed { Ok(()) } else { Err(permission_denied(request)) };
        self.record_decision(identity, request.action, decision);
        self.record_result(outcome)
    }
}

pub(crate) fn permission_denied(
    AccessRequest { action, mount, scope }: &AccessRequest<'_>,
) -> Error {
    let path = path::join(mount, scope.key());
    Error::denied(format!("this key lacks permission {action} for {path}"))
}
