// SPDX-License-Identifier: Apache-2.0
//! Tests prefetching for directories of small files, read as FUSE reads them, from a store with
//! simulated latency.

use larder_client::{Caller, DirectoryEntry, Node, directory};
use larder_core::{Freshness, Random};
use larder_ufs::layer::Operation;
use larder_worker::Rule;

use crate::fixture::{Fixture, STORE_LATENCY, path};

const LENGTH: usize = 8 << 10;

/// Creates a fixture with `count` files in the directory `d`.
fn setup(count: usize, freshness: Freshness, rules: Vec<Rule>) -> Fixture {
    Fixture::new((0..count).map(|at| (format!("d/{at:05}"), content(at))), freshness, rules)
}

/// Lists the directory, as a program would before reading it, then adds latency to the store.
async fn list(fixture: &Fixture) -> Vec<DirectoryEntry> {
    let mut files = Vec::new();
    let mut token = None;
    loop {
        let page = fixture.filesystem.entries(&Caller::larder(), &path("d/"), token).await.unwrap();
        files.extend(page.entries);
        token = page.next;
        if token.is_none() {
            break;
        }
    }
    fixture.add_latency();
    files
}

/// Looks up, opens and reads a file, as FUSE does.
async fn read(fixture: &Fixture, file: &DirectoryEntry) {
    let filesystem = &fixture.filesystem;
    let found = filesystem.lookup(&Caller::larder(), &path("d/"), &file.name).await.unwrap();
    let version = |node: &Node| match node {
        Node::File(status) => Some((status.version.clone(), status.length)),
        Node::Directory => None,
    };
    assert_eq!(version(&found), version(&file.node));
    let handle =
        filesystem.open(&Caller::larder(), &path(&format!("d/{}", file.name))).await.unwrap();
    let mut bytes = vec![0; 2 * LENGTH];
    let length = filesystem.read_into(&handle, 0, &mut bytes).await.unwrap();
    assert!(bytes[..length] == content(file.name.parse().unwrap()));
}

fn content(at: usize) -> Vec<u8> {
    at.to_le_bytes().into_iter().cycle().take(LENGTH).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_directory_read_in_order_takes_a_fraction_of_its_round_trips() {
    for by_number in [false, true] {
        let fixture = setup(1200, Freshness::default(), Vec::new());
        let mut files = list(&fixture).await;
        if by_number {
            files.sort_by_key(|file| {
                let Node::File(status) = &file.node else {
                    panic!("the directory contains only files")
                };
                directory::inode_number(&path(&format!("d/{}", file.name)), status)
            });
        }
        let lists = fixture.faults.calls(Operation::List);
        let start = fixture.clock.elapsed();
        for file in &files {
            read(&fixture, file).await;
        }
        let taken = fixture.clock.elapsed() - start;
        assert!(taken < STORE_LATENCY * 1200 / 8, "{taken:?}, by number: {by_number}");
        assert_eq!(fixture.wait_until_idle().await, 1200, "each file once, by number: {by_number}");
        assert_eq!(fixture.faults.calls(Operation::Stat), 0);
        // The last name on a listing page could also be a directory, which takes one more request
        // to rule out.
        assert_eq!(fixture.faults.calls(Operation::List), lists + 1, "listing pages are cached");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn random_or_short_scans_prefetch_little() {
    let fixture = setup(900, Freshness::default(), Vec::new());
    let files = list(&fixture).await;
    let random = Random::seeded(3);
    for _ in 0..30 {
        read(&fixture, &files[usize::try_from(random.below(500)).unwrap()]).await;
    }
    let reads = fixture.wait_until_idle().await;
    assert!(reads <= 30, "{reads} reads");
    for file in &files[600..610] {
        read(&fixture, file).await;
    }
    let more = fixture.wait_until_idle().await - reads;
    assert!((11..=30).contains(&more), "{more} reads for ten files");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_prefetch_when_the_data_could_not_be_reused() {
    let never = Rule { cache: Some(false), ..Rule::new("/lake/d".parse().unwrap()) };
    for (freshness, rules) in [(Freshness::Always, Vec::new()), (Freshness::default(), vec![never])]
    {
        let fixture = setup(100, freshness, rules);
        let files = list(&fixture).await;
        for file in &files[..10] {
            read(&fixture, file).await;
        }
        assert_eq!(fixture.wait_until_idle().await, 10, "{freshness:?}");
    }
}
