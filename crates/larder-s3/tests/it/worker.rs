// SPDX-License-Identifier: Apache-2.0
//! A mock worker that holds objects in memory, injects failures and counts requests.

use std::{
    collections::BTreeMap,
    io::Write,
    net::SocketAddr,
    sync::{
        Arc, Mutex,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use bytes::Bytes;
use futures::StreamExt;
use larder_async_trait::async_trait;
use larder_client::{Filesystem, FilesystemParts, MountRecord};
use larder_core::{
    Attributes, ByteRange, Clock, Error, ErrorKind, Extent, FileStatus, Freshness, Key,
    MemoryBudget, Metrics, MountName, OpenFile, PAGE_SIZE, Result, UnixMillis, Version, crc32c,
    page::EXTENT_PAGES,
};
use larder_protocol::wire::{
    body::{Chunk, StreamedBytes},
    message::{
        CacheOutcome, LeafRequest, ListEntry, ListPage, ListReply, ListRequest, ListStart,
        PartReply, PartRequest, ReadHead, ReadReply, ReadRequest, RepeatedReads, StatReply,
        StatRequest, WholeFile, WholeFileRequest,
    },
    service::{MetadataService, ReadService},
};
use larder_s3::{AccessKeys, S3FrontEnd, Settings};
use tokio::{
    sync::{RwLock, oneshot},
    task::JoinHandle,
};

use crate::null_worker::services;

/// Size of one body chunk in bytes.
const CHUNK: usize = 64 * 1024;

pub(crate) const ACCESS: &str = "LARDERTEST";
pub(crate) const SECRET: &str = "not/a+real=secret";
/// The modification time of every object: Wed, 01 Jan 2020 00:00:01.900 GMT.
pub(crate) const MODIFIED: UnixMillis = UnixMillis(1_577_836_801_900);

#[derive(Debug, Clone)]
pub(crate) struct Object {
    pub(crate) bytes: Bytes,
    pub(crate) etag: String,
    pub(crate) attributes: Attributes,
    /// The lengths of the parts; empty if the store reports none.
    pub(crate) parts: Vec<u64>,
}

#[derive(Debug, Default)]
pub(crate) struct MockWorker {
    objects: Mutex<BTreeMap<String, Object>>,
    /// The local files that back resident objects.
    files: Mutex<BTreeMap<String, Arc<OpenFile>>>,
    fault: Mutex<Option<(ErrorKind, Option<Duration>)>>,
    /// If set, every body fails after this many bytes.
    fail_after: Mutex<Option<usize>>,
    /// Reads block while this is write-locked.
    pub(crate) gate: RwLock<()>,
    /// The number of reads blocked on `gate`.
    pub(crate) waiting: AtomicU64,
    pub(crate) requests: AtomicU64,
}

impl MockWorker {
    pub(crate) fn put(&self, key: &str, bytes: impl Into<Bytes>) {
        let bytes = bytes.into();
        let etag = format!("etag-{key}-{}", bytes.len()).replace(|c: char| !c.is_ascii(), "_");
        let attributes = Attributes::default();
        self.insert(key, Object { bytes, etag, attributes, parts: Vec::new() });
    }

    /// Adds an object that is fully cached in a local file.
    pub(crate) fn put_resident(&self, key: &str, bytes: Vec<u8>) {
        let mut file = tempfile::tempfile().unwrap();
        file.write_all(&bytes).unwrap();
        self.files.lock().unwrap().insert(key.into(), Arc::new(OpenFile::new(file)));
        self.put(key, bytes);
    }

    /// Returns the extents that cover `part` of an object, if it is resident.
    fn extents(&self, key: &Key, bytes: &[u8], part: ByteRange) -> Option<Vec<Result<Chunk>>> {
        let file = self.files.lock().unwrap().get(key.as_str()).cloned()?;
        let extent_size = u64::from(EXTENT_PAGES) * PAGE_SIZE;
        let starts = (0..bytes.len() as u64).step_by(extent_size as usize);
        let extents = starts.filter_map(|start| {
            let range = ByteRange::new(start, (start + extent_size).min(bytes.len() as u64));
            let pages = bytes[start as usize..range.end as usize].chunks(PAGE_SIZE as usize);
            let extent = Extent {
                file: Arc::clone(&file),
                offset: start,
                range,
                checksums: pages.map(crc32c).collect(),
                hold: None,
                validity: None,
            };
            let part = range.overlap(part)?;
            Some(Ok(Chunk::Resident { extent, part }))
        });
        Some(extents.collect())
    }

    pub(crate) fn insert(&self, key: &str, object: Object) {
        self.objects.lock().unwrap().insert(key.into(), object);
    }

    pub(crate) fn fail(&self, kind: ErrorKind, retry_after: Option<Duration>) {
        *self.fault.lock().unwrap() = Some((kind, retry_after));
    }

    pub(crate) fn fail_bodies_after(&self, bytes: usize) {
        *self.fail_after.lock().unwrap() = Some(bytes);
    }

    async fn pass_gate(&self) {
        struct WaitGuard<'a>(&'a AtomicU64);
        impl Drop for WaitGuard<'_> {
            fn drop(&mut self) {
                self.0.fetch_sub(1, Ordering::SeqCst);
            }
        }
        self.waiting.fetch_add(1, Ordering::SeqCst);
        let _guard = WaitGuard(&self.waiting);
        drop(self.gate.read().await);
    }

    fn find(&self, key: &Key) -> Result<Object> {
        self.requests.fetch_add(1, Ordering::SeqCst);
        if let Some((kind, wait)) = *self.fault.lock().unwrap() {
            let error = Error::new(kind, "injected failure");
            return Err(match wait {
                Some(wait) => error.with_retry_after(wait),
                None => error,
            });
        }
        let objects = self.objects.lock().unwrap();
        objects.get(key.as_str()).cloned().ok_or_else(|| Error::not_found("no such object"))
    }
}

impl Object {
    fn status(&self) -> FileStatus {
        FileStatus {
            length: self.bytes.len() as u64,
            version: Version::from_etag(&self.etag),
            modified: MODIFIED,
            attributes: Some(Box::new(self.attributes.clone())),
            execute_bits: 0,
        }
    }
}

#[async_trait]
impl ReadService for MockWorker {
    async fn read(&self, request: ReadRequest) -> Result<ReadReply> {
        self.pass_gate().await;
        let object = self.find(&request.path.key)?;
        let status = object.status();
        if request.pinned.is_some_and(|pinned| pinned.version != status.version) {
            return Err(Error::stale("overwritten"));
        }
        let range = request.span.resolve(status.length);
        let part = range.unwrap_or(ByteRange::new(0, 0));
        let head = ReadHead {
            live: None,
            status,
            age: Duration::from_secs(7),
            range,
            outcome: CacheOutcome::Miss,
        };
        if let Some(extents) = self.extents(&request.path.key, &object.bytes, part) {
            return Ok(ReadReply { head, body: futures::stream::iter(extents).boxed() });
        }
        let ByteRange { start, end } = part;
        let mut bytes = object.bytes.slice(start as usize..end as usize);
        let mut chunks = Vec::new();
        let mut left = self.fail_after.lock().unwrap().unwrap_or(usize::MAX);
        while !bytes.is_empty() && left > 0 {
            let bytes = bytes.split_to(bytes.len().min(CHUNK).min(left));
            left -= bytes.len();
            chunks.push(Ok(Chunk::Bytes(StreamedBytes { bytes, lease: None })));
        }
        if left == 0 {
            chunks.push(Err(Error::unavailable("injected failure in the body")));
        }
        Ok(ReadReply { head, body: futures::stream::iter(chunks).boxed() })
    }

    fn record_reads(&self, _reads: RepeatedReads) {}

    async fn whole_file(&self, _: WholeFileRequest) -> Result<Option<WholeFile>> {
        Ok(None)
    }

    async fn record_whole_file_read(&self, _: WholeFileRequest) -> Result<()> {
        Ok(())
    }
}

#[async_trait]
impl MetadataService for MockWorker {
    async fn stat(&self, request: StatRequest) -> Result<StatReply> {
        let status = self.find(&request.path.key)?.status();
        Ok(StatReply { status, age: Duration::from_secs(7), outcome: CacheOutcome::Hit })
    }

    async fn stat_leaf(&self, _request: LeafRequest) -> Result<Option<StatReply>> {
        Ok(None)
    }

    async fn part(&self, request: PartRequest) -> Result<Option<PartReply>> {
        let object = self.find(&request.path.key)?;
        let number = request.number as usize;
        if object.parts.is_empty() {
            return Ok(None);
        }
        let length = *object.parts.get(number - 1).ok_or_else(|| Error::invalid("no such part"))?;
        let start: u64 = object.parts[..number - 1].iter().sum();
        Ok(Some(PartReply {
            status: object.status(),
            range: ByteRange::new(start, start + length),
            count: u32::try_from(object.parts.len()).ok(),
        }))
    }

    async fn list(&self, request: ListRequest, _: Option<&str>) -> Result<ListReply> {
        self.requests.fetch_add(1, Ordering::SeqCst);
        let start = match request.start {
            ListStart::Beginning => String::new(),
            ListStart::After(key) => key,
            ListStart::Token(token) => {
                token.strip_prefix("behind ").expect("the mock issued this token").to_owned()
            }
        };
        let mut page = ListPage::default();
        let mut last = String::new();
        if request.mount.as_str() == "pond" {
            return Ok(ListReply { page: Arc::new(page), age: Duration::ZERO });
        }
        for (key, object) in self.objects.lock().unwrap().iter() {
            let Some(rest) = key.strip_prefix(&request.prefix) else { continue };
            if *key <= start || page.prefixes.last().is_some_and(|p| key.starts_with(p)) {
                continue;
            }
            if page.entries.len() + page.prefixes.len() == request.max as usize {
                page.next = Some(format!("behind {last}"));
                break;
            }
            let delimiter = request.delimiter.as_deref().unwrap_or("\0none");
            if let Some(at) = rest.find(delimiter) {
                let prefix = &key[..request.prefix.len() + at + delimiter.len()];
                last = format!("{prefix}{}", char::MAX);
                page.prefixes.push(prefix.to_owned());
            } else {
                last = key.clone();
                let status = FileStatus { attributes: None, ..object.status() };
                page.entries.push(ListEntry { key: Key::new(key)?, status, storage_class: None });
            }
        }
        Ok(ListReply { page: Arc::new(page), age: Duration::from_secs(3) })
    }

    fn has_page(&self, _: ListRequest, _: &str) -> bool {
        false
    }
}

/// A running S3 front end, backed by an initially empty mock worker.
pub(crate) struct TestServer {
    pub(crate) worker: Arc<MockWorker>,
    pub(crate) address: SocketAddr,
    pub(crate) filesystem: Arc<Filesystem>,
    stop: Option<oneshot::Sender<()>>,
    task: JoinHandle<Result<()>>,
}

impl TestServer {
    pub(crate) async fn new() -> Self {
        Self::with(Settings::default()).await
    }

    /// Starts a server on a free port, ignoring the address in `settings`.
    pub(crate) async fn with(settings: Settings) -> Self {
        let settings = Settings { address: "127.0.0.1:0".parse().unwrap(), ..settings };
        let memory = Arc::new(MockWorker::default());
        let filesystem = filesystem(Arc::clone(&memory));
        let mut keys = AccessKeys::new();
        keys.insert(ACCESS, SECRET.into()).unwrap();
        let listener =
            tokio::net::TcpListener::bind(settings.address).await.unwrap().into_std().unwrap();
        let front_end =
            S3FrontEnd::with_listener(listener, settings, keys, Arc::clone(&filesystem)).unwrap();
        let address = front_end.local_addr();
        let (stop, stopped) = oneshot::channel::<()>();
        let task = tokio::spawn(front_end.run(Box::pin(async move { drop(stopped.await) })));
        Self { worker: memory, address, filesystem, stop: Some(stop), task }
    }

    /// Returns the request count for an operation and result code.
    pub(crate) fn request_count(&self, operation: &'static str, code: &str) -> u64 {
        let labels =
            larder_core::metric::FrontEndLabels { face: "s3", operation, code: code.to_owned() };
        self.filesystem.metrics().front_end_requests.get_or_create(&labels).get()
    }

    /// Shuts the server down and waits for it to finish.
    pub(crate) async fn stop(mut self) -> Result<()> {
        drop(self.stop.take());
        self.task.await.expect("the server panicked")
    }
}

pub(crate) fn filesystem(memory: Arc<MockWorker>) -> Arc<Filesystem> {
    let record = |name: &str| MountRecord {
        name: MountName::new(name).unwrap(),
        uri: format!("s3://{name}"),
        endpoint: None,
        freshness: Freshness::default(),
        bucket: Some(larder_protocol::mounts::BucketLocation {
            name: name.into(),
            ..Default::default()
        }),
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
        worker: services(&memory),
        rights: Arc::default(),
        budget: MemoryBudget::new(64 << 20),
        clock: Clock::system(),
        metrics: Arc::new(Metrics::new()),
    })
}
