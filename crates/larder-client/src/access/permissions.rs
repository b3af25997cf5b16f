// SPDX-License-Identifier: Apache-2.0
//! The permissions granted to a request, and the action under which each of its calls is evaluated.
//! See the `grant` module for the rules.

use std::sync::Arc;

use larder_rights::{
    AccessRequest, Scope,
    action::{GET, GET_VERSION},
};

use super::Action;

/// The permissions granted to a request. Empty for callers without a policy.
#[derive(Debug, Clone, Default)]
pub struct Permissions(Option<Arc<Vec<Permission>>>);

#[derive(Debug, Clone)]
struct Permission {
    /// The IAM action; `None` allows lookups only.
    action: Option<Box<str>>,
    mount: Box<str>,
    scope: OwnedScope,
}

#[derive(Debug, Clone)]
enum OwnedScope {
    Mount,
    File(Box<str>),
    Each(Box<str>),
    Names(Option<Box<str>>, Option<Box<str>>),
}

/// How a call is authorized.
#[derive(Debug, Clone, Copy)]
pub(crate) enum AuthBasis<'a> {
    /// The call is authorized by evaluating this access request against the caller's policies.
    Policy(AccessRequest<'a>),
    /// The call needs no policy check: it only looks up metadata for a request that is already
    /// authorized.
    Incidental,
}

impl Permissions {
    pub(crate) fn allow(&mut self, request: &AccessRequest<'_>) {
        let scope = match request.scope {
            Scope::Mount => OwnedScope::Mount,
            Scope::File(key) => OwnedScope::File(key.into()),
            Scope::Prefix(prefix) => OwnedScope::Each(prefix.into()),
            Scope::Listing(prefix, delimiter) => {
                OwnedScope::Names(prefix.map(Box::from), delimiter.map(Box::from))
            }
        };
        let action = Some(request.action.into());
        self.push(Permission { action, mount: request.mount.into(), scope });
    }

    pub(crate) fn allow_lookup(&mut self, mount: &str, key: &str) {
        let scope = OwnedScope::File(key.into());
        self.push(Permission { action: None, mount: mount.into(), scope });
    }

    fn push(&mut self, permission: Permission) {
        Arc::make_mut(self.0.get_or_insert_default()).push(permission);
    }

    /// Returns whether only lookups were granted.
    pub(crate) fn is_lookup_only(&self) -> bool {
        self.0.as_ref().is_some_and(|all| all.iter().all(|it| it.action.is_none()))
    }

    /// Returns how to authorize a call that performs `action` on `key`. For a listing, `key` is the
    /// prefix. Otherwise it is an object key, optionally with a version suffix.
    pub(crate) fn basis<'a>(
        &'a self,
        action: Action,
        mount: &'a str,
        key: &'a str,
    ) -> AuthBasis<'a> {
        let name = key.split('\0').next().unwrap_or_default();
        let find = |fits: &dyn Fn(&Permission) -> bool| self.for_mount(mount).find(|it| fits(it));
        let found = match action {
            Action::Stat | Action::List
                if find(&|it| it.needs_lookups() && it.covers_lookup(name)).is_some() =>
            {
                return AuthBasis::Incidental;
            }
            Action::Stat => find(&|it| it.covers_lookup(name)),
            Action::List => find(&|it| it.is_listing() && it.key() == name),
            Action::Read => find(&|it| it.is_read() && it.covers(name)),
            Action::Write | Action::Copy | Action::Remove => {
                find(&|it| it.is_change() && it.covers(name))
                    // A forwarded request may have no key, such as the start of a multipart upload.
                    // Use any permission to modify this mount for it.
                    .or_else(|| find(&|it| it.is_change() && name.is_empty()))
            }
        };
        let scope = match action {
            Action::List => Scope::Listing(Some(name), Some("/")),
            _ => Scope::File(name),
        };
        let own = AccessRequest { action: action.iam_action(key), mount, scope };
        AuthBasis::Policy(found.and_then(Permission::access_request).unwrap_or(own))
    }

    /// Returns whether this set contains at least one permission for `mount`.
    pub(crate) fn covers_mount(&self, mount: &str) -> bool {
        self.for_mount(mount).next().is_some()
    }

    /// Returns whether this set contains a permission to modify something in `mount`.
    pub(crate) fn allows_change(&self, mount: &str) -> bool {
        self.for_mount(mount).any(Permission::is_change)
    }

    fn for_mount<'a>(&'a self, mount: &'a str) -> impl Iterator<Item = &'a Permission> {
        self.0.iter().flat_map(|all| all.iter()).filter(move |it| *it.mount == *mount)
    }
}

impl Permission {
    fn access_request(&self) -> Option<AccessRequest<'_>> {
        let scope = match &self.scope {
            OwnedScope::Mount => Scope::Mount,
            OwnedScope::File(key) => Scope::File(key),
            OwnedScope::Each(prefix) => Scope::Prefix(prefix),
            OwnedScope::Names(prefix, delimiter) => {
                Scope::Listing(prefix.as_deref(), delimiter.as_deref())
            }
        };
        Some(AccessRequest { action: self.action.as_deref()?, mount: &self.mount, scope })
    }

    fn key(&self) -> &str {
        match &self.scope {
            OwnedScope::Mount | OwnedScope::Names(None, _) => "",
            OwnedScope::File(key) | OwnedScope::Each(key) | OwnedScope::Names(Some(key), _) => key,
        }
    }

    fn is_change(&self) -> bool {
        let only_reads = |it: &str| it.starts_with("s3:Get") || it.starts_with("s3:List");
        self.action.as_deref().is_some_and(|it| !only_reads(it))
    }

    fn is_read(&self) -> bool {
        matches!(self.action.as_deref(), Some(GET | GET_VERSION))
    }

    fn is_listing(&self) -> bool {
        matches!(self.scope, OwnedScope::Names(..))
    }

    fn needs_lookups(&self) -> bool {
        self.action.is_none() || self.is_change()
    }

    /// Returns whether this permission applies to `key`. A directory also matches without its
    /// trailing slash, because that is how a rename refers to it.
    fn covers(&self, key: &str) -> bool {
        match &self.scope {
            OwnedScope::File(own) => **own == *key,
            OwnedScope::Each(prefix) => {
                key.starts_with(&**prefix) || prefix.strip_suffix('/') == Some(key)
            }
            OwnedScope::Mount | OwnedScope::Names(..) => false,
        }
    }

    /// Returns whether `key` names this permission's target (as a file or a directory) or a parent
    /// directory of that target.
    fn covers_lookup(&self, key: &str) -> bool {
        let is_above = (key.is_empty() || key.ends_with('/')) && self.key().starts_with(key);
        let bare = |key| str::strip_suffix(key, '/').unwrap_or(key);
        is_above || bare(key) == bare(self.key()) || self.covers(key)
    }
}
