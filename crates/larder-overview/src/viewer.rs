// SPDX-License-Identifier: Apache-2.0
//! Decides which names in the overview a caller may see.

use std::sync::Arc;

use larder_client::{
    Caller, MountRecord, Principal,
    dataset::PinReport,
    rights::{AccessRequest, Identity, RequestContext, Scope, action},
};
use larder_core::{MountName, Path, StoreKind};

/// The access level of the caller viewing the overview.
#[derive(Debug)]
pub enum Viewer {
    /// Sees statistics, and the names of nodes and mounts.
    Anonymous,
    /// A caller with a named access key. Sees what `Anonymous` sees, plus the URIs of mounts, its
    /// own activity and the prefixes that it may list.
    Named(Arc<Identity>, RequestContext),
    /// Sees everything.
    Owner,
}

impl Viewer {
    /// Returns the viewer for a caller over HTTP or the control socket.
    pub fn of(caller: &Caller) -> Self {
        match &caller.principal {
            Principal::Anonymous => Self::Anonymous,
            Principal::Restricted(_, identity) => {
                Self::Named(Arc::clone(identity), caller.context())
            }
            Principal::Key(_) | Principal::User(_) => Self::Owner,
        }
    }

    /// Returns whether the viewer may see everything.
    pub fn is_owner(&self) -> bool {
        matches!(self, Self::Owner)
    }

    pub(crate) fn has_key(&self) -> bool {
        !matches!(self, Self::Anonymous)
    }

    /// Returns whether the viewer may list `/mount/prefix`. The store is not consulted, so a policy
    /// must allow it.
    pub fn sees(&self, location: &str) -> bool {
        let Self::Named(identity, context) = self else { return self.is_owner() };
        let Ok(path) = location.parse::<Path>() else { return false };
        let name = path.key.as_str();
        let scope = Scope::Listing(Some(name), Some("/"));
        let request = AccessRequest { action: action::LIST, mount: path.mount.as_str(), scope };
        location.starts_with('/')
            && !path.mount.is_root()
            && identity.authorize(&request, context, false).allowed
            && !identity.hides_others(&request, context)
    }

    /// Returns whether the viewer may list something in `mount`.
    pub fn browses(&self, mount: &MountName) -> bool {
        let Self::Named(identity, context) = self else { return self.is_owner() };
        let scope = Scope::Listing(Some(""), Some("/"));
        let request = AccessRequest { action: action::LIST, mount: mount.as_str(), scope };
        identity.authorize(&request, context, false).allowed
    }

    /// Returns whether the viewer may see a mount's name. A snapshot is shown only to viewers who
    /// may list the entire snapshot.
    pub(crate) fn sees_mount(&self, mount: &MountRecord) -> bool {
        mount.kind != StoreKind::Snapshot || self.sees(&mount.name.directory())
    }

    /// Returns `pin` without the name of its team, unless that is the viewer's to see.
    pub fn redact_pin(&self, pin: PinReport) -> PinReport {
        PinReport { share: pin.share.filter(|it| self.sees_key(it)), ..pin }
    }

    pub(crate) fn sees_key(&self, key: &str) -> bool {
        self.is_owner() || matches!(self, Self::Named(identity, _) if identity.name() == key)
    }
}
