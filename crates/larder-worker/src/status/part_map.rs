// SPDX-License-Identifier: Apache-2.0
//! Caches the part boundaries of multipart objects. They never change within a version, so each
//! part is looked up in the store only once.

use std::collections::HashMap;

use larder_core::{ByteRange, ContentId};
use parking_lot::Mutex;

/// Maximum number of cached part boundaries. At this limit the cache is cleared, and each part must
/// be looked up in the store again.
const PARTS_MAX: usize = 100_000;

/// A part's byte range and the total number of parts; `None` if the store does not report them.
pub(super) type PartLocation = Option<(ByteRange, Option<u32>)>;

/// Part boundaries reported by stores, by content id and part number.
#[derive(Debug, Default)]
pub(crate) struct PartMap(Mutex<HashMap<(ContentId, u32), PartLocation>>);

impl PartMap {
    pub(super) fn get(&self, content: ContentId, number: u32) -> Option<PartLocation> {
        self.0.lock().get(&(content, number)).copied()
    }

    pub(super) fn put(&self, content: ContentId, number: u32, location: PartLocation) {
        let mut table = self.0.lock();
        if table.len() >= PARTS_MAX {
            table.clear();
        }
        table.insert((content, number), location);
    }
}
