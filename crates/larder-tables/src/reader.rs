// SPDX-License-Identifier: Apache-2.0
//! Lists and reads the files of a table through the cache.

use std::sync::Arc;

use bytes::Bytes;
use futures::{FutureExt, TryStreamExt};
use larder_client::{
    Filesystem, Grant, ReadOptions,
    message::{ListEntry, ListRequest, ListStart},
};
use larder_core::{ByteSize, Error, ErrorKind, FileStatus, Key, Path, RangeSpec, Result};
use larder_formats::Fetch;

/// Maximum size of a metadata file that is read into memory, before and after decompression.
pub(crate) const FILE_BYTES_MAX: u64 = 512 << 20;
/// Metadata files that are read at once.
pub(crate) const CONCURRENT_FILES: usize = 16;

/// Reads tables with the rights of one caller. Cheap to clone.
#[derive(Debug, Clone)]
pub struct TableReader {
    /// The namespace in which tables are read.
    pub filesystem: Arc<Filesystem>,
    pub(crate) caller: Grant,
}

impl TableReader {
    /// Creates a reader.
    pub fn new(filesystem: Arc<Filesystem>, caller: Grant) -> Self {
        Self { filesystem, caller }
    }

    /// Returns the files in `directory` whose names sort after `after`, as the store has them now.
    pub(crate) async fn list(
        &self,
        directory: &Path,
        after: &str,
        is_wanted: impl Fn(&str) -> bool,
    ) -> Result<Vec<ListEntry>> {
        let mut start = Some(match after {
            "" => ListStart::Beginning,
            after => ListStart::After(format!("{}{after}", directory.key)),
        });
        let mut entries = Vec::new();
        while let Some(from) = start {
            let request = ListRequest { now: true, ..ListRequest::for_directory(directory, from) };
            let page = self.filesystem.list(&self.caller, request).await?.page;
            entries.extend(page.entries.iter().filter(|it| is_wanted(name_of(&it.key))).cloned());
            crate::check_count(entries.len())?;
            start = page.next.clone().map(ListStart::Token);
        }
        Ok(entries)
    }

    /// Reads a whole file.
    pub(crate) async fn read(&self, path: &Path) -> Result<Bytes> {
        // S3 clients need the attributes, which would later cost a request of their own.
        let options = ReadOptions { attributes: true, ..ReadOptions::default() };
        let stream = self.filesystem.read(&self.caller, path, options).await?;
        if stream.head.status.length > FILE_BYTES_MAX {
            let limit = ByteSize(FILE_BYTES_MAX);
            return Err(Error::unsupported(format!("{path} is larger than {limit}")));
        }
        let append = |mut all: Vec<u8>, part: Bytes| {
            all.extend_from_slice(&part);
            std::future::ready(Ok(all))
        };
        Ok(stream.into_stream().try_fold(Vec::new(), append).await?.into())
    }

    /// Reads a whole file that the table's metadata names, and parses it on a blocking thread.
    pub(crate) async fn parse<T: Send + 'static>(
        &self,
        path: &Path,
        parse: impl FnOnce(&[u8]) -> Result<T, String> + Send + 'static,
    ) -> Result<T> {
        let bytes = self.read(path).await.map_err(|error| explain_missing(path, error))?;
        unblock(path, move || parse(&bytes)).await
    }

    /// Returns a function that reads ranges of one version of a file.
    pub(crate) fn ranges_of(&self, path: &Path, status: &FileStatus) -> Fetch {
        let this = self.clone();
        let path = path.clone();
        let status = status.clone();
        Box::new(move |range| {
            let Self { filesystem, caller } = this.clone();
            let path = path.clone();
            let span = RangeSpec::Range(range);
            let pinned = Some(status.clone());
            let options = ReadOptions { span, pinned, ..ReadOptions::default() };
            async move { Ok(filesystem.read(&caller, &path, options).await?.into_stream()) }.boxed()
        })
    }
}

/// Runs a parser of the file at `path` on a blocking thread.
pub(crate) async fn unblock<T: Send + 'static>(
    path: &Path,
    parse: impl FnOnce() -> Result<T, String> + Send + 'static,
) -> Result<T> {
    let parsed = larder_core::unblock(parse).await.unwrap_or(Err("the parser failed".into()));
    parsed.map_err(|why| crate::corrupt(path, why))
}

pub(crate) fn explain_missing(path: &Path, error: Error) -> Error {
    match error.kind() {
        ErrorKind::NotFound => Error::not_found(format!(
            "{path} does not exist; the snapshot may have expired, so load the table's current one"
        )),
        _ => error,
    }
}

/// Returns the path of `relative` in `directory`.
pub(crate) fn child(directory: &Path, relative: &str) -> Result<Path> {
    Ok(Path::new(directory.mount.clone(), Key::new(&format!("{}{relative}", directory.key))?))
}

pub(crate) fn name_of(key: &Key) -> &str {
    key.as_str().rsplit('/').next().unwrap_or_default()
}
