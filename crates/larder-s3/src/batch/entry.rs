// SPDX-License-Identifier: Apache-2.0
//! One entry of a batch read: a GetObject with its own authorization, metrics and access log line.

use std::sync::Arc;

use bytes::Bytes;
use larder_client::{
    BodyBytes, Caller, ReadOptions, ReadStream,
    access::{AccessLogEntry, SentReply},
    batch::{BatchEntry, BatchPermit, ENTRY_BUFFER_MAX},
    message::{CacheOutcome, StatRequest},
};
use larder_core::{ByteRange, Error, FileStatus, MountName, Path, RangeSpec};
use tokio::sync::Mutex;

use super::request::Entry;
use crate::{condition, error::ErrorReply, object, operation::Operation, state::S3State};

/// The operation of an entry in the access log, after the pattern of `BATCH.DELETE.OBJECT`.
const LOG_NAME: &str = "BATCH.GET.OBJECT";

/// What the entries of one batch share.
pub(super) struct Batch {
    pub(super) state: Arc<S3State>,
    pub(super) caller: Caller,
    /// Held while an entry waits for the key's rate limit. This paces a batch like a client that
    /// sends one request at a time. Otherwise the batch would be refused like a client that sends
    /// them all at once.
    pub(super) pace: Mutex<()>,
    pub(super) _permit: BatchPermit,
}

/// An entry that has been started.
pub(super) struct StartedEntry {
    pub(super) result: Result<FoundFile, ErrorReply>,
    pub(super) record: EntryRecord,
}

/// The version that an entry resolved to, and its bytes.
pub(super) struct FoundFile {
    pub(super) status: FileStatus,
    pub(super) outcome: CacheOutcome,
    /// The number of bytes in the entry.
    pub(super) length: u64,
    /// The first bytes: all of them, if the entry is small.
    pub(super) buffered: Vec<Bytes>,
    /// The range that is still to be read.
    rest: ByteRange,
    /// `None` after the last byte, and while the entry is suspended.
    stream: Option<ReadStream>,
    caller: Caller,
    path: Path,
}

/// Counts and logs an entry when it ends.
pub(super) struct EntryRecord {
    pub(super) entry: Entry,
    /// `None` if the path is not valid.
    mount: Option<MountName>,
    log: Option<Arc<AccessLogEntry>>,
}

impl Batch {
    /// Authorizes an entry and reads its first bytes.
    pub(super) async fn start(self: Arc<Self>, entry: Entry) -> StartedEntry {
        let (bucket, key) = entry.parts();
        let discovered = match self.state.filesystem.nested_mount_points() {
            Some(_) => Box::pin(self.state.discover(bucket, key)).await,
            None => Ok(()),
        };
        let path = discovered.map_err(ErrorReply::from).and_then(|()| entry.path(&self.state));
        let log = self.caller.entry.as_ref().map(|request| {
            let found = path.as_ref().map(|path| (path.mount.as_str(), path.key.as_str()));
            let (bucket, key) = found.unwrap_or((bucket, key));
            Arc::new(request.for_item(LOG_NAME, bucket, key))
        });
        let caller = Caller { entry: log.clone(), ..self.caller.clone() };
        let mount = path.as_ref().ok().map(|path| path.mount.clone());
        let result = match path {
            Ok(path) => self.find(caller, path, &entry).await,
            Err(error) => Err(error),
        };
        StartedEntry { result, record: EntryRecord { entry, mount, log } }
    }

    async fn find(
        &self,
        caller: Caller,
        path: Path,
        entry: &Entry,
    ) -> Result<FoundFile, ErrorReply> {
        let state = &*self.state;
        self.admit().await?;
        let (status, outcome, range, stream) = match entry.span {
            Some(span) => {
                let options = ReadOptions { span, attributes: true, ..ReadOptions::default() };
                let stream = object::read(state, &caller, &path, options).await?;
                (stream.head.status.clone(), stream.head.outcome, stream.head.range, Some(stream))
            }
            None => {
                let reply = state.filesystem.stat(&caller, StatRequest::new(path.clone()));
                let reply = Box::pin(reply).await.map_err(|it| state.object_error(&path, &it))?;
                (reply.status, reply.outcome, None, None)
            }
        };
        if entry.etag.as_ref().is_some_and(|etag| !condition::is_etag_of(etag, &status)) {
            return Err(ErrorReply::precondition_failed());
        }
        if let (None, Some(RangeSpec::From(1..) | RangeSpec::Range(ByteRange { start: 1.., .. }))) =
            (range, entry.span)
        {
            return Err(object::not_satisfiable("", status.length));
        }
        let rest = range.unwrap_or(ByteRange::new(0, 0));
        let length = rest.length();
        let buffered = Vec::new();
        let mut file = FoundFile { status, outcome, length, buffered, rest, stream, caller, path };
        while let Some(bytes) = file.next(state).await? {
            file.buffered.push(bytes);
            if length > ENTRY_BUFFER_MAX {
                break;
            }
        }
        Ok(file)
    }

    /// Counts an entry against the key's rate limit, and checks that the key has not expired: a
    /// slow client can start an entry long after it signed the request.
    async fn admit(&self) -> Result<(), ErrorReply> {
        let filesystem = &self.state.filesystem;
        let Some(identity) = filesystem.identity(&self.caller) else { return Ok(()) };
        if identity.limits().requests_per_second.is_some() {
            let _turn = self.pace.lock().await;
            filesystem.authorizer().throttle(&self.caller).await?;
        }
        match identity.is_expired(filesystem.clock().now()) {
            true => Err(ErrorReply::expired_token()),
            false => Ok(()),
        }
    }
}

impl BatchEntry for StartedEntry {
    fn length(&self) -> u64 {
        self.result.as_ref().map_or(0, |file| file.length)
    }

    fn suspend(&mut self) {
        if let Ok(file) = &mut self.result {
            (file.stream, file.rest.start) = (None, file.rest.end - file.length);
            file.buffered.clear();
        }
    }
}

impl FoundFile {
    /// Reads the next bytes that are not in `buffered`. Returns `None` after the last.
    pub(super) async fn next(&mut self, state: &S3State) -> Result<Option<Bytes>, ErrorReply> {
        let stream = self.stream.take();
        if self.rest.is_empty() {
            return Ok(None);
        }
        let bytes = self.read(state, stream).await;
        bytes.map(Some).map_err(|error| state.object_error(&self.path, &error))
    }

    async fn read(&mut self, state: &S3State, stream: Option<ReadStream>) -> Result<Bytes, Error> {
        let stream = self.stream.insert(match stream {
            Some(stream) => stream,
            None => {
                let span = RangeSpec::Range(self.rest);
                let pinned = Some(self.status.clone());
                let options = ReadOptions { span, pinned, ..ReadOptions::default() };
                Box::pin(state.filesystem.read(&self.caller, &self.path, options)).await?
            }
        });
        match stream.next().await? {
            Some(BodyBytes::Bytes(bytes)) if bytes.len() as u64 <= self.rest.length() => {
                self.rest.start += bytes.len() as u64;
                Ok(bytes)
            }
            _ => Err(Error::internal("the data does not match the length of the file")),
        }
    }
}

impl EntryRecord {
    /// Records that all `sent` bytes of the entry were sent. Its read must have been dropped.
    pub(super) fn succeed(self, state: &S3State, sent: u64) {
        state.count(Some(Operation::GetObject), None);
        if let Some(log) = self.log {
            log.end(&SentReply { status: Some(200), code: None, sent });
        }
    }

    /// Records that the entry failed after `sent` bytes, and returns the error for the client.
    pub(super) fn fail(self, state: &S3State, error: &ErrorReply, sent: u64) -> ErrorReply {
        state.count(Some(Operation::GetObject), Some(&error.code));
        if let Some(log) = self.log {
            let status = Some(error.status.as_u16());
            let code = Some(error.code.to_string());
            log.end(&SentReply { status, code, sent });
        }
        state.redacted(error, self.mount.as_ref().map(MountName::as_str).as_slice())
    }
}
