// SPDX-License-Identifier: Apache-2.0
//! Tests of how unresponsive and returning peers affect this node.

use std::{
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use larder_async_trait::async_trait;
use larder_core::{Error, ErrorKind, Key, RangeSpec, Result};
use larder_protocol::{
    member::WorkerId,
    ring::Slot,
    wire::{
        message::ReadRequest,
        peer::{
            NodeReport, PeerOperation, PeerRequest, PeerResponse, Peers, PieceReply, PieceRequest,
        },
        service::WriteService,
        write::Removal,
    },
};

use crate::fixture::{FixtureOptions, WorkerFixture, path, random_bytes, request};

/// A peer that owns everything and appears alive, but never responds.
#[derive(Debug)]
pub(crate) struct HungPeer;

const NODE: WorkerId = WorkerId(2);

#[async_trait]
impl Peers for HungPeer {
    fn owner(&self, _slot: Slot) -> Option<WorkerId> {
        Some(NODE)
    }

    fn holders(&self, _slot: Slot) -> Vec<WorkerId> {
        Vec::new()
    }

    fn successor(&self, _slot: Slot) -> Option<WorkerId> {
        None
    }

    async fn read(&self, _node: WorkerId, _request: PieceRequest) -> Result<PieceReply> {
        std::future::pending().await
    }

    async fn send_request(&self, _node: WorkerId, _envelope: PeerRequest) -> Result<PeerResponse> {
        std::future::pending().await
    }

    fn others(&self) -> Vec<WorkerId> {
        vec![NODE]
    }

    fn reachable(&self) -> Vec<WorkerId> {
        vec![NODE]
    }

    async fn leave(&self) {}

    fn report(&self) -> Vec<NodeReport> {
        Vec::new()
    }
}

#[tokio::test]
async fn unresponsive_owner_is_skipped_after_one_timeout() {
    let fixture =
        WorkerFixture::new(FixtureOptions { is_shared: true, ..FixtureOptions::default() });
    fixture.worker.set_peers(Arc::new(HungPeer));
    let bytes = random_bytes(100_000, 1);
    for key in ["a", "b"] {
        fixture.put(key, &bytes);
    }
    let before = fixture.clock.elapsed();
    let read = fixture.with_running_clock(fixture.read("a", RangeSpec::All)).await;
    assert!(read.unwrap().1 == bytes);
    let time = fixture.clock.elapsed() - before;
    assert!(time >= Duration::from_secs(10) && time < Duration::from_secs(30), "{time:?}");
    // This read must skip the peer: the clock no longer advances, so waiting for another timeout
    // would hang forever.
    assert!(fixture.read("b", RangeSpec::All).await.unwrap().1 == bytes);
}

#[tokio::test]
async fn purged_file_is_not_requested_from_a_peer_that_may_still_have_it() {
    let fixture =
        WorkerFixture::new(FixtureOptions { is_shared: true, ..FixtureOptions::default() });
    fixture.worker.set_peers(Arc::new(HungPeer));
    let pinned = Some(fixture.put("gone/a", b"purged"));
    fixture.put("gone/a", b"replaced");
    fixture.worker.purge(path("gone")).await.unwrap();
    // The clock stands still, so a request to the peer would never end.
    let read = fixture.read_with(ReadRequest { pinned, ..request("gone/a", RangeSpec::All) });
    let read = tokio::time::timeout(Duration::from_secs(30), read).await.expect("no peer is asked");
    assert_eq!(read.unwrap_err().kind(), ErrorKind::Stale);
}

/// A peer that is initially unreachable and owns nothing.
#[derive(Debug, Default)]
struct ReturningPeer {
    is_reachable: AtomicBool,
    /// Whether it counts as reachable and never answers.
    is_frozen: AtomicBool,
    /// Whether requests to it fail at once while it is frozen.
    has_missed_probes: bool,
    notified: Mutex<Vec<Key>>,
}

#[async_trait]
impl Peers for ReturningPeer {
    fn owner(&self, _slot: Slot) -> Option<WorkerId> {
        None
    }

    fn holders(&self, _slot: Slot) -> Vec<WorkerId> {
        Vec::new()
    }

    fn successor(&self, _slot: Slot) -> Option<WorkerId> {
        None
    }

    async fn read(&self, _node: WorkerId, _request: PieceRequest) -> Result<PieceReply> {
        Err(Error::unavailable("the peer has no data"))
    }

    async fn send_request(&self, _node: WorkerId, envelope: PeerRequest) -> Result<PeerResponse> {
        match envelope.operation {
            _ if self.has_missed_probes => Err(Error::unavailable("the peer has stopped")),
            _ if self.is_silent(NODE) => std::future::pending().await,
            PeerOperation::Changed(keys) if self.is_reachable.load(Ordering::SeqCst) => {
                self.notified.lock().unwrap().extend(keys);
                Ok(PeerResponse::Ack)
            }
            _ => Err(Error::unavailable("the peer is unreachable")),
        }
    }

    fn others(&self) -> Vec<WorkerId> {
        vec![NODE]
    }

    fn reachable(&self) -> Vec<WorkerId> {
        self.others().into_iter().filter(|_| self.is_reachable.load(Ordering::SeqCst)).collect()
    }

    fn is_silent(&self, _node: WorkerId) -> bool {
        self.is_frozen.load(Ordering::SeqCst)
    }

    async fn leave(&self) {}

    fn report(&self) -> Vec<NodeReport> {
        Vec::new()
    }
}

#[tokio::test]
async fn write_waits_until_a_frozen_peer_would_notice_its_freeze() {
    let options = FixtureOptions { is_shared: true, is_writable: true, ..Default::default() };
    let fixture = WorkerFixture::new(options);
    fixture.worker.set_peers(Arc::new(ReturningPeer {
        is_reachable: true.into(),
        is_frozen: true.into(),
        has_missed_probes: true,
        ..ReturningPeer::default()
    }));
    fixture.put("a", b"x");
    let mut removal = std::pin::pin!(fixture.worker.remove(path("a"), Removal::default()));
    for (millis, is_done) in [(0, false), (300, false), (400, true)] {
        fixture.clock.advance(Duration::from_millis(millis));
        let patience = Duration::from_millis(if is_done { 30_000 } else { 200 });
        let waited = tokio::time::timeout(patience, &mut removal).await;
        assert_eq!(waited.is_ok(), is_done, "after another {millis} ms");
    }
}

#[tokio::test]
async fn returning_peer_receives_missed_changes() {
    let fixture = WorkerFixture::new(FixtureOptions {
        is_shared: true,
        is_writable: true,
        ..FixtureOptions::default()
    });
    let other = Arc::new(ReturningPeer::default());
    fixture.worker.set_peers(Arc::clone(&other) as _);
    tokio::spawn(fixture.worker.keep_peers_consistent());
    for key in ["a", "b"] {
        fixture.put(key, b"x");
        fixture.worker.remove(path(key), Removal::default()).await.unwrap();
    }
    let pass = async || {
        for _ in 0..100 {
            tokio::task::yield_now().await;
            fixture.clock.advance(Duration::from_millis(100));
        }
    };
    pass().await;
    assert!(other.notified.lock().unwrap().is_empty());
    other.is_reachable.store(true, Ordering::SeqCst);
    pass().await;
    let assert_notified = |keys: &[&str]| {
        let keys: Vec<Key> = keys.iter().map(|key| Key::new(key).unwrap()).collect();
        assert_eq!(*other.notified.lock().unwrap(), keys);
    };
    assert_notified(&["a", "b"]);
    fixture.put("c", b"x");
    fixture.worker.remove(path("c"), Removal::default()).await.unwrap();
    pass().await;
    assert_notified(&["a", "b", "c"]);

    other.is_frozen.store(true, Ordering::SeqCst);
    let remove = |key| fixture.worker.remove(path(key), Removal::default());
    tokio::join!(remove("d"), pass()).0.unwrap();
    // The clock stands still, so a wait for the peer would never end.
    let removed = tokio::time::timeout(Duration::from_secs(30), remove("e")).await;
    removed.expect("a peer that has missed a change is not waited for again").unwrap();
    other.is_frozen.store(false, Ordering::SeqCst);
    pass().await;
    assert!(other.notified.lock().unwrap().contains(&Key::new("e").unwrap()));
}
