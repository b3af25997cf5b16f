// SPDX-License-Identifier: Apache-2.0
//! Maps segments and directories to ring slots, using the top bits of the XXH3-64 hash of a fixed
//! encoding.

use larder_core::{FileId, MountName, SegmentIndex};
use xxhash_rust::xxh3::{Xxh3, xxh3_64};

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
        Self::of_hash(xxh3_64(&key))
    }

    /// Returns the slot of a directory's listing. Hashes the mount name, a zero byte and the raw
    /// key prefix, which is empty or ends with `/`.
    pub fn of_directory(mount: &MountName, directory: &str) -> Self {
        let mut hash = Xxh3::new();
        hash.update(mount.as_str().as_bytes());
        hash.update(&[0]);
        hash.update(directory.as_bytes());
        Self::of_hash(hash.digest())
    }

    fn of_hash(hash: u64) -> Self {
        Self((hash >> (64 - SLOT_BITS)) as u16)
    }
}
