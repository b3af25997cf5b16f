// SPDX-License-Identifier: Apache-2.0
//! Whole-file extents for passthrough: eligibility, lifetime, and the limit on the space they pin.

use std::{
    fs::OpenOptions,
    os::{fd::AsRawFd, unix::fs::FileExt},
    sync::Arc,
    time::SystemTime,
};

use larder_core::{ByteRange, Extent, PAGE_SIZE, PageIndex, crc32c};
use larder_pages::{PageStore, RangePart};
use tempfile::tempdir;

use crate::bench::{
    MemoryIndex, content, eventually, new_page, open, page_bytes, put, put_all, read_all, sized,
};

const MIB: u64 = 1 << 20;

fn fill(store: &PageStore, name: u64, length: u64) {
    let pages = 0..u32::try_from(length.div_ceil(PAGE_SIZE)).unwrap();
    put_all(store, pages.map(|page| new_page(name, page, length)).collect());
}

/// Reads an extent's file as the kernel would, and compares it with the data that was put.
fn assert_exact(name: u64, length: u64, extent: &Extent) {
    assert_eq!((extent.offset, extent.range), (0, ByteRange::new(0, length)));
    assert!(extent.is_consistent());
    assert_eq!(extent.file.metadata().unwrap().len(), length);
    for (page, checksum) in (0..).zip(&extent.checksums) {
        let expected = page_bytes(name, page, length);
        let mut bytes = vec![0; expected.len()];
        extent.file.read_exact_at(&mut bytes, u64::from(page) * PAGE_SIZE).unwrap();
        assert!(bytes == expected, "page {page}");
        assert_eq!(crc32c(&bytes), *checksum);
    }
}

#[test]
fn whole_file_requires_a_complete_backing_file() {
    let directory = tempdir().unwrap();
    let store = open(directory.path(), 128 * MIB, Arc::new(MemoryIndex::new()));
    let length = 17 * MIB + 77;
    fill(&store, 1, length);
    assert_exact(1, length, &store.whole_file(sized(1, length)).unwrap());
    assert!(store.whole_file(sized(1, length - 1)).is_none(), "the length differs");
    assert!(store.whole_file(sized(2, length)).is_none(), "the content is not cached");
    for page in 0..3 {
        put(&store, 3, page, 4 * PAGE_SIZE);
    }
    assert!(store.whole_file(sized(3, 4 * PAGE_SIZE)).is_none(), "a page is missing");
    fill(&store, 4, PAGE_SIZE);
    assert!(store.whole_file(sized(4, PAGE_SIZE)).is_none(), "small files share a slab");
}

#[test]
fn pinned_whole_file_is_not_evicted_or_punched() {
    let directory = tempdir().unwrap();
    let store = open(directory.path(), 32 * MIB, Arc::new(MemoryIndex::new()));
    let length = 3 * MIB + 1;
    fill(&store, 1, length);
    let extent = store.whole_file(sized(1, length)).unwrap();
    for name in 10..40 {
        fill(&store, name, 2 * MIB);
    }
    assert_exact(1, length, &extent);
    assert!(store.whole_file(sized(1, length)).is_some(), "still resident");
    store.remove(content(1)).unwrap();
    assert_exact(1, length, &extent);
    drop(extent);
    assert!(store.whole_file(sized(1, length)).is_none());
}

/// A memory mapping can outlive the descriptor and the extent's pin, so the file itself must stay
/// intact.
#[test]
fn exposed_file_is_never_punched_by_eviction() {
    let directory = tempdir().unwrap();
    let store = open(directory.path(), 96 * MIB, Arc::new(MemoryIndex::new()));
    let length = 20 * MIB;
    fill(&store, 1, length);
    let extent = store.whole_file(sized(1, length)).unwrap();
    let mapped = Extent { hold: None, ..extent.clone() };
    drop(extent);
    // Frequently read contents displace the unread one.
    for name in 10..70 {
        fill(&store, name, 2 * MIB);
        for again in (10..=name).rev().take(4) {
            drop(store.get(sized(again, 2 * MIB), ByteRange::new(0, 1)));
        }
    }
    assert!(read_all(&store, 1, length).good.len() < 320, "part of the content was evicted");
    assert_exact(1, length, &mapped);
}

/// A file that may still be mapped also stays intact when a corrupt page is dropped.
#[test]
fn exposed_file_is_not_punched_on_corruption() {
    let directory = tempdir().unwrap();
    let store = open(directory.path(), 128 * MIB, Arc::new(MemoryIndex::new()));
    let length = 20 * MIB;
    fill(&store, 2, length);
    let extent = store.whole_file(sized(2, length)).unwrap();
    let mapped = Extent { hold: None, ..extent.clone() };
    drop(extent);
    corrupt_fourth_page(&mapped);
    assert!(store.verify(sized(2, length), &[PageIndex(3)]).unwrap() > 0);
    let mut bytes = vec![0; 1];
    mapped.file.read_exact_at(&mut bytes, 5 * PAGE_SIZE).unwrap();
    assert_eq!(bytes[0], page_bytes(2, 5, length)[0], "the other pages are intact");
}

/// Flips a bit of the fourth page.
fn corrupt_fourth_page(extent: &Extent) {
    let path = format!("/proc/self/fd/{}", extent.file.as_raw_fd());
    let file = OpenOptions::new().write(true).open(path).unwrap();
    let mut byte = [0];
    extent.file.read_exact_at(&mut byte, 3 * PAGE_SIZE).unwrap();
    file.write_all_at(&[byte[0] ^ 1], 3 * PAGE_SIZE).unwrap();
}

#[test]
fn whole_files_leave_a_reserve_for_fills() {
    let directory = tempdir().unwrap();
    let store = open(directory.path(), 32 * MIB, Arc::new(MemoryIndex::new()));
    fill(&store, 1, 26 * MIB);
    fill(&store, 2, 3 * MIB);
    let first = store.whole_file(sized(1, 26 * MIB)).unwrap();
    let again = store.whole_file(sized(1, 26 * MIB)).expect("a content counts once");
    drop(first);
    assert!(store.whole_file(sized(2, 3 * MIB)).is_none(), "29 MiB is over 7/8 of 32 MiB");
    assert_eq!(read_all(&store, 2, 3 * MIB).good.len(), 96, "ordinary reads still work");
    drop(again);
    eventually("the reservation is released", || store.whole_file(sized(2, 3 * MIB)).is_some());
}

#[test]
fn fill_age_is_known_only_while_nothing_else_has_written() {
    let directory = tempdir().unwrap();
    let store = open(directory.path(), 128 * MIB, Arc::new(MemoryIndex::new()));
    let length = 17 * MIB;
    fill(&store, 1, length);
    let extent = store.whole_file(sized(1, length)).unwrap();
    assert!(store.fill_age(content(1), &extent.file).is_some());
    extent.file.set_modified(SystemTime::UNIX_EPOCH).unwrap();
    assert_eq!(store.fill_age(content(1), &extent.file), None);

    let length = 3 * PAGE_SIZE;
    put(&store, 2, 0, length);
    let parts = store.get(sized(2, length), ByteRange::new(0, 1));
    let [RangePart::Resident { extent, .. }] = &parts[..] else { panic!("not resident") };
    extent.file.set_modified(SystemTime::UNIX_EPOCH).unwrap();
    fill(&store, 2, length);
    assert_eq!(store.fill_age(content(2), &extent.file), None, "a later fill hides no write");
}
