// SPDX-License-Identifier: Apache-2.0
//! Tests name lookups through client and worker, long after the directories were listed.

use std::time::Duration;

use larder_client::{Caller, Node};
use larder_core::{Clock, Freshness, Random, UnixMillis};
use larder_doubles::fault::{self, Toxic};
use larder_ufs::layer::Operation;

use crate::fixture::{Fixture, path};

const DIRECTORIES: u64 = 40;
const FILES: u64 = 50;

/// Creates and lists directories of files, then advances the clock by an hour.
async fn listed_an_hour_ago(freshness: Freshness) -> Fixture {
    let keys = (0..DIRECTORIES).flat_map(|at| (0..FILES).map(move |file| format!("{at}/{file}")));
    let clock = Clock::manual(UnixMillis(1_800_000_000_000));
    let files = keys.map(|key| (key, b"x".to_vec()));
    let fixture = Fixture::with_clock(clock, files, freshness, Vec::new());
    for at in 0..DIRECTORIES {
        let entries = fixture
            .filesystem
            .entries(&Caller::larder(), &path(&format!("{at}/")), None)
            .await
            .unwrap();
        assert_eq!(entries.entries.len() as u64, FILES);
    }
    fixture.clock.advance(Duration::from_secs(3600));
    fixture
}

async fn look_up(fixture: &Fixture, directory: u64, file: u64) {
    let directory = path(&format!("{directory}/"));
    let node =
        fixture.filesystem.lookup(&Caller::larder(), &directory, &file.to_string()).await.unwrap();
    assert!(matches!(node, Node::File(status) if status.length == 1));
}

/// Returns the numbers of list requests and of single-file requests sent to the store.
fn request_counts(fixture: &Fixture) -> (usize, usize) {
    let lists = fixture.faults.calls(Operation::List);
    (lists, fixture.faults.all_calls() - lists)
}

#[tokio::test]
async fn random_lookups_on_immutable_mount_skip_the_store() {
    let fixture = listed_an_hour_ago(Freshness::Immutable).await;
    let before = request_counts(&fixture);
    let random = Random::seeded(5);
    for _ in 0..500 {
        look_up(&fixture, random.below(DIRECTORIES), random.below(FILES)).await;
    }
    let (lists, files) = request_counts(&fixture);
    assert_eq!(files, before.1);
    assert!(lists <= before.0 + 5, "{lists}: too many random lookups were treated as sequential");
}

#[tokio::test]
async fn sparse_lookups_stat_files() {
    let fixture = listed_an_hour_ago(Freshness::default()).await;
    let (lists, files) = request_counts(&fixture);
    for file in [7, 3] {
        for directory in 0..DIRECTORIES {
            look_up(&fixture, directory, file).await;
            fixture.clock.advance(Duration::from_secs(10));
            tokio::task::yield_now().await;
        }
    }
    assert_eq!(request_counts(&fixture), (lists, files + 2 * DIRECTORIES as usize));
}

#[tokio::test]
async fn sequential_lookups_trigger_one_listing() {
    let fixture = listed_an_hour_ago(Freshness::Immutable).await;
    let before = request_counts(&fixture);
    for file in 10..FILES {
        look_up(&fixture, 1, file).await;
        tokio::task::yield_now().await;
    }
    assert_eq!(
        request_counts(&fixture),
        (before.0 + 1, before.1),
        "one listing serves the following lookups"
    );
}

#[tokio::test]
async fn immutable_lookups_succeed_while_the_store_hangs() {
    let fixture = listed_an_hour_ago(Freshness::Immutable).await;
    fixture.faults.add(fault::Rule::on_any(Toxic::Hang));
    for directory in 0..3 {
        for file in 10..FILES {
            look_up(&fixture, directory, file).await;
        }
    }
}

#[tokio::test]
async fn lookups_deep_in_a_paginated_directory_use_the_cache() {
    const MANY: u64 = 30_000;
    let clock = Clock::manual(UnixMillis(1_800_000_000_000));
    let files = (0..MANY).map(|file| (format!("d/{file:06}"), b"x".to_vec()));
    let fixture = Fixture::with_clock(clock, files, Freshness::Immutable, Vec::new());
    let mut token = None;
    loop {
        token =
            fixture.filesystem.entries(&Caller::larder(), &path("d/"), token).await.unwrap().next;
        if token.is_none() {
            break;
        }
    }
    fixture.clock.advance(Duration::from_secs(3600));
    let before = fixture.faults.all_calls();
    let far_behind = 17_000..18_500;
    for file in far_behind {
        let node = fixture
            .filesystem
            .lookup(&Caller::larder(), &path("d/"), &format!("{file:06}"))
            .await
            .unwrap();
        assert!(matches!(node, Node::File(_)));
    }
    let requests = fixture.faults.all_calls() - before;
    assert!(requests <= 3, "{requests} requests for cached names");
}

/// Looks up and reads a file, as FUSE does once the directory entry has expired.
async fn read(fixture: &Fixture, directory: u64, file: u64) {
    look_up(fixture, directory, file).await;
    let handle = fixture
        .filesystem
        .open(&Caller::larder(), &path(&format!("{directory}/{file}")))
        .await
        .unwrap();
    let mut bytes = [0; 2];
    assert_eq!(fixture.filesystem.read_into(&handle, 0, &mut bytes).await.unwrap(), 1);
    assert_eq!(bytes[0], b'x');
}

#[tokio::test]
async fn small_cold_file_takes_one_request_for_lookup_and_read() {
    let fixture = listed_an_hour_ago(Freshness::default()).await;
    let before = fixture.faults.all_calls();
    for directory in 0..DIRECTORIES {
        read(&fixture, directory, 7).await;
    }
    assert_eq!(fixture.faults.all_calls(), before + DIRECTORIES as usize);
    for file in [8, 9] {
        for directory in 0..DIRECTORIES {
            look_up(&fixture, directory, file).await;
        }
    }
    let reads = fixture.faults.calls(Operation::Read);
    assert_eq!(reads, DIRECTORIES as usize + 8, "lookups without reads stop prefetching data");
}
