// SPDX-License-Identifier: Apache-2.0
//! The attributes of a mount's files that a stat does not return, and the store's defaults.

use larder_core::{
    Attributes, FileStatus, Key, Result,
    attribute::{Lookups, StoreDefaults},
};

use super::store::MountedStore;
use crate::layer::budget::Access;
use crate::priority::{Priority, Urgency};

impl MountedStore {
    /// Fetches the attributes of `key` that a stat omits; see [`Attributes::absorb`]. `known` is
    /// its metadata, if the caller has any. In a local directory `key` may name any directory.
    pub async fn look_up_attributes(
        &self,
        key: &Key,
        known: Option<&FileStatus>,
        lookups: Lookups,
    ) -> Result<Attributes> {
        let Some(share) = self.share() else { return Ok(Attributes::default()) };
        let urgency = if lookups.is_bulk { Urgency::Bulk } else { Urgency::Foreground };
        let priority = &Priority::new(urgency);
        if let Some((local, _)) = &self.local {
            local.native_attributes(key).await
        } else if let Some(s3) = self.s3.as_ref().filter(|it| it.needs_lookup(key, known, lookups))
        {
            let lookup = Box::pin(s3.look_up(key, known, lookups));
            share.with_permit(priority, Access::Read(key.name()), lookup).await
        } else if let Some((remote, meter)) = &self.remote {
            let mut found = Attributes::default();
            if lookups.tags {
                let look_up = || meter.count("stat", remote.tags(key));
                found.tags =
                    share.with_retries(priority, Access::Read(key.name()), look_up).await?;
            }
            if lookups.acl && remote.hides_access() {
                let look_up = || meter.count("stat", remote.access_fields(key));
                found.passed_on =
                    share.with_retries(priority, Access::Read(key.name()), look_up).await?;
            }
            Ok(found)
        } else {
            Ok(Attributes::default())
        }
    }

    /// Returns whether a directory that has entries has a marker that listings leave out.
    pub fn has_unlisted_markers(&self) -> bool {
        self.remote.as_ref().is_some_and(|(remote, _)| remote.has_unlisted_markers())
    }

    /// Returns the store's defaults, as far as they matter for a copy of a file with `source`.
    pub async fn defaults(&self, source: &Attributes) -> Result<StoreDefaults> {
        let Some(s3) = &self.s3 else { return Ok(StoreDefaults::default()) };
        // This takes no permit: the caller may hold the last one for reading the source, and each
        // setting is fetched at most once a minute.
        Box::pin(s3.defaults(source)).await
    }
}
