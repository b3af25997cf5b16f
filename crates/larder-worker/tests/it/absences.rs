// SPDX-License-Identifier: Apache-2.0
//! Tests of how the watermark for absences travels between nodes.

use std::{
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use futures::future::join_all;
use larder_async_trait::async_trait;
use larder_core::{Error, Key, Result};
use larder_protocol::{
    member::WorkerId,
    ring::Slot,
    wire::{
        message::{ListEntry, ListPage, ListRequest, ListStart, StatRequest},
        peer::{
            NodeReport, PeerOperation, PeerRequest, PeerResponse, Peers, PieceReply, PieceRequest,
        },
        service::MetadataService,
    },
};

use crate::fixture::{FixtureOptions, WorkerFixture, path};

const NODE: WorkerId = WorkerId(2);
const PAGE_AGE: Duration = Duration::from_secs(30);

/// A peer that records watermarks. If it has a page, it owns everything and serves that page once.
#[derive(Debug, Default)]
struct Peer {
    page: Mutex<Option<ListPage>>,
    is_hung: AtomicBool,
    watermarks: Mutex<Vec<Duration>>,
}

#[async_trait]
impl Peers for Peer {
    fn owner(&self, _slot: Slot) -> Option<WorkerId> {
        self.page.lock().unwrap().as_ref().map(|_| NODE)
    }

    fn holders(&self, _slot: Slot) -> Vec<WorkerId> {
        Vec::new()
    }

    fn successor(&self, _slot: Slot) -> Option<WorkerId> {
        None
    }

    async fn read(&self, _node: WorkerId, _request: PieceRequest) -> Result<PieceReply> {
        Err(Error::unavailable("no data"))
    }

    async fn send_request(&self, _node: WorkerId, request: PeerRequest) -> Result<PeerResponse> {
        if let PeerOperation::List(..) = request.operation {
            let page = self.page.lock().unwrap().take().unwrap();
            return Ok(PeerResponse::Page(Arc::new(page), PAGE_AGE));
        }
        if let PeerOperation::Watermark(age) = request.operation {
            self.watermarks.lock().unwrap().push(age);
            if self.is_hung.load(Ordering::SeqCst) {
                return std::future::pending().await;
            }
        }
        Ok(PeerResponse::Ack)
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

fn cluster() -> (WorkerFixture, Arc<Peer>) {
    let fixture =
        WorkerFixture::new(FixtureOptions { is_shared: true, ..FixtureOptions::default() });
    let peer = Arc::new(Peer::default());
    fixture.worker.set_peers(Arc::<Peer>::clone(&peer));
    fixture.clock.advance(Duration::from_secs(100));
    (fixture, peer)
}

/// Writes a file at the store a moment later, and has the worker see it.
async fn see_new_file(fixture: &WorkerFixture, key: &str) {
    fixture.clock.advance(Duration::from_millis(1));
    fixture.put(key, b"x");
    fixture.worker.stat(StatRequest::new(path(key))).await.unwrap();
}

#[tokio::test]
async fn page_cached_by_its_owner_is_outdated_by_a_later_commit() {
    let (fixture, peer) = cluster();
    let status = fixture.put("t/old", b"x");
    let entry = ListEntry { key: Key::new("t/old").unwrap(), status, storage_class: None };
    let page = ListPage { entries: vec![entry], prefixes: Vec::new(), next: None };
    *peer.page.lock().unwrap() = Some(page);
    let request = ListRequest::for_directory(&path("t/"), ListStart::Beginning);
    fixture.worker.list(request.clone(), None).await.unwrap();
    // The commit is found in the same instant, but is newer than the page.
    fixture.put("t/data", b"x");
    fixture.put("commit", b"x");
    fixture.worker.stat(StatRequest::new(path("commit"))).await.unwrap();
    let reply = fixture.worker.list(request, Some("t/data")).await.unwrap();
    assert_eq!(reply.page.entries.len(), 2);
}

#[tokio::test]
async fn rises_share_a_broadcast_and_wait_once_for_a_hung_peer() {
    let (fixture, peer) = cluster();
    peer.is_hung.store(true, Ordering::SeqCst);
    let fixture = &fixture;
    let seen = join_all((0..20).map(|at| async move {
        // Let the previous file reach its broadcast first.
        for _ in 0..10 * at {
            tokio::task::yield_now().await;
        }
        see_new_file(fixture, &at.to_string()).await;
    }));
    let timeout = async {
        for _ in 0..1_000 {
            tokio::task::yield_now().await;
        }
        fixture.clock.advance(Duration::from_millis(250));
    };
    let both = tokio::time::timeout(Duration::from_secs(30), async { tokio::join!(seen, timeout) });
    both.await.expect("one timeout is enough");
    // The clock stands still, so waiting for another timeout would never end.
    let last = tokio::time::timeout(Duration::from_secs(30), see_new_file(fixture, "last"));
    last.await.expect("the hung peer is not waited for");
    let sent = peer.watermarks.lock().unwrap().len();
    assert!((1..=3).contains(&sent), "{sent} broadcasts");
}
