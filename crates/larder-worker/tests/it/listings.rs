// SPDX-License-Identifier: Apache-2.0
//! Tests that listings and reads agree, whichever of them observes a change first.

use std::{sync::atomic::Ordering, time::Duration};

use futures::FutureExt;
use futures::StreamExt;
use larder_core::{Attributes, ByteRange, Clock, ErrorKind, Freshness, Key, RangeSpec};
use larder_protocol::wire::{
    message::{ListRequest, ListStart, ReadRequest, StatRequest},
    service::{FreshnessService, MetadataService, WriteService},
    write::Removal,
    write::WriteRequest,
};
use larder_ufs::UnderStorage;

use crate::fixture::{self, FixtureOptions, WorkerFixture, path};

/// Values of the `current` flag: a plain listing, and a listing for a query planner.
const PLAIN: bool = false;
const PLANNER: bool = true;

fn request(current: bool) -> ListRequest {
    ListRequest { current, ..ListRequest::for_directory(&path("t/"), ListStart::Beginning) }
}

/// Advances the clock slightly, then lists `t/` and returns names and lengths.
async fn list_entries(fixture: &WorkerFixture, current: bool) -> Vec<(String, u64)> {
    fixture.clock.advance(Duration::from_millis(1));
    let reply = fixture.worker.list(request(current), None).await.unwrap();
    let entry = |entry: &larder_protocol::wire::message::ListEntry| {
        (entry.key.to_string(), entry.status.length)
    };
    reply.page.entries.iter().map(entry).collect()
}

/// Reads like a client, retrying if the version is stale.
async fn read(fixture: &WorkerFixture, key: &str) -> Result<Vec<u8>, ErrorKind> {
    for _ in 0..3 {
        match fixture.read(key, RangeSpec::All).await {
            Err(error) if error.kind() == ErrorKind::Stale => {}
            read => return read.map(|(_, bytes)| bytes).map_err(|error| error.kind()),
        }
    }
    Err(ErrorKind::Stale)
}

fn lists(fixture: &WorkerFixture) -> u64 {
    fixture.store.lists.load(Ordering::SeqCst)
}

#[tokio::test]
async fn planner_listings_bypass_the_cache_unless_freshness_is_configured() {
    let minute = Freshness::MaxAge(Duration::from_secs(60));
    for (freshness, is_freshness_chosen, expected) in
        [(minute, false, 3), (minute, true, 1), (Freshness::Immutable, false, 1)]
    {
        let fixture = WorkerFixture::new(FixtureOptions {
            freshness,
            is_freshness_chosen,
            ..FixtureOptions::default()
        });
        fixture.put("t/a", b"x");
        for _ in 0..3 {
            list_entries(&fixture, PLANNER).await;
            list_entries(&fixture, PLAIN).await;
        }
        assert_eq!(lists(&fixture), expected, "{freshness:?}, chosen: {is_freshness_chosen}");
    }
}

#[tokio::test]
async fn current_listing_updates_file_metadata() {
    let fixture = WorkerFixture::new(FixtureOptions::default());
    fixture.put("t/a", b"old");
    fixture.put("t/gone", b"old");
    for key in ["t/a", "t/gone"] {
        fixture.read(key, RangeSpec::All).await.unwrap();
    }
    fixture.put("t/a", b"longer than before");
    fixture.store.memory.delete(&Key::new("t/gone").unwrap()).await.unwrap();
    assert_eq!(list_entries(&fixture, PLANNER).await, [("t/a".to_owned(), 18)]);
    assert_eq!(read(&fixture, "t/a").await.unwrap(), b"longer than before");
    let stat = StatRequest::new(path("t/gone"));
    let error = fixture.worker.stat(stat).await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::NotFound);
}

#[tokio::test]
async fn read_invalidates_conflicting_listings() {
    let fixture = WorkerFixture::new(FixtureOptions::default());
    for key in ["t/a", "t/gone"] {
        fixture.put(key, b"old");
    }
    let both = [("t/a".to_owned(), 3), ("t/gone".to_owned(), 3)];
    assert_eq!(list_entries(&fixture, PLAIN).await, both);
    // The file is known from the listing but not cached, so the read requests the listed version.
    fixture.put("t/a", b"new and longer");
    assert_eq!(read(&fixture, "t/a").await.unwrap(), b"new and longer");
    fixture.store.memory.delete(&Key::new("t/gone").unwrap()).await.unwrap();
    assert_eq!(read(&fixture, "t/gone").await, Err(ErrorKind::NotFound));
    assert_eq!(list_entries(&fixture, PLAIN).await, [("t/a".to_owned(), 14)]);
    assert_eq!(list_entries(&fixture, PLAIN).await.len(), 1);
    assert_eq!(lists(&fixture), 2, "exactly one more list request");
    fixture.put("t/new", b"x");
    read(&fixture, "t/new").await.unwrap();
    assert_eq!(list_entries(&fixture, PLAIN).await.len(), 2);
}

#[tokio::test]
async fn concurrent_planner_listings_share_requests() {
    let fixture = WorkerFixture::new(FixtureOptions::default());
    fixture.put("t/a", b"x");
    let requests = (0..50).map(|_| fixture.worker.list(request(PLANNER), None));
    for reply in futures::future::join_all(requests).await {
        assert_eq!(reply.unwrap().page.entries.len(), 1);
    }
    assert!(lists(&fixture) <= 3, "{} requests", lists(&fixture));
}

#[tokio::test]
async fn fresh_listing_is_served_during_an_outage() {
    let fixture = WorkerFixture::new(FixtureOptions::default());
    fixture.put("t/a", b"x");
    list_entries(&fixture, PLANNER).await;
    fixture.store.down.store(true, Ordering::SeqCst);
    assert_eq!(list_entries(&fixture, PLANNER).await.len(), 1);
    fixture.clock.advance(Duration::from_secs(61));
    let error = fixture.worker.list(request(PLANNER), None).await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Unavailable);
}

/// Returns all names below `t/`, following continuation tokens.
async fn list_all(fixture: &WorkerFixture) -> Vec<String> {
    let mut names = Vec::new();
    let mut start = ListStart::Beginning;
    loop {
        let delimiter = None;
        let request = ListRequest { start, delimiter, ..request(PLAIN) };
        let reply = fixture.worker.list(request, None).await.unwrap();
        names.extend(reply.page.entries.iter().map(|entry| entry.key.to_string()));
        match reply.page.next.clone() {
            Some(token) => start = ListStart::Token(token),
            None => return names,
        }
    }
}

#[tokio::test]
async fn files_that_are_removed_and_written_again_are_all_listed() {
    let fixture =
        WorkerFixture::new(FixtureOptions { is_writable: true, ..FixtureOptions::default() });
    let names: Vec<String> = (0..2_500).map(|at| format!("t/{at:04}")).collect();
    names.iter().for_each(|name| drop(fixture.put(name, b"x")));
    assert_eq!(list_all(&fixture).await, names);
    for name in &names {
        fixture.worker.remove(path(name), Removal::default()).await.unwrap();
    }
    assert!(list_all(&fixture).await.is_empty());
    for name in &names {
        let body = futures::stream::iter([Ok(b"y".as_slice().into())]).boxed();
        let path = path(name);
        let attributes = Attributes::default();
        let request =
            WriteRequest { path, length: 1, body, attributes, only_if: None, is_bulk: false };
        fixture.worker.write(request).await.unwrap();
    }
    assert_eq!(list_all(&fixture).await, names);
}

/// Simulates an engine that lists a table, plans from the lengths and reads ranges.
#[tokio::test]
async fn range_read_matches_the_listed_version_or_fails() {
    let freshness = Freshness::MaxAge(Duration::from_secs(60));
    let fixture = WorkerFixture::new(FixtureOptions {
        freshness,
        is_freshness_chosen: true,
        ..FixtureOptions::default()
    });
    let names = ["t/a", "t/b"];
    let put = |bytes| names.iter().for_each(|name| drop(fixture.put(name, bytes)));
    put(b"old");
    list_entries(&fixture, PLANNER).await;
    put(b"NEW AND LONGER");
    assert_eq!(list_entries(&fixture, PLANNER).await[0].1, 3);
    let part = RangeSpec::Range(ByteRange::new(0, 3));
    // As the S3 front end does. The clock runs, because a refusal first waits for a notification.
    let get = async |name: &str, span| {
        let request = ReadRequest { attributes: true, ..fixture::request(name, span) };
        let (head, bytes) = fixture.read_with(request).await.unwrap();
        let file = path(name);
        let mut checked = None;
        let mut check = fixture.worker.check_listed(&file, &head.status, span);
        while checked.is_none() {
            fixture.clock.advance(Duration::from_millis(100));
            checked = (&mut check).now_or_never();
        }
        checked.unwrap().map(|()| bytes).map_err(|error| error.kind())
    };
    for name in ["t/a", "t/b", "t/a", "t/b"] {
        assert_eq!(get(name, part).await, Err(ErrorKind::Stale), "{name}");
    }
    let listed = list_entries(&fixture, PLANNER).await;
    assert_eq!(listed[0].1, 14, "a new listing shows the current version");
    assert_eq!(get("t/a", part).await.unwrap(), b"NEW");
}

#[tokio::test]
async fn range_read_that_finds_its_version_replaced_fails_once() {
    let freshness = Freshness::MaxAge(Duration::from_secs(600));
    let options = FixtureOptions { freshness, is_freshness_chosen: true, ..Default::default() };
    let fixture = WorkerFixture::new(FixtureOptions { clock: Clock::system(), ..options });
    fixture.put("a", &vec![1; 8 << 20]);
    let range = |start| RangeSpec::Range(ByteRange::new(start, start + 3));
    fixture.read("a", range(0)).await.unwrap();
    let new = fixture.put("a", &vec![2; 9 << 20]);
    let file = path("a");
    let uncached = range(4 << 20);
    assert_eq!(fixture.read("a", uncached).await.unwrap_err().kind(), ErrorKind::Stale);
    assert_eq!(fixture.read("a", uncached).await.unwrap().1, [2; 3]);
    assert!(fixture.worker.check_listed(&file, &new, uncached).await.is_err());
    assert!(fixture.worker.check_listed(&file, &new, uncached).await.is_ok());
}
