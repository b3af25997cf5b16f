// SPDX-License-Identifier: Apache-2.0
//! Tests of which cached metadata is trusted after a restart.

use std::{sync::Arc, time::Duration};

use futures::StreamExt;
use larder_core::{Attributes, ErrorKind, Freshness, Key, RangeSpec};
use larder_protocol::wire::{
    message::{CacheOutcome, LoadRequest, StatRequest},
    peer::{PeerOperation, PeerRequest, PeerService},
    service::{LoadService, MetadataService, ReadService, WriteService},
    write::WriteRequest,
};
use larder_ufs::UnderStorage;
use larder_worker::Worker;

use crate::{
    fixture::{
        FixtureOptions, WorkerFixture, drain, is_in_use, open_worker, path, random_bytes, request,
    },
    peers::HungPeer,
};

pub(crate) const HOUR: Freshness = Freshness::MaxAge(Duration::from_secs(3_600));

/// How the worker exits before a restart.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ExitKind {
    Stop,
    Crash,
}

/// Caches three files and one "not found" result.
async fn warm_cache(fixture: &WorkerFixture) {
    for key in ["same", "changed", "gone"] {
        fixture.put(key, &random_bytes(500_000, 1));
        fixture.worker.load(LoadRequest::whole(path(key))).await.unwrap();
    }
    assert_eq!(fixture.read("new", RangeSpec::All).await.unwrap_err().kind(), ErrorKind::NotFound);
}

/// Changes the store directly, simulating changes lost in a crash or never reported to this node.
async fn change(fixture: &WorkerFixture) {
    fixture.put("changed", &random_bytes(400_000, 2));
    fixture.put("new", b"new");
    fixture.store.memory.delete(&Key::new("gone").unwrap()).await.unwrap();
}

/// Restarts the worker with the same directories and store.
pub(crate) async fn restart(
    fixture: WorkerFixture,
    options: impl Fn() -> FixtureOptions,
    end: ExitKind,
) -> WorkerFixture {
    let WorkerFixture { worker, store, clock, directory, metrics, budget } = fixture;
    if end == ExitKind::Stop {
        worker.close().unwrap();
    }
    drop(worker);
    while is_in_use(directory.path()) {
        // A task that holds the stores may need this thread to end.
        tokio::task::yield_now().await;
    }
    let options = FixtureOptions { clock: clock.clone(), ..options() };
    let worker = open_worker(&options, Arc::clone(&store), directory.path());
    WorkerFixture { worker, store, clock, directory, metrics, budget }
}

pub(crate) async fn write(worker: &Worker, key: &str) {
    let body = futures::stream::iter([Ok(b"x".as_slice().into())]).boxed();
    let attributes = Attributes::default();
    let request = WriteRequest {
        path: path(key),
        length: 1,
        body,
        attributes,
        only_if: None,
        is_bulk: false,
    };
    worker.write(request).await.unwrap();
}

async fn is_trusted(fixture: &WorkerFixture) -> bool {
    let requests = fixture.store.requests();
    let reply = fixture.worker.stat(StatRequest::new(path("same"))).await.unwrap();
    assert_eq!(reply.outcome == CacheOutcome::Hit, fixture.store.requests() == requests);
    reply.outcome == CacheOutcome::Hit
}

async fn assert_changes_visible(fixture: &WorkerFixture) {
    assert!(fixture.read("changed", RangeSpec::All).await.unwrap().1 == random_bytes(400_000, 2));
    assert_eq!(fixture.read("new", RangeSpec::All).await.unwrap().1, b"new");
    assert_eq!(fixture.read("gone", RangeSpec::All).await.unwrap_err().kind(), ErrorKind::NotFound);
}

#[tokio::test(flavor = "multi_thread")]
async fn crash_after_a_write_forces_one_revalidation() {
    for freshness in [HOUR, Freshness::Immutable] {
        let options =
            || FixtureOptions { freshness, is_writable: true, ..FixtureOptions::default() };
        let fixture = WorkerFixture::new(options());
        warm_cache(&fixture).await;
        let fixture = restart(fixture, options, ExitKind::Crash).await;
        assert!(is_trusted(&fixture).await, "{freshness:?}: nothing was changed");
        write(&fixture.worker, "other").await;
        change(&fixture).await;
        let fixture = restart(fixture, options, ExitKind::Crash).await;
        // A clean shutdown before the first access does not cancel the pending revalidation.
        let fixture = restart(fixture, options, ExitKind::Stop).await;
        assert_changes_visible(&fixture).await;
        let requests = fixture.store.requests();
        let moved = fixture.store.bytes();
        for outcome in [CacheOutcome::Revalidated, CacheOutcome::Hit] {
            let reply = fixture.worker.read(request("same", RangeSpec::All)).await.unwrap();
            assert_eq!(reply.head.outcome, outcome, "{freshness:?}");
            assert!(drain(reply.body).await.unwrap() == random_bytes(500_000, 1));
        }
        assert_eq!((fixture.store.requests(), fixture.store.bytes()), (requests + 1, moved));
        let fixture = restart(fixture, options, ExitKind::Stop).await;
        assert!(is_trusted(&fixture).await, "the entry was revalidated");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn crash_after_a_peer_notification_forces_revalidation() {
    let options =
        || FixtureOptions { freshness: HOUR, is_shared: true, ..FixtureOptions::default() };
    let fixture = WorkerFixture::new(options());
    warm_cache(&fixture).await;
    let record = larder_protocol::mounts::MountRecord {
        name: path("").mount,
        uri: "memory://kitchen".into(),
        endpoint: None,
        freshness: HOUR,
        bucket: None,
        is_freshness_chosen: false,
        kind: Default::default(),
        store_decides: None,
        is_shared: true,
        is_writable: false,
        stale_if_error: None,
        is_requester_paid: false,
        prices: None,
    };
    let request = PeerOperation::Changed(vec![Key::new("other").unwrap()]);
    let envelope = PeerRequest {
        cause: None,
        payer: None,
        mount: path("").mount,
        location_id: record.location_id(),
        operation: request,
    };
    fixture.worker.handle_request(envelope).await.unwrap();
    change(&fixture).await;
    let fixture = restart(fixture, options, ExitKind::Crash).await;
    assert_changes_visible(&fixture).await;
}

#[tokio::test]
async fn shared_mount_is_revalidated_once_after_a_restart() {
    for (freshness, trusted) in [(HOUR, false), (Freshness::Immutable, true)] {
        let options = || FixtureOptions { freshness, is_shared: true, ..FixtureOptions::default() };
        let fixture = WorkerFixture::new(options());
        warm_cache(&fixture).await;
        let fixture = restart(fixture, options, ExitKind::Stop).await;
        assert!(is_trusted(&fixture).await, "the node has no peers");
        let fixture = restart(fixture, options, ExitKind::Stop).await;
        fixture.worker.set_peers(Arc::new(HungPeer));
        let first = fixture.with_running_clock(is_trusted(&fixture)).await;
        assert_eq!(first, trusted, "{freshness:?}");
        assert!(is_trusted(&fixture).await);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn unvalidated_metadata_is_served_during_an_outage() {
    let stale_if_error = Some(Duration::from_secs(600));
    let options =
        || FixtureOptions { is_writable: true, stale_if_error, ..FixtureOptions::default() };
    let fixture = WorkerFixture::new(options());
    warm_cache(&fixture).await;
    write(&fixture.worker, "other").await;
    let fixture = restart(fixture, options, ExitKind::Crash).await;
    fixture.store.down.store(true, std::sync::atomic::Ordering::SeqCst);
    let (head, bytes) = fixture.read("same", RangeSpec::All).await.unwrap();
    assert_eq!(head.outcome, CacheOutcome::StaleIfError);
    assert!(bytes == random_bytes(500_000, 1));
}
