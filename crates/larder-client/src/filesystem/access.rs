// SPDX-License-Identifier: Apache-2.0
//! The authorization and access log methods of [`Filesystem`].

use std::sync::Arc;

use larder_core::{MountName, Path, Result};
use larder_rights::{AccessControl, AccessRequest, Identity, PolicyDecision};

use super::Filesystem;
use crate::{Caller, Grant, access::AccessLog, auth::LookupGrant, usage::UsageTracker};

impl Filesystem {
    /// Returns the access control state, which holds the named access keys and their policies.
    pub fn rights(&self) -> &Arc<AccessControl> {
        self.authorizer.rights()
    }

    /// Returns the caller's current identity and policies; `None` if the caller is unrestricted.
    pub fn identity(&self, caller: &Caller) -> Option<Arc<Identity>> {
        self.authorizer.identity(caller)
    }

    /// Evaluates the caller's policies without logging.
    pub fn evaluate(&self, caller: &Caller, request: &AccessRequest<'_>) -> PolicyDecision {
        self.authorizer.evaluate(caller, request)
    }

    /// Authorizes a request, and logs the decision.
    ///
    /// # Errors
    /// `Denied`, with the same message whether or not the target exists.
    pub fn authorize(&self, caller: &Caller, request: &AccessRequest<'_>) -> Result<Grant> {
        self.authorizer.authorize(caller, request)
    }

    /// Authorizes an additional access that a request needs, and adds the permission to `grant`.
    ///
    /// # Errors
    /// As [`Filesystem::authorize`]; the grant is then unchanged.
    pub fn extend_grant(&self, grant: &mut Grant, request: &AccessRequest<'_>) -> Result<()> {
        self.authorizer.extend_grant(grant, request)
    }

    /// Checks that a caller still has a permission. Only a denial is logged.
    pub fn reauthorize(&self, caller: &Caller, request: &AccessRequest<'_>) -> Result<()> {
        self.authorizer.reauthorize(caller, request)
    }

    /// Logs a policy decision that the caller has already evaluated, and fails if it is a denial.
    /// Does not create a grant.
    ///
    /// # Errors
    /// `Denied` unless the decision allows the request.
    pub fn enforce_decision(
        &self,
        caller: &Caller,
        request: &AccessRequest<'_>,
        decision: PolicyDecision,
    ) -> Result<()> {
        self.authorizer.enforce_decision(caller, request, decision)
    }

    /// Counts a request against its key's rate limit, and waits until it may proceed.
    ///
    /// # Errors
    /// `Exhausted` if the wait would be too long.
    pub fn throttle(&self, caller: &Caller) -> impl Future<Output = Result<()>> {
        self.authorizer.throttle(caller)
    }

    /// Returns the usage tracker.
    pub fn usage(&self) -> &UsageTracker {
        self.authorizer.usage()
    }

    /// Enables access logging. Only the first call has an effect.
    pub fn set_access_log(&self, log: AccessLog) {
        self.authorizer.set_access_log(log)
    }

    /// Returns the access log, if it is enabled.
    pub fn access_log(&self) -> Option<&Arc<AccessLog>> {
        self.authorizer.access_log()
    }

    /// Checks up front that the mount is writable, before a bulk write starts.
    ///
    /// # Errors
    /// `NotFound` for an unknown mount, `Denied` for a read-only mount.
    pub fn check_writable(&self, mount: &MountName) -> Result<()> {
        self.authorizer.check_writable(mount)
    }

    /// Checks that Larder may use the mount's own credentials to make changes for this caller.
    ///
    /// # Errors
    /// `Denied` if the mount delegates authorization to its store, which can only authorize
    /// forwarded requests.
    pub fn check_direct_write(&self, caller: &Caller, mount: &MountName) -> Result<()> {
        self.authorizer.check_direct_write(caller, mount)
    }

    /// Checks with the store that the caller may read a file, if authorization is delegated.
    ///
    /// # Errors
    /// `Denied` or `NotFound` from the store; `Unavailable` if it gives no usable response.
    pub fn authorize_at_store(
        &self,
        caller: &Caller,
        path: &Path,
    ) -> impl Future<Output = Result<()>> {
        self.delegated.authorize_at_store(caller, path)
    }

    /// Checks with the store that the caller may list a prefix, if authorization is delegated.
    pub fn authorize_listing_at_store(
        &self,
        caller: &Caller,
        mount: &MountName,
        prefix: &str,
        delimiter: Option<&str>,
    ) -> impl Future<Output = Result<()>> {
        self.delegated.authorize_listing_at_store(caller, mount, prefix, delimiter)
    }

    /// Authorizes a request that targets a mount rather than a file in it. If no policy statement
    /// matches, a caller with any permission inside the mount still gets a lookup-only grant.
    pub fn authorize_mount(&self, caller: &Caller, request: &AccessRequest<'_>) -> Result<Grant> {
        self.visibility.authorize_mount(caller, request)
    }

    /// Authorizes the lookup of a name, whose key is given without a final slash.
    ///
    /// # Errors
    /// `Denied` if the caller may see neither a file nor a directory of that name.
    pub fn authorize_lookup(
        &self,
        caller: &Caller,
        file: &Path,
    ) -> impl Future<Output = Result<LookupGrant>> {
        self.visibility.authorize_lookup(caller, file)
    }

    /// Authorizes a lookup of `path`, which is already known to be a directory (trailing slash) or
    /// a file.
    pub fn authorize_known(
        &self,
        caller: &Caller,
        path: &Path,
    ) -> impl Future<Output = Result<Grant>> {
        self.visibility.authorize_known(caller, path)
    }

    /// Returns whether the caller has any permission within a mount. Assumes that it does if the
    /// mount delegates the caller's authorization to its store.
    pub fn has_any_permission(&self, caller: &Caller, mount: &str) -> bool {
        self.visibility.has_any_permission(caller, mount)
    }

    /// Returns whether a mount is visible to the caller.
    pub fn shows_mount(&self, caller: &Caller, mount: &str) -> bool {
        self.visibility.shows_mount(caller, mount)
    }

    /// Returns whether a mount appears in the caller's list of mounts. A snapshot may contain a
    /// prefix that belongs to another access key, so it appears only if the caller may list the
    /// entire snapshot.
    pub fn lists_mount(&self, caller: &Caller, mount: &str) -> bool {
        self.visibility.lists_mount(caller, mount)
    }
}
