// SPDX-License-Identifier: Apache-2.0
//! A mock worker that serves even pages as extents of a local file and odd pages as bytes. Pages
//! can be marked corrupt until they are reported.

use std::{
    collections::BTreeMap,
    io::Write,
    os::unix::fs::FileExt,
    sync::{Arc, Mutex},
    time::Duration,
};

use bytes::Bytes;
use futures::{StreamExt, stream};
use larder_async_trait::async_trait;
use larder_client::{Filesystem, FilesystemParts};
use larder_core::{
    ByteRange, Clock, Error, Extent, FileStatus, Freshness, Generations, Key, MemoryBudget,
    Metrics, MountName, OpenFile, PAGE_SIZE, PageIndex, Path, Result, UnixMillis, Version, crc32c,
    page,
};
use larder_protocol::{
    mounts::MountRecord,
    wire::{
        body::{Chunk, StreamedBytes},
        message::{
            CacheOutcome, LeafRequest, ListEntry, ListPage, ListReply, ListRequest, ListStart,
            PartReply, PartRequest, ReadHead, ReadReply, ReadRequest, RepeatedReads, StatReply,
            StatRequest, WholeFile, WholeFileRequest,
        },
        service::{MetadataService, ReadService},
    },
};

use crate::null_worker::services;

#[derive(Debug, Default)]
pub(crate) struct MockWorker {
    files: Mutex<BTreeMap<String, MockFile>>,
    /// Pages whose extent carries a wrong checksum until they are reported as suspects.
    pub(crate) corrupt: Mutex<Vec<PageIndex>>,
    pub(crate) reads: Mutex<Vec<ReadRequest>>,
    /// If set, bodies end after this many chunks, without an error.
    pub(crate) chunks_max: Mutex<Option<usize>>,
    pub(crate) lists: Mutex<u32>,
    /// Files that are listed without a version.
    pub(crate) unversioned: Mutex<Vec<&'static str>>,
    /// Whether files are also offered as complete local files.
    pub(crate) whole: Mutex<bool>,
    /// How long ago those files were filled.
    pub(crate) fill_age: Mutex<Option<Duration>>,
    /// If set, extents carry a validity stamp from these generations.
    pub(crate) generations: Mutex<Option<Arc<Generations>>>,
    /// The number of repeated reads reported, and their total bytes.
    pub(crate) repeated: Mutex<(u64, u64)>,
}

#[derive(Debug, Clone)]
struct MockFile {
    bytes: Bytes,
    file: Arc<OpenFile>,
    status: FileStatus,
}

pub(crate) fn mount() -> MountName {
    MountName::new("lake").unwrap()
}

pub(crate) fn path(key: &str) -> Path {
    Path::new(mount(), Key::new(key).unwrap())
}

pub(crate) fn filesystem(worker: &Arc<MockWorker>) -> Arc<Filesystem> {
    filesystem_at(worker, Clock::system())
}

pub(crate) fn filesystem_at(worker: &Arc<MockWorker>, clock: Clock) -> Arc<Filesystem> {
    let record = MountRecord {
        name: mount(),
        uri: "memory://pantry".into(),
        endpoint: None,
        freshness: Freshness::default(),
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
        mounts: vec![record],
        worker: services(worker),
        rights: Arc::default(),
        budget: MemoryBudget::new(4 << 20),
        clock,
        metrics: Arc::new(Metrics::new()),
    })
}

impl MockWorker {
    /// Returns the local file that backs a key.
    pub(crate) fn file(&self, key: &str) -> Arc<OpenFile> {
        Arc::clone(&self.files.lock().unwrap()[key].file)
    }

    pub(crate) fn put(&self, key: &str, bytes: &[u8]) {
        let mut file = tempfile::tempfile().unwrap();
        file.write_all(bytes).unwrap();
        let status = FileStatus {
            length: bytes.len() as u64,
            version: Version::new(format!("{:08x}", crc32c(bytes))),
            modified: UnixMillis(0),
            attributes: None,
            execute_bits: 0,
        };
        let entry = MockFile {
            bytes: Bytes::copy_from_slice(bytes),
            file: Arc::new(OpenFile::new(file)),
            status,
        };
        self.files.lock().unwrap().insert(key.to_owned(), entry);
    }

    fn entry(&self, path: &Path) -> Result<MockFile> {
        let entry = self.files.lock().unwrap().get(path.key.as_str()).cloned();
        entry.ok_or_else(|| Error::not_found(format!("there is no {path}")))
    }

    fn chunk(&self, entry: &MockFile, index: PageIndex, part: ByteRange) -> Chunk {
        let whole = index.range(entry.status.length);
        if index.0 % 2 == 1 {
            let bytes = entry.bytes.slice(part.start as usize..part.end as usize);
            return Chunk::Bytes(StreamedBytes { bytes, lease: None });
        }
        let mut checksum = crc32c(&entry.bytes[whole.start as usize..whole.end as usize]);
        if self.corrupt.lock().unwrap().contains(&index) {
            checksum ^= 1;
        }
        let extent = Extent {
            file: Arc::clone(&entry.file),
            offset: whole.start,
            range: whole,
            checksums: Box::new([checksum]),
            hold: None,
            validity: self.generations.lock().unwrap().as_ref().map(|all| all.current(0)),
        };
        Chunk::Resident { extent, part }
    }
}

#[async_trait]
impl ReadService for MockWorker {
    async fn read(&self, request: ReadRequest) -> Result<ReadReply> {
        self.reads.lock().unwrap().push(request.clone());
        self.corrupt.lock().unwrap().retain(|page| !request.suspects.contains(page));
        let entry = self.entry(&request.path)?;
        if !request.suspects.is_empty() {
            entry.file.write_all_at(&entry.bytes, 0).unwrap();
        }
        let range = request.span.resolve(entry.status.length);
        let requested = range.unwrap_or(ByteRange::new(0, 0));
        let pages = page::pages_of(requested).map(PageIndex);
        let chunks = pages.map(|index| {
            let part = index.range(entry.status.length).overlap(requested).unwrap();
            Ok(self.chunk(&entry, index, part))
        });
        let max = self.chunks_max.lock().unwrap().unwrap_or(usize::MAX);
        let chunks: Vec<Result<Chunk>> = chunks.take(max).collect();
        let outcome = CacheOutcome::Hit;
        let head = ReadHead {
            live: None,
            status: entry.status.clone(),
            age: Duration::ZERO,
            range,
            outcome,
        };
        Ok(ReadReply { head, body: stream::iter(chunks).boxed() })
    }

    fn record_reads(&self, reads: RepeatedReads) {
        let mut repeated = self.repeated.lock().unwrap();
        let bytes: u64 = reads.ranges.iter().map(|range| range.length()).sum();
        *repeated = (repeated.0 + reads.ranges.len() as u64, repeated.1 + bytes);
    }

    async fn whole_file(&self, request: WholeFileRequest) -> Result<Option<WholeFile>> {
        let entry = self.entry(&request.path)?;
        if entry.status.version != request.status.version || !*self.whole.lock().unwrap() {
            return Ok(None);
        }
        let range = ByteRange::new(0, entry.status.length);
        let checksums = entry.bytes.chunks(PAGE).map(crc32c).collect();
        let file = entry.file;
        let extent = Extent { file, offset: 0, range, checksums, hold: None, validity: None };
        Ok(Some(WholeFile { extent, fill_age: *self.fill_age.lock().unwrap() }))
    }

    async fn record_whole_file_read(&self, _: WholeFileRequest) -> Result<()> {
        Ok(())
    }
}

#[async_trait]
impl MetadataService for MockWorker {
    async fn stat(&self, request: StatRequest) -> Result<StatReply> {
        let status = self.entry(&request.path)?.status;
        Ok(StatReply { status, age: Duration::ZERO, outcome: CacheOutcome::Hit })
    }

    async fn stat_leaf(&self, _request: LeafRequest) -> Result<Option<StatReply>> {
        Ok(None)
    }

    async fn part(&self, _request: PartRequest) -> Result<Option<PartReply>> {
        Ok(None)
    }

    async fn list(&self, request: ListRequest, _: Option<&str>) -> Result<ListReply> {
        *self.lists.lock().unwrap() += 1;
        let files = self.files.lock().unwrap();
        let mut page = ListPage::default();
        let after = match &request.start {
            ListStart::Beginning => String::new(),
            ListStart::After(key) | ListStart::Token(key) => key.clone(),
        };
        let mut last = String::new();
        for (key, entry) in files.range(request.prefix.clone()..) {
            let Some(rest) = key.strip_prefix(&request.prefix) else { break };
            let split = request.delimiter.as_ref().and_then(|delimiter| rest.find(delimiter));
            let name =
                split.map_or(key.clone(), |at| format!("{}{}", request.prefix, &rest[..=at]));
            if name <= after || page.prefixes.contains(&name) {
                continue;
            }
            if page.entries.len() + page.prefixes.len() == request.max as usize {
                page.next = Some(last);
                break;
            }
            last.clone_from(&name);
            match split {
                Some(_) => page.prefixes.push(name),
                None => {
                    let key = Key::new(key).unwrap();
                    let mut status = entry.status.clone();
                    if self.unversioned.lock().unwrap().contains(&key.as_str()) {
                        status.version = Version::unknown();
                    }
                    page.entries.push(ListEntry { key, status, storage_class: None });
                }
            }
        }
        Ok(ListReply { page: Arc::new(page), age: Duration::ZERO })
    }

    fn has_page(&self, _: ListRequest, _: &str) -> bool {
        false
    }
}

pub(crate) fn noise(length: usize) -> Vec<u8> {
    larder_core::Random::seeded(length as u64).bytes(length)
}

pub(crate) const PAGE: usize = PAGE_SIZE as usize;
