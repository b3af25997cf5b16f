// SPDX-License-Identifier: Apache-2.0
//! Test fixtures: an in-memory store behind the worker interface, and a mount that unmounts on
//! drop.

use std::{
    collections::BTreeMap,
    fs,
    ops::Bound,
    path::{Path, PathBuf},
    sync::{
        Arc, Mutex,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use bytes::Bytes;
use futures::{StreamExt, stream};
use larder_async_trait::async_trait;
use larder_client::{
    Filesystem, FilesystemParts, MountRecord,
    message::{
        CacheOutcome, CacheRequest, DiskReport, Explanation, FreeReply, FreeRequest, LeafRequest,
        LeaveReport, ListEntry, ListPage, ListReply, ListRequest, ListStart, PartReply,
        PartRequest, ReadHead, ReadReply, ReadRequest, RepeatedReads, StatReply, StatRequest,
        WholeFile, WholeFileRequest, WorkerReport,
    },
};
use larder_core::{
    ByteRange, Clock, Error, Extent, FileStatus, Freshness, Key, MemoryBudget, Metrics, OpenFile,
    PAGE_SIZE, Result, UnixMillis, Version, crc32c,
};
use larder_fuse::{FuseFrontEnd, Settings};
use larder_protocol::wire::{
    body::{Chunk, StreamedBytes},
    service::{AdminService, MetadataService, ReadService, Services},
    table::CachePolicy,
};

use crate::null_worker::{NullWorker, services, unsupported};

/// How the mock store responds.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) enum Behavior {
    #[default]
    Healthy,
    /// Requests succeed, but not on the first poll.
    Slow,
    /// Requests never complete.
    Unresponsive,
    /// Every request fails.
    Down,
}

/// The number of requests of each kind.
#[derive(Debug, Default)]
pub(crate) struct RequestCounts {
    pub(crate) stats: AtomicU64,
    pub(crate) reads: AtomicU64,
    pub(crate) lists: AtomicU64,
    pub(crate) whole_files: AtomicU64,
}

#[derive(Debug, Default)]
struct Content {
    bytes: Bytes,
    version: u64,
    modified: i64,
}

/// A local file, and a guard whose reference count shows whether the file is in use.
type LocalCopy = (Arc<OpenFile>, Arc<()>);

/// A mock worker backed by an in-memory map.
#[derive(Debug, Default)]
pub(crate) struct MockStore {
    objects: Mutex<BTreeMap<String, Content>>,
    /// Stale metadata that listings still return, by key.
    stale_listings: Mutex<BTreeMap<String, FileStatus>>,
    behavior: Mutex<Behavior>,
    versions: AtomicU64,
    /// Objects that are completely cached in a local file.
    local: Mutex<BTreeMap<String, LocalCopy>>,
    /// Pages that readers reported as corrupt.
    pub(crate) suspects: Mutex<Vec<u32>>,
    pub(crate) counts: RequestCounts,
}

impl MockStore {
    pub(crate) fn put(&self, key: &str, bytes: impl Into<Bytes>) {
        let version = self.versions.fetch_add(1, Ordering::SeqCst) + 1;
        let modified = 1_700_000_000_000 + version.cast_signed() * 1000;
        let content = Content { bytes: bytes.into(), version, modified };
        self.objects.lock().unwrap().insert(key.to_owned(), content);
    }

    /// Overwrites an object while listings keep returning its previous version.
    pub(crate) fn put_with_stale_listing(&self, key: &str, bytes: impl Into<Bytes>) {
        let before = self.status(key).unwrap();
        self.stale_listings.lock().unwrap().insert(key.to_owned(), before);
        self.put(key, bytes);
    }

    /// Caches an object in a local file, and returns that file.
    pub(crate) fn cache_locally(&self, key: &str) -> Arc<OpenFile> {
        let bytes = self.objects.lock().unwrap()[key].bytes.clone();
        let file = Arc::new(OpenFile::new(tempfile::tempfile().unwrap()));
        std::os::unix::fs::FileExt::write_all_at(&**file, &bytes, 0).unwrap();
        let local = (Arc::clone(&file), Arc::new(()));
        self.local.lock().unwrap().insert(key.to_owned(), local);
        file
    }

    /// Returns whether the object's local file is in use.
    pub(crate) fn is_held(&self, key: &str) -> bool {
        Arc::strong_count(&self.local.lock().unwrap()[key].1) > 1
    }

    pub(crate) fn remove(&self, key: &str) {
        self.objects.lock().unwrap().remove(key);
    }

    pub(crate) fn set_behavior(&self, behavior: Behavior) {
        *self.behavior.lock().unwrap() = behavior;
    }

    fn status(&self, key: &str) -> Result<FileStatus> {
        self.find(key).map(|(status, _)| status)
    }

    /// Returns an object's metadata and data atomically, since other threads may overwrite it.
    fn find(&self, key: &str) -> Result<(FileStatus, Bytes)> {
        let objects = self.objects.lock().unwrap();
        let content = objects.get(key).ok_or_else(|| Error::not_found("no such key"))?;
        let status = FileStatus {
            length: content.bytes.len() as u64,
            version: Version::new(content.version.to_string()),
            modified: UnixMillis(content.modified),
            attributes: None,
            execute_bits: 0,
        };
        Ok((status, content.bytes.clone()))
    }

    /// Simulates the store's behavior as of this call, even if the future is awaited later.
    fn simulate(&self) -> impl Future<Output = Result<()>> + use<> {
        let behavior = *self.behavior.lock().unwrap();
        async move {
            match behavior {
                Behavior::Healthy => Ok(()),
                Behavior::Slow => {
                    tokio::time::timeout(Duration::from_millis(20), std::future::pending::<()>())
                        .await
                        .unwrap_err();
                    Ok(())
                }
                Behavior::Unresponsive => std::future::pending().await,
                Behavior::Down => Err(Error::unavailable("the store is down")),
            }
        }
    }

    fn page(&self, request: &ListRequest) -> ListPage {
        let objects = self.objects.lock().unwrap();
        let start = match &request.start {
            ListStart::Beginning => Bound::Unbounded,
            ListStart::After(key) | ListStart::Token(key) => Bound::Excluded(key.clone()),
        };
        let mut page = ListPage::default();
        let mut last = String::new();
        for key in objects.range((start, Bound::Unbounded)).map(|(key, _)| key) {
            let Some(rest) = key.strip_prefix(&request.prefix) else { continue };
            let cut = request.delimiter.as_ref().and_then(|delimiter| rest.find(delimiter));
            let prefix = cut.map(|at| format!("{}{}", request.prefix, &rest[..=at]));
            if prefix.is_some() && page.prefixes.last() == prefix.as_ref() {
                last = key.clone();
                continue;
            }
            if page.entries.len() + page.prefixes.len() == request.max as usize {
                page.next = Some(last);
                break;
            }
            match prefix {
                Some(prefix) => page.prefixes.push(prefix),
                None => page.entries.push(self.listed(key, &objects[key])),
            }
            last = key.clone();
        }
        page
    }

    fn listed(&self, key: &str, content: &Content) -> ListEntry {
        let now = FileStatus {
            length: content.bytes.len() as u64,
            version: Version::new(content.version.to_string()),
            modified: UnixMillis(content.modified),
            attributes: None,
            execute_bits: 0,
        };
        let status = self.stale_listings.lock().unwrap().get(key).cloned().unwrap_or(now);
        ListEntry { key: Key::new(key).unwrap(), status, storage_class: None }
    }
}

#[async_trait]
impl ReadService for MockStore {
    async fn read(&self, request: ReadRequest) -> Result<ReadReply> {
        // Capture the behavior first, because tests change it once they see the read counted.
        let outcome = self.simulate();
        self.counts.reads.fetch_add(1, Ordering::SeqCst);
        let is_here = self.local.lock().unwrap().contains_key(request.path.key.as_str());
        if !is_here {
            outcome.await?;
        }
        let suspects = request.suspects.iter().map(|page| page.0);
        self.suspects.lock().unwrap().extend(suspects);
        let key = request.path.key.as_str();
        let (status, bytes) = self.find(key)?;
        if request.pinned.is_some_and(|pinned| pinned.version != status.version) {
            return Err(Error::stale("overwritten"));
        }
        let range = request.span.resolve(status.length);
        let cut = |range: ByteRange| {
            let part = usize::try_from(range.start).unwrap()..usize::try_from(range.end).unwrap();
            Ok(Chunk::Bytes(StreamedBytes { bytes: bytes.slice(part), lease: None }))
        };
        let body = stream::iter(range.map(cut)).boxed();
        let head =
            ReadHead { live: None, status, age: Duration::ZERO, range, outcome: CacheOutcome::Hit };
        Ok(ReadReply { head, body })
    }

    fn record_reads(&self, _reads: RepeatedReads) {}

    async fn whole_file(&self, request: WholeFileRequest) -> Result<Option<WholeFile>> {
        let key = request.path.key.as_str();
        let Some((file, hold)) = self.local.lock().unwrap().get(key).cloned() else {
            return Ok(None);
        };
        if self.status(key)?.version != request.status.version {
            return Ok(None);
        }
        let bytes = self.objects.lock().unwrap()[key].bytes.clone();
        let range = ByteRange::new(0, bytes.len() as u64);
        let checksums = bytes.chunks(PAGE_SIZE as usize).map(crc32c).collect();
        let extent = Extent { file, offset: 0, range, checksums, hold: Some(hold), validity: None };
        Ok(Some(WholeFile { extent, fill_age: None }))
    }

    async fn record_whole_file_read(&self, _: WholeFileRequest) -> Result<()> {
        self.counts.whole_files.fetch_add(1, Ordering::SeqCst);
        Ok(())
    }
}

#[async_trait]
impl MetadataService for MockStore {
    async fn stat(&self, request: StatRequest) -> Result<StatReply> {
        self.counts.stats.fetch_add(1, Ordering::SeqCst);
        self.simulate().await?;
        let status = self.status(request.path.key.as_str())?;
        Ok(StatReply { status, age: Duration::ZERO, outcome: CacheOutcome::Hit })
    }

    async fn stat_leaf(&self, _request: LeafRequest) -> Result<Option<StatReply>> {
        Ok(None)
    }

    async fn part(&self, _: PartRequest) -> Result<Option<PartReply>> {
        Ok(None)
    }

    async fn list(&self, request: ListRequest, _: Option<&str>) -> Result<ListReply> {
        self.counts.lists.fetch_add(1, Ordering::SeqCst);
        self.simulate().await?;
        Ok(ListReply { page: Arc::new(self.page(&request)), age: Duration::ZERO })
    }

    fn has_page(&self, _: ListRequest, _: &str) -> bool {
        false
    }
}

#[async_trait]
impl AdminService for MockStore {
    fn give_up_file(&self, _: &std::fs::File) -> Result<bool> {
        Ok(false)
    }

    async fn free(&self, _: FreeRequest) -> Result<FreeReply> {
        unsupported()
    }

    async fn explain(&self, request: StatRequest) -> Result<Explanation> {
        let status = self.status(request.path.key.as_str()).ok();
        Ok(Explanation {
            uri: format!("mem://{}", request.path.key),
            path: request.path,
            owner: "here".into(),
            age: status.as_ref().map(|_| Duration::from_millis(7)),
            status,
            freshness: "fresh".into(),
            resident_pages: 1,
            total_pages: 2,
            resident_bytes: PAGE_SIZE,
            fetches: 0,
            rule: None,
            holders: Vec::new(),
        })
    }

    fn locate(&self, _: &larder_core::Path, _: u64) -> Vec<String> {
        Vec::new()
    }

    fn set_cache_policy(&self, _: CachePolicy) -> Result<()> {
        unsupported()
    }

    async fn cache(&self, _: CacheRequest) -> Result<Vec<DiskReport>> {
        unsupported()
    }

    fn cache_directories(&self) -> Vec<PathBuf> {
        Vec::new()
    }

    async fn leave(&self, _: bool) -> Result<LeaveReport> {
        unsupported()
    }

    async fn report(&self) -> Result<WorkerReport> {
        unsupported()
    }
}

/// A FUSE mount that exposes one mock store as `lake` and `pond`, with its dependencies. On drop,
/// including during a panic, it unmounts before anything else is dropped.
pub(crate) struct TestMount {
    pub(crate) front_end: Option<FuseFrontEnd>,
    pub(crate) store: Arc<MockStore>,
    pub(crate) filesystem: Arc<Filesystem>,
    pub(crate) runtime: tokio::runtime::Runtime,
    pub(crate) directory: tempfile::TempDir,
}

/// Returns whether to run tests that mount.
///
/// Panics if FUSE is unavailable, unless `LARDER_TEST_NO_FUSE` is set.
pub(crate) fn can_mount() -> bool {
    if std::env::var_os("LARDER_TEST_NO_FUSE").is_some() {
        eprintln!("SKIPPED: LARDER_TEST_NO_FUSE is set");
        return false;
    }
    let remedy = "provide it, or set LARDER_TEST_NO_FUSE=1 to skip the tests that mount";
    assert!(Path::new("/dev/fuse").exists(), "/dev/fuse does not exist; {remedy}");
    true
}

/// Returns whether the kernel supports pruning inodes, and prints a notice if it does not.
pub(crate) fn can_prune() -> bool {
    let name = rustix::system::uname();
    let release = name.release().to_string_lossy();
    let mut numbers = release.split(['.', '-']).map(|number| number.parse::<u32>());
    let (Some(Ok(major)), Some(Ok(minor))) = (numbers.next(), numbers.next()) else {
        panic!("cannot parse the kernel version: {release}");
    };
    let can = (major, minor) >= (6, 18);
    if !can {
        eprintln!("SKIPPED: Linux {release} does not support pruning inodes");
    }
    can
}

pub(crate) fn filesystem(store: &Arc<MockStore>, freshness: Freshness) -> Arc<Filesystem> {
    filesystem_with_budget(64 << 20, store, freshness)
}

fn filesystem_with_budget(
    memory: u64,
    store: &Arc<MockStore>,
    freshness: Freshness,
) -> Arc<Filesystem> {
    let record = |name: &str| MountRecord {
        name: larder_core::MountName::new(name).unwrap(),
        uri: format!("mem://{name}"),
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
    Filesystem::new(FilesystemParts {
        mounts: vec![record("lake"), record("pond")],
        worker: Services {
            admin: Arc::clone(store) as _,
            freshness: Arc::new(NullWorker(freshness)),
            ..services(store)
        },
        rights: Arc::default(),
        budget: MemoryBudget::new(memory),
        clock: Clock::system(),
        metrics: Arc::new(Metrics::new()),
    })
}

pub(crate) fn settings() -> Settings {
    Settings { operation_timeout_s: 1.try_into().unwrap(), ..Settings::default() }
}

pub(crate) fn runtime() -> tokio::runtime::Runtime {
    let mut builder = tokio::runtime::Builder::new_multi_thread();
    builder.worker_threads(2).enable_all().build().unwrap()
}

impl TestMount {
    pub(crate) fn new(freshness: Freshness) -> Self {
        Self::with(freshness, &settings())
    }

    pub(crate) fn with(freshness: Freshness, settings: &Settings) -> Self {
        let store = Arc::new(MockStore::default());
        let filesystem = filesystem(&store, freshness);
        Self::of(store, filesystem, settings)
    }

    /// Creates an immutable mount with a memory budget of `memory` bytes.
    pub(crate) fn with_budget(memory: u64) -> Self {
        let store = Arc::new(MockStore::default());
        let filesystem = filesystem_with_budget(memory, &store, Freshness::Immutable);
        Self::of(store, filesystem, &settings())
    }

    fn of(store: Arc<MockStore>, filesystem: Arc<Filesystem>, settings: &Settings) -> Self {
        let runtime = runtime();
        let directory = tempfile::tempdir().unwrap();
        let mut mounted = Self { front_end: None, store, filesystem, runtime, directory };
        let filesystem = Arc::clone(&mounted.filesystem);
        let handle = mounted.runtime.handle();
        let front_end =
            FuseFrontEnd::mount(settings, mounted.directory.path(), filesystem, handle.clone());
        mounted.front_end = Some(front_end.unwrap());
        assert!(is_mounted(mounted.directory.path()), "the file system is not mounted");
        mounted
    }

    /// Mounts the same file system again at `point`.
    pub(crate) fn mount_at(&self, point: &Path) -> Result<FuseFrontEnd> {
        let filesystem = Arc::clone(&self.filesystem);
        FuseFrontEnd::mount(&settings(), point, filesystem, self.runtime.handle().clone())
    }

    /// Returns the path of `name` in the mount `lake`.
    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join("lake").join(name)
    }

    /// Returns the path of `name` in the mount `pond`.
    pub(crate) fn path_in_pond(&self, name: &str) -> PathBuf {
        self.directory.path().join("pond").join(name)
    }

    pub(crate) fn read(&self, name: &str) -> std::io::Result<Vec<u8>> {
        assert!(is_mounted(self.directory.path()), "the file system is not mounted");
        fs::read(self.path(name))
    }

    /// Returns the names in a directory, in listing order.
    pub(crate) fn names(&self, name: &str) -> Vec<String> {
        let entries = fs::read_dir(self.path(name)).unwrap();
        entries.map(|entry| entry.unwrap().file_name().into_string().unwrap()).collect()
    }

    pub(crate) fn count(&self, operation: &'static str, code: &str) -> u64 {
        let labels =
            larder_core::metric::FrontEndLabels { face: "fuse", operation, code: code.to_owned() };
        self.filesystem.metrics().front_end_requests.get_or_create(&labels).get()
    }
}

/// Returns whether a Larder FUSE mount exists at exactly `point`.
pub(crate) fn is_mounted(point: &Path) -> bool {
    let point = point.to_str().unwrap();
    let lines = fs::read_to_string("/proc/self/mountinfo").unwrap();
    lines.lines().any(|line| {
        line.split(' ').nth(4) == Some(point) && line.contains(" - fuse.larder larder ")
    })
}
