// SPDX-License-Identifier: Apache-2.0
//! Proof that a request was authorized.
//!
//! Every call that changes a store takes a [`Grant`], and only this crate can add permissions to a
//! grant. A grant never bypasses the policy for a change or for reading file contents: each call is
//! re-evaluated against the current access keys. The grant only selects the action to evaluate. For
//! example, copying an object onto itself may be evaluated as `s3:PutObjectTagging`. A call that
//! the grant does not cover is evaluated under its default action.
//!
//! Only the metadata lookups that a request depends on are exempt: permission to create `a/b`
//! allows looking up `a/` and `a/b` for that purpose, without permission to list them.

use larder_rights::AccessRequest;

use crate::{Caller, Permissions};

/// A caller, together with the permissions that [`authorize`](crate::Filesystem::authorize) granted
/// for its current request.
#[derive(Debug, Clone, derive_more::Deref)]
pub struct Grant(Caller);

impl Grant {
    /// Creates a grant without permissions, which defers authorization: each call is checked under
    /// its default action when it is made.
    pub fn deferred(caller: Caller) -> Self {
        Self(Caller { permissions: Permissions::default(), ..caller })
    }

    /// Returns the grant for Larder's internal operations.
    pub fn internal() -> Self {
        Self(Caller::larder())
    }

    /// Returns whether this grant allows only metadata lookups.
    pub fn is_lookup_only(&self) -> bool {
        self.permissions.is_lookup_only()
    }

    pub(crate) fn of(caller: &Caller) -> Self {
        Self(caller.clone())
    }

    pub(crate) fn allow(&mut self, request: &AccessRequest<'_>) {
        self.0.permissions.allow(request);
    }

    pub(crate) fn allow_lookup(&mut self, mount: &str, key: &str) {
        self.0.permissions.allow_lookup(mount, key);
    }
}

#[cfg(test)]
mod tests {
    use larder_rights::Scope;

    use super::*;
    use crate::access::{Action, AuthBasis};

    /// The action and key under which a call is evaluated.
    fn basis(grant: &Grant, action: Action, path: &str) -> String {
        let (mount, key) = path.split_once('/').expect("a mount and a key");
        match grant.permissions.basis(action, mount, key) {
            AuthBasis::Policy(request) => format!("{} {}", request.action, request.scope.key()),
            AuthBasis::Incidental => "exempt".to_owned(),
        }
    }

    fn granted(action: &str, scope: Scope<'_>) -> Grant {
        let mut grant = Grant::internal();
        grant.allow(&AccessRequest { action, mount: "lake", scope });
        grant
    }

    #[test]
    fn change_covers_its_key_and_parent_lookups() {
        let grant = granted("s3:PutObjectTagging", Scope::File("a/b"));
        assert_eq!(basis(&grant, Action::Write, "lake/a/b"), "s3:PutObjectTagging a/b");
        for path in ["lake/", "lake/a/", "lake/a/b", "lake/a/b/"] {
            assert_eq!(basis(&grant, Action::Stat, path), "exempt", "{path}");
        }
        assert_eq!(basis(&grant, Action::Write, "lake/a/bc"), "s3:PutObject a/bc");
        assert_eq!(basis(&grant, Action::Remove, "other/a/b"), "s3:DeleteObject a/b");
        assert_eq!(basis(&grant, Action::Stat, "lake/a/c"), "s3:GetObject a/c");
        assert_eq!(basis(&grant, Action::List, "lake/b/"), "s3:ListBucket b/");
        assert_eq!(basis(&grant, Action::Read, "lake/a/b"), "s3:GetObject a/b");
    }

    #[test]
    fn read_and_lookup_grants_do_not_cover_changes() {
        let mut looked_up = Grant::internal();
        looked_up.allow_lookup("lake", "a/b");
        assert_eq!(basis(&looked_up, Action::Read, "lake/a/b\0v"), "s3:GetObjectVersion a/b");
        for grant in [granted("s3:GetObject", Scope::File("a/b")), looked_up] {
            assert_eq!(basis(&grant, Action::Write, "lake/a/b"), "s3:PutObject a/b");
            assert_eq!(basis(&grant, Action::Write, "lake/"), "s3:PutObject ");
            assert!(!grant.permissions.allows_change("lake"));
        }
    }

    #[test]
    fn a_deferred_grant_inherits_nothing() {
        let grant = Grant::deferred((*granted("s3:PutObject", Scope::Prefix(""))).clone());
        assert_eq!(basis(&grant, Action::Stat, "lake/a"), "s3:GetObject a");
        assert!(!grant.permissions.covers_mount("lake"));
    }
}
