// SPDX-License-Identifier: Apache-2.0
//! Tests of files in a directory store whose version changes, with and without a content change.

use std::{
    fs::{self, File, Permissions},
    os::unix::fs::{FileExt, MetadataExt, PermissionsExt},
    path::Path,
    sync::Arc,
    time::{Duration, SystemTime},
};

use larder_core::{
    ByteSize, Clock, Freshness, MemoryBudget, Metrics, Random, RangeSpec, UnixMillis, Version,
};
use larder_doubles::fault::{Faults, Faulty, Rule, Toxic};
use larder_pages::DirectoryOptions;
use larder_protocol::{
    member::WorkerId,
    mounts::MountRecord,
    wire::{
        message::{CacheOutcome, ListRequest, ListStart, LoadRequest},
        service::{LoadService, MetadataService, ReadService},
    },
};
use larder_ufs::{
    capabilities::CapabilityTable,
    layer::{Operation, budget::Budgets},
    mount::{self, MountedStore, StoreConfig, StoreContext},
};
use larder_worker::{OpenedMount, Worker, WorkerParts};

use crate::fixture::{drain, is_in_use, path, random_bytes, request};

const HOUR: Duration = Duration::from_secs(3600);

/// Opens a worker for the files under `root`, with `faults` injected into its store.
fn open(root: &Path, clock: &Clock, faults: Faults) -> Arc<Worker> {
    let name = path("").mount;
    let config = StoreConfig::new(format!("file://{}", root.join("files").display()));
    let metrics = Arc::new(Metrics::new());
    let seams = StoreContext {
        clock: Clock::system(),
        random: Arc::new(Random::seeded(1)),
        metrics: Arc::clone(&metrics),
        budgets: Budgets::default(),
        capabilities: CapabilityTable::default(),
        memory: MemoryBudget::new(256 << 20),
    };
    let store = mount::open(&config, &name, seams).unwrap().foreground();
    let storage = MountedStore::bare(Arc::new(Faulty::new(store, faults, clock.clone())));
    let record = MountRecord {
        name,
        uri: config.uri,
        endpoint: None,
        freshness: Freshness::Always,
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
    let cache = DirectoryOptions { path: root.join("cache"), capacity: ByteSize(1 << 30) };
    let pages = larder_pages::PageStoreOptions {
        directories: vec![cache],
        clock: clock.clone(),
        ..larder_pages::PageStoreOptions::default()
    };
    Worker::open(WorkerParts {
        id: WorkerId(1),
        metadata: root.join("meta"),
        pages,
        stores: vec![OpenedMount { record, storage }],
        rules: Vec::new(),
        budget: MemoryBudget::new(64 << 20),
        clock: clock.clone(),
        metrics,
    })
    .unwrap()
}

/// Creates a temporary directory with one file that has an old mtime.
fn create_root(bytes: &[u8]) -> tempfile::TempDir {
    let root = tempfile::tempdir().unwrap();
    fs::create_dir(root.path().join("files")).unwrap();
    fs::write(file(&root), bytes).unwrap();
    backdate(&root);
    root
}

fn file(root: &tempfile::TempDir) -> std::path::PathBuf {
    root.path().join("files/file")
}

fn backdate(root: &tempfile::TempDir) {
    let opened = File::options().write(true).open(file(root)).unwrap();
    opened.set_modified(SystemTime::UNIX_EPOCH + HOUR).unwrap();
    tick_after(&file(root));
}

/// Waits until the kernel's coarse clock, which ticks every few milliseconds, has passed the file's
/// ctime.
fn tick_after(path: &Path) {
    let changed = |file: fs::Metadata| (file.ctime(), file.ctime_nsec());
    let Ok(before) = fs::metadata(path).map(changed) else { return };
    while tempfile::tempfile().and_then(|new| new.metadata()).map(changed).unwrap() <= before {}
}

/// Returns a manual clock set to the current time plus `ahead`.
fn clock(ahead: Duration) -> Clock {
    Clock::manual(UnixMillis(Clock::system().now().0 + ahead.as_millis() as i64))
}

async fn read(worker: &Worker) -> (CacheOutcome, Version, Vec<u8>) {
    let reply = worker.read(request("file", RangeSpec::All)).await.unwrap();
    (reply.head.outcome, reply.head.status.version, drain(reply.body).await.unwrap())
}

async fn list(worker: &Worker) -> Version {
    let request = ListRequest {
        mount: path("").mount,
        prefix: String::new(),
        delimiter: None,
        start: ListStart::Beginning,
        max: 1_000,
        current: false,
        now: false,
    };
    worker.list(request, None).await.unwrap().page.entries[0].status.version.clone()
}

#[tokio::test]
async fn a_chmod_leaves_the_cache_warm() {
    let bytes = random_bytes(3_000_000, 1);
    let root = create_root(&bytes);
    let worker = open(root.path(), &clock(Duration::ZERO), Faults::default());
    worker.load(LoadRequest::whole(path("file"))).await.unwrap();
    let mut before = read(&worker).await.1;
    for (mode, is_listed) in [(0o600, false), (0o640, true)] {
        fs::set_permissions(file(&root), Permissions::from_mode(mode)).unwrap();
        let listed = if is_listed { Some(list(&worker).await) } else { None };
        let (outcome, version, found) = read(&worker).await;
        assert_eq!(outcome, CacheOutcome::Revalidated, "{mode:o}");
        assert!(found == bytes && version != before);
        assert!(listed.is_none_or(|listed| listed == version));
        before = version;
        tick_after(&file(&root));
    }
}

#[tokio::test]
async fn content_change_with_the_same_mtime_is_detected() {
    let mut bytes = random_bytes(3_000_000, 1);
    let root = create_root(&bytes);
    let worker = open(root.path(), &clock(Duration::ZERO), Faults::default());
    worker.load(LoadRequest::whole(path("file"))).await.unwrap();
    for is_listed in [false, true] {
        let opened = File::options().write(true).open(file(&root)).unwrap();
        bytes[2_999_999] ^= 1;
        opened.write_all_at(&bytes[2_999_999..], 2_999_999).unwrap();
        backdate(&root);
        if is_listed {
            list(&worker).await;
        }
        assert!(read(&worker).await.2 == bytes);
        worker.load(LoadRequest::whole(path("file"))).await.unwrap();
    }
}

/// Pages cached by an older release may have versions that do not include the ctime.
#[tokio::test]
async fn legacy_version_pages_are_reused_if_cached_after_the_last_change() {
    let mut bytes = random_bytes(3_000_000, 1);
    for is_rewritten in [false, true] {
        let root = create_root(&bytes);
        let clock = clock(if is_rewritten { Duration::ZERO } else { HOUR });
        let faults = Faults::default();
        let worker = open(root.path(), &clock, faults.clone());
        let listed = list(&worker).await;
        let (former, _changed) = listed.as_str().rsplit_once('-').unwrap();
        faults.add(Rule::on_any(Toxic::WrongVersion(Version::new(former))));
        worker.load(LoadRequest::whole(path("file"))).await.unwrap();
        assert_eq!(read(&worker).await.1.as_str(), former);
        drop(worker);
        while is_in_use(root.path()) {
            // The fetch task releases the stores on its next poll.
            tokio::task::yield_now().await;
        }
        if is_rewritten {
            bytes[0] ^= 1;
            fs::write(file(&root), &bytes).unwrap();
            backdate(&root);
        }
        let faults = Faults::default();
        let worker = open(root.path(), &clock, faults.clone());
        let (outcome, version, found) = read(&worker).await;
        assert!(found == bytes && version.as_str().starts_with(former));
        if is_rewritten {
            assert_eq!(outcome, CacheOutcome::Miss);
        } else {
            let reads = faults.calls(Operation::Read);
            assert_eq!(
                (outcome, reads),
                (CacheOutcome::Revalidated, 1),
                "no verification read is needed"
            );
        }
    }
}
