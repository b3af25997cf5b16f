// SPDX-License-Identifier: Apache-2.0
//! The page store's interface to a durable, ordered map of segment records.
//!
//! The worker implements this interface on its metadata store, and treats the values as opaque.
//! Writes are visible to reads immediately, but reach the disk in batches. A crash may lose the
//! last batch, but never an older one.

use std::fmt::Debug;

use larder_core::{ContentId, Result, SegmentIndex};

/// Identifies one segment of one content.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct IndexKey {
    /// The content that the segment belongs to.
    pub content: ContentId,
    /// The segment's index within the content.
    pub segment: SegmentIndex,
}

impl IndexKey {
    /// Encodes the key so that byte order matches key order: content, then segment, both
    /// big-endian.
    pub fn to_bytes(self) -> [u8; 20] {
        let mut bytes = [0; 20];
        bytes[..16].copy_from_slice(&self.content.0.to_be_bytes());
        bytes[16..].copy_from_slice(&self.segment.0.to_be_bytes());
        bytes
    }

    /// Decodes a key encoded by [`IndexKey::to_bytes`].
    pub fn from_bytes(bytes: [u8; 20]) -> Self {
        let mut content = [0; 16];
        let mut segment = [0; 4];
        content.copy_from_slice(&bytes[..16]);
        segment.copy_from_slice(&bytes[16..]);
        Self {
            content: ContentId(u128::from_be_bytes(content)),
            segment: SegmentIndex(u32::from_be_bytes(segment)),
        }
    }
}

/// A durable ordered map of segment records.
pub trait RecordIndex: Send + Sync + Debug {
    /// Returns the record for `key`, including one that is not flushed yet.
    fn get(&self, key: &IndexKey) -> Result<Option<Vec<u8>>>;
    /// Puts or replaces the record under `key`. Need not be durable on return.
    fn put(&self, key: IndexKey, record: Vec<u8>) -> Result<()>;
    /// Removes the record under `key`, if there is one. Need not be durable on return.
    fn remove(&self, key: &IndexKey) -> Result<()>;
    /// Visits every record once, in key order, and stops at the first error from `visit`.
    /// Concurrent changes may or may not be seen. `visit` never calls back into the index.
    fn for_each(&self, visit: &mut dyn FnMut(IndexKey, &[u8]) -> Result<()>) -> Result<()>;
    /// Blocks until all earlier puts and removals are durable.
    fn flush(&self) -> Result<()>;
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_sort_as_their_bytes() {
        let key = |content, segment| IndexKey {
            content: ContentId(content),
            segment: SegmentIndex(segment),
        };
        let keys = [key(1, 0), key(1, 256), key(2, 1), key(u128::MAX, 0)];
        for pair in keys.windows(2) {
            assert!(pair[0].to_bytes() < pair[1].to_bytes());
        }
        assert!(keys.iter().all(|key| IndexKey::from_bytes(key.to_bytes()) == *key));
    }
}
