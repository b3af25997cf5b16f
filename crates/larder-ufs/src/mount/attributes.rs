// SPDX-License-Identifier: Apache-2.0
//! The attributes of a mount's files that a stat does not return, and the store's defaults.

use std::time::Duration;

use larder_core::{
    Attributes, FileStatus, Key, Result, RetryPolicy,
    attribute::{Lookups, StoreDefaults},
};

use super::store::{Layers, MountedStore};
use crate::priority::{Priority, Urgency};

/// The retries of a lookup, which does not pass through the store's layers.
const RETRIES: RetryPolicy =
    RetryPolicy::exponential(Duration::from_millis(100), Duration::from_secs(2))
        .with_retries_max(4);

impl MountedStore {
    /// Fetches the attributes of `key` that a stat omits; see [`Attributes::absorb`]. `known` is
    /// its metadata, if the caller has any. In a local directory `key` may name any directory.
    ///
    /// # Errors
    /// Any error from the store.
    pub async fn look_up_attributes(
        &self,
        key: &Key,
        known: Option<&FileStatus>,
        lookups: Lookups,
    ) -> Result<Attributes> {
        let Layers::Budgeted { share, clock, .. } = &self.layers else {
            return Ok(Attributes::default());
        };
        let urgency = if lookups.is_bulk { Urgency::Bulk } else { Urgency::Foreground };
        let priority = &Priority::new(urgency);
        if let Some((local, _)) = &self.local {
            local.native_attributes(key).await
        } else if let Some(s3) = self.s3.as_ref().filter(|it| it.needs_lookup(key, known, lookups))
        {
            let look_up =
                || share.with_permit(priority, s3.look_up(key, known, lookups), |_| false);
            Box::pin(RETRIES.retry(clock, look_up)).await
        } else if let Some((remote, meter)) = self.remote.as_ref().filter(|_| lookups.tags) {
            let look_up =
                || share.with_permit(priority, meter.count("stat", remote.tags(key)), |_| false);
            let tags = Box::pin(RETRIES.retry(clock, look_up)).await?;
            Ok(Attributes { tags, ..Attributes::default() })
        } else {
            Ok(Attributes::default())
        }
    }

    /// Returns the store's defaults, as far as they matter for a copy of a file with `source`.
    ///
    /// # Errors
    /// Any error from the store.
    pub async fn defaults(&self, source: &Attributes) -> Result<StoreDefaults> {
        let (Some(s3), Layers::Budgeted { clock, .. }) = (&self.s3, &self.layers) else {
            return Ok(StoreDefaults::default());
        };
        // This takes no permit: the caller may hold the last one for reading the source, and each
        // setting is fetched at most once a minute.
        Box::pin(RETRIES.retry(clock, || s3.defaults(source))).await
    }
}
