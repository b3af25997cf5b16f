// SPDX-License-Identifier: Apache-2.0
//! Tests of which cached metadata an answer of the store outdates, and which it leaves.

use std::{sync::Arc, time::Duration};

use larder_core::{ByteRange, ErrorKind, FileStatus};
use larder_doubles::MemoryStore;
use larder_protocol::wire::{
    message::{CacheOutcome, ListRequest, ListStart, LoadRequest, StatRequest},
    peer::PeerOperation,
    service::{LoadService, MetadataService},
};
use larder_ufs::mount::MountedStore;

use crate::{
    fixture::{FixtureOptions, WorkerFixture, path},
    missed_changes::{options, send, stat, tell_of_change},
    restarts::{HOUR, write},
};

const SECOND: Duration = Duration::from_secs(1);

async fn stat_at_store(fixture: &WorkerFixture, key: &str) -> Result<FileStatus, ErrorKind> {
    let reply = fixture.worker.stat(StatRequest { now: true, ..StatRequest::new(path(key)) }).await;
    reply.map(|it| it.status).map_err(|it| it.kind())
}

/// Has a peer pass on what the store told it a minute ago.
async fn relay_old_answer(fixture: &WorkerFixture, key: &str, status: FileStatus) {
    let path = path(key);
    let age = 60 * SECOND;
    let range = ByteRange::new(0, status.length);
    // The version may be gone, which only the load notices.
    _ = send(
        fixture,
        PeerOperation::Load {
            path,
            status,
            age,
            range,
            share: None,
            displaces: true,
            is_replica: false,
        },
    )
    .await;
}

#[tokio::test]
async fn a_written_file_stays_fresh_when_an_older_answer_agrees() {
    let fixture = WorkerFixture::new(options(HOUR));
    write(&fixture.worker, "a").await;
    assert_eq!(stat(&fixture, "a").await, Ok(CacheOutcome::Hit));
    relay_old_answer(&fixture, "a", stat_at_store(&fixture, "a").await.unwrap()).await;
    assert_eq!(stat(&fixture, "a").await, Ok(CacheOutcome::Hit));
}

#[tokio::test]
async fn an_older_answer_does_not_replace_a_newer_one() {
    let fixture = WorkerFixture::new(options(HOUR));
    // An empty file needs no data, whose absence would reveal the change.
    let old = fixture.put("a", b"");
    fixture.put("a", b"new");
    fixture.worker.load(LoadRequest::whole(path("a"))).await.unwrap();
    relay_old_answer(&fixture, "a", old).await;
    assert_eq!(fixture.worker.stat(StatRequest::new(path("a"))).await.unwrap().status.length, 3);
}

#[tokio::test]
async fn two_lengths_for_one_version_fail_only_one_request() {
    let fixture = WorkerFixture::new(options(HOUR));
    fixture.put("a", b"three");
    *fixture.store.fake_length.lock().unwrap() = Some(3);
    stat(&fixture, "a").await.unwrap();
    *fixture.store.fake_length.lock().unwrap() = None;
    assert_eq!(stat_at_store(&fixture, "a").await, Err(ErrorKind::Unavailable));
    assert_eq!(stat_at_store(&fixture, "a").await.map(|it| it.length), Ok(5));
}

#[tokio::test]
async fn an_absence_is_outdated_by_any_new_version_that_no_peer_has_reported() {
    for how in ["listed", "rewritten", "reported"] {
        let options = options(HOUR);
        let clock = FixtureOptions::default().clock;
        let store = Arc::new(MemoryStore::new("lake", clock.clone()));
        let storage = Some(MountedStore::bare(Arc::clone(&store) as _));
        let fixture = WorkerFixture::new(FixtureOptions { clock, storage, ..options });
        let put = |key| store.put(&path(key).key, b"x".to_vec());
        if how == "rewritten" {
            put("t/commit");
            stat(&fixture, "t/commit").await.unwrap();
        }
        fixture.clock.advance(SECOND);
        assert_eq!(stat(&fixture, "data").await, Err(ErrorKind::NotFound));
        fixture.clock.advance(10 * SECOND);
        put("data");
        put("t/commit");
        if how == "reported" {
            tell_of_change(&fixture, "t/commit").await;
        }
        if how == "listed" {
            let request = ListRequest::for_directory(&path("t/"), ListStart::Beginning);
            fixture.worker.list(request, None).await.unwrap();
        } else {
            stat_at_store(&fixture, "t/commit").await.unwrap();
        }
        assert_eq!(stat(&fixture, "data").await.is_ok(), how != "reported", "{how}");
    }
}
