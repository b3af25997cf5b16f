// SPDX-License-Identifier: Apache-2.0
//! Tests of how a denial at the store reaches cached files that listings keep fresh.

use std::{sync::atomic::Ordering, time::Duration};

use larder_core::{ErrorKind, RangeSpec};
use larder_protocol::wire::{
    message::{ListRequest, ListStart, LoadRequest},
    service::{LoadService, MetadataService},
};

use crate::fixture::{FixtureOptions, WorkerFixture, path};

const FILES: usize = 128;
/// The rounds that a rotation through [`FILES`] takes.
const ROUNDS: usize = 16;

/// Cached files in eight subdirectories, and a program that reads them all again and again.
struct Dataset {
    fixture: WorkerFixture,
    keys: Vec<String>,
    /// Whether the program lists the files before it reads them.
    lists: bool,
}

impl Dataset {
    async fn new() -> Self {
        let fixture = WorkerFixture::new(FixtureOptions::default());
        let keys: Vec<_> = (0..FILES).map(|at| format!("train/{}/{at:03}", at / 16)).collect();
        for key in &keys {
            fixture.put(key, b"x");
            fixture.worker.load(LoadRequest::whole(path(key))).await.unwrap();
        }
        Self { fixture, keys, lists: false }
    }

    fn deny(&self, prefix: Option<&str>) {
        *self.fixture.store.denied_prefix.lock().unwrap() = prefix.map(str::to_owned);
    }

    /// Reads each file `count` times, always shortly before it expires. Returns the files that were
    /// denied the last time.
    async fn epochs(&self, count: usize) -> Vec<&str> {
        let mut denied = Vec::new();
        for _ in 0..count {
            denied.clear();
            self.fixture.clock.advance(Duration::from_secs(50));
            if self.lists {
                let request = ListRequest::for_directory(&path("train/"), ListStart::Beginning);
                let request = ListRequest { delimiter: None, current: true, ..request };
                self.fixture.worker.list(request, None).await.unwrap();
            }
            for key in &self.keys {
                if let Err(error) = self.fixture.read(key, RangeSpec::All).await {
                    assert_eq!(error.kind(), ErrorKind::Denied);
                    denied.push(key.as_str());
                }
                // Let the background requests run.
                for _ in 0..8 {
                    tokio::task::yield_now().await;
                }
            }
        }
        denied
    }

    fn single_requests(&self) -> u64 {
        self.fixture.store.requests() - self.fixture.store.lists.load(Ordering::SeqCst)
    }
}

#[tokio::test]
async fn a_denial_reaches_files_that_listings_keep_fresh() {
    for lists in [false, true] {
        let dataset = Dataset { lists, ..Dataset::new().await };
        dataset.epochs(4).await;
        dataset.deny(Some("train/"));
        assert_eq!(dataset.epochs(4).await.len(), FILES);
        assert_eq!(dataset.epochs(10).await.len(), FILES, "no listing lifts the denial");
        let downloaded = dataset.fixture.store.bytes();
        dataset.deny(None);
        assert_eq!(dataset.epochs(1).await.len(), 0);
        assert_eq!(dataset.fixture.store.bytes(), downloaded);
    }
}

#[tokio::test]
async fn a_denial_of_a_few_files_is_found_within_one_rotation() {
    for (prefix, files, epochs) in [("train/5/", 16, 4), ("train/4/077", 1, ROUNDS + 2)] {
        let dataset = Dataset { lists: true, ..Dataset::new().await };
        dataset.epochs(2).await;
        dataset.deny(Some(prefix));
        assert_eq!(dataset.epochs(epochs).await.len(), files, "{prefix}");
        dataset.epochs(6).await;
        let before = dataset.single_requests();
        assert_eq!(dataset.epochs(1).await.len(), files, "{prefix}");
        let requests = dataset.single_requests() - before;
        assert!(requests <= 8 + files as u64, "{requests} requests beside the listing");
    }
}
