// SPDX-License-Identifier: Apache-2.0
//! Renaming cached pages to another content id.

use std::sync::Arc;

use larder_core::{ByteRange, PAGE_SIZE, SEGMENT_SIZE};
use larder_pages::PageStore;
use tempfile::tempdir;

use crate::bench::{MemoryIndex, allocated, check, content, open, put, sized};

const LENGTH: u64 = SEGMENT_SIZE + 3 * PAGE_SIZE + 1;
/// Pages in both segments, including the short last page.
const PAGES: [u32; 3] = [1, 513, 515];

/// Returns the pages cached under `name`, asserting that they hold the data put as content 1.
fn cached_pages(store: &PageStore, name: u64) -> Vec<u32> {
    let all = ByteRange { start: 0, end: LENGTH };
    let result = check(1, LENGTH, all, &store.get(sized(name, LENGTH), all));
    assert!(result.bad.is_empty());
    result.good
}

#[test]
fn renamed_pages_move_to_the_new_id_and_survive_a_restart() {
    let directory = tempdir().unwrap();
    let index = Arc::new(MemoryIndex::new());
    let store = open(directory.path(), 64 << 20, index.clone());
    for page in PAGES {
        put(&store, 1, page, LENGTH);
    }
    let admitted = store.admitted_at(content(1));
    let used = store.usage()[0].resident;
    assert!(admitted.is_some());
    let all = ByteRange { start: 0, end: LENGTH };
    let held = store.get(sized(1, LENGTH), all);
    assert!(store.rename(content(1), sized(2, LENGTH)).unwrap());
    assert_eq!((cached_pages(&store, 1), cached_pages(&store, 2)), (vec![], PAGES.to_vec()));
    assert_eq!(check(1, LENGTH, all, &held).good, PAGES, "pinned extents stay readable");
    drop(held);
    assert_eq!((store.admitted_at(content(2)), store.usage()[0].resident), (admitted, used));
    store.close().unwrap();
    drop(store);
    let store = open(directory.path(), 64 << 20, index);
    assert_eq!((cached_pages(&store, 1), cached_pages(&store, 2)), (vec![], PAGES.to_vec()));
    store.remove(content(2)).unwrap();
    assert_eq!(allocated(directory.path()), 0);
}

#[test]
fn rename_does_not_overwrite_cached_content() {
    let directory = tempdir().unwrap();
    let store = open(directory.path(), 64 << 20, Arc::new(MemoryIndex::new()));
    assert!(!store.rename(content(1), sized(2, LENGTH)).unwrap(), "the source has no pages");
    put(&store, 1, 0, LENGTH);
    put(&store, 2, 1, LENGTH);
    assert!(!store.rename(content(1), sized(2, LENGTH)).unwrap());
    assert!(!store.rename(content(1), sized(1, LENGTH)).unwrap());
    assert_eq!(cached_pages(&store, 1), [0]);
}

#[test]
fn only_retained_pages_are_renamed() {
    let directory = tempdir().unwrap();
    let store = open(directory.path(), 64 << 20, Arc::new(MemoryIndex::new()));
    for page in [0, 1, 2, 3, 513, 515] {
        put(&store, 1, page, LENGTH);
    }
    let pages = |first, end| ByteRange::new(first * PAGE_SIZE, end * PAGE_SIZE);
    store.retain(content(1), &[pages(1, 2), pages(3, 513)]).unwrap();
    assert!(store.rename(content(1), sized(2, LENGTH)).unwrap());
    assert_eq!(cached_pages(&store, 2), [1, 3]);
    store.remove(content(2)).unwrap();
    assert_eq!((store.usage()[0].resident.0, allocated(directory.path())), (0, 0));
}
