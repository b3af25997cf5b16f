// SPDX-License-Identifier: Apache-2.0
//! The guarantees that a purge relies on: every cached content is listed, and an evicted one leaves
//! no bytes on disk.

use std::{fs, sync::Arc};

use larder_core::PAGE_SIZE;
use tempfile::tempdir;

use crate::bench::{MemoryIndex, content, new_page, open, page_bytes, put_all, slabs};

#[test]
fn a_reused_slot_keeps_nothing_of_the_evicted_file() {
    let directory = tempdir().unwrap();
    let store = open(directory.path(), 4 << 20, Arc::new(MemoryIndex::new()));
    // Use two lengths in one size class, with more files of each than fit.
    let long = PAGE_SIZE;
    let short = PAGE_SIZE - 1_000;
    for name in 0..400 {
        put_all(&store, vec![new_page(name, 0, if name < 150 { long } else { short })]);
    }
    let resident = store.contents().unwrap();
    assert_eq!(resident.len() as u64, store.usage()[0].small_files);
    let evicted: Vec<u64> = (0..150).filter(|name| !resident.contains(&content(*name))).collect();
    assert!(!evicted.is_empty());
    let disk: Vec<u8> =
        slabs(directory.path()).iter().flat_map(|it| fs::read(&it.0).unwrap()).collect();
    let ends: Vec<&[u8]> =
        disk.as_chunks::<4_096>().0.iter().map(|block| &block[4_000..]).collect();
    for name in evicted {
        let bytes = page_bytes(name, 0, long);
        assert!(!ends.contains(&&bytes[bytes.len() - 96..]), "{name}");
    }
}
