// SPDX-License-Identifier: Apache-2.0
//! Test fixture: a worker with one mount in a temporary directory, and helpers that read like a
//! client.

use std::{os::unix::fs::FileExt, sync::Arc, time::Duration};

use futures::StreamExt;
use larder_core::{
    ByteSize, Clock, FileStatus, Freshness, Key, MemoryBudget, Metrics, MountName, PAGE_SIZE, Path,
    Random, RangeSpec, Result, UnixMillis, crc32c, page,
};
use larder_pages::DirectoryOptions;
use larder_protocol::{
    member::WorkerId,
    mounts::{MountRecord, Prices},
    wire::{
        body::{Body, Chunk},
        message::{ReadHead, ReadRequest},
        service::ReadService,
    },
};
use larder_ufs::{
    layer::budget::{Budgets, MountLimits, ShareSpec},
    mount::MountedStore,
};
use larder_worker::{OpenedMount, Rule, Worker, WorkerParts};

use crate::counting::CountingStore;

pub(crate) struct WorkerFixture {
    pub(crate) worker: Arc<Worker>,
    pub(crate) store: Arc<CountingStore>,
    pub(crate) clock: Clock,
    pub(crate) directory: tempfile::TempDir,
    pub(crate) metrics: Arc<Metrics>,
    pub(crate) budget: MemoryBudget,
}

/// Options for a [`WorkerFixture`].
pub(crate) struct FixtureOptions {
    pub(crate) id: WorkerId,
    pub(crate) freshness: Freshness,
    pub(crate) is_freshness_chosen: bool,
    pub(crate) stale_if_error: Option<Duration>,
    pub(crate) prices: Option<Prices>,
    /// Whether the mount is shared with peers.
    pub(crate) is_shared: bool,
    pub(crate) is_writable: bool,
    pub(crate) capacity: u64,
    pub(crate) clock: Clock,
    pub(crate) rules: Vec<Rule>,
    /// Store requests per second; `None` for a store without layers.
    pub(crate) rate: Option<u32>,
    /// Maximum concurrent store requests; applies only if `rate` is set.
    pub(crate) permits: u32,
    /// The memory budget.
    pub(crate) memory: u64,
    /// Maximum bytes queued for the disk.
    pub(crate) fill_queue: u64,
    /// A store to mount instead of the counting one.
    pub(crate) storage: Option<MountedStore>,
}

impl Default for FixtureOptions {
    fn default() -> Self {
        Self {
            id: WorkerId(1),
            freshness: Freshness::default(),
            is_freshness_chosen: false,
            stale_if_error: None,
            prices: None,
            is_shared: false,
            is_writable: false,
            capacity: 1 << 30,
            clock: Clock::manual(UnixMillis(1_800_000_000_000)),
            rules: Vec::new(),
            rate: None,
            permits: 128,
            memory: 64 << 20,
            fill_queue: 64 << 20,
            storage: None,
        }
    }
}

impl WorkerFixture {
    pub(crate) fn new(options: FixtureOptions) -> Self {
        let store = CountingStore::new();
        let directory = tempfile::tempdir().unwrap();
        let metrics = Arc::new(Metrics::new());
        let storage = options.storage.clone();
        let storage = storage.unwrap_or_else(|| mounted(&options, Arc::clone(&store), &metrics));
        let budget = MemoryBudget::new(options.memory);
        let worker =
            open_with(&options, storage, directory.path(), budget.clone(), Arc::clone(&metrics));
        Self { worker, store, clock: options.clock, directory, metrics, budget }
    }

    pub(crate) fn put(&self, key: &str, bytes: &[u8]) -> FileStatus {
        self.store.memory.put(&Key::new(key).unwrap(), bytes.to_vec())
    }

    /// Advances the clock until `work` has ended.
    pub(crate) async fn with_running_clock<T>(&self, work: impl Future<Output = T>) -> T {
        let ticking = async {
            loop {
                tokio::task::yield_now().await;
                self.clock.advance(Duration::from_millis(100));
            }
        };
        tokio::select! {
            biased;
            result = work => result,
            () = ticking => unreachable!("the clock never stops"),
        }
    }

    pub(crate) async fn read(&self, key: &str, span: RangeSpec) -> Result<(ReadHead, Vec<u8>)> {
        self.read_with(request(key, span)).await
    }

    pub(crate) async fn read_with(&self, request: ReadRequest) -> Result<(ReadHead, Vec<u8>)> {
        let reply = self.worker.read(request).await?;
        let bytes = drain(reply.body).await?;
        Ok((reply.head, bytes))
    }
}

/// Wraps the store in the layers that the options ask for.
fn mounted(
    options: &FixtureOptions,
    store: Arc<CountingStore>,
    metrics: &Arc<Metrics>,
) -> MountedStore {
    let Some(rate) = options.rate else { return MountedStore::bare(store) };
    let limits = MountLimits {
        concurrent_requests: options.permits,
        requests_per_second: Some(rate),
        bytes_per_second: None,
    };
    let mount = MountName::new("lake").unwrap();
    let clock = options.clock.clone();
    let metrics = Arc::clone(metrics);
    let share = Budgets::default().share(
        "kitchen",
        ShareSpec { mount: &mount, limits },
        clock.clone(),
        metrics,
    );
    MountedStore::new(store, share, clock, Arc::new(Random::seeded(1)))
}

pub(crate) fn open_worker(
    options: &FixtureOptions,
    store: Arc<CountingStore>,
    directory: &std::path::Path,
) -> Arc<Worker> {
    open_with(
        options,
        MountedStore::bare(store),
        directory,
        MemoryBudget::new(options.memory),
        Arc::new(Metrics::new()),
    )
}

/// Returns whether a dropped worker's background tasks still hold the stores in `directory`. The
/// metadata store is the last to close.
pub(crate) fn is_in_use(directory: &std::path::Path) -> bool {
    let lock = std::fs::File::open(directory.join("meta/larder.lock")).unwrap();
    lock.try_lock().is_err()
}

fn open_with(
    options: &FixtureOptions,
    storage: MountedStore,
    directory: &std::path::Path,
    budget: MemoryBudget,
    metrics: Arc<Metrics>,
) -> Arc<Worker> {
    let cache =
        DirectoryOptions { path: directory.join("cache"), capacity: ByteSize(options.capacity) };
    let pages = larder_pages::PageStoreOptions {
        directories: vec![cache],
        fill_queue_bytes_max: ByteSize(options.fill_queue),
        ..Default::default()
    };
    Worker::open(WorkerParts {
        id: options.id,
        metadata: directory.join("meta"),
        pages,
        stores: vec![OpenedMount { record: record(options), storage }],
        rules: options.rules.clone(),
        budget,
        clock: options.clock.clone(),
        metrics,
    })
    .unwrap()
}

pub(crate) fn record(options: &FixtureOptions) -> MountRecord {
    MountRecord {
        bucket: None,
        name: MountName::new("lake").unwrap(),
        uri: "memory://kitchen".into(),
        endpoint: None,
        freshness: options.freshness,
        is_freshness_chosen: options.is_freshness_chosen,
        kind: Default::default(),
        store_decides: None,
        is_shared: options.is_shared,
        is_writable: options.is_writable,
        stale_if_error: options.stale_if_error,
        is_requester_paid: false,
        prices: options.prices,
    }
}

pub(crate) fn path(key: &str) -> Path {
    Path::new(MountName::new("lake").unwrap(), Key::new(key).unwrap())
}

pub(crate) fn request(key: &str, span: RangeSpec) -> ReadRequest {
    ReadRequest {
        path: path(key),
        span,
        pinned: None,
        attributes: false,
        ahead: 0,
        suspects: Vec::new(),
        observer: None,
        origin: Default::default(),
    }
}

/// Consumes a body like a client: reads the extents and verifies each page.
pub(crate) async fn drain(mut body: Body) -> Result<Vec<u8>> {
    let mut all = Vec::new();
    while let Some(chunk) = body.next().await {
        match chunk? {
            Chunk::Bytes(streamed) => all.extend_from_slice(&streamed.bytes),
            Chunk::Resident { extent, part } => {
                let whole = page::align(part, extent.range.end);
                let mut bytes = vec![0; whole.length() as usize];
                let at = extent.offset + whole.start - extent.range.start;
                extent.file.read_exact_at(&mut bytes, at).unwrap();
                let first = page::pages_of(extent.range).start;
                for (index, page) in page::pages_of(whole).zip(bytes.chunks(PAGE_SIZE as usize)) {
                    let expected = extent.checksums[(index - first) as usize];
                    if crc32c(page) != expected {
                        return Err(larder_core::Error::corrupt(format!("page {index}")));
                    }
                }
                let from = (part.start - whole.start) as usize;
                all.extend_from_slice(&bytes[from..from + part.length() as usize]);
            }
        }
    }
    Ok(all)
}

pub(crate) fn random_bytes(length: usize, seed: u64) -> Vec<u8> {
    Random::seeded(seed).bytes(length)
}

pub(crate) fn chunk_length(chunk: &Chunk) -> u64 {
    match chunk {
        Chunk::Bytes(streamed) => streamed.bytes.len() as u64,
        Chunk::Resident { part, .. } => part.length(),
    }
}
