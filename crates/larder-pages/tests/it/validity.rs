// SPDX-License-Identifier: Apache-2.0
//! Generation stamps. A reader may release an extent and keep reading from its location, because
//! the stamp is invalidated before the data there changes.

use std::{fs, os::unix::fs::FileExt, path::Path, sync::Arc, time::Duration};

use larder_core::{ByteRange, Extent, GenerationStamp, Metrics, PAGE_SIZE, PageIndex};
use larder_pages::{ClassRule, ContentClass, NewPage, PageStore, RangePart};
use tempfile::tempdir;

use crate::bench::{
    MemoryIndex, content, eventually, files, new_page, open, options, put, put_all, sized,
};

const MIB: u64 = 1 << 20;
/// One length that is stored in a backing file, and one that is stored in a slab.
const LENGTHS: [u64; 2] = [3 * PAGE_SIZE, 5000];

fn extent(store: &PageStore, name: u64, length: u64) -> Extent {
    let parts = store.get(sized(name, length), ByteRange { start: 0, end: 1 });
    let Some(RangePart::Resident { extent, .. }) = parts.into_iter().next() else {
        panic!("content {name} is not cached")
    };
    extent
}

/// Puts and reads a content, releases the extent, and returns its stamp.
fn read_once(store: &PageStore, name: u64, length: u64) -> GenerationStamp {
    put(store, name, 0, length);
    extent(store, name, length).validity.expect("the extent has a stamp")
}

/// Asserts that `change` invalidates a stamp that was valid before. Stamps also expire every
/// second, so this makes up to 20 attempts.
fn assert_invalidates(length: u64, change: impl Fn(&Path, &Arc<PageStore>)) {
    let was_valid = (0..20).any(|_| {
        let directory = tempdir().unwrap();
        let store = open(directory.path(), 8 * MIB, Arc::new(MemoryIndex::new()));
        let stamp = read_once(&store, 1, length);
        let held = stamp.is_current();
        change(directory.path(), &store);
        assert!(!stamp.is_current(), "stamp is still valid for a content of {length} bytes");
        held
    });
    assert!(was_valid, "the stamp was never valid before the change, in 20 attempts");
}

#[test]
fn removal_invalidates_the_stamp() {
    for length in LENGTHS {
        assert_invalidates(length, |_, store| {
            store.remove(content(1)).unwrap();
        });
    }
}

#[test]
fn eviction_invalidates_the_stamp() {
    for length in LENGTHS {
        assert_invalidates(length, |_, store| {
            // Content 1 itself must be evicted, since evicting another content can invalidate a
            // shared stamp too. Reread the other contents soon after each put, so that they are
            // hotter than content 1.
            for name in (2..400).flat_map(|name| (2..=name).rev().take(3)) {
                put(store, name, 0, 3 * PAGE_SIZE);
                drop(store.get(sized(name, 3 * PAGE_SIZE), ByteRange { start: 0, end: 1 }));
            }
            assert_eq!(store.presence(sized(1, length)).pages, 0, "the content was evicted");
        });
    }
}

#[test]
fn corrupt_page_invalidates_the_stamp() {
    for length in LENGTHS {
        assert_invalidates(length, |path, store| {
            let extent = extent(store, 1, length);
            let inside = if length > PAGE_SIZE {
                files(path)[0].0.clone()
            } else {
                crate::bench::slabs(path)[0].0.clone()
            };
            let file = fs::OpenOptions::new().write(true).open(inside).unwrap();
            file.write_all_at(b"rot", extent.offset + 100).unwrap();
            drop(extent);
            assert_eq!(store.verify(sized(1, length), &[PageIndex(0)]).unwrap(), 1);
        });
    }
}

#[test]
fn close_and_rule_changes_invalidate_the_stamp() {
    for length in LENGTHS {
        assert_invalidates(length, |_, store| store.close().unwrap());
        assert_invalidates(length, |_, store| store.set_classes(&[]).unwrap());
        assert_invalidates(length, |_, store| store.classify(content(1), ContentClass(7)));
    }
}

#[test]
fn stamp_expires_so_that_the_store_sees_accesses() {
    let directory = tempdir().unwrap();
    let store = open(directory.path(), 8 * MIB, Arc::new(MemoryIndex::new()));
    let stamp = read_once(&store, 1, 3 * PAGE_SIZE);
    eventually("the stamp expires", || !stamp.is_current());
}

#[test]
fn content_with_a_ttl_has_no_stamp() {
    let directory = tempdir().unwrap();
    let mut all = options(&[(directory.path(), 8 * MIB)]);
    let ttl = Some(Duration::from_secs(3600));
    all.classes = vec![ClassRule { class: ContentClass(7), ttl, ..ClassRule::default() }];
    let index = Arc::new(MemoryIndex::new());
    let store = PageStore::open(all, index, Arc::new(Metrics::new())).unwrap();
    for (name, length) in (1..).zip(LENGTHS) {
        put_all(&store, vec![NewPage { class: ContentClass(7), ..new_page(name, 0, length) }]);
        assert!(extent(&store, name, length).validity.is_none());
    }
}
