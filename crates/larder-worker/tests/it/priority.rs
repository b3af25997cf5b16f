// SPDX-License-Identifier: Apache-2.0
//! Tests that readers take precedence over jobs and that slow readers do not starve others.

use std::{sync::Arc, time::Duration};

use futures::StreamExt;
use larder_core::{ByteRange, Clock, RangeSpec, Result, metric::WaitingLabels};
use larder_protocol::wire::{
    message::{LoadReply, LoadRequest, StatRequest},
    service::{LoadService, MetadataService, ReadService},
};
use tokio::task::JoinHandle;

use crate::fixture::{FixtureOptions, WorkerFixture, drain, path, random_bytes, request};

const FILES: usize = 12;

/// Starts loads of all files from a store limited to one request per second. Returns when the first
/// has finished and the others are queued.
async fn loading(known: bool) -> (Arc<WorkerFixture>, Vec<JoinHandle<Result<LoadReply>>>) {
    let fixture =
        Arc::new(WorkerFixture::new(FixtureOptions { rate: Some(1), ..FixtureOptions::default() }));
    for file in 0..FILES {
        fixture.put(&name(file), &random_bytes(100_000, file as u64));
        if known {
            let request = StatRequest::new(path(&name(file)));
            let worker = Arc::clone(&fixture.worker);
            let stat = tokio::spawn(async move { worker.stat(request).await });
            advance_until(&fixture, || stat.is_finished()).await;
            stat.await.unwrap().unwrap();
        }
    }
    let mut loads = Vec::new();
    for file in 0..FILES {
        let worker = Arc::clone(&fixture.worker);
        let request = LoadRequest::whole(path(&name(file)));
        loads.push(tokio::spawn(async move { worker.load(request).await }));
        tokio::task::yield_now().await;
    }
    advance_until(&fixture, || loads[0].is_finished()).await;
    until(|| waiting(&fixture, "bulk") >= FILES as i64 - 2).await;
    (fixture, loads)
}

fn name(file: usize) -> String {
    format!("file-{file:02}")
}

fn waiting(fixture: &WorkerFixture, class: &'static str) -> i64 {
    let labels = WaitingLabels { mount: "lake".to_owned(), class };
    fixture.metrics.store_waiting.get_or_create(&labels).get()
}

/// Lets tasks run until `condition` holds, without advancing the fixture's clock.
async fn until(condition: impl Fn() -> bool) {
    let clock = Clock::system();
    for _ in 0..3000 {
        if condition() {
            return;
        }
        clock.sleep(Duration::from_millis(10)).await;
    }
    panic!("timed out waiting for the condition");
}

async fn advance_until(fixture: &WorkerFixture, condition: impl Fn() -> bool) {
    let clock = Clock::system();
    for _ in 0..3000 {
        if condition() {
            return;
        }
        fixture.clock.advance(Duration::from_millis(10));
        clock.sleep(Duration::from_millis(1)).await;
    }
    panic!("timed out waiting for the condition");
}

/// Reads the file of the last queued load, and asserts that it is served within two requests while
/// most loads are still queued.
async fn assert_reader_overtakes_loads(known: bool) {
    let (fixture, loads) = loading(known).await;
    let done = || loads.iter().filter(|load| load.is_finished()).count();
    let before = (done(), fixture.store.requests());
    let reader = {
        let fixture = Arc::clone(&fixture);
        tokio::spawn(async move { fixture.read(&name(FILES - 1), RangeSpec::All).await })
    };
    until(|| waiting(&fixture, "foreground") == 1).await;
    advance_until(&fixture, || reader.is_finished()).await;
    assert!(reader.await.unwrap().unwrap().1 == random_bytes(100_000, FILES as u64 - 1));
    assert!(done() <= before.0 + 3, "{} of {FILES} loads are done", done());
    assert!(fixture.store.requests() <= before.1 + 2, "the reader joined the load's request");
    advance_until(&fixture, || done() == FILES).await;
    for load in loads {
        assert_eq!(load.await.unwrap().unwrap().length, 100_000);
    }
    assert_eq!(fixture.store.bytes(), 100_000 * FILES as u64, "each byte is fetched once");
}

#[tokio::test]
async fn reader_joining_a_job_open_goes_first() {
    assert_reader_overtakes_loads(false).await;
}

#[tokio::test]
async fn reader_joining_a_job_fetch_goes_first() {
    assert_reader_overtakes_loads(true).await;
}

/// Two slow readers of large files, with only two store permits.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn slow_readers_release_their_permits() {
    let clock = Clock::system();
    let options = FixtureOptions {
        clock: clock.clone(),
        rate: Some(1000),
        permits: 2,
        ..FixtureOptions::default()
    };
    let fixture = WorkerFixture::new(options);
    let long = random_bytes(24 << 20, 1);
    let short = random_bytes(100_000, 2);
    let mut slow = Vec::new();
    for name in ["one", "two"] {
        fixture.put(name, &long);
        let mut body = fixture.worker.read(request(name, RangeSpec::All)).await.unwrap().body;
        let first = body.next().await.unwrap();
        slow.push(futures::stream::iter([first]).chain(body).boxed());
    }
    fixture.put("short", &short);
    tokio::select! {
        read = fixture.read("short", RangeSpec::All) => assert!(read.unwrap().1 == short),
        () = clock.sleep(Duration::from_secs(20)) => panic!("the slow readers hold all permits"),
    }
    for body in slow {
        assert!(drain(body).await.unwrap() == long);
    }
    let wasted = fixture.store.bytes() - (48 << 20) - 100_000;
    assert!(wasted < 4 << 20, "{wasted} bytes were fetched twice");
}

/// The page store rejects every page, so data fetched ahead of slow readers stays in memory.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn slow_readers_leave_memory_to_others() {
    let clock = Clock::system();
    let options = FixtureOptions {
        clock: clock.clone(),
        memory: 8 << 20,
        fill_queue: 0,
        ..FixtureOptions::default()
    };
    let fixture = WorkerFixture::new(options);
    *fixture.store.chunk_max.lock().unwrap() = 60_000;
    let long = random_bytes(12 << 20, 1);
    let mut slow = Vec::new();
    for file in 0..8 {
        fixture.put(&name(file), &long);
        let mut body =
            fixture.worker.read(request(&name(file), RangeSpec::All)).await.unwrap().body;
        let first = tokio::select! {
            first = body.next() => first.unwrap(),
            () = clock.sleep(Duration::from_secs(20)) => panic!("no memory for file {file}"),
        };
        slow.push(futures::stream::iter([first]).chain(body).boxed());
        clock.sleep(Duration::from_millis(100)).await;
    }
    for got in futures::future::join_all(slow.into_iter().map(drain)).await {
        assert!(got.unwrap() == long);
    }
}

/// There are more readers than pages of memory, and only two store permits. The fetches that hold a
/// permit must still get memory.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn fetch_waiting_for_a_permit_holds_no_memory() {
    let clock = Clock::system();
    let options = FixtureOptions {
        clock: clock.clone(),
        rate: Some(1000),
        permits: 2,
        ..FixtureOptions::default()
    };
    let fixture = WorkerFixture::new(FixtureOptions { memory: 1 << 20, ..options });
    *fixture.store.chunk_max.lock().unwrap() = 60_000;
    let long = random_bytes(30 << 20, 1);
    fixture.put("long", &long);
    let stat = StatRequest::new(path("long"));
    fixture.worker.stat(stat).await.unwrap();
    let reads = (0..30).map(|number| {
        let range = ByteRange::new(number << 20, (number << 20) + 200_000);
        fixture.read("long", RangeSpec::Range(range))
    });
    let reads = tokio::select! {
        reads = futures::future::join_all(reads) => reads,
        () = clock.sleep(Duration::from_secs(20)) => panic!("the reads deadlocked"),
    };
    for (number, read) in reads.into_iter().enumerate() {
        assert!(read.unwrap().1 == long[number << 20..][..200_000]);
    }
}
