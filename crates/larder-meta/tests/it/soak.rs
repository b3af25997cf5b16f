// SPDX-License-Identifier: Apache-2.0
//! Soak test with 100 million entries. Reports latency, disk usage, startup time and memory at each
//! power of ten.

use std::fs;

use larder_core::{Clock, Random};
use larder_meta::MetaStoreOptions;

use crate::{open_with, path, present};

const LOOKUPS: u32 = 20_000;

#[test]
#[ignore = "takes several minutes and 25 GB"]
fn soak_a_hundred_million_statuses() {
    let directory = tempfile::tempdir().unwrap();
    // Directories of 1,000 files each, inserted in scattered order.
    let name = |at: u64| {
        path(&format!("tables/{:05}/part-{:03}.parquet", at / 1_000 * 7_919 % 100_000, at % 1_000))
    };
    let known = |at| present(&format!("{at:032x}"), at);
    let mut done = 0;
    for count in [1_000_000, 10_000_000, 100_000_000] {
        let store = open_with(MetaStoreOptions::new(directory.path()));
        let clock = Clock::system();
        for at in done..count {
            if at % 1_000 == 0 {
                store.wait_for_capacity().unwrap();
            }
            store.put_status(&name(at), known(at)).unwrap();
        }
        store.close().unwrap();
        let put = clock.elapsed().div_f64((count - done) as f64);
        drop(store);
        let clock = Clock::system();
        let random = Random::seeded(1);
        let store = open_with(MetaStoreOptions::new(directory.path()));
        let start = clock.elapsed();
        for at in (0..LOOKUPS).map(|_| random.below(count)) {
            assert_eq!(store.status(&name(at)).unwrap(), Some(known(at)));
        }
        let look = (clock.elapsed() - start) / LOOKUPS;
        let disk = fs::metadata(directory.path().join("data.mdb")).unwrap().len();
        let status = fs::read_to_string("/proc/self/status").unwrap();
        let memory = status.lines().find(|line| line.starts_with("RssAnon")).unwrap();
        eprintln!("{count}: put {put:?}, lookup {look:?}, start {start:?}, {disk} B, {memory}");
        store.close().unwrap();
        done = count;
    }
}
