// SPDX-License-Identifier: Apache-2.0
//! Tests that overwrites and interrupted bodies never yield wrong bytes or a mix of versions.

use std::{
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use larder_core::{ByteRange, Clock, ErrorKind, Freshness, PAGE_SIZE, Random, RangeSpec};
use larder_protocol::wire::{
    message::{ListRequest, ListStart, StatRequest},
    service::MetadataService,
};

use crate::fixture::{FixtureOptions, WorkerFixture, path, random_bytes, request};

#[tokio::test]
async fn interrupted_body_resumes_at_its_offset() {
    let fixture =
        WorkerFixture::new(FixtureOptions { clock: Clock::system(), ..FixtureOptions::default() });
    let bytes = random_bytes(2_000_000, 1);
    fixture.put("file", &bytes);
    *fixture.store.breaks.lock().unwrap() = vec![0, 700_000, PAGE_SIZE];
    let (_, got) = fixture.read("file", RangeSpec::All).await.unwrap();
    assert!(got == bytes);
    assert_eq!(fixture.store.requests(), 4);
    assert_eq!(fixture.store.bytes(), 2_000_000, "no byte is fetched twice");
}

#[tokio::test]
async fn repeated_interruptions_fail_the_read() {
    let fixture =
        WorkerFixture::new(FixtureOptions { clock: Clock::system(), ..FixtureOptions::default() });
    fixture.put("file", &random_bytes(200_000, 1));
    *fixture.store.breaks.lock().unwrap() = vec![0; 100];
    let error = fixture.read("file", RangeSpec::All).await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Unavailable);
    *fixture.store.breaks.lock().unwrap() = vec![];
    assert!(
        fixture.read("file", RangeSpec::All).await.is_ok(),
        "reads succeed once the store recovers"
    );
}

/// The store's retry layer has already retried.
#[tokio::test]
async fn failed_request_is_not_retried_by_the_worker() {
    let fixture =
        WorkerFixture::new(FixtureOptions { clock: Clock::system(), ..FixtureOptions::default() });
    fixture.put("file", &random_bytes(200_000, 1));
    fixture.worker.stat(StatRequest::new(path("file"))).await.unwrap();
    fixture.store.down.store(true, Ordering::SeqCst);
    let before = fixture.store.requests();
    let error = fixture.read("file", RangeSpec::All).await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Unavailable);
    assert_eq!(fixture.store.requests() - before, 1);
    fixture.store.down.store(false, Ordering::SeqCst);
    assert!(
        fixture.read("file", RangeSpec::All).await.is_ok(),
        "reads succeed once the store recovers"
    );
}

#[tokio::test]
async fn a_pinned_version_is_never_mixed_with_another() {
    let fixture = WorkerFixture::new(FixtureOptions::default());
    let old = random_bytes(300_000, 1);
    let new = random_bytes(300_000, 2);
    let pinned = fixture.put("file", &old);
    let first_page = RangeSpec::Range(ByteRange::new(0, PAGE_SIZE));
    fixture.read("file", first_page).await.unwrap();
    fixture.put("file", &new);
    let pinned = |span| larder_protocol::wire::message::ReadRequest {
        pinned: Some(pinned.clone()),
        ..request("file", span)
    };
    let (_, resident) = fixture.read_with(pinned(first_page)).await.unwrap();
    assert!(resident == old[..PAGE_SIZE as usize], "cached pages of the old version stay readable");
    let error = fixture.read_with(pinned(RangeSpec::All)).await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Stale);
    let (_, got) = fixture.read("file", RangeSpec::All).await.unwrap();
    assert!(got == new, "the failed read invalidated the stale metadata");
}

/// Each write fills the object with one byte value, so mixed versions would show two values.
#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn overwrites_during_reads_never_mix() {
    let options = FixtureOptions {
        clock: Clock::system(),
        freshness: Freshness::MaxAge(Duration::from_millis(2)),
        ..FixtureOptions::default()
    };
    let fixture = Arc::new(WorkerFixture::new(options));
    let random = Random::seeded(77);
    let lengths = [0_usize, 1, 32_768, 65_535, 65_536, 65_537, 700_000, 3_000_000];
    fixture.put("file", &[0; 1000]);
    let mut readers = Vec::new();
    for seed in 0..6 {
        let fixture = Arc::clone(&fixture);
        readers.push(tokio::spawn(async move {
            let random = Random::seeded(seed);
            let mut succeeded = 0;
            for _ in 0..60 {
                let span = match random.below(3) {
                    0 => RangeSpec::All,
                    1 => RangeSpec::From(random.below(100_000)),
                    _ => RangeSpec::Last(1 + random.below(200_000)),
                };
                match fixture.read("file", span).await {
                    Ok((head, bytes)) => {
                        let range = head.range.unwrap_or(ByteRange::new(0, 0));
                        assert_eq!(bytes.len() as u64, range.length());
                        assert!(
                            bytes.windows(2).all(|pair| pair[0] == pair[1]),
                            "the read mixed two versions"
                        );
                        succeeded += 1;
                    }
                    Err(error) => assert_eq!(error.kind(), ErrorKind::Stale, "{error}"),
                }
            }
            succeeded
        }));
    }
    for round in 1..200_u32 {
        let length = lengths[random.below(lengths.len() as u64) as usize];
        fixture.put("file", &vec![(round % 251) as u8; length]);
        tokio::task::yield_now().await;
        if round % 10 == 0 {
            Clock::system().sleep(Duration::from_millis(2)).await;
        }
    }
    let mut succeeded = 0;
    for reader in readers {
        succeeded += reader.await.unwrap();
    }
    assert!(succeeded > 100, "most reads should succeed ({succeeded} of 360)");
    fixture.worker.stat(StatRequest::with_attributes(path("file"))).await.unwrap();
}

/// Page indices are 32 bits wide.
#[tokio::test]
async fn oversized_file_is_rejected_without_failing_the_listing() {
    let fixture = WorkerFixture::new(FixtureOptions::default());
    fixture.put("file", &random_bytes(300_000, 1));
    let list = |prefix: &str| ListRequest {
        mount: path("").mount,
        prefix: prefix.to_owned(),
        delimiter: None,
        start: ListStart::Beginning,
        max: 1_000,
        current: false,
        now: false,
    };
    *fixture.store.fake_length.lock().unwrap() = Some(300 << 40);
    assert_eq!(fixture.worker.list(list(""), None).await.unwrap().page.entries, []);
    let last = RangeSpec::Range(ByteRange::new(299 << 40, 300 << 40));
    let stat = StatRequest::new(path("file"));
    let errors = [
        fixture.worker.stat(stat).await.unwrap_err(),
        fixture.read("file", RangeSpec::All).await.unwrap_err(),
        fixture.read("file", last).await.unwrap_err(),
    ];
    for error in errors {
        assert_eq!(error.kind(), ErrorKind::Unsupported);
        assert!(error.message().contains("files of 128 TiB or more"), "{error}");
    }
    *fixture.store.fake_length.lock().unwrap() = None;
    assert_eq!(fixture.worker.list(list("f"), None).await.unwrap().page.entries.len(), 1);
    assert!(fixture.read("file", RangeSpec::All).await.is_ok());
}
