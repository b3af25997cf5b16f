// SPDX-License-Identifier: Apache-2.0
//! Tests of who is told of a change, and at what cost, among workers that register their interests.

use std::sync::{Arc, Mutex, OnceLock, Weak};

use larder_async_trait::async_trait;
use larder_core::{Error, ErrorKind, Freshness, Result};
use larder_protocol::{
    member::WorkerId,
    ring::Slot,
    wire::{
        message::{CacheOutcome, ListRequest, ListStart, LoadRequest, StatRequest},
        peer::{
            NodeReport, PeerOperation, PeerRequest, PeerResponse, PeerService, Peers, PieceReply,
            PieceRequest,
        },
        service::{LoadService, MetadataService},
    },
};
use larder_ufs::mount::MountedStore;
use larder_worker::{OpenedMount, Worker};

use crate::{
    counting::CountingStore,
    fixture::{FixtureOptions, WorkerFixture, path, record},
    missed_changes::{pass, stat},
    restarts::write,
};

const NODES: usize = 3;
/// The owner of all files.
const OWNER: WorkerId = WorkerId(0);

#[derive(Debug)]
struct Network {
    workers: OnceLock<Vec<Weak<Worker>>>,
    /// The members after the first [`NODES`] refuse every request.
    members: usize,
    is_lost: Mutex<fn(WorkerId, &PeerOperation) -> bool>,
    sent: Mutex<Vec<(WorkerId, PeerOperation)>>,
}

#[derive(Debug)]
struct Link(Arc<Network>, WorkerId);

struct Cluster {
    nodes: Vec<WorkerFixture>,
    store: Arc<CountingStore>,
    network: Arc<Network>,
}

#[async_trait]
impl Peers for Link {
    fn owner(&self, _slot: Slot) -> Option<WorkerId> {
        (self.1 != OWNER).then_some(OWNER)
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

    async fn send_request(&self, node: WorkerId, request: PeerRequest) -> Result<PeerResponse> {
        self.0.sent.lock().unwrap().push((node, request.operation.clone()));
        let is_lost = self.0.is_lost.lock().unwrap()(node, &request.operation);
        // A message is slower than a sender that does not wait for it.
        for _ in 0..if matches!(request.operation, PeerOperation::Watermark(_)) { 20 } else { 0 } {
            tokio::task::yield_now().await;
        }
        let worker = self.0.workers.get().unwrap().get(node.0 as usize).and_then(Weak::upgrade);
        let worker =
            worker.filter(|_| !is_lost).ok_or_else(|| Error::unavailable("no response"))?;
        worker.handle_request(request).await
    }

    fn others(&self) -> Vec<WorkerId> {
        (0..self.0.members as u64).map(WorkerId).filter(|it| *it != self.1).collect()
    }

    fn reachable(&self) -> Vec<WorkerId> {
        self.others()
    }

    fn broadcast_max(&self) -> usize {
        0
    }

    async fn leave(&self) {}

    fn report(&self) -> Vec<NodeReport> {
        Vec::new()
    }
}

impl Cluster {
    /// Starts the nodes, and gives them the time to register.
    async fn start(members: usize) -> Self {
        let store = CountingStore::new();
        let clock = FixtureOptions::default().clock;
        let workers = OnceLock::new();
        let sent = Mutex::default();
        let network =
            Arc::new(Network { workers, members, is_lost: Mutex::new(|_, _| false), sent });
        let start = |id| {
            let clock = clock.clone();
            let storage = Some(MountedStore::bare(Arc::clone(&store) as _));
            let options = FixtureOptions { is_shared: true, is_writable: true, ..<_>::default() };
            let node = WorkerFixture::new(FixtureOptions { id, clock, storage, ..options });
            node.worker.set_peers(Arc::new(Link(Arc::clone(&network), id)));
            tokio::spawn(node.worker.keep_peers_consistent());
            node
        };
        let nodes: Vec<_> = (0..NODES as u64).map(WorkerId).map(start).collect();
        network.workers.set(nodes.iter().map(|it| Arc::downgrade(&it.worker)).collect()).unwrap();
        pass(&nodes[0], 4).await;
        network.sent.lock().unwrap().clear();
        Self { nodes, store, network }
    }

    fn put(&self, key: &str) {
        self.store.memory.put(&path(key).key, b"outside".to_vec());
    }

    /// Returns the receivers of one kind of message since the last call.
    fn take_sent(&self, is_wanted: fn(&PeerOperation) -> bool) -> Vec<u64> {
        let sent = std::mem::take(&mut *self.network.sent.lock().unwrap());
        sent.into_iter().filter(|it| is_wanted(&it.1)).map(|it| it.0.0).collect()
    }

    /// Has node 0 write a file, and returns the nodes that are told.
    async fn told_of(&self, key: &str) -> Vec<u64> {
        self.take_sent(|_| false);
        write(&self.nodes[0].worker, key).await;
        self.take_sent(|it| matches!(it, PeerOperation::Changed(_)))
    }
}

#[tokio::test]
async fn a_reader_is_told_for_as_long_as_it_renews_its_interest() {
    let cluster = Cluster::start(NODES).await;
    let reader = &cluster.nodes[1];
    cluster.put("d/a");
    for outcome in [CacheOutcome::Miss, CacheOutcome::Revalidated] {
        assert_eq!(stat(reader, "d/a").await, Ok(outcome));
        pass(reader, 59).await;
        assert_eq!(stat(reader, "d/a").await, Ok(CacheOutcome::Hit));
        assert_eq!(cluster.told_of("elsewhere/b").await, [0; 0]);
        assert_eq!(cluster.told_of("d/b").await, [1]);
        pass(reader, 11).await;
    }
    pass(reader, 55).await;
    assert_eq!(cluster.told_of("d/b").await, [0; 0]);
}

#[tokio::test]
async fn writers_of_one_directory_are_not_told_of_each_other() {
    let cluster = Cluster::start(NODES).await;
    write(&cluster.nodes[1].worker, "d/a").await;
    assert_eq!(cluster.told_of("d/b").await, [0; 0]);
    assert_eq!(cluster.told_of("d/a").await, [1]);
}

#[tokio::test]
async fn a_recursive_listing_is_told_of_each_write_of_a_frequent_writer() {
    let cluster = Cluster::start(NODES).await;
    let request = ListRequest::for_directory(&path(""), ListStart::Beginning);
    cluster.nodes[1].worker.list(ListRequest { delimiter: None, ..request }, None).await.unwrap();
    for key in ["d/a", "d/b", "d/c"] {
        assert_eq!(cluster.told_of(key).await, [1], "{key}");
    }
}

#[tokio::test]
async fn without_its_registrar_a_node_revalidates_and_is_then_told_everything() {
    let cluster = Cluster::start(NODES).await;
    let reader = &cluster.nodes[1];
    *cluster.network.is_lost.lock().unwrap() = |_, it| matches!(it, PeerOperation::Interest(_));
    // The reader is itself the registrar of some directories.
    for key in (0..).map(|number| format!("{number}/a")) {
        cluster.put(&key);
        tokio::join!(stat(reader, &key), pass(reader, 1)).0.unwrap();
        if stat(reader, &key).await == Ok(CacheOutcome::Revalidated) {
            return assert_eq!(stat(reader, &key).await, Ok(CacheOutcome::Hit));
        }
        assert!(key.len() < 4, "every answer was cached");
    }
}

#[tokio::test]
async fn a_private_mount_costs_no_message() {
    let cluster = Cluster::start(NODES).await;
    let node = &cluster.nodes[0];
    let options =
        FixtureOptions { freshness: Freshness::Immutable, is_writable: true, ..<_>::default() };
    for _ in 0..2 {
        let storage = MountedStore::bare(Arc::clone(&cluster.store) as _);
        node.worker.mount(vec![OpenedMount { record: record(&options), storage }]);
        write(&node.worker, "a/b/c/d").await;
        pass(node, 1).await;
    }
    assert_eq!(cluster.take_sent(|_| true), [0; 0]);
}

#[tokio::test]
async fn a_commit_that_one_node_sees_outdates_the_absences_of_another() {
    let cluster = Cluster::start(NODES).await;
    assert_eq!(stat(&cluster.nodes[1], "data").await, Err(ErrorKind::NotFound));
    pass(&cluster.nodes[0], 1).await;
    cluster.put("data");
    cluster.put("commit");
    stat(&cluster.nodes[2], "commit").await.unwrap();
    assert_eq!(stat(&cluster.nodes[1], "data").await, Ok(CacheOutcome::Miss));
}

#[tokio::test]
async fn the_metadata_of_the_owner_is_used_unless_it_is_older_than_a_known_change() {
    const DATA: &str = "t/part-00000-3f2b8c1e-7a4d-4e9b-b6c0-5d1e8f2a9c47.parquet";
    let cluster = Cluster::start(NODES).await;
    let owner = &cluster.nodes[0];
    let reader = &cluster.nodes[1];
    let length = async || {
        let request = StatRequest::new(path(DATA));
        reader.worker.stat(request).await.unwrap().status.length
    };
    cluster.put(DATA);
    owner.worker.load(LoadRequest::whole(path(DATA))).await.unwrap();
    pass(owner, 1).await;
    let requests = cluster.store.requests();
    assert_eq!((length().await, cluster.store.requests()), (7, requests));
    *cluster.network.is_lost.lock().unwrap() =
        |node, it| node == OWNER && matches!(it, PeerOperation::Changed(_));
    write(&cluster.nodes[2].worker, DATA).await;
    assert_eq!(length().await, 1);
}

#[tokio::test]
async fn declarations_that_many_peers_refuse_are_repeated_less_often() {
    let rounds = async |members| {
        let cluster = Cluster::start(members).await;
        pass(&cluster.nodes[0], 12).await;
        let receivers = cluster.take_sent(|it| matches!(it, PeerOperation::Declare(_)));
        receivers.into_iter().filter(|node| *node == NODES as u64).count() / NODES
    };
    let few = rounds(NODES + 1).await;
    let many = rounds(NODES + 16).await;
    assert!(many > 0 && 2 * many < few, "{few} and {many}");
}
