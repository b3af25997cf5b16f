// SPDX-License-Identifier: Apache-2.0
//! Tests that a change which a node has missed reaches it later, and that it acts on that.

use std::{
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, Ordering::SeqCst},
    },
    time::Duration,
};

use larder_async_trait::async_trait;
use larder_core::{Error, ErrorKind, Freshness, Key, Result};
use larder_protocol::{
    member::WorkerId,
    ring::Slot,
    wire::{
        interest::{Declaration, DeclarationId},
        message::{CacheOutcome, ListRequest, ListStart, StatRequest},
        peer::{
            NodeReport, PeerOperation, PeerRequest, PeerResponse, PeerService, Peers, PieceReply,
            PieceRequest,
        },
        service::{MetadataService, WriteService},
        write::Removal,
    },
};
use larder_ufs::mount::MountedStore;
use larder_worker::OpenedMount;
use tokio::task::JoinHandle;

use crate::{
    fixture::{FixtureOptions, WorkerFixture, path, record},
    restarts::{ExitKind, HOUR, restart},
};

const NODE: WorkerId = WorkerId(2);

/// A peer that owns nothing and changes nothing.
#[derive(Debug, Default)]
struct Peer {
    /// Whether requests to it fail, although its own heartbeats arrive.
    is_cut: AtomicBool,
    /// Whether it is known only from the roster.
    is_absent: bool,
    /// A mount whose changes it refuses.
    refused: Option<&'static str>,
    notified: Mutex<Vec<String>>,
}

#[async_trait]
impl Peers for Peer {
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

    async fn send_request(&self, _node: WorkerId, request: PeerRequest) -> Result<PeerResponse> {
        match request.operation {
            _ if self.is_cut.load(SeqCst) => Err(Error::unavailable("no response")),
            _ if self.refused == Some(request.mount.as_str()) => Err(Error::unavailable("404")),
            PeerOperation::Changed(keys) => {
                self.notified.lock().unwrap().extend(keys.iter().map(Key::to_string));
                Ok(PeerResponse::Ack)
            }
            PeerOperation::CatchUp { .. } => Ok(PeerResponse::Changed(Vec::new())),
            _ => Ok(PeerResponse::Ack),
        }
    }

    fn others(&self) -> Vec<WorkerId> {
        Vec::from_iter((!self.is_absent).then_some(NODE))
    }

    fn absent(&self) -> Vec<WorkerId> {
        Vec::from_iter(self.is_absent.then_some(NODE))
    }

    fn reachable(&self) -> Vec<WorkerId> {
        self.others()
    }

    async fn leave(&self) {}

    fn report(&self) -> Vec<NodeReport> {
        Vec::new()
    }
}

pub(crate) fn options(freshness: Freshness) -> FixtureOptions {
    FixtureOptions { freshness, is_shared: true, is_writable: true, ..FixtureOptions::default() }
}

fn connect(fixture: &WorkerFixture, peer: Peer) -> (Arc<Peer>, JoinHandle<()>) {
    let peer = Arc::new(peer);
    fixture.worker.set_peers(Arc::clone(&peer) as _);
    (peer, tokio::spawn(fixture.worker.keep_peers_consistent()))
}

/// Lets time pass in steps that are too short for a freeze.
pub(crate) async fn pass(fixture: &WorkerFixture, seconds: u64) {
    for _ in 0..5 * seconds {
        fixture.clock.advance(Duration::from_millis(200));
        tokio::task::yield_now().await;
    }
}

pub(crate) async fn stat(fixture: &WorkerFixture, key: &str) -> Result<CacheOutcome, ErrorKind> {
    let reply = fixture.worker.stat(StatRequest::new(path(key))).await;
    reply.map(|it| it.outcome).map_err(|it| it.kind())
}

/// Sends the worker a peer's request.
pub(crate) async fn send(
    fixture: &WorkerFixture,
    operation: PeerOperation,
) -> Result<PeerResponse> {
    let mount = path("").mount;
    let location_id = record(&options(HOUR)).location_id();
    fixture
        .worker
        .handle_request(PeerRequest { mount, location_id, operation, cause: None, payer: None })
        .await
}

pub(crate) async fn tell_of_change(fixture: &WorkerFixture, key: &str) {
    send(fixture, PeerOperation::Changed(vec![path(key).key])).await.unwrap();
}

#[tokio::test]
async fn a_change_is_delivered_after_a_long_one_way_cut() {
    let fixture = WorkerFixture::new(options(HOUR));
    let (peer, _task) = connect(&fixture, Peer { is_cut: true.into(), ..Peer::default() });
    pass(&fixture, 1).await;
    for key in ["a", "b"] {
        fixture.worker.remove(path(key), Removal::default()).await.unwrap();
        pass(&fixture, 300).await;
    }
    peer.is_cut.store(false, SeqCst);
    pass(&fixture, 2).await;
    assert_eq!(*peer.notified.lock().unwrap(), ["a", "b"]);
}

#[tokio::test]
async fn a_mount_that_the_peer_refuses_does_not_hold_up_the_others() {
    let fixture = WorkerFixture::new(options(HOUR));
    let mut other = record(&options(HOUR));
    let mut file = path("refused");
    other.name = larder_core::MountName::new("attic").unwrap();
    other.uri = "s3://attic".into();
    file.mount = other.name.clone();
    let storage = MountedStore::bare(Arc::clone(&fixture.store) as _);
    fixture.worker.mount(vec![OpenedMount { record: other, storage }]);
    let (peer, _task) = connect(&fixture, Peer { refused: Some("attic"), ..Peer::default() });
    pass(&fixture, 1).await;
    fixture.worker.remove(file, Removal::default()).await.unwrap();
    pass(&fixture, 1).await;
    peer.is_cut.store(true, SeqCst);
    fixture.worker.remove(path("a"), Removal::default()).await.unwrap();
    peer.is_cut.store(false, SeqCst);
    pass(&fixture, 3).await;
    assert_eq!(*peer.notified.lock().unwrap(), ["a"]);
}

#[tokio::test]
async fn changes_are_repeated_only_for_a_late_withdrawal_of_a_registration() {
    let fixture = WorkerFixture::new(options(HOUR));
    let (peer, _task) = connect(&fixture, Peer::default());
    pass(&fixture, 1).await;
    fixture.worker.remove(path("a"), Removal::default()).await.unwrap();
    for (number, members, count) in [(1, None, 1), (2, Some(7), 1), (3, None, 2)] {
        let operation = PeerOperation::Declare(Declaration {
            id: DeclarationId { node: NODE, instance: 0, number },
            members,
            holds: Vec::new(),
            has_yours: true,
            late_by: Some(Duration::from_secs(60)),
        });
        send(&fixture, operation).await.unwrap();
        pass(&fixture, 1).await;
        assert_eq!(peer.notified.lock().unwrap().len(), count, "declaration {number}");
    }
}

#[tokio::test]
async fn a_writer_that_restarts_with_a_backlog_has_its_peer_revalidate() {
    for (freshness, exit, is_absent) in [
        (HOUR, ExitKind::Stop, false),
        (HOUR, ExitKind::Stop, true),
        (Freshness::Immutable, ExitKind::Crash, false),
    ] {
        let fixture = WorkerFixture::new(options(freshness));
        fixture.worker.set_peers(Arc::new(Peer {
            is_cut: true.into(),
            is_absent,
            ..<_>::default()
        }));
        // In its first ten seconds, a node waits for absent members before its first change.
        pass(&fixture, 10).await;
        fixture.worker.remove(path("a"), Removal::default()).await.unwrap();
        let fixture = restart(fixture, || options(freshness), exit).await;
        let (peer, _task) = connect(&fixture, Peer::default());
        pass(&fixture, 1).await;
        assert_eq!(*peer.notified.lock().unwrap(), [""], "{freshness:?}, {exit:?}, {is_absent}");
    }
}

#[tokio::test]
async fn a_restart_revalidates_an_immutable_mount_only_if_it_is_writable() {
    for (is_writable, outcome) in [(true, CacheOutcome::Revalidated), (false, CacheOutcome::Hit)] {
        let options = || FixtureOptions { is_writable, ..options(Freshness::Immutable) };
        let fixture = WorkerFixture::new(options());
        fixture.put("a", b"x");
        stat(&fixture, "a").await.unwrap();
        let fixture = restart(fixture, options, ExitKind::Stop).await;
        let _task = connect(&fixture, Peer::default());
        assert_eq!(stat(&fixture, "a").await, Ok(outcome));
    }
}

#[tokio::test]
async fn a_mount_that_returns_is_revalidated_if_it_has_missed_a_change() {
    let fixture = WorkerFixture::new(options(HOUR));
    fixture.put("a", b"x");
    stat(&fixture, "a").await.unwrap();
    for (is_changed, outcome) in [(false, CacheOutcome::Hit), (true, CacheOutcome::Revalidated)] {
        fixture.worker.unmount(&path("").mount);
        if is_changed {
            tell_of_change(&fixture, "a").await;
        }
        let storage = MountedStore::bare(Arc::clone(&fixture.store) as _);
        fixture.worker.mount(vec![OpenedMount { record: record(&options(HOUR)), storage }]);
        assert_eq!(stat(&fixture, "a").await, Ok(outcome));
    }
}

/// A node that has joined or returned during a long freeze is not among those that are asked.
#[tokio::test]
async fn after_a_long_freeze_the_answers_of_the_peers_do_not_suffice() {
    let fixture = WorkerFixture::new(options(HOUR));
    let _task = connect(&fixture, Peer::default());
    fixture.put("a", b"x");
    stat(&fixture, "a").await.unwrap();
    for (seconds, outcome) in [(1, CacheOutcome::Hit), (3, CacheOutcome::Revalidated)] {
        pass(&fixture, 1).await;
        fixture.clock.advance(Duration::from_secs(seconds));
        assert_eq!(stat(&fixture, "a").await, Ok(outcome));
    }
}

#[tokio::test]
async fn an_outage_is_not_bridged_with_what_may_have_changed() {
    const COMMIT: &str = "t/_delta_log/_last_checkpoint";
    for changed in ["", COMMIT] {
        let fixture = WorkerFixture::new(options(Freshness::Immutable));
        let request = ListRequest::for_directory(&path("t/_delta_log/"), ListStart::Beginning);
        let succeeds = async || {
            let listed = fixture.worker.list(request.clone(), None).await;
            (listed.is_ok(), stat(&fixture, COMMIT).await.is_ok())
        };
        fixture.put(COMMIT, b"x");
        assert_eq!(succeeds().await, (true, true));
        fixture.clock.advance(Duration::from_secs(600));
        fixture.store.down.store(true, SeqCst);
        assert_eq!(succeeds().await, (true, true));
        tell_of_change(&fixture, changed).await;
        assert_eq!(succeeds().await, (false, false), "after a change of '{changed}'");
    }
}
