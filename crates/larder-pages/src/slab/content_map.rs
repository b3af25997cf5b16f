// SPDX-License-Identifier: Apache-2.0
//! The map from content ids to the slots of small files.
//!
//! To save memory, the hash tables store only 32-bit slot ids (5.7 to 11.4 bytes per entry), and
//! the keys are stored in the slabs' arrays. The map is sharded so that a resize never holds the
//! lock for long.

use std::ops::Range;

use hashbrown::HashTable;
use larder_core::ContentId;

use super::small_page::SmallPage;

const SHARDS: usize = 1024;
/// Number of shards resized per lock acquisition. One such batch takes 1 to 2 ms with ten million
/// files.
const SHARDS_AT_ONCE: usize = 16;

/// A content id and page index, packed into two words.
pub(super) type PageKey = [u64; 2];

/// XORed into the key of a small file's second page, to distinguish it from the first. Any
/// well-mixed constant works.
const SECOND: u64 = 0x9e37_79b9_7f4a_7c15;

/// Maps the pages of small files to their slot ids.
#[derive(derive_more::Debug)]
#[debug("ContentMap")]
pub(super) struct ContentMap {
    shards: Box<[HashTable<u32>]>,
}

impl Default for ContentMap {
    fn default() -> Self {
        Self { shards: (0..SHARDS).map(|_| HashTable::new()).collect() }
    }
}

impl ContentMap {
    pub(super) fn key(page: SmallPage) -> PageKey {
        let content = page.content.0;
        [content as u64 ^ mixed_in(page.is_second), (content >> 64) as u64]
    }

    pub(super) fn page(key: PageKey, is_second: bool) -> SmallPage {
        let low = key[0] ^ mixed_in(is_second);
        let content = ContentId(u128::from(key[1]) << 64 | u128::from(low));
        SmallPage { content, is_second }
    }

    /// Returns the slot id for `key`, if present. `key_of` maps a slot id to its key.
    pub(super) fn find(&self, key: PageKey, key_of: impl Fn(u32) -> PageKey) -> Option<u32> {
        self.shards[shard(key)].find(key[0], |number| key_of(*number) == key).copied()
    }

    /// Inserts a slot id under `key`, which must not be present yet.
    pub(super) fn insert(&mut self, key: PageKey, number: u32, key_of: impl Fn(u32) -> PageKey) {
        self.shards[shard(key)].insert_unique(key[0], number, |number| key_of(*number)[0]);
    }

    /// Returns the shards in small batches, because resizing all at once would be slow.
    pub(super) fn shard_batches() -> impl Iterator<Item = Range<usize>> {
        (0..SHARDS).step_by(SHARDS_AT_ONCE).map(|first| first..first + SHARDS_AT_ONCE)
    }

    /// Reserves capacity in the shards `tables` for their share of `more` entries. `key_of` maps a
    /// slot id to its key.
    pub(super) fn reserve(
        &mut self,
        tables: Range<usize>,
        more: usize,
        key_of: impl Fn(u32) -> PageKey,
    ) {
        // Reserve slightly more than the mean, because shards fill unevenly.
        let each = more.div_ceil(SHARDS) + more.div_ceil(SHARDS) / 16;
        for table in &mut self.shards[tables] {
            table.reserve(each, |number| key_of(*number)[0]);
        }
    }

    pub(super) fn remove(&mut self, key: PageKey, number: u32) {
        if let Ok(found) = self.shards[shard(key)].find_entry(key[0], |known| *known == number) {
            found.remove();
        }
    }
}

fn mixed_in(is_second: bool) -> u64 {
    if is_second { SECOND } else { 0 }
}

/// Keys and slot ids, grouped by shard.
#[derive(Debug)]
pub(super) struct ShardedKeys(Vec<Vec<(PageKey, u32)>>);

impl Default for ShardedKeys {
    fn default() -> Self {
        Self(vec![Vec::new(); SHARDS])
    }
}

impl ShardedKeys {
    pub(super) fn push(&mut self, key: PageKey, number: u32) {
        self.0[shard(key)].push((key, number));
    }

    pub(super) fn tables(&self) -> impl Iterator<Item = &[(PageKey, u32)]> {
        self.0.iter().map(Vec::as_slice)
    }
}

/// Selects a shard by the key's second word, because the hash tables already use the first. Content
/// ids are hashes, so both words are evenly distributed.
fn shard(key: PageKey) -> usize {
    (key[1] % SHARDS as u64) as usize
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reserve_covers_every_shard() {
        let mut names = ContentMap::default();
        for tables in ContentMap::shard_batches() {
            names.reserve(tables, 100 * SHARDS, |_| [0; 2]);
        }
        assert!(names.shards.iter().all(|table| table.capacity() >= 100));
    }
}
