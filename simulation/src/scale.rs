// SPDX-License-Identifier: Apache-2.0
//! Counts the messages that a request costs in a healthy cluster of any size.
//!
//! All nodes are real workers on one runtime and one clock, and call each other directly. Each
//! request goes to a random node, so few find the leases that they need in place.

use std::{
    path::Path,
    sync::{
        Arc, OnceLock,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use larder_async_trait::async_trait;
use larder_core::{Clock, Random, RangeSpec, Result};
use larder_doubles::MemoryStore;
use larder_protocol::{
    member::{Member, WorkerId},
    ring::{Ring, Slot},
    wire::peer::{
        NodeReport, PeerRequest, PeerResponse, PeerService, Peers, PieceReply, PieceRequest,
    },
};
use tokio::{runtime::Builder, sync::Notify};

use crate::{
    history::Operation,
    network::{Endpoint, id, serve_piece},
    node::open_node,
    store::content,
    workload::{key, perform},
    world::START,
};

/// The requests of each kind.
const REQUESTS: u64 = 500;
/// The mean time between two requests to one node. It is too long for a writer to get tokens.
const INTERVAL: Duration = Duration::from_secs(2);
/// Shorter than a freeze.
const TICK: Duration = Duration::from_millis(200);

/// What the nodes share.
struct Cluster {
    endpoints: OnceLock<Vec<Endpoint>>,
    ring: Ring,
    size: usize,
    messages: AtomicU64,
}

/// One node's connection to the others.
struct Link {
    cluster: Arc<Cluster>,
    id: WorkerId,
}

/// A kind of request: its description, and the steps of the `n`th.
type Kind = (&'static str, fn(u64) -> Vec<(Operation, String)>);

const KINDS: [Kind; 5] = [
    ("write into one directory", |n| vec![(Operation::Write(1), format!("out/2027/01/{n}"))]),
    ("cold read of a new file", |n| vec![(Operation::Get(RangeSpec::All), new_file(n))]),
    ("cold listing", |n| vec![(Operation::List(false, false, 1_000), new_file(n))]),
    ("path lookup and write", |n| {
        let name = format!("home/{n}/file");
        vec![(Operation::Lookup, name.clone()), (Operation::Write(1), name)]
    }),
    ("missing file and new file", |n| {
        vec![
            (Operation::Stat, format!("missing/{n}/file")),
            (Operation::Stat, new_file(REQUESTS + n)),
        ]
    }),
];

fn new_file(number: u64) -> String {
    format!("in/{number}/file")
}

/// Prints the messages for each kind of request in a cluster of `size` nodes.
pub(crate) fn run(size: usize, directory: &Path) {
    let is_idle = Arc::new(Notify::new());
    let on_park = Arc::clone(&is_idle);
    let runtime =
        Builder::new_current_thread().on_thread_park(move || on_park.notify_one()).build();
    let (runtime, clock) = (runtime.expect("it has no I/O"), Clock::manual(START));
    let store = Arc::new(MemoryStore::new("lake", clock.clone()));
    let member = |node| Member { id: id(node), weight: 1, ..Member::default() };
    let ring = Ring::new(&(0..size).map(member).collect::<Vec<_>>());
    let cluster = Arc::new(Cluster { endpoints: OnceLock::new(), ring, size, messages: 0.into() });
    let pass = async |time| {
        clock.advance(time);
        is_idle.notified().await;
        is_idle.notified().await;
    };
    runtime.block_on(async {
        let open = |node: usize| {
            let link = Arc::new(Link { cluster: Arc::clone(&cluster), id: id(node) });
            let directory = directory.join(node.to_string());
            open_node((node, &directory), (store.clone(), None), link, &clock)
        };
        let nodes = cluster.endpoints.get_or_init(|| (0..size).map(open).collect());
        // Until all have registered.
        for _ in 0..10 + size / 3 {
            pass(TICK).await;
        }
        let random = Random::seeded(0);
        for (description, steps) in KINDS {
            let before = cluster.messages.load(Relaxed);
            for number in 0..REQUESTS {
                for new in [number, REQUESTS + number] {
                    store.put(&key(&new_file(new)), content(1));
                }
                let node = &nodes[random.below(size as u64) as usize];
                for (operation, name) in steps(number) {
                    let files = Arc::clone(&node.files);
                    let request =
                        tokio::spawn(
                            async move { perform(&files, &[], name.leak(), operation).await },
                        );
                    while !request.is_finished() {
                        pass(Duration::from_millis(1)).await;
                        nodes.iter().for_each(|node| _ = node.worker.run_fills());
                    }
                    request.await.expect("it has finished").expect("nothing fails");
                }
                pass(TICK.min(INTERVAL / size as u32)).await;
            }
            let messages = (cluster.messages.load(Relaxed) - before) as f64 / REQUESTS as f64;
            println!("{size} nodes, {description}: {messages:.2}");
        }
    });
    // The process ends now, which is faster than closing the stores.
    std::mem::forget(runtime);
}

impl Link {
    fn send_to(&self, node: WorkerId) -> &Endpoint {
        self.cluster.messages.fetch_add(1, Relaxed);
        &self.cluster.endpoints.get().expect("all nodes have started")[node.0 as usize - 1]
    }
}

#[async_trait]
impl Peers for Link {
    fn owner(&self, slot: Slot) -> Option<WorkerId> {
        Some(self.cluster.ring.owners(slot)[0]).filter(|owner| *owner != self.id)
    }

    fn holders(&self, slot: Slot) -> Vec<WorkerId> {
        self.cluster.ring.owners(slot).iter().copied().filter(|it| *it != self.id).collect()
    }

    fn successor(&self, _slot: Slot) -> Option<WorkerId> {
        None
    }

    async fn read(&self, node: WorkerId, request: PieceRequest) -> Result<PieceReply> {
        serve_piece(self.send_to(node).clone(), request).await
    }

    async fn send_request(&self, node: WorkerId, request: PeerRequest) -> Result<PeerResponse> {
        self.send_to(node).worker.handle_request(request).await
    }

    fn others(&self) -> Vec<WorkerId> {
        (0..self.cluster.size).map(id).filter(|it| *it != self.id).collect()
    }

    fn reachable(&self) -> Vec<WorkerId> {
        self.others()
    }

    async fn leave(&self) {}

    fn report(&self) -> Vec<NodeReport> {
        Vec::new()
    }
}

impl std::fmt::Debug for Link {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}", self.id)
    }
}
