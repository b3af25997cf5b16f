// SPDX-License-Identifier: Apache-2.0
//! The authorization and access log methods of [`Filesystem`].

use std::sync::Arc;

use larder_core::Result;
use larder_rights::{AccessControl, AccessRequest, Identity};

use super::Filesystem;
use crate::{Caller, Grant};

impl Filesystem {
    /// Returns the access control state, which holds the named access keys and their policies.
    pub fn rights(&self) -> &Arc<AccessControl> {
        self.authorizer.rights()
    }

    /// Returns the caller's current identity and policies; `None` if the caller is unrestricted.
    pub fn identity(&self, caller: &Caller) -> Option<Arc<Identity>> {
        self.authorizer.identity(caller)
    }

    /// Authorizes a request, and logs the decision.
    ///
    /// Fails with `Denied`, with the same message whether or not the target exists.
    pub fn authorize(&self, caller: &Caller, request: &AccessRequest<'_>) -> Result<Grant> {
        self.authorizer.authorize(caller, request)
    }

    /// Returns the component that decides and logs each access.
    pub fn authorizer(&self) -> &crate::Authorizer {
        &self.authorizer
    }

    /// Returns the component that asks a store whether a caller may read.
    pub fn delegated(&self) -> &crate::DelegatedAuth {
        &self.delegated
    }

    /// Returns the component that decides which mounts and names a caller sees.
    pub fn visibility(&self) -> &crate::Visibility {
        &self.visibility
    }
}
