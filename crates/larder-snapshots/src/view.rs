// SPDX-License-Identifier: Apache-2.0
//! A snapshot exposed as a read-only store. Names and metadata come from the manifest. Content
//! comes from wherever that version exists: the original key, a noncurrent version, or a copy.

use std::sync::Arc;

use futures::{TryStreamExt, future::ready};
use larder_async_trait::async_trait;
use larder_core::{
    Attributes, ByteRange, Error, ErrorKind, FileStatus, Key, PosixMetadata, RangeSpec, Result,
};
use larder_ufs::{
    Condition, Content, ListEntry, ListPage, ListRequest, ListStart, NewFile, PartInfo,
    ReadOutcome, UnderStorage, WritePrecondition,
    metadata::{is_file, permissions},
};
use tokio::sync::OnceCell;

use crate::{
    manifest::{Manifest, ManifestEntry},
    parents,
    pinned_id::PinnedManifestId,
    relocated::VerificationCache,
};

const FIRST_BYTE: RangeSpec = RangeSpec::Range(ByteRange { start: 0, end: 1 });

/// Where an entry's content may be found.
#[derive(Debug, Clone, Copy)]
enum ContentSource {
    InPlace,
    /// The entry's `--keep` copy, with the version recorded in the manifest.
    Copy,
    /// The entry's `--keep` copy, with a different version than the manifest records. It must be
    /// verified before use.
    RelocatedCopy,
    FormerVersion,
}

#[derive(Debug, Clone)]
pub(crate) struct SnapshotView {
    pub(crate) store: Arc<dyn UnderStorage>,
    pub(crate) name: String,
    /// Whether the store is S3, where objects written before versioning was enabled have version id
    /// `null`.
    pub(crate) is_s3: bool,
    pub(crate) is_directory: bool,
    pub(crate) pinned_id: Option<PinnedManifestId>,
    pub(crate) manifest: Arc<OnceCell<Manifest>>,
    pub(crate) verified: VerificationCache,
}

impl SnapshotView {
    pub(crate) async fn manifest(&self) -> Result<&Manifest> {
        let open = || async {
            let manifest = Manifest::open(&*self.store, &self.name).await?;
            if let Some(pinned_id) = &self.pinned_id {
                pinned_id.pin_or_verify(&self.name, &manifest.index.info.id).await?;
            }
            Ok(manifest)
        };
        self.manifest.get_or_try_init(open).await
    }

    async fn entry(&self, key: &Key) -> Result<ManifestEntry> {
        let manifest = self.manifest().await?;
        let mut entry = manifest.get(&*self.store, key).await?;
        if let (None, Some(directory)) = (&entry, parents::directory_of(key)) {
            let first = manifest.entries_from(&*self.store, directory).try_next().await?;
            entry = first.and_then(|below| parents::recorded_marker(key, &below));
        }
        entry.ok_or_else(|| {
            Error::not_found(format!("{key} does not exist in snapshot {}", self.name))
        })
    }

    /// Returns an entry's metadata including attributes. Earlier releases recorded none for local
    /// directories, so those come from the file or its copy.
    pub(crate) async fn describe(&self, entry: &ManifestEntry) -> Result<FileStatus> {
        if entry.status.attributes.is_some() || !self.is_directory {
            return Ok(self.status(entry, None));
        }
        let found = match entry.status.length {
            // An empty file has no copy, so its current mode is used.
            0 => self.store.stat(&entry.key).await,
            _ => self.open(entry, FIRST_BYTE).await.map(|it| it.status),
        };
        match found {
            Err(error) if is_absent(&error) || error.kind() == ErrorKind::Denied => {
                Ok(self.status(entry, None))
            }
            found => Ok(self.status(entry, Some(&found?))),
        }
    }

    /// Builds an entry's metadata. `found` is the metadata of the object that holds its content.
    fn status(&self, entry: &ManifestEntry, found: Option<&FileStatus>) -> FileStatus {
        let mut status = entry.status.clone();
        if status.attributes.is_none() && self.is_directory {
            status.attributes = found.and_then(|it| it.attributes.clone());
        }
        // Report an executable's mode even if it is the default, so that copies of the file stay
        // executable.
        let mode = permissions(&status).filter(|_| is_file(&status) && status.execute_bits > 0);
        let attributes = status.attributes.get_or_insert_default();
        PosixMetadata { permissions: mode, modified: None }.apply_to(attributes);
        entry.checksum.iter().for_each(|checksum| checksum.apply_to(attributes));
        status
    }

    /// Checks that an entry is readable by reading its first byte.
    ///
    /// Fails with `Denied` if it is permanently unreadable.
    pub(crate) async fn confirm(&self, entry: &ManifestEntry) -> Result<()> {
        self.open(entry, FIRST_BYTE).await?.body.try_for_each(|_| ready(Ok(()))).await
    }

    /// Reads an entry from the first source that has its content.
    async fn open(&self, entry: &ManifestEntry, span: RangeSpec) -> Result<Content> {
        let name = &self.name;
        let key = &entry.key;
        let mut denial = None;
        for source in [
            ContentSource::InPlace,
            ContentSource::Copy,
            ContentSource::RelocatedCopy,
            ContentSource::FormerVersion,
        ] {
            match self.read_from(source, entry, span).await {
                Ok(Some(content)) => return Ok(content),
                Ok(None) => {}
                // This source of the content may be locked or archived, so try the next source.
                Err(error) if error.kind() == ErrorKind::Denied => {
                    denial.get_or_insert(match source {
                        ContentSource::FormerVersion => format!(
                            "{key} has changed since snapshot {name}; allow the mount's \
                             credentials to read previous versions (s3:GetObjectVersion); store \
                             error: {error}"
                        ),
                        _ => {
                            format!("the store denied access to {key} in snapshot {name}: {error}")
                        }
                    });
                }
                Err(error) if is_absent(&error) => {}
                Err(error) => return Err(error),
            }
        }
        // Use `Denied`, as for an archived object: the name exists, and retrying does not help.
        Err(Error::denied(denial.unwrap_or_else(|| {
            format!("the store no longer has {key} as it was in the snapshot {name}")
        })))
    }

    /// Reads an entry from one source. Returns `None` if the entry has no such source or its
    /// content differs.
    async fn read_from(
        &self,
        source: ContentSource,
        entry: &ManifestEntry,
        span: RangeSpec,
    ) -> Result<Option<Content>> {
        let ManifestEntry { key, status, .. } = entry;
        let id = entry.version_id().or(self.is_s3.then_some("null"));
        let (source_key, version) = match (source, &entry.kept, id) {
            (ContentSource::InPlace, ..) => {
                let own = &self.manifest().await?.index.info.native_path;
                (Key::new(&format!("{own}{key}"))?, status.version.clone())
            }
            (ContentSource::Copy, Some(kept), _) => (entry.copy_key()?, kept.clone()),
            (ContentSource::FormerVersion, _, Some(id)) if !self.is_directory => {
                (key.with_version(id)?, status.version.clone())
            }
            (ContentSource::RelocatedCopy, Some(_), _) => {
                (entry.copy_key()?, self.relocated_copy(entry).await?)
            }
            _ => return Ok(None),
        };
        // In a local directory, a conditional read compares only mtime and length, which a
        // rewritten file may keep. So compare the exact version instead. The exception is a copy
        // without a checksum, which a mere `chown` would then invalidate.
        let is_exact = self.is_directory && (source_key == *key || entry.checksum.is_some());
        let condition = if is_exact { Condition::None } else { Condition::Match(version.clone()) };
        Ok(match self.store.read(&source_key, span, &condition).await? {
            ReadOutcome::Content(content) => Some(content).filter(|it| {
                it.status.length == status.length && (!is_exact || it.status.version == version)
            }),
            _ => None,
        })
    }
}

/// Returns whether an error means that a source lacks the content, so the next one should be tried.
fn is_absent(error: &Error) -> bool {
    use ErrorKind::{Invalid, IsADirectory, NotADirectory, NotFound, Stale, Unsupported};
    matches!(error.kind(), Stale | NotFound | NotADirectory | IsADirectory | Invalid | Unsupported)
}

fn read_only<T>() -> Result<T> {
    Err(Error::denied("snapshots are read-only"))
}

#[async_trait]
impl UnderStorage for SnapshotView {
    async fn stat(&self, key: &Key) -> Result<FileStatus> {
        self.describe(&self.entry(key).await?).await
    }

    async fn read(&self, key: &Key, span: RangeSpec, condition: &Condition) -> Result<ReadOutcome> {
        let entry = self.entry(key).await?;
        let status = self.status(&entry, None);
        match condition {
            Condition::Match(it) if *it != status.version => {
                return Err(Error::stale(format!(
                    "precondition failed: {key} has a different version"
                )));
            }
            Condition::NoneMatch(it) if *it == status.version => {
                return Ok(ReadOutcome::Unchanged { modified: Some(status.modified) });
            }
            _ => {}
        }
        match span.resolve(status.length) {
            None => return Ok(ReadOutcome::OutOfRange(status)),
            Some(range) if range.is_empty() => {
                let body = Box::pin(futures::stream::empty());
                return Ok(ReadOutcome::Content(Content { status, range, body }));
            }
            _ => {}
        }
        let content = self.open(&entry, span).await?;
        let status = self.status(&entry, Some(&content.status));
        Ok(ReadOutcome::Content(Content { status, ..content }))
    }

    async fn part(&self, key: &Key, _: u32) -> Result<Option<(FileStatus, PartInfo)>> {
        self.entry(key).await.map(|_| None)
    }

    async fn list(&self, request: &ListRequest) -> Result<ListPage> {
        let manifest = self.manifest().await?;
        let prefix = &request.prefix;
        let mut page = ListPage::default();
        let mut after = match &request.start {
            ListStart::Beginning => String::new(),
            ListStart::After(key) | ListStart::Token(key) => key.clone(),
        };
        loop {
            let start = format!("{after}\0").max(prefix.clone());
            let next = manifest.entries_from(&*self.store, &start).try_next().await?;
            let Some(entry) = next.filter(|it| it.key.as_str().starts_with(prefix)) else {
                return Ok(page);
            };
            // A listing's attributes are cached like those of `stat`, so the two must agree.
            let complete = entry.status.attributes.is_some().then(|| self.status(&entry, None));
            let key = entry.key;
            let status = complete.unwrap_or(entry.status);
            let delimiter = request.delimiter.as_deref().filter(|it| !it.is_empty());
            let group = delimiter.and_then(|it| {
                let end = prefix.len() + key.as_str()[prefix.len()..].find(it)? + it.len();
                Some(&key.as_str()[..end])
            });
            let behind = group.map(|group| format!("{group}{}", char::MAX));
            // Skip keys whose common prefix was already listed. A key that contains `char::MAX` can
            // sort after that prefix's end marker.
            if behind.as_ref().is_some_and(|behind| after.starts_with(behind)) {
                after = key.as_str().to_owned();
                continue;
            }
            if page.entries.len() + page.prefixes.len() >= request.max.max(1) as usize {
                return Ok(ListPage { next: Some(after), ..page });
            }
            after = behind.unwrap_or_else(|| key.as_str().to_owned());
            match group {
                Some(group) => page.prefixes.push(group.to_owned()),
                None => page.entries.push(ListEntry { key, status, storage_class: None }),
            }
        }
    }

    async fn write(&self, _: &Key, _: NewFile<'_>) -> Result<FileStatus> {
        read_only()
    }

    async fn delete(&self, _: &Key) -> Result<()> {
        read_only()
    }

    async fn copy(
        &self,
        _: &Key,
        _: &Key,
        _: Option<&Attributes>,
        _: WritePrecondition<'_>,
    ) -> Result<FileStatus> {
        read_only()
    }

    fn uri(&self, key: &Key) -> String {
        self.store.uri(key)
    }
}
