// SPDX-License-Identifier: Apache-2.0
//! With several disks, a stuck, slow or full disk does not affect the others.

use std::{
    ops::Range,
    path::Path,
    sync::{
        Arc,
        mpsc::{Receiver, channel},
    },
};

use fail::FailScenario;
use larder_core::{ByteSize, Metrics, PAGE_SIZE};
use larder_pages::{DirectoryOptions, PageStore, PageStoreOptions, PutOutcome, PutRejection};
use tempfile::tempdir;

use super::{CACHED, FAULT, MIB, SMALL, bench, put_four, with_empty_queue};
use bench::{MemoryIndex, content, eventually, new_page, options, put, put_all, read_all};

/// Twice the length that [`put_four`] writes.
const LENGTH: u64 = 8 * PAGE_SIZE;
const QUEUE: u64 = 64 * PAGE_SIZE;

fn with_queue(directories: &[&Path]) -> PageStoreOptions {
    let directories: Vec<_> = directories.iter().map(|path| (*path, 64 * MIB)).collect();
    PageStoreOptions { fill_queue_bytes_max: ByteSize(QUEUE), ..options(&directories) }
}

fn open(options: PageStoreOptions) -> Arc<PageStore> {
    PageStore::open(options, Arc::new(MemoryIndex::new()), Arc::new(Metrics::new())).unwrap()
}

/// Returns the name of the fail point for writes to `directory`.
fn disk_fail_point(directory: &Path) -> String {
    format!("pages::disk {}", directory.display())
}

fn is_stored_in(directory: &Path, name: u64) -> bool {
    let hex = content(name).to_string();
    directory.join("pages").join(&hex[..2]).join(&hex[2..]).exists()
}

/// Queues pages without waiting, and returns a channel of their outcomes.
fn put_async(store: &PageStore, pages: impl Iterator<Item = (u64, u32)>) -> Receiver<PutOutcome> {
    let (sender, outcomes) = channel();
    for (name, page) in pages {
        let sender = sender.clone();
        store.put(new_page(name, page, LENGTH), move |outcome| sender.send(outcome).unwrap());
    }
    outcomes
}

#[test]
fn stuck_disk_does_not_affect_other_disks() {
    let scenario = FailScenario::setup();
    let stuck = tempdir().unwrap();
    let healthy = tempdir().unwrap();
    let both = with_queue(&[stuck.path(), healthy.path()]);
    let index = Arc::new(MemoryIndex::new());
    let open = || PageStore::open(both.clone(), index.clone(), Arc::new(Metrics::new())).unwrap();
    let store = open();
    let half = |name| (0..4).map(move |page| new_page(name, page, LENGTH)).collect();
    for name in 0..100 {
        assert_eq!(put_all(&store, half(name)), [CACHED; 4]);
    }
    let store = with_empty_queue(store, open);
    let (on_stuck, on_healthy): (Vec<u64>, Vec<u64>) =
        (0..100).partition(|n| is_stored_in(stuck.path(), *n));
    assert!(on_stuck.len() > 20 && on_healthy.len() > 20);
    fail::cfg(disk_fail_point(stuck.path()), "pause").unwrap();
    let rest = on_stuck.iter().flat_map(|name| (4..8).map(|page| (*name, page)));
    let outcomes = put_async(&store, rest);
    let refused: Vec<PutOutcome> = outcomes.try_iter().collect();
    assert!(
        refused.iter().all(|outcomes| *outcomes == PutOutcome::Rejected(PutRejection::QueueFull))
    );
    assert_eq!(on_stuck.len() * 4 - refused.len(), 32, "the stuck disk gets half of the queue");
    assert!(
        store.is_backlogged(Some(content(on_stuck[0])))
            && !store.is_backlogged(Some(content(on_healthy[0])))
    );
    assert!(!store.is_backlogged(None), "new contents can still be queued");
    // Use far more contents than there are fill threads or locks, so that any thread or lock shared
    // with the stuck disk would block the test.
    for name in on_healthy {
        assert_eq!(put(&store, name, 5, LENGTH), CACHED);
    }
    for name in 1000..1200 {
        assert_eq!(put(&store, name, 0, LENGTH), CACHED);
        assert_eq!(put(&store, name + 1000, 0, SMALL), CACHED);
        assert_eq!(read_all(&store, name, LENGTH).good, [0]);
    }
    fail::remove(disk_fail_point(stuck.path()));
    for _ in 0..32 {
        assert_eq!(outcomes.recv_timeout(bench::TIMEOUT), Ok(CACHED));
    }
    store.close().unwrap();
    scenario.teardown();
}

/// Puts one page of each content, as fast as backpressure allows.
fn put_paced(store: &PageStore, names: Range<u64>) -> Vec<Receiver<PutOutcome>> {
    let put = names.map(|name| {
        eventually("the backlog clears", || !store.is_backlogged(None));
        put_async(store, [(name, 0)].into_iter())
    });
    put.collect()
}

#[test]
fn fast_disk_takes_more_pages_than_a_slow_one() {
    let scenario = FailScenario::setup();
    let slow = tempdir().unwrap();
    let fast = tempdir().unwrap();
    let store = open(with_queue(&[slow.path(), fast.path()]));
    fail::cfg(disk_fail_point(slow.path()), "sleep(500)").unwrap();
    let outcomes = put_paced(&store, 0..600);
    fail::remove(disk_fail_point(slow.path()));
    assert!(outcomes.iter().all(|outcomes| outcomes.recv_timeout(bench::TIMEOUT) == Ok(CACHED)));
    let on_slow = (0..600).filter(|name| is_stored_in(slow.path(), *name)).count();
    assert!((1..150).contains(&on_slow), "pages on the slow disk of equal capacity: {on_slow}");
    scenario.teardown();
}

#[test]
fn added_directory_takes_over_from_a_stuck_one() {
    let scenario = FailScenario::setup();
    let stuck = tempdir().unwrap();
    let new = tempdir().unwrap();
    let store = open(with_queue(&[stuck.path()]));
    fail::cfg(disk_fail_point(stuck.path()), "pause").unwrap();
    let outcomes = put_async(&store, (0..100).map(|name| (name, 0)));
    assert_eq!(outcomes.try_iter().count(), 36, "a single directory gets the entire queue");
    let path = new.path().to_path_buf();
    let capacity = ByteSize(64 * MIB);
    store.add_directory(&DirectoryOptions { path, capacity }).unwrap();
    let given_up = outcomes.try_iter().count();
    assert!(given_up >= 60, "queued pages are dropped to free the queue: {given_up}");
    let outcomes = put_paced(&store, 1000..1300);
    let mut kept = 0;
    eventually("all pages not queued for the stuck disk are cached", || {
        kept += outcomes.iter().filter(|outcomes| outcomes.try_recv() == Ok(CACHED)).count();
        kept >= 300 - 32
    });
    fail::remove(disk_fail_point(stuck.path()));
    store.close().unwrap();
    scenario.teardown();
}

#[test]
fn full_disk_leaves_service_and_can_be_resumed() {
    let scenario = FailScenario::setup();
    let directory = tempdir().unwrap();
    let store = open(options(&[(directory.path(), 64 * MIB)]));
    let usage = || store.usage().remove(0);
    for name in 0..10 {
        assert_eq!(put_four(&store, name), [CACHED; 4]);
    }
    let no_space = PutOutcome::Rejected(PutRejection::NoSpace);
    fail::cfg("pages::fill", "1*return(ENOSPC)").unwrap();
    assert_eq!(put(&store, 100, 0, LENGTH), no_space);
    assert!(usage().fault.is_none(), "stays in service with over 1/64 of its capacity");
    assert!(usage().limit < ByteSize(4 * MIB) && usage().limit > ByteSize(MIB), "{:?}", usage());
    for name in 0..10 {
        store.remove(content(name)).unwrap();
    }
    fail::cfg("pages::fill", "1*return(ENOSPC)").unwrap();
    assert_eq!(put(&store, 100, 0, LENGTH), no_space);
    assert!(usage().fault.unwrap().contains("No space left"));
    assert_eq!(put(&store, 100, 0, LENGTH), FAULT, "no more writes are attempted on the disk");
    store.resume_directory(directory.path()).unwrap();
    eventually("reconciliation finishes", || !usage().reconciling);
    assert!(usage().fault.is_none() && usage().limit == usage().capacity, "{:?}", usage());
    assert_eq!(put(&store, 100, 0, LENGTH), CACHED);
    scenario.teardown();
}
