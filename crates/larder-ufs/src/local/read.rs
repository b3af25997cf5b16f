// SPDX-License-Identifier: Apache-2.0
//! Reads local files. The open, the precondition check and the first chunk share one blocking call;
//! the rest is streamed with one chunk of read-ahead.
//!
//! A read never returns a mix of old and new content. The file's fingerprint is taken on open, and
//! checked again after each chunk is read and before that chunk is returned. If the file was
//! modified in place, the read fails with `Stale`. Renaming another file over it does not count as
//! a change, because the old content stays readable through the open descriptor.
//!
//! The check ignores the ctime, so that `chmod` does not abort a read. The same applies when a read
//! resumes a given version. This leaves one gap: a read misses an in-place rewrite that restores
//! the mtime before the next chunk is read. The next open detects that rewrite.

use std::sync::Arc;

use bytes::Bytes;
use futures::{StreamExt, stream};
use larder_core::{ByteRange, Clock, Error, FileStatus, Key, RangeSpec, Result};
use rustix::{
    buffer::spare_capacity,
    fs::{Advice, fadvise, fstat},
    io::{Errno, pread},
};
use tokio::task::{JoinHandle, spawn_blocking};

use crate::{ByteStream, Condition, Content, ReadOutcome};

use super::{
    root::{Fingerprint, OpenedFile, errno_to_error},
    store::{LocalStore, with_timeout},
};

/// The size of one read, in bytes.
const CHUNK: u64 = 512 * 1024;

pub(super) async fn read(
    store: &LocalStore,
    key: &Key,
    span: RangeSpec,
    condition: &Condition,
) -> Result<ReadOutcome> {
    let key = key.clone();
    let condition = condition.clone();
    let uri: Arc<str> = store.root.uri(key.as_str()).into();
    let what = Arc::clone(&uri);
    let opened = store.run_short(move |root| {
        let file = root.open_file(&key)?;
        open(file, span, &condition, what)
    });
    match opened.await? {
        OpenOutcome::Content { status, reader, range, first } => {
            let body = body(reader, range, first, store.clock.clone());
            Ok(ReadOutcome::Content(Content { status, range, body }))
        }
        OpenOutcome::Other(outcome) => Ok(outcome),
    }
}

enum OpenOutcome {
    Content { status: FileStatus, reader: Arc<ChunkReader>, range: ByteRange, first: Bytes },
    Other(ReadOutcome),
}

fn open(
    file: OpenedFile,
    span: RangeSpec,
    condition: &Condition,
    uri: Arc<str>,
) -> Result<OpenOutcome> {
    let mut status = file.status();
    match condition {
        Condition::Match(version) if file.fingerprint.matches_version(version) => {
            status.version = version.clone();
        }
        Condition::Match(_) => {
            return Err(Error::stale(format!("precondition failed: {uri} has changed")));
        }
        Condition::NoneMatch(version) if *version == status.version => {
            let modified = Some(status.modified);
            return Ok(OpenOutcome::Other(ReadOutcome::Unchanged { modified }));
        }
        _ => {}
    }
    let Some(range) = span.resolve(status.length) else {
        return Ok(OpenOutcome::Other(ReadOutcome::OutOfRange(status)));
    };
    let reader = ChunkReader { file: file.file, fingerprint: file.fingerprint, uri };
    if range.length() > CHUNK {
        // `fadvise` is only a read-ahead hint, so errors are ignored.
        let _ = fadvise(&reader.file, range.start, None, Advice::Sequential);
    }
    let first = reader.chunk(range)?;
    Ok(OpenOutcome::Content { status, reader: Arc::new(reader), range, first })
}

/// Reads chunks from one open file.
struct ChunkReader {
    file: std::os::fd::OwnedFd,
    fingerprint: Fingerprint,
    uri: Arc<str>,
}

impl ChunkReader {
    /// Reads the first chunk of `range`, and checks that the file has not changed.
    fn chunk(&self, range: ByteRange) -> Result<Bytes> {
        // At most CHUNK, which fits in a usize.
        let wanted = range.length().min(CHUNK) as usize;
        let mut bytes = Vec::with_capacity(wanted);
        while bytes.len() < wanted {
            let offset = range.start + bytes.len() as u64;
            match pread(&self.file, spare_capacity(&mut bytes), offset) {
                Ok(0) => return Err(self.changed()),
                Ok(_) | Err(Errno::INTR) => {}
                Err(errno) => return Err(errno_to_error(errno, &self.uri)),
            }
        }
        // Discard any excess bytes, which are read if the buffer's capacity is larger than
        // requested.
        bytes.truncate(wanted);
        let stat = fstat(&self.file).map_err(|errno| errno_to_error(errno, &self.uri))?;
        if !Fingerprint::from_stat(&stat).is_continuation_of(&self.fingerprint) {
            return Err(self.changed());
        }
        Ok(bytes.into())
    }

    fn changed(&self) -> Error {
        Error::stale(format!("{} changed while it was being read", self.uri))
    }
}

/// The state of a streaming body, with the next chunk read ahead.
struct BodyState {
    reader: Arc<ChunkReader>,
    clock: Clock,
    /// The range that has not been requested yet.
    rest: ByteRange,
    ahead: Option<JoinHandle<Result<Bytes>>>,
}

impl BodyState {
    fn start(&mut self) {
        if self.rest.is_empty() {
            return;
        }
        let reader = Arc::clone(&self.reader);
        let rest = self.rest;
        self.rest.start = (rest.start + CHUNK).min(rest.end);
        self.ahead = Some(spawn_blocking(move || reader.chunk(rest)));
    }
}

fn body(reader: Arc<ChunkReader>, range: ByteRange, first: Bytes, clock: Clock) -> ByteStream {
    if first.is_empty() {
        return stream::empty().boxed();
    }
    let rest = ByteRange::new(range.start + first.len() as u64, range.end);
    if rest.is_empty() {
        return stream::iter([Ok(first)]).boxed();
    }
    let state = BodyState { reader, clock, rest, ahead: None };
    stream::unfold((state, Some(first)), |(mut state, first)| async move {
        if let Some(first) = first {
            state.start();
            return Some((Ok(first), (state, None)));
        }
        let ahead = state.ahead.take()?;
        let chunk =
            with_timeout(&state.clock, async { ahead.await.map_err(Error::from_join)? }).await;
        if chunk.is_ok() {
            state.start();
        }
        Some((chunk, (state, None)))
    })
    .boxed()
}
