// SPDX-License-Identifier: Apache-2.0
//! Tests that reads use parallel streams if a single stream is the bottleneck, and only then.

use std::{
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use futures::StreamExt;
use larder_core::{ByteRange, Clock, RangeSpec, UnixMillis};
use larder_protocol::wire::{
    message::{LoadRequest, StatRequest},
    service::{LoadService, MetadataService, ReadService},
};

use crate::{
    counting::SimulatedLink,
    fixture::{FixtureOptions, WorkerFixture, chunk_length, path, random_bytes, request},
};

const MIB: u64 = 1 << 20;
/// Time between two chunks of 64 KiB: 32 MiB/s.
const CHUNK: Duration = Duration::from_millis(2);

fn new_fixture(each: Duration, all: Duration) -> (WorkerFixture, Arc<SimulatedLink>) {
    // A load is not split while the queue to the disk is half full. The link's time is simulated
    // and the disk's is not, so the queue must have room for all that a test reads.
    let options = FixtureOptions { fill_queue: 1 << 30, ..FixtureOptions::default() };
    new_fixture_with(options, Duration::ZERO, each, all)
}

fn new_fixture_with(
    options: FixtureOptions,
    first: Duration,
    each: Duration,
    all: Duration,
) -> (WorkerFixture, Arc<SimulatedLink>) {
    let clock = Clock::manual(UnixMillis(1_800_000_000_000));
    let fixture =
        WorkerFixture::new(FixtureOptions { clock: clock.clone(), memory: 1 << 30, ..options });
    let link = SimulatedLink::new(clock, first, each, all);
    *fixture.store.link.lock().unwrap() = Some(Arc::clone(&link));
    (fixture, link)
}

/// Duration and request count of a cold read of an entire object.
#[derive(Debug)]
struct Cost {
    time: Duration,
    requests: u64,
}

async fn read_cold(fixture: &WorkerFixture, key: &str, mib: u64) -> Cost {
    let bytes = random_bytes((mib * MIB) as usize, mib);
    fixture.put(key, &bytes);
    let begin = fixture.clock.elapsed();
    let requests = fixture.store.requests();
    let moved = fixture.store.bytes();
    let (_, got) = fixture.read(key, RangeSpec::All).await.unwrap();
    assert!(got == bytes);
    let read_log = fixture.store.read_log.lock().unwrap().join("\n");
    assert_eq!(fixture.store.bytes() - moved, mib * MIB, "each byte is fetched once: {read_log}");
    Cost { time: fixture.clock.elapsed() - begin, requests: fixture.store.requests() - requests }
}

/// Returns the time a single stream takes for `mib` MiB.
fn single_stream_time(mib: u64) -> Duration {
    CHUNK * u32::try_from(mib * 16).unwrap()
}

#[tokio::test]
async fn parallel_streams_speed_up_a_slow_store() {
    let (fixture, link) = new_fixture(CHUNK, Duration::ZERO);
    let alone_first = read_cold(&fixture, "first", 64).await;
    assert_eq!(alone_first.requests, 1, "no measurements yet");
    read_cold(&fixture, "second", 64).await;
    let cost = read_cold(&fixture, "third", 64).await;
    assert!(cost.time * 4 <= single_stream_time(64), "{cost:?}");
    assert!(link.peak_waiting.load(Ordering::SeqCst) <= 16, "{link:?}");
    // Files with cached metadata and range reads are split too.
    let bytes = random_bytes(24 << 20, 3);
    fixture.put("known", &bytes);
    fixture.worker.stat(StatRequest::new(path("known"))).await.unwrap();
    for start in (0..24).step_by(12).map(|start| start * MIB) {
        let begin = fixture.clock.elapsed();
        let span = RangeSpec::Range(ByteRange::new(start, start + 12 * MIB));
        let (_, got) = fixture.read("known", span).await.unwrap();
        assert!(got == bytes[start as usize..(start + 12 * MIB) as usize]);
        let time = fixture.clock.elapsed() - begin;
        assert!(time * 2 <= single_stream_time(12), "{time:?}");
    }
}

#[tokio::test]
async fn a_load_leaves_half_of_the_permits_to_other_reads() {
    let options =
        FixtureOptions { rate: Some(1_000_000), permits: 16, ..FixtureOptions::default() };
    let (fixture, link) = new_fixture_with(options, Duration::ZERO, CHUNK, Duration::ZERO);
    read_cold(&fixture, "first", 8).await;
    fixture.put("loaded", &random_bytes(96 << 20, 7));
    fixture.worker.load(LoadRequest::whole(path("loaded"))).await.unwrap();
    assert_eq!(link.peak_waiting.load(Ordering::SeqCst), 8);
}

#[tokio::test]
async fn short_reads_are_not_split() {
    let (fixture, _link) = new_fixture(CHUNK, Duration::ZERO);
    read_cold(&fixture, "first", 64).await;
    read_cold(&fixture, "second", 64).await;
    for mib in [1, 4, 8] {
        assert_eq!(read_cold(&fixture, &format!("{mib}"), mib).await.requests, 1, "{mib} MiB");
    }
}

#[tokio::test]
async fn fast_high_latency_store_is_not_split() {
    let far = Duration::from_millis(300);
    let (fixture, _link) =
        new_fixture_with(FixtureOptions::default(), far, Duration::ZERO, Duration::ZERO);
    for (key, mib) in [("a", 2), ("b", 4), ("c", 16), ("d", 16)] {
        assert_eq!(read_cold(&fixture, key, mib).await.requests, 1, "{key}");
    }
}

/// Parts do not help if their time to first byte exceeds their transfer time.
#[tokio::test]
async fn splitting_stops_when_latency_dominates() {
    let options = FixtureOptions::default();
    let (fixture, _link) =
        new_fixture_with(options, Duration::from_millis(600), CHUNK, Duration::ZERO);
    for key in ["first", "second", "third"] {
        read_cold(&fixture, key, 48).await;
    }
    let cost = read_cold(&fixture, "fourth", 48).await;
    assert!(cost.time < single_stream_time(48) * 3 / 2, "{cost:?}");
}

/// Without a spare permit for a second stream, a read uses one request.
#[tokio::test]
async fn reads_are_not_split_with_few_permits() {
    for (permits, requests) in [(1, 1..=1), (2, 1..=1), (3, 1..=1), (4, 2..=9)] {
        let options =
            FixtureOptions { rate: Some(1_000_000), permits, ..FixtureOptions::default() };
        let (fixture, _link) = new_fixture_with(options, Duration::ZERO, CHUNK, Duration::ZERO);
        read_cold(&fixture, "first", 8).await;
        let cost = read_cold(&fixture, "second", 16).await;
        assert!(requests.contains(&cost.requests), "{permits} permits: {cost:?}");
        fixture.put("known", &random_bytes(16 << 20, 3));
        fixture.worker.stat(StatRequest::new(path("known"))).await.unwrap();
        let before = fixture.store.requests();
        fixture.read("known", RangeSpec::From(MIB)).await.unwrap();
        let cost = fixture.store.requests() - before;
        assert!(requests.contains(&cost), "{permits} permits: {cost}");
    }
}

/// For a reader slower than the store, only the open request is split; no parts are started.
#[tokio::test]
async fn a_slow_reader_is_not_split() {
    let (fixture, _link) = new_fixture(CHUNK, Duration::ZERO);
    for key in ["first", "second"] {
        read_cold(&fixture, key, 48).await;
    }
    let bytes = random_bytes(48 << 20, 3);
    fixture.put("slow", &bytes);
    let requests = fixture.store.requests();
    let before = fixture.store.bytes();
    let mut body = fixture.worker.read(request("slow", RangeSpec::All)).await.unwrap().body;
    let mut taken = 0;
    loop {
        // Let all requested data arrive before consuming the next chunk.
        let mut received = 0;
        while received < fixture.store.bytes() {
            received = fixture.store.bytes();
            for _ in 0..200 {
                tokio::task::yield_now().await;
            }
        }
        let Some(chunk) = body.next().await else { break };
        taken += chunk_length(&chunk.unwrap());
    }
    assert_eq!((taken, fixture.store.bytes() - before), (48 * MIB, 48 * MIB));
    let read_log = fixture.store.read_log.lock().unwrap().split_off(requests as usize);
    assert_eq!(read_log.len(), 2, "expected the open and one request for the rest: {read_log:?}");
}

/// Parts paused by low memory resume when memory is freed, even if their reader is idle.
#[tokio::test]
async fn paused_parts_resume_when_memory_is_freed() {
    let (fixture, _link) = new_fixture(CHUNK, Duration::ZERO);
    for key in ["first", "second"] {
        read_cold(&fixture, key, 48).await;
    }
    let length = 48 * MIB;
    fixture.put("cold", &random_bytes(length as usize, 3));
    let requests = fixture.store.requests();
    let before = fixture.store.bytes();
    let mut body = fixture.worker.read(request("cold", RangeSpec::All)).await.unwrap().body;
    while fixture.store.requests() - requests < 4 {
        body.next().await.unwrap().unwrap();
    }
    let taken = fixture.budget.try_acquire((1 << 30) / 4 + 1).expect("the budget has capacity");
    let mut received = before;
    while received < fixture.store.bytes() {
        received = fixture.store.bytes();
        for _ in 0..2000 {
            tokio::task::yield_now().await;
        }
    }
    assert!(received - before < 40 * MIB, "the parts did not pause");
    drop(taken);
    for _ in 0..1000 {
        fixture.clock.advance(Duration::from_millis(100));
        for _ in 0..200 {
            tokio::task::yield_now().await;
        }
        if fixture.store.bytes() > received + 2 * MIB {
            return;
        }
    }
    panic!("the parts did not resume");
}

/// One request for the whole remainder would keep it on one stream after the shortage has passed.
#[tokio::test]
async fn a_read_in_parts_regains_its_streams_after_a_shortage() {
    let (fixture, _link) = new_fixture(CHUNK, Duration::ZERO);
    for key in ["first", "second"] {
        read_cold(&fixture, key, 48).await;
    }
    let mut left = 160 * MIB;
    fixture.put("cold", &random_bytes(left as usize, 3));
    let requests = fixture.store.requests();
    let mut body = fixture.worker.read(request("cold", RangeSpec::All)).await.unwrap().body;
    while fixture.store.requests() - requests < 4 {
        left -= chunk_length(&body.next().await.unwrap().unwrap());
    }
    let shortage = fixture.budget.try_acquire((1 << 30) / 4 + 1).expect("the budget has capacity");
    while left > 80 * MIB {
        left -= chunk_length(&body.next().await.unwrap().unwrap());
    }
    drop(shortage);
    let begin = fixture.clock.elapsed();
    while let Some(chunk) = body.next().await {
        chunk.unwrap();
    }
    let time = fixture.clock.elapsed() - begin;
    assert!(time * 2 <= single_stream_time(left / MIB), "{time:?}");
}

/// With as many readers as useful streams, each reader uses one stream.
#[tokio::test]
async fn reads_are_not_split_with_many_readers() {
    let (fixture, _link) = new_fixture(CHUNK, CHUNK / 2);
    for key in ["first", "second"] {
        read_cold(&fixture, key, 32).await;
    }
    let bytes = random_bytes(24 << 20, 3);
    let mut bodies = Vec::new();
    for at in 0..4 {
        let key = format!("{at}");
        fixture.put(&key, &bytes);
        let mut body = fixture.worker.read(request(&key, RangeSpec::All)).await.unwrap().body;
        body.next().await.unwrap().unwrap();
        bodies.push(body);
    }
    fixture.put("one more", &bytes);
    let before = fixture.store.requests();
    fixture.read("one more", RangeSpec::All).await.unwrap();
    assert_eq!(fixture.store.requests() - before, 1);
}

#[tokio::test]
async fn bandwidth_limited_store_is_probed_once() {
    let (fixture, _link) = new_fixture(Duration::ZERO, CHUNK);
    assert_eq!(read_cold(&fixture, "first", 64).await.requests, 1);
    let trial = read_cold(&fixture, "second", 64).await;
    assert!(trial.requests > 1, "parallel streams were not probed: {trial:?}");
    for key in ["third", "fourth"] {
        assert_eq!(read_cold(&fixture, key, 64).await.requests, 1);
    }
    fixture.put("known", &random_bytes(24 << 20, 3));
    fixture.worker.stat(StatRequest::new(path("known"))).await.unwrap();
    let requests = fixture.store.requests();
    fixture.read("known", RangeSpec::From(MIB)).await.unwrap();
    assert_eq!(fixture.store.requests(), requests + 1);
}

#[tokio::test]
async fn load_fetches_in_parallel_and_counts_all_parts() {
    let (fixture, _link) = new_fixture(CHUNK, Duration::ZERO);
    read_cold(&fixture, "first", 64).await;
    let bytes = random_bytes(40 << 20, 7);
    fixture.put("loaded", &bytes);
    let before = fixture.store.requests();
    let loaded = fixture.worker.load(LoadRequest::whole(path("loaded"))).await.unwrap();
    assert_eq!((loaded.fetched_bytes, loaded.not_kept_bytes), (40 * MIB, 0), "{loaded:?}");
    assert!(fixture.store.requests() - before > 2, "expected an open and several parts");
    let requests = fixture.store.requests();
    let (_, got) = fixture.read("loaded", RangeSpec::All).await.unwrap();
    assert!(got == bytes);
    assert_eq!(fixture.store.requests(), requests, "the file is fully cached");
}

/// If the open request is split, only its own range counts as fetched.
#[tokio::test]
async fn load_does_not_count_cached_bytes() {
    let (fixture, _link) = new_fixture(CHUNK, Duration::ZERO);
    read_cold(&fixture, "first", 16).await;
    fixture.put("loaded", &random_bytes(40 << 20, 7));
    fixture.worker.stat(StatRequest::new(path("loaded"))).await.unwrap();
    fixture.read("loaded", RangeSpec::From(16 * MIB)).await.unwrap();
    let requests = fixture.store.requests();
    let bytes = fixture.store.bytes();
    // Expire the metadata, so that the load's open request also fetches data.
    fixture.clock.advance(Duration::from_secs(300));
    let loaded = fixture.worker.load(LoadRequest::whole(path("loaded"))).await.unwrap();
    assert_eq!((loaded.fetched_bytes, loaded.not_kept_bytes), (16 * MIB, 0), "{loaded:?}");
    assert_eq!(fixture.store.bytes() - bytes, 16 * MIB);
    assert!(fixture.store.requests() - requests > 1, "the open request was not split");
}

/// While a slow reader starts at the beginning, a reader near the end gets its own request.
#[tokio::test]
async fn reader_far_ahead_of_a_fetch_starts_its_own() {
    let (fixture, _link) = new_fixture(CHUNK, Duration::ZERO);
    let bytes = random_bytes(64 << 20, 9);
    fixture.put("cold", &bytes);
    let mut slow = fixture.worker.read(request("cold", RangeSpec::All)).await.unwrap().body;
    slow.next().await.unwrap().unwrap();
    let begin = fixture.clock.elapsed();
    let range = ByteRange::new(48 * MIB, 48 * MIB + 100_000);
    let (_, got) = fixture.read("cold", RangeSpec::Range(range)).await.unwrap();
    assert!(got == bytes[range.start as usize..range.end as usize]);
    assert!(
        fixture.clock.elapsed() - begin < single_stream_time(24),
        "the reader waited for the preceding 48 MiB"
    );
    let near = ByteRange::new(4 * MIB, 4 * MIB + 100_000);
    let requests = fixture.store.requests();
    fixture.read("cold", RangeSpec::Range(near)).await.unwrap();
    assert_eq!(fixture.store.requests(), requests, "that range is already in flight");
    let mut rest = 0;
    while let Some(chunk) = slow.next().await {
        rest += chunk_length(&chunk.unwrap());
    }
    assert!(rest < 64 * MIB && rest > 63 * MIB);
    assert_eq!(fixture.store.bytes(), 64 * MIB, "each byte is fetched once");
}
