// SPDX-License-Identifier: Apache-2.0
//! Quota enforcement while two threads evict concurrently.

use std::{
    sync::{Arc, mpsc},
    time::Duration,
};

use fail::FailScenario;
use larder_core::PAGE_SIZE;
use larder_pages::{ClassRule, ContentClass, NewPage, PageStore};
use tempfile::tempdir;

use super::{CACHED, MIB, bench};
use bench::{MemoryIndex, TIMEOUT, new_page, options, put_all, read_all};

#[test]
fn new_file_is_fully_cached_under_a_one_file_quota() {
    let scenario = FailScenario::setup();
    let directory = tempdir().unwrap();
    let class = ContentClass(7);
    let mut one = options(&[(directory.path(), 64 * MIB)]);
    one.classes = vec![ClassRule { class, quota_files: Some(1), ..ClassRule::default() }];
    one.fill_threads = 2;
    let store = PageStore::open(one, Arc::new(MemoryIndex::new()), Arc::default()).unwrap();
    let length = 8 * PAGE_SIZE;
    let page = |name, at| NewPage { class, ..new_page(name, at, length) };
    assert_eq!(put_all(&store, vec![page(1, 0)]), [CACHED]);
    // Both threads find the quota filled by the first file. One evicts it and is still freeing its
    // blocks when the other looks for a victim.
    fail::cfg("pages::too_many", "1*sleep(100)->1*sleep(200)->off").unwrap();
    fail::cfg("pages::unlink", "1*sleep(400)->off").unwrap();
    let (sender, outcomes) = mpsc::channel();
    for at in 0..8 {
        let sender = sender.clone();
        store.put(page(2, at), move |outcome| sender.send(outcome).unwrap());
        if at == 0 {
            let held_up = outcomes.recv_timeout(Duration::from_millis(30)).is_err();
            assert!(held_up, "one thread is blocked on the first page");
        }
    }
    for _ in 0..8 {
        assert_eq!(outcomes.recv_timeout(TIMEOUT), Ok(CACHED));
    }
    assert_eq!(read_all(&store, 2, length).good.len(), 8);
    assert_eq!(store.class_usage()[0].files, 1);
    scenario.teardown();
}
