// SPDX-License-Identifier: Apache-2.0
//! Creates the listing cache and the table of served versions, which several components share.

use std::sync::Arc;

use super::{pages::ListingCache, served::ServedVersions};

/// The listing cache and the table of served versions. Each component clones the fields it needs.
#[derive(Debug)]
pub(crate) struct ListingState {
    pub(crate) listings: Arc<ListingCache>,
    pub(crate) served: Arc<ServedVersions>,
}

impl ListingState {
    pub(crate) fn new() -> Self {
        Self { listings: Arc::new(ListingCache::new()), served: Arc::default() }
    }
}
