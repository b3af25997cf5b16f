// SPDX-License-Identifier: Apache-2.0
//! Tests of metadata freshness and the cost of revalidation.

use std::{sync::atomic::Ordering, time::Duration};

use larder_core::{ErrorKind, Freshness, Key, MountName, RangeSpec};
use larder_protocol::wire::{
    message::{
        CacheOutcome, LeafRequest, ListRequest, ListStart, LoadRequest, OnExpired, StatRequest,
    },
    service::{LoadService, MetadataService},
};
use larder_ufs::UnderStorage;

use crate::fixture::{FixtureOptions, WorkerFixture, path, random_bytes};

fn options(freshness: Freshness) -> FixtureOptions {
    FixtureOptions { freshness, ..FixtureOptions::default() }
}

#[tokio::test]
async fn expired_metadata_is_revalidated_without_a_download() {
    let fixture = WorkerFixture::new(options(Freshness::MaxAge(Duration::from_secs(60))));
    let bytes = random_bytes(500_000, 1);
    fixture.put("file", &bytes);
    fixture.worker.load(LoadRequest::whole(path("file"))).await.unwrap();
    fixture.clock.advance(Duration::from_secs(60));
    assert_eq!(fixture.read("file", RangeSpec::All).await.unwrap().0.outcome, CacheOutcome::Hit);
    fixture.clock.advance(Duration::from_secs(1));
    let requests = fixture.store.requests();
    let moved = fixture.store.bytes();
    let (head, got) = fixture.read("file", RangeSpec::All).await.unwrap();
    assert_eq!(head.outcome, CacheOutcome::Revalidated);
    assert!(got == bytes);
    assert_eq!(fixture.store.requests() - requests, 1);
    assert_eq!(fixture.store.bytes(), moved);
    assert_eq!(fixture.read("file", RangeSpec::All).await.unwrap().0.outcome, CacheOutcome::Hit);
}

#[tokio::test]
async fn overwrite_is_seen_after_expiry_with_one_request() {
    let fixture = WorkerFixture::new(options(Freshness::MaxAge(Duration::from_secs(60))));
    let old = random_bytes(500_000, 1);
    let new = random_bytes(300_000, 2);
    fixture.put("file", &old);
    fixture.worker.load(LoadRequest::whole(path("file"))).await.unwrap();
    fixture.put("file", &new);
    assert!(
        fixture.read("file", RangeSpec::All).await.unwrap().1 == old,
        "the metadata is still fresh"
    );
    fixture.clock.advance(Duration::from_secs(61));
    let requests = fixture.store.requests();
    assert!(fixture.read("file", RangeSpec::All).await.unwrap().1 == new);
    assert_eq!(fixture.store.requests() - requests, 1);
}

#[tokio::test]
async fn always_revalidates_and_immutable_never_does() {
    let fixture = WorkerFixture::new(options(Freshness::Always));
    fixture.put("file", b"one");
    assert_eq!(fixture.read("file", RangeSpec::All).await.unwrap().1, b"one");
    fixture.put("file", b"two");
    assert_eq!(fixture.read("file", RangeSpec::All).await.unwrap().1, b"two");
    let fixture = WorkerFixture::new(options(Freshness::Immutable));
    fixture.put("file", b"one");
    fixture.worker.load(LoadRequest::whole(path("file"))).await.unwrap();
    fixture.clock.advance(Duration::from_secs(1_000_000));
    let requests = fixture.store.requests();
    assert_eq!(fixture.read("file", RangeSpec::All).await.unwrap().1, b"one");
    assert_eq!(fixture.store.requests(), requests);
}

#[tokio::test]
async fn by_default_only_the_mount_gets_a_cached_not_found() {
    let fixture = WorkerFixture::new(FixtureOptions::default());
    let stat = |key, needs_current_absence| {
        fixture.worker.stat(StatRequest { needs_current_absence, ..StatRequest::new(path(key)) })
    };
    for key in ["read", "checked"] {
        assert_eq!(stat(key, true).await.unwrap_err().kind(), ErrorKind::NotFound);
    }
    fixture.put("read", b"x");
    fixture.put("checked", b"x");
    assert_eq!(stat("checked", false).await.unwrap_err().kind(), ErrorKind::NotFound);
    assert_eq!(fixture.store.requests(), 2);
    assert_eq!(stat("checked", true).await.unwrap().status.length, 1);
    assert_eq!(fixture.read("read", RangeSpec::All).await.unwrap().1, b"x");
}

#[tokio::test]
async fn not_found_is_cached_for_a_freshness_that_the_user_has_set() {
    let fixture = WorkerFixture::new(FixtureOptions {
        is_freshness_chosen: true,
        ..FixtureOptions::default()
    });
    for _ in 0..3 {
        let error = fixture.read("nothing", RangeSpec::All).await.unwrap_err();
        assert_eq!(error.kind(), ErrorKind::NotFound);
    }
    assert_eq!(fixture.store.requests(), 1);
    fixture.put("nothing", b"something");
    fixture.clock.advance(Duration::from_secs(61));
    assert_eq!(fixture.read("nothing", RangeSpec::All).await.unwrap().1, b"something");
}

/// If the store hangs or is slow to fail, stale data is served before the client times out.
#[tokio::test]
async fn hanging_store_falls_back_to_stale_data_quickly() {
    let freshness = Freshness::MaxAge(Duration::from_secs(60));
    let stale_if_error = Some(Duration::from_secs(600));
    let fixture = WorkerFixture::new(FixtureOptions {
        freshness,
        stale_if_error,
        ..FixtureOptions::default()
    });
    fixture.put("file", b"bytes");
    fixture.worker.load(LoadRequest::whole(path("file"))).await.unwrap();
    fixture.store.hangs.store(true, Ordering::SeqCst);
    fixture.clock.advance(Duration::from_secs(300));
    let started = fixture.clock.elapsed();
    let read = fixture.read("file", RangeSpec::All);
    tokio::pin!(read);
    let (head, bytes) = loop {
        tokio::select! {
            biased;
            result = &mut read => break result.unwrap(),
            () = tokio::task::yield_now() => fixture.clock.advance(Duration::from_millis(100)),
        }
    };
    assert_eq!((head.outcome, &bytes[..]), (CacheOutcome::StaleIfError, &b"bytes"[..]));
    assert!(fixture.clock.elapsed() - started < Duration::from_secs(20));
}

#[tokio::test]
async fn stale_data_is_served_only_with_stale_if_error() {
    let freshness = Freshness::MaxAge(Duration::from_secs(60));
    for (stale_if_error, serves_stale) in [(None, false), (Some(Duration::from_secs(600)), true)] {
        let fixture = WorkerFixture::new(FixtureOptions {
            freshness,
            stale_if_error,
            ..FixtureOptions::default()
        });
        fixture.put("file", b"bytes");
        fixture.worker.load(LoadRequest::whole(path("file"))).await.unwrap();
        fixture.store.down.store(true, Ordering::SeqCst);
        assert!(fixture.read("file", RangeSpec::All).await.is_ok(), "cached and fresh");
        fixture.clock.advance(Duration::from_secs(300));
        let result = fixture.read("file", RangeSpec::All).await;
        match (serves_stale, result) {
            (true, Ok((head, bytes))) => {
                assert_eq!((head.outcome, &bytes[..]), (CacheOutcome::StaleIfError, &b"bytes"[..]));
                assert_eq!(head.age, Duration::from_secs(300));
            }
            (false, Err(error)) => assert_eq!(error.kind(), ErrorKind::Unavailable),
            (_, other) => {
                panic!("expected stale data: {serves_stale}, got {:?}", other.map(|(head, _)| head))
            }
        }
        fixture.clock.advance(Duration::from_secs(600));
        assert!(
            fixture.read("file", RangeSpec::All).await.is_err(),
            "the grace period has expired"
        );
    }
}

#[tokio::test]
async fn fresh_listing_serves_stat_requests() {
    let fixture = WorkerFixture::new(options(Freshness::MaxAge(Duration::from_secs(60))));
    for at in 0..20 {
        fixture.put(&format!("d/{at:02}"), b"x");
    }
    let request = ListRequest {
        mount: MountName::new("lake").unwrap(),
        prefix: "d/".into(),
        delimiter: Some("/".into()),
        start: ListStart::Beginning,
        max: 1000,
        current: false,
        now: false,
    };
    for _ in 0..3 {
        let reply = fixture.worker.list(request.clone(), None).await.unwrap();
        assert_eq!(reply.page.entries.len(), 20);
    }
    for at in 0..20 {
        let path = path(&format!("d/{at:02}"));
        fixture.worker.stat(StatRequest::new(path)).await.unwrap();
    }
    assert_eq!(fixture.store.requests(), 1);
    let with_attributes = StatRequest::with_attributes(path("d/00"));
    let reply = fixture.worker.stat(with_attributes).await.unwrap();
    assert!(reply.status.attributes.is_some());
    assert_eq!(fixture.store.requests(), 2);
    fixture.clock.advance(Duration::from_secs(61));
    fixture.worker.list(request, None).await.unwrap();
    assert_eq!(fixture.store.lists.load(Ordering::SeqCst), 2);
}

#[tokio::test]
async fn leaf_resolves_without_a_listing() {
    let fixture = WorkerFixture::new(options(Freshness::MaxAge(Duration::from_secs(60))));
    for key in ["d/a", "d/b", "d/both", "d/both/below"] {
        fixture.put(key, b"x");
    }
    let leaf = |key: &str, may_revalidate| {
        let expired = if may_revalidate { OnExpired::Revalidate } else { OnExpired::Skip };
        fixture.worker.stat_leaf(LeafRequest { path: path(key), expired })
    };
    let expire = || fixture.clock.advance(Duration::from_secs(61));
    assert!(leaf("d/a", true).await.unwrap().is_none(), "the file has not been listed yet");
    let request = ListRequest::for_directory(&path("d/"), ListStart::Beginning);
    fixture.worker.list(request, None).await.unwrap();
    assert!(leaf("d/a", true).await.unwrap().is_none(), "the listing is still cached");
    expire();
    let requests = fixture.store.requests();
    assert!(leaf("d/both", true).await.unwrap().is_none(), "the directory shadows the file");
    assert!(leaf("d/a", false).await.unwrap().is_none());
    assert_eq!(fixture.store.requests(), requests);
    let reply = leaf("d/a", true).await.unwrap().unwrap();
    assert_eq!((reply.outcome, reply.age), (CacheOutcome::Revalidated, Duration::ZERO));
    assert_eq!(leaf("d/a", false).await.unwrap().unwrap().outcome, CacheOutcome::Hit);
    assert_eq!(fixture.store.requests(), requests + 1);
    // Replace a file with a directory.
    fixture.store.memory.delete(&Key::new("d/a").unwrap()).await.unwrap();
    fixture.put("d/a/below", b"x");
    expire();
    assert!(leaf("d/a", true).await.unwrap().is_none());
    fixture.put("d/a", b"x");
    expire();
    fixture.read("d/a", RangeSpec::All).await.unwrap();
    assert!(
        leaf("d/a", true).await.unwrap().is_none(),
        "the leaf flag was dropped with the deleted file"
    );
}

#[tokio::test]
async fn name_without_children_becomes_a_leaf() {
    let fixture = WorkerFixture::new(options(Freshness::MaxAge(Duration::from_secs(60))));
    for key in ["d/a", "d/both", "d/both/below"] {
        fixture.put(key, b"x");
        fixture.worker.list(ListRequest::probe_directory(&path(key)), None).await.unwrap();
        fixture.read(key, RangeSpec::All).await.unwrap();
    }
    let leaf = |key: &str| {
        fixture.worker.stat_leaf(LeafRequest { path: path(key), expired: OnExpired::Revalidate })
    };
    let requests = fixture.store.requests();
    assert_eq!(leaf("d/a").await.unwrap().unwrap().outcome, CacheOutcome::Hit);
    assert!(leaf("d/both").await.unwrap().is_none(), "the directory shadows the file");
    assert_eq!(fixture.store.requests(), requests);
    // Let the cached listing of keys below the file's name expire. The file stays marked as a leaf.
    fixture.clock.advance(Duration::from_secs(61));
    assert_eq!(leaf("d/a").await.unwrap().unwrap().outcome, CacheOutcome::Revalidated);
}
