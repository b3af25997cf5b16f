// SPDX-License-Identifier: Apache-2.0
//! Tests that the metadata store does not grow with every name ever requested.

use std::time::Duration;

use larder_core::{ErrorKind, FileStatus, Freshness, RangeSpec};
use larder_protocol::wire::{
    message::{CacheOutcome, LoadRequest, StatRequest},
    service::{AdminService, LoadService, MetadataService},
};

use crate::fixture::{FixtureOptions, WorkerFixture, path, random_bytes};

/// Upper bound on the names requested; far more than the sweep should need.
const NAMES_MAX: u64 = 100_000;

/// Returns a file's cached metadata without querying the store.
async fn cached_status(fixture: &WorkerFixture, key: &str) -> Option<FileStatus> {
    let request = StatRequest::new(path(key));
    fixture.worker.explain(request).await.unwrap().status
}

#[tokio::test(flavor = "multi_thread")]
async fn sweep_drops_unused_entries_and_keeps_cached_files() {
    let freshness = Freshness::MaxAge(Duration::from_secs(1));
    let fixture = WorkerFixture::new(FixtureOptions { freshness, ..FixtureOptions::default() });
    for key in ["resident", "seen"] {
        fixture.put(key, &random_bytes(100_000, 1));
    }
    fixture.worker.load(LoadRequest::whole(path("resident"))).await.unwrap();
    let request = StatRequest::new(path("seen"));
    fixture.worker.stat(request).await.unwrap();
    fixture.clock.advance(Duration::from_secs(3_600));

    let mut requested = 0;
    loop {
        let request = StatRequest::new(path(&format!("missing/{requested}")));
        let error = fixture.worker.stat(request).await.unwrap_err();
        assert_eq!(error.kind(), ErrorKind::NotFound);
        requested += 1;
        if requested % 1_000 == 0 {
            fixture.clock.advance(Duration::from_secs(2));
            let statuses = fixture.worker.report().await.unwrap().statuses;
            if statuses < requested / 2 && cached_status(&fixture, "seen").await.is_none() {
                break;
            }
            assert!(
                requested < NAMES_MAX,
                "{statuses} entries remain after requesting {requested} names"
            );
        }
    }
    assert!(cached_status(&fixture, "resident").await.is_some());
    let (head, _) = fixture.read("resident", RangeSpec::All).await.unwrap();
    assert_eq!(head.outcome, CacheOutcome::Revalidated);
}
