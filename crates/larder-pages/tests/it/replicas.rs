// SPDX-License-Identifier: Apache-2.0
//! Tests of replicas (cached data that another node owns), for both large and small files. Replicas
//! are evicted before owned data, and displace owned data only until they reach their minimum
//! share.

use std::sync::Arc;

use larder_core::{ByteRange, PAGE_SIZE, SEGMENT_PAGES, SEGMENT_SIZE};
use larder_pages::{CachedPrefix, NewPage, Ownership, PageStore};
use tempfile::tempdir;

use crate::bench::{MemoryIndex, new_page, open, put_all, read_all, sized};

/// A length of three pages, which gets its own backing file. Only the first page is put.
const LONG: u64 = 3 * PAGE_SIZE;
const SMALL: u64 = 20_000;
/// The space charged for one page and its segment's overhead.
const COST: u64 = PAGE_SIZE + 4096;

fn put(store: &PageStore, ownership: Ownership, length: u64, names: std::ops::Range<u64>) {
    let page = |name| NewPage { ownership, ..new_page(name, 0, length) };
    put_all(store, names.map(page).collect());
}

/// Returns how many of the contents are cached, without counting as an access.
fn count(store: &PageStore, length: u64, names: std::ops::Range<u64>) -> usize {
    let is_cached = |name: &u64| store.presence(sized(*name, length)).pages > 0;
    names.filter(is_cached).count()
}

#[test]
fn replicas_are_evicted_before_owned_data() {
    for length in [LONG, SMALL] {
        let directory = tempdir().unwrap();
        let store = open(directory.path(), 200 * COST, Arc::new(MemoryIndex::new()));
        put(&store, Ownership::Owned, length, 0..100);
        put(&store, Ownership::Replica, length, 1000..3000);
        assert!(count(&store, length, 0..100) >= 85, "replicas take only their minimum share");
        assert!(count(&store, length, 1000..3000) > 60, "replicas also use all free space");
        // New owned data displaces replicas.
        put(&store, Ownership::Owned, length, 100..150);
        assert!(count(&store, length, 0..150) >= 130, "{length}");
        assert!((0..150).all(|name| read_all(&store, name, length).bad.is_empty()));
    }
}

#[test]
fn ownership_can_change() {
    for length in [LONG, SMALL] {
        let directory = tempdir().unwrap();
        let store = open(directory.path(), 200 * COST, Arc::new(MemoryIndex::new()));
        let all = ByteRange::new(0, length);
        put(&store, Ownership::Replica, length, 0..50);
        (0..50).for_each(|name| store.set_ownership(sized(name, length), all, Ownership::Owned));
        put(&store, Ownership::Owned, length, 100..150);
        (100..150)
            .for_each(|name| store.set_ownership(sized(name, length), all, Ownership::Replica));
        put(&store, Ownership::Owned, length, 200..340);
        let own = count(&store, length, 0..50);
        let replicas = count(&store, length, 100..150);
        assert!(own >= 45 && replicas <= own, "{length}: {own} owned, {replicas} replicas");
    }
}

#[test]
fn cached_prefix_is_measured_from_the_range_start() {
    let directory = tempdir().unwrap();
    let store = open(directory.path(), 1 << 30, Arc::new(MemoryIndex::new()));
    let length = SEGMENT_SIZE + 10 * PAGE_SIZE + 7;
    // Cache a run across a segment boundary and, after a gap, the last page.
    let last = SEGMENT_PAGES + 10;
    let pages = (SEGMENT_PAGES - 2..SEGMENT_PAGES + 3).chain([last]);
    put_all(&store, pages.map(|page| new_page(1, page, length)).collect());
    let cached_prefix = |start, end| {
        let CachedPrefix { cached: here, missing } =
            store.cached_prefix(sized(1, length), ByteRange::new(start, end));
        (here, missing)
    };
    let boundary = SEGMENT_SIZE - 2 * PAGE_SIZE;
    assert_eq!(cached_prefix(0, length), (0, boundary));
    assert_eq!(cached_prefix(boundary + 5, length), (5 * PAGE_SIZE - 5, 7 * PAGE_SIZE));
    assert_eq!(cached_prefix(boundary, boundary + 100), (100, 0));
    assert_eq!(cached_prefix(length - 9, length), (0, 2));
    assert_eq!(cached_prefix(length - 3, length), (3, 0));
    put_all(&store, vec![new_page(2, 0, SMALL)]);
    let small = store.cached_prefix(sized(2, SMALL), ByteRange::new(10, SMALL));
    assert_eq!(small, CachedPrefix { cached: SMALL - 10, missing: 0 });
}
