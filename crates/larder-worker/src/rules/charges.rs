// SPDX-License-Identifier: Apache-2.0
//! Which key brings which file into the cache.

use std::{sync::Arc, time::Duration};

use larder_core::Path;
use quick_cache::sync::Cache;

const FILES_MAX: usize = 16_384;

/// By file the key, and when that was last of use.
#[derive(Debug)]
pub(crate) struct Charges(pub(super) Cache<Path, (Arc<str>, Duration)>);

impl Default for Charges {
    fn default() -> Self {
        Self(Cache::new(FILES_MAX))
    }
}
