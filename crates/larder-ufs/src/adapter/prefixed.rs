// SPDX-License-Identifier: Apache-2.0
//! Maps between mount-relative keys and full names in the store.

use std::{collections::HashSet, path::Path, sync::Arc};

use futures::{StreamExt, future::BoxFuture, stream};
use larder_async_trait::async_trait;
use larder_core::{
    Attributes, Error, ErrorKind, FileStatus, Key, RangeSpec, Result, UnixMillis, Version,
};

use super::{has_dot_segment, upload::PartSink};
use crate::{
    Condition, ListEntry, ListPage, ListRequest, ListStart, NewFile, PartInfo, ReadOutcome,
    UnderStorage, WritePrecondition,
    http::RangeRead,
    skipped::{SkipReason, SkippedNames},
};

/// A store that is addressed by full names, with the same contract as [`UnderStorage`].
#[async_trait]
pub(crate) trait Adapter: Send + Sync {
    async fn stat(&self, name: &str) -> Result<FileStatus>;

    async fn read(&self, name: &str, request: RangeRead<'_>) -> Result<ReadOutcome>;

    /// Lists one page. It may be unsorted and include names before the requested start.
    async fn list(&self, request: &ListRequest) -> Result<AdapterPage>;

    async fn write(&self, _name: &str, _file: NewFile<'_>) -> Result<FileStatus> {
        Err(read_only())
    }

    /// Begins an upload in parts. Returns `None` if the file must be written as one body.
    async fn begin_upload(
        &self,
        _name: &str,
        _attributes: &Attributes,
    ) -> Result<Option<Box<dyn PartSink>>> {
        Ok(None)
    }

    /// Starts journaling uploads in `directory`, if they need cleaning up after a crash. The
    /// returned future cleans up those of an earlier process.
    fn enable_journal(&self, _directory: &Path) -> Option<BoxFuture<'static, ()>> {
        None
    }

    /// Deletes a file. If `version` is given and does not match, fails with `Stale`.
    async fn delete(&self, _name: &str, _version: Option<&Version>) -> Result<()> {
        Err(read_only())
    }

    async fn copy(
        &self,
        _from: &str,
        _to: &str,
        _attributes: Option<&Attributes>,
        _precondition: WritePrecondition<'_>,
    ) -> Result<FileStatus> {
        Err(read_only())
    }

    /// Returns whether a directory that has entries has a marker that listings leave out.
    fn has_unlisted_markers(&self) -> bool {
        false
    }

    /// Returns a file's tags, in the format of [`Attributes::tags`].
    async fn tags(&self, _name: &str) -> Result<Option<String>> {
        Ok(None)
    }

    /// Returns whether a stat omits the ACL, or other fields that say who may do what to a file.
    fn hides_access(&self) -> bool {
        false
    }

    /// Returns those fields of [`Attributes::passed_on`], as far as somebody has chosen them.
    async fn access_fields(&self, _name: &str) -> Result<Vec<(String, String)>> {
        Ok(Vec::new())
    }

    /// Creates or deletes a snapshot of the mount, and returns whether it succeeded.
    async fn snapshot(&self, _name: &str, _should_exist: bool) -> bool {
        false
    }

    /// Returns whether the store is a bucket in which [`Self::rename`] works for directories.
    async fn renames_directories(&self) -> Result<bool> {
        Ok(false)
    }

    /// Renames a file or directory atomically.
    async fn rename(&self, _from: &str, _to: &str, _replaces: bool) -> Result<()> {
        Err(Error::unsupported("this store does not support renaming; copy and delete instead"))
    }
}

/// A page of names with their metadata. A name without metadata is a common prefix.
#[derive(Debug, Default)]
pub(crate) struct AdapterPage {
    pub(crate) items: Vec<(String, Option<FileStatus>)>,
    pub(crate) next: Option<String>,
}

/// The continuation tokens seen in one listing, used to detect cycles.
#[derive(Default)]
pub(crate) struct SeenTokens(HashSet<String>);

impl SeenTokens {
    /// Records the start of the next page, and fails if its token has been seen before.
    pub(crate) fn visit(&mut self, start: &ListStart) -> Result<()> {
        match start {
            ListStart::Token(token) if !self.0.insert(token.clone()) => Err(listing_stuck()),
            _ => Ok(()),
        }
    }
}

fn listing_stuck() -> Error {
    Error::unavailable("cannot finish the listing: the store does not advance to the next page")
}

/// The part of a store under `prefix`, exposed as an [`UnderStorage`].
#[derive(derive_more::Debug)]
#[debug("{uri}")]
pub(crate) struct PrefixedStore {
    pub(crate) adapter: Arc<dyn Adapter>,
    pub(crate) prefix: String,
    pub(crate) uri: String,
    pub(crate) skipped: SkippedNames,
}

/// Splits a name into its path and optional version id.
pub(crate) fn split_version(name: &str) -> (&str, Option<&str>) {
    name.split_once('\0').map_or((name, None), |(name, id)| (name, Some(id)))
}

/// Builds file metadata without attributes, as a listing returns it.
pub(crate) fn listing_status(length: u64, version: &str, modified: UnixMillis) -> FileStatus {
    let version = Version::from_etag(version);
    FileStatus { length, version, modified, attributes: None, execute_bits: 0 }
}

/// Attaches a storage class to `status`, for use in an [`AdapterPage`]. [`PrefixedStore`] later
/// moves the class to the listing entry.
pub(crate) fn with_class(status: FileStatus, class: Option<&str>) -> FileStatus {
    let attributes = class.map(|class| {
        Box::new(Attributes { storage_class: Some(class.to_owned()), ..Attributes::default() })
    });
    FileStatus { attributes, ..status }
}

/// Copies a file by reading and rewriting it, for stores without server-side copy.
pub(crate) async fn copy_through(
    store: &dyn Adapter,
    from: &str,
    to: &str,
    attributes: Option<&Attributes>,
    precondition: WritePrecondition<'_>,
) -> Result<FileStatus> {
    let (status, body) = match store
        .read(from, RangeRead { span: RangeSpec::All, condition: &Condition::None, what: from })
        .await?
    {
        ReadOutcome::Content(content) => (content.status, content.body),
        ReadOutcome::OutOfRange(status) => (status, stream::empty().boxed()),
        ReadOutcome::Unchanged { .. } => {
            return Err(Error::internal("an unconditional read returned \"not modified\""));
        }
    };
    let source_attributes = status.attributes.unwrap_or_default();
    let attributes = attributes.unwrap_or(&source_attributes);
    let file = NewFile { length: status.length, body, attributes, precondition };
    store.write(to, file).await
}

fn read_only() -> Error {
    Error::unsupported("this store is read-only")
}

impl PrefixedStore {
    pub(crate) fn has_unlisted_markers(&self) -> bool {
        self.adapter.has_unlisted_markers()
    }

    pub(crate) async fn tags(&self, key: &Key) -> Result<Option<String>> {
        self.adapter.tags(&self.full_name(key, ErrorKind::NotFound)?).await
    }

    pub(crate) fn hides_access(&self) -> bool {
        self.adapter.hides_access()
    }

    pub(crate) async fn access_fields(&self, key: &Key) -> Result<Vec<(String, String)>> {
        self.adapter.access_fields(&self.full_name(key, ErrorKind::NotFound)?).await
    }

    /// Returns the full name for `key`, or an error of `kind` if the key is not valid in this
    /// store.
    pub(super) fn full_name(&self, key: &Key, kind: ErrorKind) -> Result<String> {
        if key.name().is_empty() || has_dot_segment(key.name()) {
            return Err(Error::new(
                kind,
                format!("{} is not a valid file name in this store", self.uri(key)),
            ));
        }
        Ok([&self.prefix, key.as_str()].concat())
    }

    /// Deletes a file, conditional on `version` if one is given.
    async fn delete_if(&self, key: &Key, version: Option<&Version>) -> Result<()> {
        let Ok(name) = self.full_name(key, ErrorKind::NotFound) else { return Ok(()) };
        let Err(error) = self.adapter.delete(&name, version).await else { return Ok(()) };
        let is_gone = match error.kind() {
            // `NotEmpty` counts as success too: the key names a directory marker, and a non-empty
            // directory has no marker to delete.
            ErrorKind::NotFound | ErrorKind::NotEmpty => true,
            // A version precondition also fails if the file does not exist, so check whether it is
            // already gone.
            ErrorKind::Stale => {
                self.adapter.stat(&name).await.is_err_and(|it| it.kind() == ErrorKind::NotFound)
            }
            _ => false,
        };
        if is_gone { Ok(()) } else { Err(error) }
    }

    pub(crate) async fn rename(&self, from: &Key, to: &Key, replaces: bool) -> Result<()> {
        let from = self.full_name(from, ErrorKind::NotFound)?;
        let to = self.full_name(to, ErrorKind::Invalid)?;
        self.adapter.rename(&from, &to, replaces).await
    }
}

#[async_trait]
impl UnderStorage for PrefixedStore {
    async fn stat(&self, key: &Key) -> Result<FileStatus> {
        self.adapter.stat(&self.full_name(key, ErrorKind::NotFound)?).await
    }

    async fn read(&self, key: &Key, span: RangeSpec, condition: &Condition) -> Result<ReadOutcome> {
        let request = RangeRead { span, condition, what: &self.uri(key) };
        if request.range().is_err() {
            return request.outcome_without_body(self.stat(key).await?);
        }
        self.adapter.read(&self.full_name(key, ErrorKind::NotFound)?, request).await
    }

    async fn part(&self, key: &Key, _: u32) -> Result<Option<(FileStatus, PartInfo)>> {
        self.stat(key).await.map(|_| None)
    }

    async fn list(&self, request: &ListRequest) -> Result<ListPage> {
        let full = |key: &str| [&self.prefix, key].concat();
        let mut page = ListPage::default();
        if has_dot_segment(request.prefix.rsplit_once('/').unwrap_or_default().0) {
            return Ok(page);
        }
        let (after, start) = match &request.start {
            ListStart::After(key) => (full(key), ListStart::After(full(key))),
            start => (self.prefix.clone(), start.clone()),
        };
        let delimiter = request.delimiter.clone().filter(|it| !it.is_empty());
        let max = request.max.clamp(1, 1_000);
        let mut request = ListRequest { prefix: full(&request.prefix), delimiter, start, max };
        let mut tokens = SeenTokens::default();
        loop {
            tokens.visit(&request.start)?;
            let AdapterPage { mut items, next } = self.adapter.list(&request).await?;
            items.retain(|(name, _)| *name > after && name.starts_with(&request.prefix));
            items.sort_by(|(one, _), (other, _)| one.cmp(other));
            for (name, status) in items {
                let name = &name[self.prefix.len()..];
                match (Key::new(name), status) {
                    _ if has_dot_segment(name) => self.skipped.record(SkipReason::DotSegment, name),
                    (Ok(key), Some(mut status)) => {
                        let class = status.attributes.take_if(|it| it.storage_class.is_some());
                        let storage_class = class.and_then(|it| it.storage_class);
                        page.entries.push(ListEntry { key, status, storage_class })
                    }
                    (Ok(_), None) => page.prefixes.push(name.to_owned()),
                    (Err(_), _) => self.skipped.record(SkipReason::TooLong, name),
                }
            }
            match next.clone().map(ListStart::Token) {
                Some(start) if start == request.start => return Err(listing_stuck()),
                Some(start) if page == ListPage::default() => request.start = start,
                _ => return Ok(ListPage { next, ..page }),
            }
        }
    }

    async fn write(&self, key: &Key, file: NewFile<'_>) -> Result<FileStatus> {
        self.adapter.write(&self.full_name(key, ErrorKind::Invalid)?, file).await
    }

    async fn delete(&self, key: &Key) -> Result<()> {
        self.delete_if(key, None).await
    }

    async fn delete_version(&self, key: &Key, version: &Version) -> Result<()> {
        self.delete_if(key, Some(version)).await
    }

    async fn copy(
        &self,
        from: &Key,
        to: &Key,
        attributes: Option<&Attributes>,
        precondition: WritePrecondition<'_>,
    ) -> Result<FileStatus> {
        let from = self.full_name(from, ErrorKind::NotFound)?;
        let to = self.full_name(to, ErrorKind::Invalid)?;
        self.adapter.copy(&from, &to, attributes, precondition).await
    }

    fn uri(&self, key: &Key) -> String {
        format!("{}/{}", self.uri, key.name())
    }
}
