// SPDX-License-Identifier: Apache-2.0
//! Test fixture: an in-process client and worker over a store with simulated latency and request
//! counters.

use std::{sync::Arc, time::Duration};

use larder_client::Filesystem;
use larder_core::{ByteSize, Clock, Freshness, Key, MemoryBudget, Metrics, MountName, Path};
use larder_doubles::{
    MemoryStore,
    fault::{self, Faults, Faulty, Toxic},
};
use larder_pages::DirectoryOptions;
use larder_protocol::{member::WorkerId, mounts::MountRecord};
use larder_ufs::{layer::Operation, mount::MountedStore};
use larder_worker::{OpenedMount, Rule, Worker, WorkerParts};

/// The simulated latency of the store.
pub(crate) const STORE_LATENCY: Duration = Duration::from_millis(50);

pub(crate) struct Fixture {
    pub(crate) filesystem: Arc<Filesystem>,
    pub(crate) faults: Faults,
    pub(crate) clock: Clock,
    folder: tempfile::TempDir,
}

impl Fixture {
    /// Creates a fixture whose store has these files, with no latency until
    /// [`Fixture::add_latency`].
    pub(crate) fn new(
        files: impl IntoIterator<Item = (String, Vec<u8>)>,
        freshness: Freshness,
        rules: Vec<Rule>,
    ) -> Self {
        Self::with_clock(Clock::system(), files, freshness, rules)
    }

    /// Like [`Fixture::new`], with the given clock.
    pub(crate) fn with_clock(
        clock: Clock,
        files: impl IntoIterator<Item = (String, Vec<u8>)>,
        freshness: Freshness,
        rules: Vec<Rule>,
    ) -> Self {
        let faults = Faults::default();
        let store = MemoryStore::new("kitchen", clock.clone());
        for (key, bytes) in files {
            store.put(&Key::new(&key).unwrap(), bytes);
        }
        let store = Faulty::new(store, faults.clone(), clock.clone());
        let storage = MountedStore::bare(Arc::new(store));
        Self { faults, ..Self::with_storage(clock, storage, freshness, rules) }
    }

    /// Creates a fixture over the given store, without request counting.
    pub(crate) fn with_storage(
        clock: Clock,
        storage: MountedStore,
        freshness: Freshness,
        rules: Vec<Rule>,
    ) -> Self {
        let record = MountRecord {
            name: MountName::new("lake").unwrap(),
            uri: "memory://kitchen".into(),
            endpoint: None,
            freshness,
            bucket: None,
            is_freshness_chosen: false,
            kind: Default::default(),
            store_decides: None,
            is_shared: false,
            is_writable: false,
            stale_if_error: None,
            is_requester_paid: false,
            prices: None,
        };
        let folder = tempfile::tempdir().unwrap();
        let cache =
            DirectoryOptions { path: folder.path().join("cache"), capacity: ByteSize(1 << 30) };
        let budget = MemoryBudget::new(64 << 20);
        let metrics = Arc::new(Metrics::new());
        let worker = Worker::open(WorkerParts {
            id: WorkerId(1),
            metadata: folder.path().join("meta"),
            pages: larder_pages::PageStoreOptions {
                directories: vec![cache],
                ..Default::default()
            },
            stores: vec![OpenedMount { record: record.clone(), storage }],
            rules,
            budget: budget.clone(),
            clock: clock.clone(),
            metrics: Arc::clone(&metrics),
        });
        let filesystem = Filesystem::new(larder_client::FilesystemParts {
            mounts: vec![record],
            worker: larder_protocol::wire::service::Services::of(&worker.unwrap()),
            rights: Arc::default(),
            budget,
            clock: clock.clone(),
            metrics,
        });
        Self { filesystem, faults: Faults::default(), clock, folder }
    }

    /// Returns the directory that holds the pages of large files.
    pub(crate) fn pages(&self) -> std::path::PathBuf {
        self.folder.path().join("cache/pages")
    }

    /// Adds latency to all further store requests.
    pub(crate) fn add_latency(&self) {
        self.faults.add(fault::Rule::on_any(Toxic::Delay(STORE_LATENCY)));
    }

    /// Waits until the store receives no more reads, and returns their total number.
    pub(crate) async fn wait_until_idle(&self) -> usize {
        loop {
            let before = self.faults.calls(Operation::Read);
            self.clock.sleep(4 * STORE_LATENCY).await;
            if self.faults.calls(Operation::Read) == before {
                return before;
            }
        }
    }
}

pub(crate) fn path(key: &str) -> Path {
    Path::new(MountName::new("lake").unwrap(), Key::new(key).unwrap())
}
