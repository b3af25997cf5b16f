// SPDX-License-Identifier: Apache-2.0
//! Passes S3 requests through to an S3 store and relays the responses, so that the store determines
//! the outcome.
//!
//! Some operations report their outcome in an XML body, which the store may precede with whitespace
//! for minutes. The whitespace is relayed immediately, which keeps the client from timing out. The
//! XML document is held back until all nodes have been notified of the change.

use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use futures::{StreamExt, TryFutureExt, future::OptionFuture, stream};
use http::{
    HeaderMap, HeaderName, Method, StatusCode,
    header::{CONTENT_LENGTH, ETAG},
};
use larder_core::{
    Clock, Error, Key, Path, Result, TaskKind, UnixMillis, Version,
    request::{Wait, inherit, waiting},
};
use larder_protocol::wire::write::{ByteStream, Effect, ForwardReply, ForwardRequest};
use larder_ufs::mount::{PassthroughRequest, PassthroughResponse, parse_copy};
use tokio::sync::mpsc;

use super::{
    change::ChangePublisher,
    copy_proof::{CachedSource, CopySources},
    lock_table::ChangeKind,
    move_locks::MoveLocks,
    multipart::{ForwardedUploads, PendingPart},
    provisional_pages::BodyCacher,
    task::run_to_completion,
    write_through::WriteCache,
};
use crate::{
    invalidation::NewFileState,
    mount::{Mount, WorkerMounts},
    resources::Resources,
};

/// Maximum size of a buffered XML response. The response to deleting 1,000 files is about a fifth
/// of this size.
const DOCUMENT_MAX: usize = 8 << 20;
/// Maximum number of response chunks queued for the client.
const QUEUED_MAX: usize = 4;
/// Request headers that prevent the body from being cached.
const UNCACHEABLE_HEADERS: [&str; 2] =
    ["x-amz-server-side-encryption-customer-algorithm", "x-amz-write-offset-bytes"];

/// The reply to a copy or a completion that may be lost. S3 also sends such errors with status 200.
const UNCONFIRMED_WRITE: &str = "<Error><Code>InternalError</Code><Message>The object may have \
    been removed by a rename on another node; write it again</Message></Error>";

/// Passes S3 requests through to an S3 store.
#[derive(Debug)]
pub(crate) struct Forwarder {
    mounts: Arc<WorkerMounts>,
    clock: Clock,
    publisher: Arc<ChangePublisher>,
    write_cache: Arc<WriteCache>,
    uploads: ForwardedUploads,
    sources: Arc<CopySources>,
    locks: Arc<MoveLocks>,
}

/// A request that has been sent to the store.
struct Forwarded {
    mount: Arc<Mount>,
    started: UnixMillis,
    /// Whether it writes the file that its effect names, and the store has not refused that.
    is_write: bool,
}

impl Forwarder {
    pub(crate) fn new(
        resources: &Resources,
        publisher: &Arc<ChangePublisher>,
        write_cache: &Arc<WriteCache>,
        sources: &Arc<CopySources>,
        locks: &Arc<MoveLocks>,
    ) -> Arc<Self> {
        Arc::new(Self {
            mounts: Arc::clone(&resources.mounts),
            clock: resources.clock.clone(),
            publisher: Arc::clone(publisher),
            write_cache: Arc::clone(write_cache),
            uploads: ForwardedUploads::new(write_cache),
            sources: Arc::clone(sources),
            locks: Arc::clone(locks),
        })
    }

    pub(crate) async fn handle_forward(
        self: &Arc<Self>,
        request: ForwardRequest,
    ) -> Result<ForwardReply> {
        let mount = match request.effect {
            Effect::None | Effect::Read(_) => self.mounts.get(&request.mount)?,
            _ => self.mounts.writable_mount(&request.mount)?,
        };
        let keys: Vec<_> = changed_by(&request.effect).into_iter().map(|(key, _)| key).collect();
        let guard = self.locks.begin_change(&mount, &keys, ChangeKind::Write).await?;
        let forwarded = Arc::clone(self).forward_to_store(mount, request);
        // A copy or a completion is in progress until its response has ended.
        let until_end = |reply: ForwardReply| match guard {
            Some(guard) => {
                let body = reply.body.inspect(move |_| _ = &guard).boxed();
                ForwardReply { body, ..reply }
            }
            None => reply,
        };
        run_to_completion(forwarded.map_ok(until_end)).await
    }

    async fn forward_to_store(
        self: Arc<Self>,
        mount: Arc<Mount>,
        request: ForwardRequest,
    ) -> Result<ForwardReply> {
        let ForwardRequest {
            mount: _,
            name,
            method,
            query,
            headers,
            length,
            body,
            trailer,
            effect,
            signer,
        } = request;
        let started = self.clock.steady();
        self.announce_part(&mount, &effect);
        let cacheable = is_cacheable(&headers, &query);
        let (caching, body) = match cacheable {
            true => self.cache_forwarded_body(&mount, &effect, length, body).await,
            false => (BodyCaching::Nothing, body),
        };
        let source = cacheable.then(|| self.cached_source(&effect, &headers)).flatten();
        let is_write = writes_file(&effect, &method);
        let request =
            PassthroughRequest { name, method, query, headers, length, body, trailer, signer };
        let response = self.send(&mount, &effect, request).await;
        if response.is_err() {
            self.publisher.publish_changes(&mount, &changed_by(&effect)).await;
        }
        let response = response?;
        record_server_error(&mount, response.status);
        let sent = Forwarded { mount, started, is_write: is_write && response.status.is_success() };
        if response.status.is_client_error() {
            self.expire_after_conflict(&sent.mount, &effect, response.status);
            return Ok(self.deferred_reply(sent, response, Effect::None, None));
        }
        let etag = response.headers.get(ETAG).and_then(|etag| etag.to_str().ok());
        let etag = etag.filter(|_| response.status.is_success());
        match (effect, caching) {
            (Effect::Read(_), _) if response.status.is_success() => Ok(reply(response)),
            (Effect::Write(key), caching) if cacheable && response.status.is_success() => {
                let version = etag.map(Version::from_etag).filter(|it| !it.as_str().is_empty());
                if let (Some(version), BodyCaching::File(cacher)) = (&version, caching) {
                    cacher.commit(version).await;
                }
                let now = version.map_or(NewFileState::Unknown, |version| {
                    NewFileState::Version(version, length)
                });
                self.publish(&sent, vec![(key, now)]).await?;
                Ok(reply(response))
            }
            (effect, BodyCaching::Part(part)) => {
                if let Some(etag) = etag {
                    part.set_etag(etag);
                }
                Ok(self.deferred_reply(sent, response, effect, None))
            }
            // An empty response has no body to hold back, so publish the change before replying.
            (effect, _) if has_empty_body(&response) => {
                let changed = self.changes_from_response(&sent.mount, &effect, &[], None).await;
                self.publish(&sent, changed).await?;
                Ok(reply(response))
            }
            (effect, _) => Ok(self.deferred_reply(sent, response, effect, source)),
        }
    }

    /// Sends a request to the store, and records it if it deletes files.
    async fn send(
        &self,
        mount: &Mount,
        effect: &Effect,
        request: PassthroughRequest,
    ) -> Result<PassthroughResponse> {
        let deleted = match effect {
            Effect::Change(keys) if !writes_file(effect, &request.method) => keys.as_slice(),
            _ => &[],
        };
        let deletion = self.publisher.removals.begin_deletion(mount, deleted);
        let response = mount.record_result(mount.storage.forward(request).await)?;
        if response.status.is_success() {
            deletion.record_success();
        }
        Ok(response)
    }

    fn announce_part(&self, mount: &Arc<Mount>, effect: &Effect) {
        if let Effect::Part { key, upload, number } | Effect::PartCopy { key, upload, number, .. } =
            effect
            && let Some(upload) = self.uploads.get(mount, key, upload)
        {
            upload.announce(*number);
        }
    }

    /// Publishes the changes of a request. The state of a file that has been purged since the
    /// request began is not cached.
    ///
    /// Fails if the request has written a file that may be lost.
    async fn publish(&self, sent: &Forwarded, mut files: Vec<(Key, NewFileState)>) -> Result<()> {
        let Forwarded { mount, started, is_write } = sent;
        for (key, state) in &mut files {
            if mount.history.purges.purged_since(key, *started) {
                *state = NewFileState::Unknown;
            }
        }
        if let ([(key, state)], true) = (&files[..], is_write) {
            let age = self.clock.steady().since(*started);
            return self.publisher.publish_write(mount, key, state.clone(), age).await;
        }
        self.publisher.publish_changes(mount, &files).await;
        Ok(())
    }

    /// Marks a file for revalidation after a conditional write has failed. The failure shows that
    /// the client saw stale data, and the client is likely to read the file again and retry. Cached
    /// pages are kept if the store confirms their version.
    fn expire_after_conflict(&self, mount: &Mount, effect: &Effect, status: StatusCode) {
        let is_conflict = matches!(
            status,
            StatusCode::PRECONDITION_FAILED | StatusCode::CONFLICT | StatusCode::NOT_FOUND
        );
        if is_conflict && !matches!(effect, Effect::Attributes(_)) {
            for (key, _) in changed_by(effect) {
                self.publisher.apply_change_locally(mount, &key, NewFileState::AttributesChanged);
            }
        }
    }

    /// Wraps `body` so that it is cached as it is uploaded, if it contains file data.
    async fn cache_forwarded_body(
        &self,
        mount: &Arc<Mount>,
        effect: &Effect,
        length: u64,
        body: ByteStream,
    ) -> (BodyCaching, ByteStream) {
        match effect {
            Effect::Write(key) => {
                let path = path_of(mount, key);
                let (cacher, body) =
                    self.write_cache.cache_written_body(mount, &path, length, body);
                (cacher.map_or(BodyCaching::Nothing, BodyCaching::File), body)
            }
            Effect::Part { key, upload, number } => {
                let Some(upload) = self.uploads.get(mount, key, upload) else {
                    return (BodyCaching::Nothing, body);
                };
                let (part, body) = upload.cache_part(*number, length, body).await;
                (part.map_or(BodyCaching::Nothing, BodyCaching::Part), body)
            }
            _ => (BodyCaching::Nothing, body),
        }
    }

    /// Returns the cached source of a copy, and starts to gather the proof that the copy equals it.
    fn cached_source(&self, effect: &Effect, headers: &HeaderMap) -> Option<CachedSource> {
        let (Effect::Copy { from, .. } | Effect::PartCopy { from, .. }) = effect else {
            return None;
        };
        let mut source = self.sources.find(&self.mounts.get(&from.mount).ok()?, from)?;
        let if_match = headers.get("x-amz-copy-source-if-match").and_then(|it| it.to_str().ok());
        let if_match = if_match.map(Version::from_etag);
        match effect {
            Effect::PartCopy { range, .. } => source.expect_part(if_match.as_ref(), *range),
            _ => source.expect_copy(if_match.as_ref()),
        }
        Some(source)
    }

    /// Returns a reply whose XML body is held back until it has been fully received and all nodes
    /// have been notified of the change.
    fn deferred_reply(
        self: Arc<Self>,
        mut sent: Forwarded,
        response: PassthroughResponse,
        effect: Effect,
        source: Option<CachedSource>,
    ) -> ForwardReply {
        let (sender, receiver) = mpsc::channel(QUEUED_MAX);
        let PassthroughResponse { status, headers, mut body } = response;
        // Use a separate task, so that the change is published even if the client disconnects.
        TaskKind::Upload.spawn(inherit(async move {
            let mut document = waiting(Wait::Store, collect_document(&mut body, &sender)).await;
            sent.is_write &= document.as_deref().is_ok_and(|it| !is_error_document(it));
            let changed = self.changes_from_response(
                &sent.mount,
                &effect,
                document.as_deref().unwrap_or_default(),
                source,
            );
            if let Err(error) = self.publish(&sent, changed.await).await {
                document = match effect {
                    Effect::Write(_) => Err(error),
                    _ => Ok(Bytes::from_static(UNCONFIRMED_WRITE.as_bytes())),
                };
            }
            // The client may have disconnected.
            let _ = sender.send(document).await;
        }));
        let body = stream::unfold(receiver, |mut receiver| async move {
            receiver.recv().await.map(|part| (part, receiver))
        });
        ForwardReply { status, headers, body: body.boxed() }
    }

    /// Returns the new state of the affected files, given the response document.
    async fn changes_from_response(
        &self,
        mount: &Mount,
        effect: &Effect,
        document: &[u8],
        source: Option<CachedSource>,
    ) -> Vec<(Key, NewFileState)> {
        match effect {
            Effect::Abort { upload } => drop(self.uploads.remove(mount, upload)),
            Effect::Complete { key, upload, parts, etag } => {
                let cached = self
                    .uploads
                    .complete(mount, key, upload, parts, etag.as_deref(), document)
                    .await;
                if let Some((version, length)) = cached {
                    return vec![(key.clone(), NewFileState::Version(version, length))];
                }
            }
            Effect::Copy { key, .. } => {
                if let Some((source, version)) = source.zip(parse_copy(document))
                    && let length = source.length()
                    && source.share_with(mount, &path_of(mount, key), &version).await
                {
                    return vec![(key.clone(), NewFileState::Version(version, length))];
                }
            }
            Effect::PartCopy { key, upload, number, range, .. } => {
                let Some(etag) = parse_copy(document) else { return Vec::new() };
                let piece =
                    OptionFuture::from(source.map(|it| it.into_piece(&etag))).await.flatten();
                // A part's length places the parts after it. Without proof it is known only at
                // Amazon: another store may shorten or ignore the range.
                let requested = range.filter(|_| mount.storage.enforces_copy_source());
                if let Some(range) = piece.map(|piece| piece.range).or(requested)
                    && let Some(upload) = self.uploads.get(mount, key, upload)
                {
                    upload.accept(*number, etag.as_str(), range.length(), Vec::from_iter(piece));
                }
            }
            _ => {}
        }
        changed_by(effect)
    }
}

/// How the body of a forwarded request is being cached.
enum BodyCaching {
    Nothing,
    File(Arc<BodyCacher>),
    Part(PendingPart),
}

/// Returns whether a request body can be cached as the file's contents. It cannot for an append, or
/// if an unknown query parameter might change its meaning. Data encrypted with a customer-provided
/// key must never be cached.
fn is_cacheable(headers: &HeaderMap, query: &[(String, String)]) -> bool {
    let parameters: Vec<String> = query.iter().map(|(name, _)| name.to_ascii_lowercase()).collect();
    let is_known = |name: &String| {
        name.starts_with("x-amz-") || matches!(name.as_str(), "partnumber" | "uploadid")
    };
    let mut names = headers.keys().map(HeaderName::as_str).chain(parameters.iter().map(|it| &**it));
    parameters.iter().all(is_known) && !names.any(|name| UNCACHEABLE_HEADERS.contains(&name))
}

/// Returns whether a request gives a file new content.
fn writes_file(effect: &Effect, method: &Method) -> bool {
    match effect {
        Effect::Write(_) | Effect::Copy { .. } | Effect::Complete { .. } => true,
        // The copy of an earlier version.
        Effect::Change(_) => method == Method::PUT,
        _ => false,
    }
}

fn is_error_document(document: &[u8]) -> bool {
    document.windows(b"</Error>".len()).any(|it| it == b"</Error>")
}

/// Returns the files that a request may change.
fn changed_by(effect: &Effect) -> Vec<(Key, NewFileState)> {
    let keys = match effect {
        Effect::Attributes(key) => return vec![(key.clone(), NewFileState::AttributesChanged)],
        Effect::None
        | Effect::Read(_)
        | Effect::Part { .. }
        | Effect::PartCopy { .. }
        | Effect::Abort { .. } => &[],
        Effect::Write(key) | Effect::Copy { key, .. } | Effect::Complete { key, .. } => {
            std::slice::from_ref(key)
        }
        Effect::Change(keys) => keys.as_slice(),
    };
    keys.iter().map(|key| (key.clone(), NewFileState::Unknown)).collect()
}

fn path_of(mount: &Mount, key: &Key) -> Path {
    Path::new(mount.record.name.clone(), key.clone())
}

fn reply(response: PassthroughResponse) -> ForwardReply {
    let PassthroughResponse { status, headers, body } = response;
    ForwardReply { status, headers, body }
}

/// Records a response that shows a fault of the store. Any other status may be about this one
/// request, such as a failed precondition.
fn record_server_error(mount: &Mount, status: StatusCode) {
    if status.is_server_error() && status != StatusCode::NOT_IMPLEMENTED {
        let message = format!("the store answered a forwarded request with {status}");
        let _ = mount.record_result::<()>(Err(Error::unavailable(message)));
    }
}

/// Returns whether a response has no body.
fn has_empty_body(response: &PassthroughResponse) -> bool {
    let length = response.headers.get(CONTENT_LENGTH);
    response.status == StatusCode::NO_CONTENT || length.is_some_and(|length| length == "0")
}

/// Collects the response document. Leading whitespace is relayed to `sender` immediately.
async fn collect_document(
    body: &mut ByteStream,
    sender: &mpsc::Sender<Result<Bytes>>,
) -> Result<Bytes> {
    let mut document = BytesMut::new();
    while let Some(chunk) = body.next().await {
        let chunk = chunk?;
        if document.is_empty() && is_preamble(&chunk) {
            // Keep reading even if the client has disconnected.
            let _ = sender.send(Ok(chunk)).await;
            continue;
        }
        document.extend_from_slice(&chunk);
        if document.len() > DOCUMENT_MAX {
            return Err(Error::unavailable("the store's response is too large"));
        }
    }
    Ok(document.freeze())
}

/// Returns whether `chunk` contains only whitespace and, optionally, an XML declaration.
fn is_preamble(chunk: &[u8]) -> bool {
    let text = chunk.trim_ascii();
    let declares = text.starts_with(b"<?xml") && text.ends_with(b"?>");
    text.is_empty() || (declares && text.iter().filter(|c| **c == b'<').count() == 1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn whitespace_is_relayed_before_the_document() {
        let parts = ["<?xml version=\"1.0\"?>\n", "  ", " ", "<A>", " ", "</A>"];
        let parts = parts.map(|part| Ok(Bytes::from_static(part.as_bytes())));
        let (sender, mut receiver) = mpsc::channel(8);
        let document =
            collect_document(&mut stream::iter(parts).boxed(), &sender).await.expect("no error");
        drop(sender);
        assert_eq!(document, "<A> </A>");
        let mut before = Vec::new();
        while let Some(part) = receiver.recv().await {
            before.extend_from_slice(&part.expect("no error"));
        }
        assert_eq!(before, b"<?xml version=\"1.0\"?>\n   ");
    }
}
