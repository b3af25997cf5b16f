// SPDX-License-Identifier: Apache-2.0
//! Tracks the versions this node has announced to its peers, so that each is announced only once.

use larder_core::{ContentId, FileId, FixedCache};

/// Maximum number of tracked versions. A version evicted from this table may be announced a second
/// time.
const ANNOUNCED_MAX: usize = 100_000;

/// The version of each file that was last announced to peers.
#[derive(Debug, Default)]
pub(crate) struct AnnouncedVersions(pub(super) FixedCache<FileId, ContentId, ANNOUNCED_MAX>);
