// SPDX-License-Identifier: Apache-2.0
//! The scrubber finds corruption in unread pages, reports no false positives, resumes after a
//! restart, and skips draining or failed directories.

use std::{
    collections::BTreeSet,
    fs,
    os::unix::fs::FileExt,
    path::Path,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    thread,
    time::Duration,
};

use larder_core::{ByteSize, Metrics, PAGE_SIZE, Random};
use larder_pages::{
    DrainState, PageStore, PageStoreOptions, RecordIndex, ScrubOptions, ScrubProgress,
};
use rustix::fs::{CWD, RenameFlags, renameat_with};
use tempfile::tempdir;

use crate::bench::{
    MemoryIndex, content, eventually, files, new_page, options, page_bytes, put, put_all, random,
    read_all,
};

const CAPACITY: u64 = 64 << 20;
const NAMES: u64 = 40;
const LENGTH: u64 = 3 * PAGE_SIZE + 7;
const PAGES: u32 = 4;

/// Returns options that scrub continuously at full speed.
fn continuous(directory: &Path) -> PageStoreOptions {
    let scrub = ScrubOptions {
        bytes_per_second: ByteSize(u64::MAX),
        pass_interval: Duration::from_millis(5),
    };
    PageStoreOptions { scrub, ..options(&[(directory, CAPACITY)]) }
}

/// Returns options under which the scrubber takes one step and then sleeps for hours.
fn slow(directory: &Path) -> PageStoreOptions {
    let scrub = ScrubOptions { bytes_per_second: ByteSize(1), ..ScrubOptions::default() };
    PageStoreOptions { scrub, ..options(&[(directory, CAPACITY)]) }
}

fn open(options: PageStoreOptions, index: &Arc<MemoryIndex>) -> (Arc<PageStore>, Arc<Metrics>) {
    let metrics = Arc::new(Metrics::new());
    let index: Arc<dyn RecordIndex> = Arc::clone(index) as Arc<dyn RecordIndex>;
    (PageStore::open(options, index, Arc::clone(&metrics)).unwrap(), metrics)
}

fn fill(store: &PageStore) {
    for name in 0..NAMES {
        put_all(store, (0..PAGES).map(|page| new_page(name, page, LENGTH)).collect());
    }
}

fn scrub_progress(store: &PageStore) -> ScrubProgress {
    store.usage()[0].scrub_progress.expect("scrubbing is enabled")
}

/// Waits for one complete scrub pass, from start to finish.
fn wait_for_full_pass(store: &PageStore, metrics: &Metrics) {
    for _ in 0..2 {
        let bytes = metrics.pages_scrubbed_bytes.get();
        let last_pass = scrub_progress(store).last_pass;
        eventually("a pass finishes", || {
            scrub_progress(store).last_pass > last_pass
                && metrics.pages_scrubbed_bytes.get() > bytes
        });
    }
}

#[test]
fn corruption_in_unread_pages_is_found_and_never_served() {
    let directory = tempdir().unwrap();
    let (store, metrics) = open(continuous(directory.path()), &Arc::new(MemoryIndex::new()));
    fill(&store);
    wait_for_full_pass(&store, &metrics);
    assert_eq!(metrics.pages_rotten.get(), 0, "intact pages are not dropped");
    let random = random();
    let all = files(directory.path());
    for (path, _) in all.iter().step_by(2) {
        let file = fs::OpenOptions::new().read(true).write(true).open(path).unwrap();
        let at = random.below(LENGTH);
        let mut byte = [0];
        file.read_exact_at(&mut byte, at).unwrap();
        byte[0] ^= 1 << random.below(8);
        file.write_all_at(&byte, at).unwrap();
    }
    let corrupt = all.len().div_ceil(2) as u64;
    // The missing pages of a truncated or deleted file count as corrupt too.
    let cut = fs::OpenOptions::new().write(true).open(&all[1].0).unwrap();
    cut.set_len(PAGE_SIZE).unwrap();
    fs::remove_file(&all[3].0).unwrap();
    let corrupt = corrupt + u64::from(PAGES - 1) + u64::from(PAGES);
    eventually("all corrupt pages are found", || scrub_progress(&store).corrupt_pages == corrupt);
    assert_eq!(metrics.pages_rotten.get(), corrupt);
    assert_eq!(metrics.pages_corrupt.get(), corrupt);
    let mut good = 0;
    for name in 0..NAMES {
        let result = read_all(&store, name, LENGTH);
        assert!(result.bad.is_empty(), "a read hit a page that the scrubber should have dropped");
        good += result.good.len() as u64;
    }
    assert_eq!(good, NAMES * u64::from(PAGES) - corrupt);
    // Refetched pages are intact again.
    fill(&store);
    wait_for_full_pass(&store, &metrics);
    assert_eq!(metrics.pages_rotten.get(), corrupt);
    store.close().unwrap();
}

#[test]
fn rot_in_small_files_is_found() {
    const SMALL: u64 = 120;
    // Three size classes, so three slabs.
    let length = |name: u64| [100, 5000, PAGE_SIZE][name as usize % 3];
    let directory = tempdir().unwrap();
    let (store, metrics) = open(continuous(directory.path()), &Arc::new(MemoryIndex::new()));
    let all = |names: std::ops::Range<u64>| names.map(|name| new_page(name, 0, length(name)));
    put_all(&store, all(0..SMALL).collect());
    let bytes: u64 = (0..SMALL).map(length).sum();
    wait_for_full_pass(&store, &metrics);
    assert!(metrics.pages_scrubbed_bytes.get() >= bytes);
    assert_eq!(metrics.pages_rotten.get(), 0);
    let corrupt = (0..SMALL).step_by(4).collect::<Vec<_>>();
    let starts: BTreeSet<_> =
        corrupt.iter().map(|name| page_bytes(*name, 0, length(*name)).slice(..32)).collect();
    for entry in fs::read_dir(directory.path().join("slabs")).unwrap() {
        let path = entry.unwrap().path();
        let slab = fs::read(&path).unwrap();
        let file = fs::OpenOptions::new().write(true).open(&path).unwrap();
        // Every slot begins at a multiple of 512 bytes.
        for at in (0..slab.len()).step_by(512) {
            if starts.contains(&slab[at..at + 32]) {
                file.write_all_at(&[!slab[at]], at as u64).unwrap();
            }
        }
    }
    eventually("all corrupt files are found", || {
        metrics.pages_rotten.get() == corrupt.len() as u64
    });
    for name in 0..SMALL {
        let result = read_all(&store, name, length(name));
        assert!(result.bad.is_empty(), "a read hit a page that the scrubber should have dropped");
        assert_eq!(result.good.is_empty(), corrupt.contains(&name), "{name}");
    }
    put_all(&store, all(0..SMALL).collect());
    wait_for_full_pass(&store, &metrics);
    assert_eq!(metrics.pages_rotten.get(), corrupt.len() as u64);
    store.close().unwrap();
}

#[test]
fn concurrent_changes_are_not_reported_as_corruption() {
    let directory = tempdir().unwrap();
    let small = PageStoreOptions { ..continuous(directory.path()) };
    let mut small = small;
    small.directories[0].capacity = ByteSize(2 << 20);
    let (store, metrics) = open(small, &Arc::new(MemoryIndex::new()));
    let over = AtomicBool::new(false);
    thread::scope(|scope| {
        for seed in 0..3 {
            let store = &store;
            let over = &over;
            scope.spawn(move || {
                let random = Random::seeded(seed);
                while !over.load(Ordering::Relaxed) {
                    let name = random.below(NAMES);
                    if random.below(4) == 0 {
                        let small = 1000 + name;
                        match random.below(4) {
                            0 => drop(store.remove(content(small)).unwrap()),
                            _ => drop(put(store, small, 0, 3 * name + 9)),
                        }
                    }
                    match random.below(6) {
                        0 => drop(store.remove(content(name)).unwrap()),
                        1 => drop(read_all(store, name, LENGTH)),
                        _ => drop(put(store, name, random.below(u64::from(PAGES)) as u32, LENGTH)),
                    }
                }
            });
        }
        eventually("64 MiB have been scrubbed", || metrics.pages_scrubbed_bytes.get() > 64 << 20);
        over.store(true, Ordering::Relaxed);
    });
    assert!(metrics.pages_evicted.get() > 0, "the workload caused evictions");
    assert_eq!((metrics.pages_rotten.get(), metrics.pages_corrupt.get()), (0, 0));
    store.close().unwrap();
}

#[test]
fn scrub_resumes_after_a_restart() {
    let directory = tempdir().unwrap();
    let index = Arc::new(MemoryIndex::new());
    let (store, metrics) = open(continuous(directory.path()), &index);
    fill(&store);
    wait_for_full_pass(&store, &metrics);
    store.close().unwrap();
    let (store, _) = open(slow(directory.path()), &index);
    eventually("the time of the last pass is restored", || {
        scrub_progress(&store).last_pass.is_some()
    });
    let last_pass = scrub_progress(&store).last_pass;
    drop(store);
    // A scrub pass has 256 parts. Save progress at the last part, so that the scrubber skips all
    // earlier ones.
    fs::write(directory.path().join("scrub"), format!("255 {}\n", last_pass.unwrap().0)).unwrap();
    let (store, metrics) = open(slow(directory.path()), &index);
    eventually("the last shard is scrubbed", || scrub_progress(&store).last_pass > last_pass);
    eventually("a new pass begins", || metrics.pages_scrubbed_bytes.get() == 0);
    store.close().unwrap();
    fs::write(directory.path().join("scrub"), "nonsense").unwrap();
    let (store, metrics) = open(slow(directory.path()), &index);
    eventually("scrubbing restarts from the beginning", || metrics.pages_scrubbed_bytes.get() > 0);
    assert_eq!(scrub_progress(&store).last_pass, None);
    // The scrubber now sleeps for hours, but `close` does not wait for it.
    store.close().unwrap();
    let saved = fs::read_to_string(directory.path().join("scrub")).unwrap();
    assert!(saved.trim().ends_with(" 0") && saved != "0 0\n", "{saved}");
}

#[test]
fn drained_or_failed_directory_is_not_scrubbed() {
    let first = tempdir().unwrap();
    let second = tempdir().unwrap();
    let mut both = continuous(first.path());
    both.directories.extend(options(&[(second.path(), CAPACITY)]).directories);
    let (store, metrics) = open(both, &Arc::new(MemoryIndex::new()));
    fill(&store);
    wait_for_full_pass(&store, &metrics);
    store.drain_directory(first.path()).unwrap();
    eventually("the directory is drained", || store.usage()[0].drain_state == DrainState::Drained);
    // Swap a file for a directory to simulate a disk failure. The swap must be atomic, because a
    // file that is missing even briefly counts as a miss and its content is dropped.
    let lost = files(second.path()).swap_remove(0).0;
    let swapped = second.path().join("swapped");
    fs::create_dir(&swapped).unwrap();
    renameat_with(CWD, &lost, CWD, &swapped, RenameFlags::EXCHANGE).unwrap();
    eventually("the scrubber detects the failure", || store.usage()[1].fault.is_some());
    let all: u64 = (0..NAMES).map(|name| read_all(&store, name, LENGTH).good.len() as u64).sum();
    assert_eq!(all, 0, "both directories are out of service");
    fs::remove_dir(&lost).unwrap();
    store.resume_directory(second.path()).unwrap();
    eventually("the directory is scrubbed again", || {
        let before = metrics.pages_scrubbed_bytes.get();
        fill(&store);
        store.usage()[1].fault.is_none() && metrics.pages_scrubbed_bytes.get() > before
    });
    store.close().unwrap();
}
