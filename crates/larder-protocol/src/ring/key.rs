// SPDX-License-Identifier: Apache-2.0
//! Maps segments to ring slots, using the top bits of the XXH3-64 hash of a fixed encoding.

use larder_core::{FileId, SegmentIndex};
use xxhash_rust::xxh3::xxh3_64;

use super::SLOT_BITS;

/// A position on the ring.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Slot(pub(super) u16);

impl Slot {
    /// Returns the slot of a segment. Hashes the file id (16 bytes) and the segment index (4
    /// bytes), both big-endian. The file's metadata is placed with segment 0.
    pub fn of_segment(file: FileId, segment: SegmentIndex) -> Self {
        let mut key = [0; 20];
        key[..16].copy_from_slice(&file.0.to_be_bytes());
        key[16..].copy_from_slice(&segment.0.to_be_bytes());
        Self((xxh3_64(&key) >> (64 - SLOT_BITS)) as u16)
    }
}
