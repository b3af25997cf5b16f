// SPDX-License-Identifier: Apache-2.0
//! Decides which mounts and names a caller can see. A file system needs name lookups, but IAM has
//! no action for them. A caller may therefore look up the files that it may list, read or change,
//! and their parent directories.

use std::sync::Arc;

use larder_core::{Key, Path, Result, path};
use larder_rights::{
    AccessRequest, PolicyDecision, Scope,
    action::{self, DELETE, GET, LIST, PUT},
};

use super::{authorizer::Authorizer, delegated::DelegatedAuth};
use crate::{Caller, Grant, mount_table::MountTable, resources::Resources};

/// Permission to look up one name.
#[derive(Debug)]
pub struct LookupGrant {
    /// A grant that allows only reading the metadata of the name being looked up.
    pub grant: Grant,
    /// Whether the name may resolve to a file, rather than only to a directory.
    pub shows_file: bool,
}

/// Decides which mounts and names a caller may see.
#[derive(Debug)]
pub struct Visibility {
    mounts: Arc<MountTable>,
    authorizer: Arc<Authorizer>,
    delegated: Arc<DelegatedAuth>,
}

impl Visibility {
    pub(crate) fn new(
        resources: &Resources,
        authorizer: &Arc<Authorizer>,
        delegated: &Arc<DelegatedAuth>,
    ) -> Arc<Self> {
        Arc::new(Self {
            mounts: Arc::clone(&resources.mounts),
            authorizer: Arc::clone(authorizer),
            delegated: Arc::clone(delegated),
        })
    }

    /// Authorizes a request that targets a mount rather than a file in it. If no policy statement
    /// matches, a caller with any permission inside the mount still gets a lookup-only grant.
    pub fn authorize_mount(&self, caller: &Caller, request: &AccessRequest<'_>) -> Result<Grant> {
        let exists = || {
            let points = self.mounts.points();
            let directory = points.resolve(&path::join(request.mount, ""));
            directory.is_ok_and(|it| points.contains(&it.mount) || !points.inside(&it).is_empty())
        };
        if self.authorizer.evaluate(caller, request) != PolicyDecision::default()
            || !(exists() && self.has_any_permission(caller, request.mount))
        {
            return self.authorizer.authorize(caller, request);
        }
        let decision = PolicyDecision::allow("a right in the mount");
        self.authorizer.enforce_decision(caller, request, decision)?;
        let mut grant = Grant::of(caller);
        grant.allow_lookup(request.mount, "");
        Ok(grant)
    }

    /// Authorizes the lookup of a name, whose key is given without a final slash.
    ///
    /// Fails with `Denied` if the caller may see neither a file nor a directory of that name.
    pub async fn authorize_lookup(&self, caller: &Caller, file: &Path) -> Result<LookupGrant> {
        let mut grant = Grant::of(caller);
        let Some(identity) = self.authorizer.identity(caller) else {
            return Ok(LookupGrant { grant, shows_file: true });
        };
        let mount = file.mount.as_str();
        let key = file.key.as_str();
        let context = caller.context();
        let above = &key[..key.rfind('/').map_or(0, |at| at + 1)];
        let below = format!("{key}/");
        let listing =
            AccessRequest { action: LIST, mount, scope: Scope::Listing(Some(above), Some("/")) };
        let of_file = |action| AccessRequest { action, mount, scope: Scope::File(key) };
        let may = |request: AccessRequest<'_>| {
            self.authorizer.evaluate_identity(&identity, caller, &request).allowed
        };
        let lists_directory = may(listing) && !identity.hides(&listing, &below, &context);
        let lists_file = lists_directory && !identity.hides(&listing, key, &context);
        let shows_file = if self.authorizer.signer(caller, mount).is_some() {
            (lists_file
                && self
                    .delegated
                    .authorize_listing_at_store(caller, &file.mount, above, Some("/"))
                    .await
                    .is_ok())
                || (may(of_file(GET))
                    && self.delegated.authorize_at_store(caller, file).await.is_ok())
        } else if lists_file || [GET, PUT, DELETE].into_iter().any(|it| may(of_file(it))) {
            true
        } else if lists_directory || identity.has_access_below(mount, &below, &context) {
            false
        } else {
            self.authorizer.reauthorize(caller, &of_file(GET)).map(|()| true)?
        };
        grant.allow_lookup(mount, key);
        Ok(LookupGrant { grant, shows_file })
    }

    /// Authorizes a lookup of `path`, which is already known to be a directory (trailing slash) or
    /// a file.
    pub async fn authorize_known(&self, caller: &Caller, path: &Path) -> Result<Grant> {
        let key = path.key.as_str();
        let name = Path::new(path.mount.clone(), Key::new(key.strip_suffix('/').unwrap_or(key))?);
        if name.key.is_root() {
            let request =
                AccessRequest { action: LIST, mount: path.mount.as_str(), scope: Scope::Mount };
            return self.authorize_mount(caller, &request);
        }
        let LookupGrant { grant, shows_file } = self.authorize_lookup(caller, &name).await?;
        if !shows_file && !key.ends_with('/') {
            let request =
                AccessRequest { action: GET, mount: path.mount.as_str(), scope: Scope::File(key) };
            return self.authorizer.authorize(caller, &request);
        }
        Ok(grant)
    }

    /// Returns whether the caller has any permission within a mount. Assumes that it does if the
    /// mount delegates the caller's authorization to its store.
    pub fn has_any_permission(&self, caller: &Caller, mount: &str) -> bool {
        self.authorizer
            .identity(caller)
            .is_none_or(|it| it.has_access_below(mount, "", &caller.context()))
            || self.authorizer.signer(caller, mount).is_some()
    }

    /// Returns whether a mount is visible to the caller.
    pub fn shows_mount(&self, caller: &Caller, mount: &str) -> bool {
        let all = AccessRequest { action: action::LIST_MOUNTS, mount: "", scope: Scope::Mount };
        self.authorizer.evaluate(caller, &all).allowed || self.has_any_permission(caller, mount)
    }

    /// Returns whether a mount appears in the caller's list of mounts. A snapshot may contain a
    /// prefix that belongs to another access key, so it appears only if the caller may list the
    /// entire snapshot.
    pub fn lists_mount(&self, caller: &Caller, mount: &str) -> bool {
        let scope = Scope::Listing(Some(""), Some("/"));
        let all = AccessRequest { action: action::LIST, mount, scope };
        match self.authorizer.identity(caller).filter(|it| it.origin(mount) != mount) {
            Some(identity) => {
                self.authorizer.evaluate(caller, &all).allowed
                    && !identity.hides_others(&all, &caller.context())
            }
            None => self.shows_mount(caller, mount),
        }
    }
}
