// SPDX-License-Identifier: Apache-2.0
//! Tests prefetching for strided reads, through client and worker, from a store with simulated
//! latency.

use larder_client::{BodyBytes, Caller, ReadOptions, message::StatRequest};
use larder_core::{ByteRange, Freshness, PAGE_SIZE, Random, RangeSpec};
use larder_worker::Rule;

use crate::fixture::{Fixture, STORE_LATENCY, path};

const PAGE: usize = PAGE_SIZE as usize;

/// Creates a fixture with a slow store that holds one uncached file of `pages` pages.
async fn setup(pages: usize, freshness: Freshness, rules: Vec<Rule>) -> (Fixture, Vec<u8>) {
    let bytes = Random::seeded(5).bytes(pages * PAGE);
    let files = [("file".to_owned(), bytes.clone())];
    let fixture = Fixture::new(files, freshness, rules);
    let request = StatRequest::new(path("file"));
    fixture.filesystem.stat(&Caller::larder(), request).await.unwrap();
    fixture.add_latency();
    (fixture, bytes)
}

/// Reads `length` bytes at each offset through one handle. Returns the elapsed time in store round
/// trips, and the number of requests.
async fn read(fixture: &Fixture, bytes: &[u8], offsets: &[usize], length: usize) -> (u32, usize) {
    let filesystem = &fixture.filesystem;
    let handle = filesystem.open(&Caller::larder(), &path("file")).await.unwrap();
    let start = fixture.clock.elapsed();
    for at in offsets {
        let mut into = vec![0; length];
        filesystem.read_into(&handle, *at as u64, &mut into).await.unwrap();
        assert!(into == bytes[*at..at + length]);
    }
    let waits = (fixture.clock.elapsed() - start).div_duration_f64(STORE_LATENCY);
    (waits as u32, fixture.wait_until_idle().await)
}

async fn resident_pages(fixture: &Fixture) -> usize {
    fixture.filesystem.explain(&Caller::larder(), &path("file")).await.unwrap().resident_pages
        as usize
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_file_read_backwards_takes_a_fraction_of_its_round_trips() {
    let (fixture, bytes) = setup(128, Freshness::default(), Vec::new()).await;
    let offsets: Vec<usize> = (0..128).rev().map(|page| page * PAGE).collect();
    let (waits, requests) = read(&fixture, &bytes, &offsets, PAGE).await;
    assert!(waits < 64, "{waits} waits for 128 reads");
    assert!(requests <= 16, "{requests} requests");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn strided_reads_prefetch_only_the_pages_needed() {
    let (fixture, bytes) = setup(640, Freshness::default(), Vec::new()).await;
    let offsets: Vec<usize> = (0..64).map(|at| at * 10 * PAGE + 1000).collect();
    let (waits, requests) = read(&fixture, &bytes, &offsets, 5000).await;
    assert!(waits < 32, "{waits} waits for 64 reads");
    assert_eq!((requests, resident_pages(&fixture).await), (64, 64));
}

/// Reads consecutive ranges of four pages, as S3 clients do. Returns the same values as [`read`].
async fn read_ranges(fixture: &Fixture, bytes: &[u8]) -> (u32, usize) {
    let start = fixture.clock.elapsed();
    for (at, expected) in (0..).zip(bytes.chunks(4 * PAGE)) {
        let range = ByteRange::new(at * 4 * PAGE_SIZE, (at + 1) * 4 * PAGE_SIZE);
        let options = ReadOptions { span: RangeSpec::Range(range), ..ReadOptions::default() };
        let mut stream =
            fixture.filesystem.read(&Caller::larder(), &path("file"), options).await.unwrap();
        let mut got = Vec::new();
        while let Some(piece) = stream.next().await.unwrap() {
            let BodyBytes::Bytes(bytes) = piece else { panic!("not to a socket") };
            got.extend_from_slice(&bytes);
        }
        assert!(got == expected);
    }
    let waits = (fixture.clock.elapsed() - start).div_duration_f64(STORE_LATENCY);
    (waits as u32, fixture.wait_until_idle().await)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn consecutive_ranges_are_prefetched() {
    let (fixture, bytes) = setup(256, Freshness::default(), Vec::new()).await;
    let (waits, requests) = read_ranges(&fixture, &bytes).await;
    assert!(waits < 32, "{waits} waits for 64 reads");
    assert!(requests <= 16, "{requests} requests");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_prefetch_when_every_read_revalidates() {
    let (fixture, bytes) = setup(128, Freshness::Always, Vec::new()).await;
    assert_eq!(read_ranges(&fixture, &bytes).await.1, 32);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_prefetch_when_caching_is_disabled() {
    let never = Rule { cache: Some(false), ..Rule::new("/lake/file".parse().unwrap()) };
    let (fixture, bytes) = setup(64, Freshness::default(), vec![never]).await;
    let offsets: Vec<usize> = (0..20).map(|at| at * 3 * PAGE).collect();
    let (_, requests) = read(&fixture, &bytes, &offsets, PAGE).await;
    assert_eq!(requests, 20);
}
