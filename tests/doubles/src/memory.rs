// SPDX-License-Identifier: Apache-2.0
//! An in-memory store: the reference implementation for the conformance suite, and a test double.
//!
//! It accepts any raw key, stores attributes, and assigns a new version on every write, even of
//! identical bytes, so that tests can distinguish writes. It never fails or delays; wrap it in
//! [`crate::fault`] to inject faults.

use std::{
    collections::BTreeMap,
    ops::Bound,
    sync::atomic::{AtomicU64, Ordering},
};

use bytes::{Bytes, BytesMut};
use futures::StreamExt;
use larder_async_trait::async_trait;
use larder_core::{
    Attributes, ByteRange, Clock, Error, FileStatus, Key, RangeSpec, Result, UnixMillis, Version,
};
use larder_ufs::{
    ByteStream, Condition, Content, ListEntry, ListPage, ListRequest, ListStart, NewFile, PartInfo,
    ReadOutcome, UnderStorage, WritePrecondition,
};
use parking_lot::Mutex;

/// Size of a body chunk, small enough that tests see several.
const CHUNK: usize = 64 * 1024;

#[derive(Debug, Clone)]
struct MemoryObject {
    bytes: Bytes,
    status: FileStatus,
}

/// A store that keeps its objects in memory.
#[derive(Debug)]
pub struct MemoryStore {
    name: String,
    clock: Clock,
    objects: Mutex<BTreeMap<String, MemoryObject>>,
    writes: AtomicU64,
}

impl MemoryStore {
    /// Creates an empty store whose URIs are `memory://name/key`.
    #[must_use]
    pub fn new(name: &str, clock: Clock) -> Self {
        let name = name.to_owned();
        Self { name, clock, objects: Mutex::default(), writes: AtomicU64::new(0) }
    }

    /// Stores `bytes` under `key` synchronously.
    pub fn put(&self, key: &Key, bytes: impl Into<Bytes>) -> FileStatus {
        self.insert(&mut self.objects.lock(), key, bytes.into(), &Attributes::default())
    }

    fn insert_if(
        &self,
        precondition: WritePrecondition<'_>,
        key: &Key,
        bytes: Bytes,
        attributes: &Attributes,
    ) -> Result<FileStatus> {
        let mut objects = self.objects.lock();
        if precondition == WritePrecondition::IfAbsent && objects.contains_key(key.as_str()) {
            return Err(Error::already_exists(format!("{} already exists", self.uri(key))));
        }
        if let WritePrecondition::IfVersion(version) = precondition
            && objects.get(key.as_str()).is_none_or(|existing| existing.status.version != *version)
        {
            return Err(self.changed(key));
        }
        Ok(self.insert(&mut objects, key, bytes, attributes))
    }

    fn insert(
        &self,
        objects: &mut BTreeMap<String, MemoryObject>,
        key: &Key,
        bytes: Bytes,
        attributes: &Attributes,
    ) -> FileStatus {
        let count = self.writes.fetch_add(1, Ordering::Relaxed);
        let checksum = larder_core::crc32c(&bytes);
        let status = FileStatus {
            length: bytes.len() as u64,
            version: Version::new(format!("{checksum:08x}{count:024x}")),
            modified: UnixMillis(self.clock.now().0 / 1000 * 1000),
            attributes: Some(Box::new(attributes.clone())),
            execute_bits: 0,
        };
        let object = MemoryObject { bytes, status: status.clone() };
        objects.insert(key.as_str().to_owned(), object);
        status
    }

    fn changed(&self, key: &Key) -> Error {
        Error::stale(format!("precondition failed: {} has changed", self.uri(key)))
    }

    fn find(&self, key: &Key) -> Result<MemoryObject> {
        let object = self.objects.lock().get(key.as_str()).cloned();
        object.ok_or_else(|| Error::not_found(format!("{} does not exist", self.uri(key))))
    }
}

fn chunks(bytes: Bytes) -> ByteStream {
    let offsets = (0..bytes.len()).step_by(CHUNK);
    let parts: Vec<_> =
        offsets.map(|start| Ok(bytes.slice(start..bytes.len().min(start + CHUNK)))).collect();
    futures::stream::iter(parts).boxed()
}

fn refuse_root(key: &Key) -> Result<()> {
    if key.is_root() {
        return Err(Error::invalid("an empty key refers to the mount root, not a file"));
    }
    Ok(())
}

#[async_trait]
#[deny(clippy::missing_trait_methods)]
impl UnderStorage for MemoryStore {
    async fn stat(&self, key: &Key) -> Result<FileStatus> {
        Ok(self.find(key)?.status)
    }

    async fn read(&self, key: &Key, span: RangeSpec, condition: &Condition) -> Result<ReadOutcome> {
        let MemoryObject { bytes, status } = self.find(key)?;
        match condition {
            Condition::Match(version) if *version != status.version => {
                return Err(self.changed(key));
            }
            Condition::NoneMatch(version) if *version == status.version => {
                return Ok(ReadOutcome::Unchanged { modified: Some(status.modified) });
            }
            _ => {}
        }
        let Some(range) = span.resolve(status.length) else {
            return Ok(ReadOutcome::OutOfRange(status));
        };
        // The casts cannot truncate, because the range is within an in-memory buffer.
        let body = chunks(bytes.slice(range.start as usize..range.end as usize));
        Ok(ReadOutcome::Content(Content { status, range, body }))
    }

    async fn part(&self, key: &Key, number: u32) -> Result<Option<(FileStatus, PartInfo)>> {
        let status = self.find(key)?.status;
        if number != 1 {
            return Err(Error::invalid(format!("{} has only one part", self.uri(key))));
        }
        let range = ByteRange::new(0, status.length);
        Ok(Some((status, PartInfo { range, count: None })))
    }

    async fn list(&self, request: &ListRequest) -> Result<ListPage> {
        let objects = self.objects.lock();
        let prefix = request.prefix.as_str();
        let (after, rolled) = match &request.start {
            ListStart::Beginning => (None, None),
            ListStart::After(key) => (Some(key.as_str()), None),
            ListStart::Token(token) => match token.split_at_checked(1) {
                Some(("k", key)) => (Some(key), None),
                Some(("p", rolled)) => (Some(rolled), Some(rolled)),
                _ => return Err(Error::invalid("invalid continuation token")),
            },
        };
        let start = match after {
            Some(after) if after >= prefix => Bound::Excluded(after),
            _ => Bound::Included(prefix),
        };
        let mut page = ListPage::default();
        let mut last = String::new();
        for (key, object) in objects.range::<str, _>((start, Bound::Unbounded)) {
            if !key.starts_with(prefix) {
                break;
            }
            if rolled.is_some_and(|rolled| key.starts_with(rolled)) {
                continue;
            }
            let group = request.delimiter.as_deref().and_then(|delimiter| {
                let at = key[prefix.len()..].find(delimiter)?;
                Some(&key[..prefix.len() + at + delimiter.len()])
            });
            if group.is_some() && group == page.prefixes.last().map(String::as_str) {
                continue;
            }
            if page.entries.len() + page.prefixes.len() >= request.max.clamp(1, 1000) as usize {
                page.next = Some(last);
                break;
            }
            match group {
                Some(group) => {
                    last = format!("p{group}");
                    page.prefixes.push(group.to_owned());
                }
                None => {
                    last = format!("k{key}");
                    let status = FileStatus { attributes: None, ..object.status.clone() };
                    page.entries.push(ListEntry {
                        key: Key::new(key)?,
                        status,
                        storage_class: None,
                    });
                }
            }
        }
        Ok(page)
    }

    async fn write(&self, key: &Key, file: NewFile<'_>) -> Result<FileStatus> {
        let NewFile { length, mut body, attributes, precondition } = file;
        refuse_root(key)?;
        let mut bytes = BytesMut::new();
        while let Some(chunk) = body.next().await {
            bytes.extend_from_slice(&chunk?);
        }
        if bytes.len() as u64 != length {
            let got = bytes.len();
            return Err(Error::invalid(format!(
                "the body has {got} bytes, but {length} were declared"
            )));
        }
        self.insert_if(precondition, key, bytes.freeze(), attributes)
    }

    async fn delete(&self, key: &Key) -> Result<()> {
        self.objects.lock().remove(key.as_str());
        Ok(())
    }

    async fn delete_version(&self, key: &Key, version: &Version) -> Result<()> {
        let mut objects = self.objects.lock();
        if objects.get(key.as_str()).is_some_and(|it| it.status.version != *version) {
            return Err(self.changed(key));
        }
        objects.remove(key.as_str());
        Ok(())
    }

    async fn copy(
        &self,
        from: &Key,
        to: &Key,
        attributes: Option<&Attributes>,
        precondition: WritePrecondition<'_>,
    ) -> Result<FileStatus> {
        refuse_root(to)?;
        let MemoryObject { bytes, status } = self.find(from)?;
        let original = status.attributes.unwrap_or_default();
        self.insert_if(precondition, to, bytes, attributes.unwrap_or(&original))
    }

    fn uri(&self, key: &Key) -> String {
        format!("memory://{}/{key}", self.name)
    }
}
