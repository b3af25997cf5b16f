// SPDX-License-Identifier: Apache-2.0
//! Which versions this node has announced to the others, so that it announces each only once.

use larder_core::{ContentId, FileId};
use quick_cache::sync::Cache;

/// Announced versions remembered. One that is forgotten is announced again.
const ANNOUNCED_MAX: usize = 100_000;

/// The version of each file that the other nodes have been told of.
#[derive(Debug)]
pub(crate) struct AnnouncedVersions(pub(super) Cache<FileId, ContentId>);

impl Default for AnnouncedVersions {
    fn default() -> Self {
        Self(Cache::new(ANNOUNCED_MAX))
    }
}
