// SPDX-License-Identifier: Apache-2.0
//! Tests of concurrent cache misses: each byte is fetched once, and none is wasted or lost.

use std::{sync::Arc, time::Duration};

use futures::{FutureExt as _, StreamExt};
use larder_core::{ByteRange, Clock, Freshness, PAGE_SIZE, Random, RangeSpec};
use larder_protocol::wire::{
    body::Chunk,
    message::StatRequest,
    service::{AdminService, MetadataService, ReadService},
};

use crate::fixture::{
    FixtureOptions, WorkerFixture, chunk_length, drain, path, random_bytes, request,
};

const PAGE: usize = PAGE_SIZE as usize;

fn new_fixture() -> Arc<WorkerFixture> {
    Arc::new(WorkerFixture::new(FixtureOptions {
        clock: Clock::system(),
        ..FixtureOptions::default()
    }))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn sixty_four_readers_of_one_cold_object_fetch_each_byte_once() {
    let fixture = new_fixture();
    let bytes = Arc::new(random_bytes(5_000_000, 1));
    fixture.put("cold", &bytes);
    *fixture.store.chunk_wait.lock().unwrap() = Duration::from_millis(1);
    let readers = (0..64).map(|_| {
        let fixture = Arc::clone(&fixture);
        let bytes = Arc::clone(&bytes);
        tokio::spawn(async move {
            let (_, got) = fixture.read("cold", RangeSpec::All).await.unwrap();
            assert!(got == *bytes);
        })
    });
    for reader in readers.collect::<Vec<_>>() {
        reader.await.unwrap();
    }
    let read_log = fixture.store.read_log.lock().unwrap().join(", ");
    assert_eq!(fixture.store.bytes(), 5_000_000, "{read_log}");
    assert_eq!(fixture.store.requests(), 1, "{read_log}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn a_thousand_readers_at_random_offsets_fetch_each_page_once() {
    const LENGTH: u64 = 16 << 20;
    let fixture = new_fixture();
    let bytes = Arc::new(random_bytes(LENGTH as usize, 2));
    fixture.put("cold", &bytes);
    fixture.worker.stat(StatRequest::new(path("cold"))).await.unwrap();
    // Readers get their last byte before its page is complete.
    *fixture.store.chunk_max.lock().unwrap() = 30_000;
    *fixture.store.chunk_wait.lock().unwrap() = Duration::from_millis(1);
    let random = Random::seeded(9);
    let mut readers = Vec::new();
    for _ in 0..1000 {
        let start = random.below(LENGTH);
        let range = ByteRange::new(start, (start + 1 + random.below(300_000)).min(LENGTH));
        let fixture = Arc::clone(&fixture);
        let bytes = Arc::clone(&bytes);
        readers.push(tokio::spawn(async move {
            let (_, got) = fixture.read("cold", RangeSpec::Range(range)).await.unwrap();
            assert!(got == bytes[range.start as usize..range.end as usize]);
            range
        }));
    }
    let mut touched = [false; 512];
    for reader in readers {
        let range = reader.await.unwrap();
        larder_core::page::pages_of(range).for_each(|page| touched[page as usize] = true);
    }
    let unique = touched.iter().filter(|touched| **touched).count() as u64 * PAGE_SIZE;
    // Only a page that was not cached may be fetched twice.
    let not_kept = fixture.metrics.pages_not_kept.get();
    assert_eq!(fixture.store.bytes(), unique, "{not_kept} pages were not cached");
}

/// Three pages are already cached. One request across them is cheaper than four for the gaps.
#[tokio::test]
async fn long_read_coalesces_across_cached_pages() {
    let fixture = new_fixture();
    let bytes = random_bytes(4 << 20, 9);
    fixture.put("cold", &bytes);
    fixture.worker.stat(StatRequest::new(path("cold"))).await.unwrap();
    for page in [3_u64, 9, 40] {
        let range = ByteRange::new(page * PAGE_SIZE, (page + 1) * PAGE_SIZE);
        fixture.read("cold", RangeSpec::Range(range)).await.unwrap();
    }
    let resident = async || {
        let request = StatRequest::new(path("cold"));
        fixture.worker.explain(request).await.unwrap().resident_pages
    };
    for _ in 0..1000 {
        if resident().await == 3 {
            break;
        }
        Clock::system().sleep(Duration::from_millis(10)).await;
    }
    assert_eq!(resident().await, 3);
    let requests = fixture.store.requests();
    let moved = fixture.store.bytes();
    let short = ByteRange::new(2 * PAGE_SIZE, 5 * PAGE_SIZE);
    let (_, got) = fixture.read("cold", RangeSpec::Range(short)).await.unwrap();
    assert!(got == bytes[2 * PAGE..5 * PAGE]);
    assert_eq!(fixture.store.requests() - requests, 2, "a short read fetches each gap separately");
    assert_eq!(
        fixture.store.bytes() - moved,
        2 * PAGE_SIZE,
        "a short read fetches only missing pages"
    );
    let requests = fixture.store.requests();
    let moved = fixture.store.bytes();
    let rest = ByteRange::new(6 * PAGE_SIZE, 4 << 20);
    let (_, got) = fixture.read("cold", RangeSpec::Range(rest)).await.unwrap();
    assert!(got == bytes[6 * PAGE..]);
    assert_eq!(fixture.store.requests() - requests, 1);
    assert_eq!(fixture.store.bytes() - moved, rest.length());
}

#[tokio::test]
async fn page_is_cached_when_its_reader_leaves_midway() {
    let fixture = new_fixture();
    let bytes = random_bytes(PAGE, 10);
    fixture.put("cold", &bytes);
    *fixture.store.chunk_max.lock().unwrap() = 10_000;
    *fixture.store.chunk_wait.lock().unwrap() = Duration::from_millis(2);
    let head = RangeSpec::Range(ByteRange::new(0, 100));
    assert!(fixture.read("cold", head).await.unwrap().1 == bytes[..100]);
    let (_, got) = fixture.read("cold", RangeSpec::All).await.unwrap();
    assert!(got == bytes);
    assert_eq!(fixture.store.requests(), 1);
    assert_eq!(fixture.store.bytes(), PAGE_SIZE);
}

/// The first chunk is ready without any other task running, including the fetch task.
#[tokio::test]
async fn first_chunk_is_ready_with_the_reply() {
    let fixture = WorkerFixture::new(FixtureOptions {
        freshness: Freshness::Always,
        ..FixtureOptions::default()
    });
    let bytes = random_bytes(200_000, 8);
    fixture.put("cold", &bytes);
    let mut body = fixture.worker.read(request("cold", RangeSpec::All)).await.unwrap().body;
    let first = body.next().now_or_never().expect("the first chunk is ready").unwrap().unwrap();
    let Chunk::Bytes(first) = first else { panic!("{first:?} is not from the store") };
    assert!(!first.bytes.is_empty() && bytes.starts_with(&first.bytes));
}

/// The rest of the page never arrives, yet both readers get the bytes received so far.
#[tokio::test]
async fn partial_page_is_delivered_immediately() {
    let fixture = new_fixture();
    let bytes = random_bytes(200_000, 8);
    fixture.put("cold", &bytes);
    *fixture.store.stalls_after.lock().unwrap() = Some(70_000);
    let clock = Clock::system();
    let mut bodies = Vec::new();
    for _ in 0..2 {
        let mut body = fixture.worker.read(request("cold", RangeSpec::All)).await.unwrap().body;
        let mut got = Vec::new();
        while got.len() < 70_000 {
            let chunk = tokio::select! {
                chunk = body.next() => chunk.unwrap().unwrap(),
                () = clock.sleep(Duration::from_secs(20)) => panic!("only {} bytes", got.len()),
            };
            match chunk {
                Chunk::Bytes(streamed) => got.extend_from_slice(&streamed.bytes),
                // Complete pages may already be on disk.
                Chunk::Resident { part, .. } => {
                    got.extend_from_slice(&bytes[part.start as usize..part.end as usize]);
                }
            }
        }
        assert!(got == bytes[..70_000]);
        bodies.push(body);
    }
    assert_eq!(fixture.store.requests(), 1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn dropped_reader_neither_cancels_others_nor_wastes_bytes() {
    let fixture = new_fixture();
    let bytes = random_bytes(40 << 20, 3);
    fixture.put("cold", &bytes);
    *fixture.store.chunk_wait.lock().unwrap() = Duration::from_micros(100);
    let first = fixture.worker.read(request("cold", RangeSpec::All)).await.unwrap();
    let second = fixture.worker.read(request("cold", RangeSpec::All)).await.unwrap();
    let mut body = first.body;
    body.next().await.unwrap().unwrap();
    drop(body);
    assert!(
        drain(second.body).await.unwrap() == bytes,
        "the remaining reader gets the entire file"
    );
    assert_eq!(fixture.store.bytes(), 40 << 20);

    fixture.put("alone", &bytes);
    let mut body = fixture.worker.read(request("alone", RangeSpec::All)).await.unwrap().body;
    body.next().await.unwrap().unwrap();
    drop(body);
    let clock = Clock::system();
    clock.sleep(Duration::from_millis(300)).await;
    let moved = fixture.store.bytes() - (40 << 20);
    assert!(moved <= 12 << 20, "an abandoned fetch should stop, but it transferred {moved} bytes");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn file_larger_than_the_cache_is_streamed_once() {
    let options =
        FixtureOptions { clock: Clock::system(), capacity: 1 << 20, ..FixtureOptions::default() };
    let fixture = WorkerFixture::new(options);
    let bytes = random_bytes(30 << 20, 4);
    fixture.put("larger-than-the-cache", &bytes);
    *fixture.store.chunk_wait.lock().unwrap() = Duration::from_millis(1);
    let (_, got) = fixture.read("larger-than-the-cache", RangeSpec::All).await.unwrap();
    assert!(got == bytes);
    // Each byte is fetched once, unless a busy machine delays the reader until its next page is
    // evicted. A single stream from this store is slow, so there may be one request per part,
    // and one more for each such delay. The file has 960 pages.
    let requests = fixture.store.requests();
    let fetched = fixture.store.bytes();
    assert!(requests <= 60 && fetched < 40 << 20, "{requests} requests, {fetched} bytes");
}

/// The disk is faster than this reader, so the reader alternates between the fetch and the page
/// store.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn reader_slower_than_the_disk_needs_one_request() {
    let fixture = new_fixture();
    let bytes = random_bytes(12 << 20, 6);
    fixture.put("cold", &bytes);
    *fixture.store.chunk_wait.lock().unwrap() = Duration::from_millis(1);
    let mut body = fixture.worker.read(request("cold", RangeSpec::All)).await.unwrap().body;
    let mut length = 0;
    while let Some(chunk) = body.next().await {
        length += chunk_length(&chunk.unwrap());
        Clock::system().sleep(Duration::from_millis(3)).await;
    }
    assert_eq!(length, 12 << 20);
    assert_eq!(fixture.store.requests(), 1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_sequential_reader_may_fetch_ahead() {
    let fixture = new_fixture();
    let bytes = random_bytes(4 << 20, 5);
    fixture.put("cold", &bytes);
    fixture.worker.stat(StatRequest::new(path("cold"))).await.unwrap();
    let start = RangeSpec::Range(ByteRange::new(0, PAGE_SIZE));
    let ahead =
        larder_protocol::wire::message::ReadRequest { ahead: 1 << 20, ..request("cold", start) };
    let (_, got) = fixture.read_with(ahead).await.unwrap();
    assert!(got == bytes[..PAGE]);
    let next = RangeSpec::Range(ByteRange::new(PAGE_SIZE, PAGE_SIZE + (1 << 20)));
    let (_, got) = fixture.read("cold", next).await.unwrap();
    assert!(got == bytes[PAGE..PAGE + (1 << 20)]);
    assert_eq!(fixture.store.requests(), 2, "the stat and one read");
}
