// SPDX-License-Identifier: Apache-2.0
//! Tells the worker which files a key may read, so that nothing else is prefetched for it.

use std::sync::Arc;

use larder_core::Path;
use larder_protocol::wire::service::ReadPermissions;
use larder_rights::{AccessControl, AccessRequest, RequestContext, Scope, Transport};

use crate::{access::Action, mount_table::MountTable};

/// Evaluates the policies of named keys outside of any request.
#[derive(Debug)]
pub(crate) struct KeyPermissions {
    pub(crate) rights: Arc<AccessControl>,
    pub(crate) mounts: Arc<MountTable>,
}

impl ReadPermissions for KeyPermissions {
    /// A permission that depends on the client's address does not count, since that is unknown.
    fn may_read(&self, key: &str, path: &Path) -> bool {
        let mount = path.mount.as_str();
        let name = path.key.name();
        let action = Action::Read.iam_action(path.key.as_str());
        let request = AccessRequest { action, mount, scope: Scope::File(name) };
        let context = RequestContext { transport: Transport::Tls, ..RequestContext::default() };
        let is_delegated = self.mounts.delegated_auth_ttl(mount).is_some();
        self.rights.named_identity(key).authorize(&request, &context, is_delegated).allowed
    }
}
