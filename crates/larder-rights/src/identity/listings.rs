// SPDX-License-Identifier: Apache-2.0
//! Listings of mounts that are not buckets, because they are at `/` or below the top level.
//!
//! A policy names a file by its path, wherever its mount is. It names a listing by the path's first
//! directory, as the bucket, and by the rest, as `s3:prefix`. A listing of `/` spans the buckets,
//! so it is allowed to everyone, and each of its names is judged by itself.

use std::borrow::Cow;

use super::Identity;
use crate::{AccessRequest, PolicyDecision, RequestContext, Scope, action};

/// Returns the bucket and the key of `key` in `mount`, unless it is directly in `/`.
pub(super) fn in_bucket<'a>(mount: &'a str, key: &'a str) -> Option<(&'a str, Cow<'a, str>)> {
    let path = mount.trim_start_matches('/');
    match path.split_once('/') {
        _ if path.is_empty() => key.split_once('/').map(|(bucket, key)| (bucket, key.into())),
        Some((bucket, directory)) => Some((bucket, format!("{directory}/{key}").into())),
        None => Some((path, key.into())),
    }
}

/// Returns whether `mount` is named by a path.
pub(super) fn is_path(mount: &str) -> bool {
    mount.starts_with('/')
}

impl Identity {
    /// Calls `decide` with `listing` as a listing of a bucket, if it is within one.
    pub(super) fn as_listing_of_bucket<T>(
        &self,
        listing: &AccessRequest<'_>,
        decide: impl FnOnce(&AccessRequest<'_>) -> T,
    ) -> Option<T> {
        let (mount, prefix) = in_bucket(self.origin(listing.mount), listing.scope.key())?;
        let scope = Scope::Listing(Some(&prefix), listing.scope.delimiter());
        Some(decide(&AccessRequest { action: listing.action, mount, scope }))
    }

    pub(super) fn authorize_listing_of_root(&self) -> PolicyDecision {
        match self.is_in_force() {
            true => PolicyDecision::allow("each name is judged by itself"),
            false => PolicyDecision::default(),
        }
    }

    /// Like [`Self::hides`], for a mount that is named by a path.
    pub(super) fn hides_by_path(
        &self,
        listing: &AccessRequest<'_>,
        name: &str,
        context: &RequestContext,
    ) -> bool {
        let may = |action, mount, scope| {
            self.authorize(&AccessRequest { action, mount, scope }, context, false).allowed
        };
        let lists_buckets = || may(action::LIST_MOUNTS, "", Scope::Mount);
        let Some((bucket, key)) = in_bucket(self.origin(listing.mount), name) else {
            return !lists_buckets() && !may(action::GET, listing.mount, Scope::File(name));
        };
        if let Some(hides) = self.as_listing_of_bucket(listing, |it| self.hides(it, &key, context))
        {
            return hides;
        }
        if key.is_empty() {
            return !lists_buckets() && !self.has_access_below(bucket, "", context);
        }
        let parent = &key[..key.rfind('/').map_or(0, |slash| slash + 1)];
        let scope = Scope::Listing(Some(parent), Some("/"));
        let of_parent = AccessRequest { action: action::LIST, mount: bucket, scope };
        !self.authorize(&of_parent, context, false).allowed || self.hides(&of_parent, &key, context)
    }
}
