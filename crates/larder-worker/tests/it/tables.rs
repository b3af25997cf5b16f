// SPDX-License-Identifier: Apache-2.0
//! Tests of the freshness of a table's files.

use std::time::Duration;

use larder_core::RangeSpec;
use larder_protocol::wire::{
    message::{ListRequest, ListStart, LoadRequest},
    service::{LoadService, MetadataService},
};

use crate::fixture::{FixtureOptions, WorkerFixture, path};

const UUID: &str = "d2c639aa-8816-431a-aaf6-d3fe2512ff61";

async fn read(fixture: &WorkerFixture, key: &str) -> Vec<u8> {
    let (_, bytes) = fixture.read(key, RangeSpec::All).await.unwrap();
    bytes
}

/// Returns the number of files that a listing shows.
async fn list(fixture: &WorkerFixture, directory: &str) -> usize {
    let request = ListRequest::for_directory(&path(directory), ListStart::Beginning);
    fixture.worker.list(request, None).await.unwrap().page.entries.len()
}

#[tokio::test]
async fn commits_after_a_rollback_are_seen_at_once() {
    let fixture =
        WorkerFixture::new(FixtureOptions { is_freshness_chosen: true, ..Default::default() });
    for (directory, name) in [
        ("paimon/snapshot/", "snapshot-N"),
        ("hudi/.hoodie/", "N.commit"),
        ("hudi/.hoodie/timeline/", "N.commit"),
        ("lance/_versions/", "N.manifest"),
    ] {
        let [first, second] = ["1", "2"].map(|it| format!("{directory}{}", name.replace('N', it)));
        fixture.put(&first, b"old");
        assert_eq!(list(&fixture, directory).await, 1);
        assert_eq!(read(&fixture, &first).await, b"old");
        fixture.put(&first, b"newer");
        fixture.put(&second, b"newer");
        fixture.clock.advance(Duration::from_secs(6));
        assert_eq!(read(&fixture, &first).await, b"newer", "{first}");
        assert_eq!(list(&fixture, directory).await, 2, "{directory}");
    }
}

#[tokio::test]
async fn generated_names_outlast_the_freshness_only_in_a_table_that_is_in_use() {
    let fixture = WorkerFixture::new(FixtureOptions::default());
    let files = ["delta/day=1", "iceberg/data", "hive", "delta-copy"]
        .map(|directory| format!("{directory}/part-00000-{UUID}-c000.parquet"));
    for key in &files {
        fixture.put(key, b"old");
        fixture.worker.load(LoadRequest::whole(path(key))).await.unwrap();
        fixture.put(key, b"newer");
    }
    fixture.clock.advance(Duration::from_secs(3_600));
    for commit in ["delta/_delta_log/0.json", &format!("iceberg/metadata/1-{UUID}.metadata.json")] {
        fixture.put(commit, b"commit");
        read(&fixture, commit).await;
    }
    // Spark looks for a log in every directory that it reads.
    assert_eq!(list(&fixture, "hive/_delta_log/").await, 0);
    for (key, expected) in files.iter().zip(["old", "old", "newer", "newer"]) {
        assert_eq!(read(&fixture, key).await, expected.as_bytes(), "{key}");
    }
    fixture.clock.advance(Duration::from_secs(601));
    for key in &files {
        assert_eq!(read(&fixture, key).await, b"newer", "{key}");
    }
}
