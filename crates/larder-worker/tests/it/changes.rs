// SPDX-License-Identifier: Apache-2.0
//! Tests of files that are overwritten or deleted while in use, and of their cached metadata.

use std::{sync::atomic::Ordering, time::Duration};

use futures::StreamExt;
use larder_core::{
    Attributes, ByteRange, Clock, ErrorKind, Freshness, Key, PAGE_SIZE, RangeSpec, SEGMENT_SIZE,
};
use larder_protocol::wire::{
    message::{CacheOutcome, LoadRequest, PartRequest, ReadRequest, StatRequest},
    service::{LoadService, MetadataService, ReadService},
};
use larder_ufs::{NewFile, UnderStorage};

use crate::fixture::{FixtureOptions, WorkerFixture, drain, path, random_bytes, request};

const MINUTE: Duration = Duration::from_secs(60);

fn stat(key: &str) -> StatRequest {
    StatRequest::with_attributes(path(key))
}

async fn list(fixture: &WorkerFixture) {
    let request = larder_protocol::wire::message::ListRequest {
        mount: path("").mount,
        prefix: String::new(),
        delimiter: None,
        start: larder_protocol::wire::message::ListStart::Beginning,
        max: 1_000,
        current: false,
        now: false,
    };
    fixture.worker.list(request, None).await.unwrap();
}

/// A reader that is partway through a fully cached file keeps getting the old version, as it would
/// when reading directly from the store.
#[tokio::test]
async fn reader_keeps_its_version_after_an_overwrite() {
    let fixture = WorkerFixture::new(FixtureOptions::default());
    let old = random_bytes(2 * SEGMENT_SIZE as usize + 5, 1);
    let status = fixture.put("file", &old);
    fixture.worker.load(LoadRequest::whole(path("file"))).await.unwrap();
    let mut reply = fixture.worker.read(request("file", RangeSpec::All)).await.unwrap();
    let first = reply.body.next().await.unwrap();
    let first = drain(futures::stream::iter([first]).boxed()).await.unwrap();
    fixture.put("file", b"new");
    fixture.clock.advance(MINUTE * 2);
    assert_eq!(fixture.worker.stat(stat("file")).await.unwrap().status.length, 3);
    Clock::system().sleep(Duration::from_millis(50)).await;
    let rest = drain(reply.body).await.unwrap();
    assert!([first, rest].concat() == old);
    // The old version is removed some time after the reader has finished.
    let pinned = || ReadRequest {
        pinned: Some(status.clone()),
        origin: Default::default(),
        ..request("file", RangeSpec::Range(ByteRange::new(0, 1)))
    };
    for _ in 0..1_000 {
        fixture.clock.advance(MINUTE);
        Clock::system().sleep(Duration::from_millis(5)).await;
        if fixture.worker.read(pinned()).await.unwrap().head.outcome != CacheOutcome::Hit {
            return;
        }
        fixture.clock.advance(MINUTE);
    }
    panic!("the old version's pages were never removed");
}

#[tokio::test]
async fn cached_data_after_a_gap_is_not_refetched() {
    let fixture = WorkerFixture::new(FixtureOptions {
        freshness: Freshness::Always,
        ..FixtureOptions::default()
    });
    let length = 12 << 20;
    let bytes = random_bytes(length, 1);
    fixture.put("file", &bytes);
    let tail = RangeSpec::From(PAGE_SIZE * 8);
    while fixture.read("file", tail).await.unwrap().0.outcome != CacheOutcome::Revalidated {
        tokio::task::yield_now().await;
    }
    let requests = fixture.store.requests();
    let moved = fixture.store.bytes();
    assert!(fixture.read("file", RangeSpec::All).await.unwrap().1 == bytes);
    assert_eq!(fixture.store.requests() - requests, 1);
    let moved = fixture.store.bytes() - moved;
    assert!(moved <= 4 << 20, "{moved} bytes for {}", PAGE_SIZE * 8);
}

#[tokio::test]
async fn fetch_caches_attributes_of_a_listed_file() {
    let fixture = WorkerFixture::new(FixtureOptions::default());
    let attributes = Attributes { content_type: Some("text/html".into()), ..Attributes::default() };
    let body = futures::stream::iter([Ok(random_bytes(200_000, 1).into())]).boxed();
    let file = Key::new("file").unwrap();
    fixture.store.memory.write(&file, NewFile::new(200_000, body, &attributes)).await.unwrap();
    list(&fixture).await;
    fixture.worker.load(LoadRequest::whole(path("file"))).await.unwrap();
    let requests = fixture.store.requests();
    assert_eq!(fixture.worker.stat(stat("file")).await.unwrap().outcome, CacheOutcome::Hit);
    assert_eq!(fixture.store.requests(), requests);
}

/// Metadata from a listing has no attributes, and an unavailable store cannot supply them.
#[tokio::test]
async fn listed_metadata_is_served_during_an_outage() {
    let options = FixtureOptions { stale_if_error: Some(MINUTE * 60), ..FixtureOptions::default() };
    let fixture = WorkerFixture::new(options);
    fixture.put("file", b"bytes");
    list(&fixture).await;
    fixture.store.down.store(true, Ordering::SeqCst);
    for _ in 0..2 {
        let reply = fixture.worker.stat(stat("file")).await.unwrap();
        assert_eq!((reply.outcome, reply.status.length), (CacheOutcome::StaleIfError, 5));
        fixture.clock.advance(MINUTE * 2);
    }
}

#[tokio::test]
async fn deleted_file_is_revalidated() {
    let fixture = WorkerFixture::new(FixtureOptions {
        freshness: Freshness::Immutable,
        ..FixtureOptions::default()
    });
    let status = fixture.put("file", &random_bytes(1_000_000, 1));
    let first = RangeSpec::Range(ByteRange::new(0, 10));
    fixture.read("file", first).await.unwrap();
    fixture.store.memory.delete(&Key::new("file").unwrap()).await.unwrap();
    assert_eq!(fixture.worker.stat(stat("file")).await.unwrap().status, status);
    let error = fixture.read("file", RangeSpec::All).await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Stale, "same error as for an overwritten file");
    let error = fixture.worker.stat(stat("file")).await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::NotFound);
}

#[tokio::test]
async fn part_location_is_cached() {
    let fixture = WorkerFixture::new(FixtureOptions {
        stale_if_error: Some(MINUTE * 60),
        ..FixtureOptions::default()
    });
    fixture.put("file", b"bytes");
    fixture.worker.stat(stat("file")).await.unwrap();
    let part = || fixture.worker.part(PartRequest { path: path("file"), number: 1 });
    let first = part().await.unwrap().map(|part| (part.range, part.count));
    let requests = fixture.store.requests();
    fixture.store.down.store(true, Ordering::SeqCst);
    assert_eq!(part().await.unwrap().map(|part| (part.range, part.count)), first);
    assert_eq!(fixture.store.requests(), requests);
    fixture.clock.advance(MINUTE * 2);
    assert_eq!(
        part().await.unwrap().map(|part| (part.range, part.count)),
        first,
        "served stale during the outage"
    );
}
