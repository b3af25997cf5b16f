// SPDX-License-Identifier: Apache-2.0
//! A real worker and its client, which run only when the simulation tells them to.
//!
//! Each node has a runtime of its own, so a freeze is a runtime that is not driven, and a crash is
//! one that is dropped. Its one blocking thread is held at a gate, and runs only while the
//! simulation waits for it.

use std::{
    path::Path,
    sync::{Arc, mpsc},
    time::Duration,
};

use larder_client::{Filesystem, FilesystemParts};
use larder_core::{ByteSize, Clock, Freshness, MemoryBudget, Metrics, StoreKind, UnixMillis};
use larder_pages::{DirectoryOptions, PageStoreOptions};
use larder_protocol::{
    mounts::MountRecord,
    wire::{
        peer::Peers,
        service::{LoadService, ReadPermissions, Services},
    },
};
use larder_ufs::{UnderStorage, mount::MountedStore};
use larder_worker::{OpenedMount, Worker, WorkerParts};
use tokio::{
    runtime::{Builder, Handle, Runtime},
    sync::Notify,
};

use crate::{
    history::NodeIndex,
    network::{Endpoint, Network, id},
    store::{ModelStore, StoreClient},
    workload::mount_name,
    world::{START, World},
};

/// A running node. Dropping it is a crash.
pub(crate) struct Node {
    /// Dropped first, because the runtime waits for its blocking thread.
    gate: mpsc::Sender<()>,
    runtime: Runtime,
    is_idle: Arc<Notify>,
    pub(crate) endpoint: Endpoint,
    pub(crate) clock: Clock,
    ran_at_ms: u64,
}

impl Node {
    /// Starts a node on the state in `directory`, with its wall clock `skew_ms` ahead.
    pub(crate) fn start(
        world: &Arc<World>,
        store: &Arc<ModelStore>,
        node: NodeIndex,
        directory: &Path,
        skew_ms: i64,
    ) -> Self {
        let is_idle = Arc::new(Notify::new());
        let on_park = Arc::clone(&is_idle);
        let runtime = Builder::new_current_thread()
            .max_blocking_threads(1)
            .on_thread_park(move || on_park.notify_one())
            .build()
            .expect("a runtime without I/O can be built");
        let gate = close_gate(&runtime, None);
        let ran_at_ms = world.lock().now.ms;
        let clock = Clock::manual(UnixMillis(START.0 + ran_at_ms.cast_signed()));
        clock.step_wall(skew_ms);
        let storage = Arc::new(StoreClient { store: Arc::clone(store), node });
        let network = Arc::new(Network { world: Arc::clone(world), node });
        let entered = runtime.enter();
        let endpoint =
            open_node(node, directory, storage, world.settings.freshness, network, &clock);
        drop(entered);
        Self { gate, runtime, is_idle, endpoint, clock, ran_at_ms }
    }

    /// Runs the node's tasks until all of them wait.
    pub(crate) fn run(&mut self, now_ms: u64) {
        if now_ms > self.ran_at_ms {
            self.clock.advance(Duration::from_millis(now_ms - self.ran_at_ms));
            self.ran_at_ms = now_ms;
        }
        self.runtime.block_on(self.is_idle.notified());
    }

    /// Does the disk work that the node has queued, and runs the tasks that waited for it.
    pub(crate) fn run_disk(&mut self, now_ms: u64) {
        self.run(now_ms);
        self.runtime.block_on(async { self.endpoint.worker.run_fills() });
        self.gate = close_gate(&self.runtime, Some(&self.gate));
        self.run(now_ms);
    }
}

/// Opens a worker and its client on the current runtime, and starts its background task.
pub(crate) fn open_node(
    node: NodeIndex,
    directory: &Path,
    storage: Arc<dyn UnderStorage>,
    freshness: Option<Freshness>,
    peers: Arc<dyn Peers>,
    clock: &Clock,
) -> Endpoint {
    let endpoint =
        open_idle_node(node, directory, ByteSize(64 << 20), storage, freshness, peers, clock);
    tokio::spawn(endpoint.worker.keep_peers_consistent());
    endpoint
}

/// Opens a node with a cache of this capacity. It takes no step of the clock for a freeze.
pub(crate) fn open_idle_node(
    node: NodeIndex,
    directory: &Path,
    capacity: ByteSize,
    storage: Arc<dyn UnderStorage>,
    freshness: Option<Freshness>,
    peers: Arc<dyn Peers>,
    clock: &Clock,
) -> Endpoint {
    let budget = MemoryBudget::new(64 << 20);
    let metrics = Arc::new(Metrics::new());
    let record = mount_record(freshness);
    let storage = MountedStore::bare(storage);
    let cache = DirectoryOptions { path: directory.join("cache"), capacity };
    let worker = Worker::open(WorkerParts {
        id: id(node),
        metadata: directory.join("meta"),
        pages: PageStoreOptions { directories: vec![cache], fill_threads: 0, ..<_>::default() },
        stores: vec![OpenedMount { record: record.clone(), storage }],
        rules: Vec::new(),
        budget: budget.clone(),
        clock: clock.clone(),
        metrics: Arc::clone(&metrics),
    })
    .expect("the node's directories are usable");
    worker.set_peers(peers);
    worker.set_read_permissions(Arc::new(EveryKeyMayRead));
    let files = Filesystem::new(FilesystemParts {
        mounts: vec![record],
        worker: Services::of(&worker),
        rights: Arc::default(),
        budget,
        clock: clock.clone(),
        metrics,
    });
    Endpoint { runtime: Handle::current(), worker, files }
}

/// The simulations name keys, but have no policies for them.
#[derive(Debug)]
struct EveryKeyMayRead;

impl ReadPermissions for EveryKeyMayRead {
    fn may_read(&self, _key: &str, _path: &larder_core::Path) -> bool {
        true
    }
}

/// Queues a task that occupies the blocking thread, opens the `previous` gate, and waits until the
/// thread has done everything between the two.
fn close_gate(runtime: &Runtime, previous: Option<&mpsc::Sender<()>>) -> mpsc::Sender<()> {
    let (gate, opened) = mpsc::channel();
    let (arrive, arrived) = mpsc::channel();
    runtime.spawn_blocking(move || {
        _ = arrive.send(());
        _ = opened.recv();
    });
    if let Some(gate) = previous {
        _ = gate.send(());
    }
    arrived.recv_timeout(Duration::from_secs(60)).expect("blocking work needs no other thread");
    gate
}

fn mount_record(freshness: Option<Freshness>) -> MountRecord {
    MountRecord {
        bucket: None,
        name: mount_name(),
        uri: "memory://lake".into(),
        endpoint: None,
        freshness: freshness.unwrap_or_default(),
        is_freshness_chosen: freshness.is_some(),
        kind: StoreKind::Objects,
        store_decides: None,
        is_shared: true,
        is_writable: true,
        stale_if_error: None,
        is_requester_paid: false,
        prices: None,
    }
}
