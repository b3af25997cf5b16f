// SPDX-License-Identifier: Apache-2.0
//! Slabs that cannot be read or created, and races between fills.

use std::{
    fs,
    path::{Path, PathBuf},
    sync::{Arc, mpsc},
    thread,
};

use fail::FailScenario;
use larder_core::{ByteRange, ByteSize, Metrics, PAGE_SIZE};
use larder_pages::{
    ClassRule, ContentClass, DirectoryOptions, NewPage, PageStore, PutOutcome, PutRejection,
    RangePart,
};
use tempfile::tempdir;

use crate::bench::{
    MemoryIndex, TIMEOUT, eventually, new_page, open, options, put, put_all, read_all, sized, slabs,
};

const MIB: u64 = 1 << 20;
const CACHED: PutOutcome = PutOutcome::Cached;
/// Lengths in three size classes, and therefore in three slabs.
const LENGTHS: [u64; 3] = [300, 3000, 30_000];

/// Fills `directory` with small files in three slabs, closes the store, and returns its index.
fn filled(directory: &Path) -> Arc<MemoryIndex> {
    let index = Arc::new(MemoryIndex::new());
    let store = open(directory, 8 * MIB, index.clone());
    for (name, length) in (0..).zip(LENGTHS) {
        assert_eq!(put(&store, name, 0, length), CACHED);
    }
    store.close().unwrap();
    assert_eq!(slabs(directory).len(), 3);
    index
}

/// Asserts that `lost` of the three files are misses, and that the store otherwise works.
fn assert_usable(store: &PageStore, lost: usize) {
    assert_eq!(store.usage()[0].fault, None);
    let is_cached = |(name, length)| !read_all(store, name, length).good.is_empty();
    let here = (0..).zip(LENGTHS).filter(|file| is_cached(*file)).count();
    assert_eq!(here, 3 - lost);
    for (name, length) in (0..).zip(LENGTHS) {
        assert_eq!(put(store, name, 0, length), CACHED);
        assert_eq!(read_all(store, name, length).good, [0]);
    }
    assert_eq!(store.usage()[0].fault, None);
}

#[test]
fn unreadable_slab_header_loses_only_that_slab() {
    let scenario = FailScenario::setup();
    let directory = tempdir().unwrap();
    let index = filled(directory.path());
    fail::cfg("pages::slab_read", "1*return(EIO)").unwrap();
    let store = open(directory.path(), 8 * MIB, index.clone());
    assert_eq!(slabs(directory.path()).len(), 2, "the unreadable slab is deleted");
    assert_usable(&store, 1);
    store.close().unwrap();
    assert_usable(&open(directory.path(), 8 * MIB, index), 0);
    scenario.teardown();
}

#[test]
fn transient_emfile_loses_no_slab() {
    let scenario = FailScenario::setup();
    let directory = tempdir().unwrap();
    let index = filled(directory.path());
    fail::cfg("pages::slab_read", "3*return(EMFILE)").unwrap();
    let store = open(directory.path(), 8 * MIB, index.clone());
    eventually("all slabs are loaded", || read_all(&store, 2, LENGTHS[2]).good == [0]);
    assert_usable(&store, 0);
    store.close().unwrap();
    // A persistent shortage of descriptors causes misses, but deletes nothing.
    fail::cfg("pages::slab_read", "return(EMFILE)").unwrap();
    let store = open(directory.path(), 8 * MIB, index.clone());
    store.wait_until_loaded().unwrap();
    fail::remove("pages::slab_read");
    assert_eq!(slabs(directory.path()).len(), 3);
    assert_usable(&store, 3);
    assert_eq!(slabs(directory.path()).len(), 6, "no slab is overwritten");
    store.close().unwrap();
    assert_usable(&open(directory.path(), 8 * MIB, index), 0);
    scenario.teardown();
}

/// The two pages of a small file may be stored in different directories.
#[test]
fn the_other_page_is_kept_while_the_first_is_being_drained() {
    let scenario = FailScenario::setup();
    let first = tempdir().unwrap();
    let second = tempdir().unwrap();
    let index = Arc::new(MemoryIndex::new());
    let store = open(first.path(), 8 * MIB, index);
    let length = 2 * PAGE_SIZE;
    assert_eq!(put(&store, 1, 0, 300), CACHED);
    assert_eq!(put(&store, 2, 0, length), CACHED);
    let more = DirectoryOptions { path: second.path().into(), capacity: ByteSize(8 * MIB) };
    store.add_directory(&more).unwrap();
    // Pause the drain at the first slab. The page is in the second.
    fail::cfg("pages::unlink", "pause").unwrap();
    store.drain_directory(first.path()).unwrap();
    eventually("the drain starts", || read_all(&store, 1, 300).good.is_empty());
    assert_eq!(put(&store, 2, 1, length), CACHED);
    assert_eq!(read_all(&store, 2, length).good, [0, 1]);
    fail::remove("pages::unlink");
    eventually("only the drained page is gone", || read_all(&store, 2, length).good == [1]);
    assert_eq!(put(&store, 2, 0, length), CACHED);
    assert_eq!(read_all(&store, 2, length).good, [0, 1]);
    store.close().unwrap();
    scenario.teardown();
}

#[test]
fn directory_named_like_a_slab_is_not_loaded() {
    let scenario = FailScenario::setup();
    for is_empty in [true, false] {
        let directory = tempdir().unwrap();
        let index = filled(directory.path());
        let slab: PathBuf = slabs(directory.path())[0].0.clone();
        fs::remove_file(&slab).unwrap();
        fs::create_dir(&slab).unwrap();
        if !is_empty {
            fs::write(slab.join("something"), "of somebody's").unwrap();
        }
        for lost in [1, 0] {
            let store = open(directory.path(), 8 * MIB, index.clone());
            assert_usable(&store, lost);
            store.close().unwrap();
        }
        assert_eq!(slab.is_dir(), !is_empty);
    }
    scenario.teardown();
}

#[test]
fn exceeding_the_slab_limit_leaves_no_file() {
    let scenario = FailScenario::setup();
    let directory = tempdir().unwrap();
    let store = open(directory.path(), 8 * MIB, Arc::new(MemoryIndex::new()));
    fail::cfg("pages::slabs_max", "return").unwrap();
    assert_eq!(put(&store, 1, 0, 300), PutOutcome::Rejected(PutRejection::NoSpace));
    assert_eq!(slabs(directory.path()), []);
    assert_eq!(store.usage()[0].resident.0, 0);
    fail::remove("pages::slabs_max");
    assert_eq!(put(&store, 1, 0, 300), CACHED);
    scenario.teardown();
}

#[test]
fn resuming_a_directory_does_not_block_others() {
    let scenario = FailScenario::setup();
    let first = tempdir().unwrap();
    let second = tempdir().unwrap();
    let index = Arc::new(MemoryIndex::new());
    let both = options(&[(first.path(), 8 * MIB), (second.path(), 8 * MIB)]);
    let store = PageStore::open(both, index, Arc::new(Metrics::new())).unwrap();
    let mut names = 0..;
    while slabs(first.path()).is_empty() || slabs(second.path()).is_empty() {
        assert_eq!(put(&store, names.next().unwrap(), 0, 300), CACHED);
    }
    fail::cfg("pages::entry", "1*return(EIO)").unwrap();
    put(&store, names.next().unwrap(), 0, 300);
    let out = store.usage().into_iter().find(|usage| usage.fault.is_some()).unwrap().path;
    fail::cfg("pages::slab_read", "pause").unwrap();
    thread::scope(|scope| {
        let resume = scope.spawn(|| store.resume_directory(&out));
        let (sender, outcomes) = mpsc::channel();
        // This page needs a new slab in the other directory.
        store.put(new_page(1 << 40, 0, 30_000), move |outcome| sender.send(outcome).unwrap());
        let outcome = outcomes.recv_timeout(TIMEOUT);
        fail::remove("pages::slab_read");
        assert_eq!(outcome, Ok(CACHED));
        resume.join().unwrap().unwrap();
    });
    scenario.teardown();
}

#[test]
fn relocating_fill_keeps_the_pages_of_a_concurrent_fill() {
    let scenario = FailScenario::setup();
    let directories = [tempdir().unwrap(), tempdir().unwrap()];
    let both = options(&[(directories[0].path(), 8 * MIB), (directories[1].path(), 8 * MIB)]);
    let store = PageStore::open(both, Arc::new(MemoryIndex::new()), Arc::new(Metrics::new()));
    let store = store.unwrap();
    let length = 32 * MIB;
    assert_eq!(put(&store, 1, 0, length), CACHED);
    let home = store.usage().iter().position(|usage| usage.segments == 1).unwrap();
    // Pin the content so that the drain cannot remove it.
    let held = store.get(sized(1, length), ByteRange { start: 0, end: 1 });
    assert!(matches!(held[..], [RangePart::Resident { .. }]));
    store.drain_directory(directories[home].path()).unwrap();
    fail::cfg("pages::leave", "1*pause->off").unwrap();
    let (sender, outcomes) = mpsc::channel();
    let late = sender.clone();
    store.put(new_page(1, 1, length), move |outcome| late.send((1, outcome)).unwrap());
    // One fill pauses before removing the content from its directory, while the other proceeds. The
    // pages are in different segments, so they cannot be batched together.
    store.put(new_page(1, 600, length), move |outcome| sender.send((600, outcome)).unwrap());
    let (first, outcome) = outcomes.recv_timeout(TIMEOUT).unwrap();
    assert_eq!(outcome, CACHED);
    fail::remove("pages::leave");
    let (second, outcome) = outcomes.recv_timeout(TIMEOUT).unwrap();
    assert_eq!(outcome, CACHED);
    let mut pages = [first, second];
    pages.sort_unstable();
    assert_eq!(read_all(&store, 1, length).good, pages);
    drop(held);
    scenario.teardown();
}

#[test]
fn batch_above_the_file_quota_is_cached_in_turn() {
    let scenario = FailScenario::setup();
    let directory = tempdir().unwrap();
    let mut all = options(&[(directory.path(), 8 * MIB)]);
    let class = ContentClass(7);
    all.classes = vec![ClassRule { class, quota_files: Some(3), ..ClassRule::default() }];
    all.fill_threads = 1;
    let index = Arc::new(MemoryIndex::new());
    let store = PageStore::open(all, index, Arc::new(Metrics::new())).unwrap();
    // Block the only fill thread, so that the following puts queue up.
    fail::cfg("pages::fill", "pause").unwrap();
    store.put(new_page(100, 0, 2 * PAGE_SIZE), |_| {});
    let (sender, outcomes) = mpsc::channel();
    for name in 0..12 {
        let sender = sender.clone();
        let page = NewPage { class, ..new_page(name, 0, 300) };
        store.put(page, move |outcome| sender.send(outcome).unwrap());
    }
    fail::remove("pages::fill");
    for _ in 0..12 {
        assert_eq!(outcomes.recv_timeout(TIMEOUT), Ok(CACHED));
    }
    assert_eq!(store.class_usage()[0].files, 3);
    let again = put_all(&store, vec![NewPage { class, ..new_page(50, 0, 300) }]);
    assert_eq!(again, [CACHED]);
    scenario.teardown();
}
