// SPDX-License-Identifier: Apache-2.0
//! Opens a file in its backing store. One request returns the metadata and, if a read follows, the
//! first bytes.
//!
//! The request is conditional if the first page is cached, so a cold read takes one request and a
//! revalidation transfers no data. If the store is unavailable, stale metadata is served as far as
//! the mount allows.

use std::{sync::Arc, time::Duration};

use larder_core::{
    ByteRange, Cause, Error, ErrorKind, FileStatus, Path, Predictor, RangeSpec, Result, Timestamp,
    UnixMillis,
    page::{self, SMALL_FILE_MAX},
    prefetch::TAIL,
};
use larder_meta::{MetadataEntry, PathState};
use larder_pages::RangePart;
use larder_protocol::wire::message::CacheOutcome;
use larder_ufs::{
    priority::Priority,
    under_storage::{Condition, Content, ReadOutcome},
};

use super::{
    opened::{FileToOpen, OpenIntent, OpenStrategy, ResolvedFile, check_length, no_such_file},
    opener::Opener,
    span::{extend_to_include, first_part, widen},
};
use crate::{
    listing_cache::is_same_content,
    miss::{FetchSource, NewStream, Prediction},
    mount::{Mount, Subject},
    replaced::VERIFY_BYTES_MAX,
};

/// The arguments of an open that also reads data, including the previously cached metadata.
struct BytesRequest<'a> {
    span: RangeSpec,
    intent: OpenIntent,
    before: Option<&'a FileStatus>,
    /// A version cached here or on a peer, which need not be downloaded if it is still current.
    cached: Option<&'a FileStatus>,
}

/// The store's response to an open.
enum OpenResponse {
    Status(FileStatus),
    Content(Content),
    Unchanged,
    /// Metadata obtained by a peer, and its age.
    FromPeer(Option<FileStatus>, Duration),
}

impl OpenResponse {
    /// Returns the metadata that this node has just received from the store, if any.
    fn new_status(&self) -> Option<&FileStatus> {
        match self {
            Self::Status(status) => Some(status),
            Self::Content(content) => Some(&content.status),
            Self::Unchanged | Self::FromPeer(..) => None,
        }
    }
}

/// A failed open and the metadata that was cached before it.
struct FailedOpen {
    error: Error,
    before: Option<FileStatus>,
    known: Option<MetadataEntry>,
    requested_at: Timestamp,
}

impl Opener {
    /// Opens a file in the store and caches the resulting metadata.
    pub(super) async fn open_in_store(
        self: Arc<Self>,
        file: FileToOpen,
        priority: Priority,
    ) -> Result<ResolvedFile> {
        let FileToOpen { mount, path, .. } = &file;
        let known = self.metadata.cached_metadata(path);
        let before = known.as_ref().and_then(|it| it.state.status().cloned());
        let requested_at = self.clock.timestamp();
        let request = self.send_open_request(&file, before.as_ref(), &priority);
        let result = tokio::select! {
            biased;
            result = request => result,
            () = self.fallback_timeout(&file, known.as_ref(), &priority) => {
                Err(Error::unavailable("the store did not respond in time"))
            }
        };
        if !matches!(result, Ok(OpenResponse::FromPeer(..))) {
            mount.outage.record(&result, self.clock.steady());
        }
        self.raise_watermark(&file, result.as_ref().ok().and_then(OpenResponse::new_status)).await;
        let is_from_cache = matches!(&result, Ok(OpenResponse::FromPeer(_, age)) if !age.is_zero());
        let (result, requested_at) = resolve_peer_response(path, result, requested_at);
        self.hold_for(&file, result.as_ref().err().map(Error::kind)).await;
        // Return validation errors immediately: a length mismatch is not an outage, so it must not
        // fall back to stale metadata.
        let result = match mount.record_result(result) {
            Ok(response) => {
                Ok(mount.record_result(self.validate_response(path, before.as_ref(), response))?)
            }
            Err(error) => Err(error),
        };
        let inherits = match &result {
            Ok(OpenResponse::Status(new)) => {
                self.inheritance.inherit(mount, path, new, &mut { VERIFY_BYTES_MAX }).await
            }
            _ => false,
        };
        if let Some(response) = result.as_ref().ok().filter(|_| !inherits) {
            self.compare_versions(&file, before.as_ref(), response);
        }
        match (result, before) {
            (Ok(OpenResponse::Status(status)), before) => {
                let same = inherits || before.is_some_and(|old| old.version == status.version);
                let outcome = status_outcome(same || mount.has_index(), is_from_cache);
                Ok(ResolvedFile { outcome, ..self.cache_opened(mount, path, status, requested_at) })
            }
            (Ok(OpenResponse::Content(content)), _) => {
                // Register the fetch first, so that a reader that finds the metadata also finds the
                // fetch.
                let status = content.status.clone();
                let fetch = self
                    .fetcher
                    .adopt_body(
                        mount,
                        path,
                        content,
                        requested_at.millis(),
                        priority,
                        prediction(file.intent, status.length),
                    )
                    .map(Arc::new);
                Ok(ResolvedFile { fetch, ..self.cache_opened(mount, path, status, requested_at) })
            }
            (Ok(OpenResponse::Unchanged), Some(status)) => {
                let outcome = CacheOutcome::Revalidated;
                Ok(ResolvedFile { outcome, ..self.cache_opened(mount, path, status, requested_at) })
            }
            (Ok(OpenResponse::Unchanged | OpenResponse::FromPeer(..)), _) => {
                Err(Error::internal("the store responded 'not modified', but no version is cached"))
            }
            (Err(error), before) => {
                self.handle_open_error(&file, FailedOpen { error, before, known, requested_at })
            }
        }
    }

    /// Takes the leases for the answer to an open, unless the open has failed.
    async fn hold_for(&self, file: &FileToOpen, error: Option<ErrorKind>) {
        if error.is_none_or(|kind| kind == ErrorKind::NotFound) {
            self.invalidator.hold(&file.mount, &file.path, error.is_none()).await;
        }
    }

    /// Records that a range read has got another version than the one it may have been planned for.
    fn compare_versions(&self, file: &FileToOpen, before: Option<&FileStatus>, now: &OpenResponse) {
        if let Some((old, new)) = before.zip(now.new_status())
            && file.intent.is_range_read
            && !is_same_content(old, new)
        {
            self.invalidator.record_replaced(&file.mount, &file.path, old);
        }
    }

    /// Requests the file's metadata, and its data if a read follows.
    async fn send_open_request(
        &self,
        file: &FileToOpen,
        before: Option<&FileStatus>,
        priority: &Priority,
    ) -> Result<OpenResponse> {
        let FileToOpen { mount, path, intent, .. } = file;
        let began = self.clock.timestamp();
        let strategy = self.choose_open_strategy(file).await;
        if let OpenStrategy::FromPeer(reported, _) = &strategy {
            self.invalidator.hold(mount, path, reported.is_some()).await;
        }
        match strategy {
            OpenStrategy::FromPeer(reported, age)
                if age.is_zero()
                    || self.invalidator.may_be_newest(
                        mount,
                        path,
                        reported.as_ref(),
                        began.before(age),
                    ) =>
            {
                Ok(OpenResponse::FromPeer(reported, age))
            }
            OpenStrategy::FromPeer(..) | OpenStrategy::Status => {
                let store = mount.storage.with_priority(priority);
                let stat = Cause::scope_if(revalidation_of(before), store.stat(&path.key));
                stat.await.map(OpenResponse::Status)
            }
            OpenStrategy::Bytes(span) => {
                let is_cached =
                    |status: &FileStatus| self.starts_resident(mount, path, status, span);
                let cached = before.filter(|status| is_cached(status));
                let on_peer = match cached {
                    Some(_) => None,
                    None => self.router.version_cached_by_peer(mount, path).await,
                };
                let cached = cached.or(on_peer.as_ref());
                let request = BytesRequest { span, intent: *intent, before, cached };
                let read = self.open_with_read(mount, path, request, priority);
                match (Cause::scope_if(revalidation_of(cached), read).await?, on_peer) {
                    (OpenResponse::Unchanged, Some(status)) => Ok(OpenResponse::Status(status)),
                    (response, _) => Ok(response),
                }
            }
        }
    }

    /// Raises the watermark of all nodes for a file that the store has reported to this one.
    async fn raise_watermark(&self, file: &FileToOpen, reported: Option<&FileStatus>) {
        if let Some(status) = reported
            && let Some(rise) = self.invalidator.observe_file(&file.mount, &file.path, status)
        {
            Box::pin(self.invalidator.share_watermark(&file.mount, rise)).await;
        }
    }

    /// Completes when a reader should get the stale entry `known`. Never completes if that may not
    /// be served, or for a request that only background jobs wait for.
    async fn fallback_timeout(
        &self,
        FileToOpen { mount, path, .. }: &FileToOpen,
        known: Option<&MetadataEntry>,
        priority: &Priority,
    ) {
        let present = known.filter(|it| it.state.status().is_some());
        let Some(known) = present.filter(|it| self.bridges_outage(mount, path, it)) else {
            return std::future::pending().await;
        };
        priority.raised().await;
        let now = self.clock.steady();
        let timeout = mount.fallback_timeout(path.key.name(), now.since(known.checked_at), now);
        self.clock.sleep(timeout).await;
    }

    /// Rejects a response whose file length is unsupported, or differs from the length cached for
    /// the same version. On a mismatch either length may be wrong, so the cached metadata and pages
    /// are dropped too.
    fn validate_response(
        &self,
        path: &Path,
        before: Option<&FileStatus>,
        response: OpenResponse,
    ) -> Result<OpenResponse> {
        let Some(reported) = response.new_status() else { return Ok(response) };
        check_length(path, reported)?;
        let Some(before) =
            before.filter(|b| b.version == reported.version && b.length != reported.length)
        else {
            return Ok(response);
        };
        self.invalidator.drop_version(path, before.clone());
        let first = before.length;
        let second = reported.length;
        Err(Error::unavailable(format!(
            "the store reported two lengths for the same version of {path}: {first} and {second}"
        )))
    }

    fn cache_opened(
        &self,
        mount: &Mount,
        path: &Path,
        status: FileStatus,
        requested_at: Timestamp,
    ) -> ResolvedFile {
        let present = PathState::Present(status.clone());
        self.invalidator.cache_metadata(mount, path, present, requested_at);
        ResolvedFile::new(status, requested_at.millis(), CacheOutcome::Miss)
    }

    /// Sends a read request that returns both metadata and data.
    async fn open_with_read(
        &self,
        mount: &Mount,
        path: &Path,
        BytesRequest { span, intent, before, cached }: BytesRequest<'_>,
        priority: &Priority,
    ) -> Result<OpenResponse> {
        let storage = mount.storage.with_priority(priority);
        let condition = match cached {
            Some(status) => {
                let is_old = self.metadata.cached_metadata(path).is_some_and(|it| {
                    mount.distrusted_at().millis() >= it.checked_at.max(UnixMillis(1))
                });
                // Send a stat if the cached metadata is outdated or incomplete, because a "not
                // modified" response would not refresh it.
                if is_old || !intent.is_satisfied_by(status) || status.modified == UnixMillis(0) {
                    return storage.stat(&path.key).await.map(OpenResponse::Status);
                }
                Condition::NoneMatch(status.version.clone())
            }
            None => Condition::None,
        };
        let tail = before.and_then(|status| {
            let content = mount.content(&path.key, status);
            self.fetcher.tail_to_fetch(path, content, span.resolve(status.length)?)
        });
        let span = match span {
            // A suffix read usually looks for a footer.
            RangeSpec::Last(count) if self.fetcher.predicts_footers() => {
                RangeSpec::Last(count.max(TAIL))
            }
            _ => tail.map_or(span, |tail| extend_to_include(span, tail)),
        };
        let started = self.clock.elapsed();
        let stream = NewStream {
            mount,
            key: &path.key,
            source: FetchSource::Store,
            urgency: intent.urgency,
        };
        let span =
            if self.fetcher.may_split(stream) { first_part(widen(span)) } else { widen(span) };
        let outcome = storage.read(&path.key, span, &condition).await?;
        mount.record_latency(started, self.clock.elapsed());
        Ok(match outcome {
            // The cached pages may be reusable, so discard the body and verify them instead.
            ReadOutcome::Content(Content { status, .. })
                if self.inheritance.may_inherit(mount, path, &status) =>
            {
                OpenResponse::Status(status)
            }
            ReadOutcome::Content(content) => OpenResponse::Content(content),
            // The same content was written again, so send a stat: the attributes may have changed.
            ReadOutcome::Unchanged { modified: Some(modified) }
                if cached.is_some_and(|cached| cached.modified != modified) =>
            {
                OpenResponse::Status(storage.stat(&path.key).await?)
            }
            ReadOutcome::Unchanged { .. } => OpenResponse::Unchanged,
            ReadOutcome::OutOfRange(status) => OpenResponse::Status(status),
        })
    }

    /// Returns whether the first byte of `span` (for a small file, all of it) is cached or in
    /// flight, or the file is a copy of a cached one, so that the open need not fetch data.
    pub(super) fn starts_resident(
        &self,
        mount: &Mount,
        path: &Path,
        status: &FileStatus,
        span: RangeSpec,
    ) -> bool {
        let Some(range) = span.resolve(status.length) else { return true };
        if range.is_empty() {
            return true;
        }
        let content = mount.content(&path.key, status);
        let is_small = status.length <= SMALL_FILE_MAX;
        let needed = if is_small { range } else { ByteRange::new(range.start, range.start + 1) };
        let is_copy = self.fetcher.copies.source_of(content.id).is_some();
        if is_copy || self.fetcher.fetches.covers(content.id, needed.start) {
            return true;
        }
        let stretches = self.pages.peek(content, needed);
        stretches.iter().all(|stretch| matches!(stretch, RangePart::Resident { .. }))
    }

    /// Returns whether the entry `known` is served while the store is unavailable.
    /// For a table's commit files, the mount's freshness still allows that.
    fn bridges_outage(&self, mount: &Mount, path: &Path, known: &MetadataEntry) -> bool {
        let now = self.clock.steady();
        mount.allows_stale(path.key.name(), now.since(known.checked_at))
            || (self.rules.commit_file(mount, path).is_some()
                && mount
                    .verdict(Subject::File, path.key.name(), known.trusted_at(), now)
                    .is_fresh())
    }

    /// Returns whether an open asked the store to confirm the entry `known`. The first read of a
    /// listed file is no revalidation: that file may never have been readable, or may be archived.
    fn was_revalidation(&self, file: &FileToOpen, known: &MetadataEntry) -> bool {
        let FileToOpen { mount, path, intent, .. } = file;
        let Some(status) = known.state.status() else { return false };
        let is_due = intent.from_store || !self.rules.verdict(mount, path, known).is_fresh();
        (intent.span.is_none() && is_due)
            || self.pages.presence(mount.content(&path.key, status)).pages > 0
    }

    /// Handles a failed open: caches "not found" or a denial, and serves stale metadata during an
    /// outage if allowed.
    fn handle_open_error(&self, file: &FileToOpen, failed: FailedOpen) -> Result<ResolvedFile> {
        let FileToOpen { mount, path, .. } = file;
        let FailedOpen { error, before, known, requested_at } = failed;
        match error.kind() {
            ErrorKind::NotFound => {
                self.invalidator.cache_metadata(mount, path, PathState::Absent, requested_at);
                Err(error)
            }
            ErrorKind::Denied => {
                if known.is_some_and(|known| self.was_revalidation(file, &known)) {
                    self.invalidator.record_denial(mount, path);
                }
                Err(error)
            }
            ErrorKind::Unavailable | ErrorKind::Exhausted => match (before, known) {
                (Some(status), Some(known)) if self.bridges_outage(mount, path, &known) => {
                    Ok(ResolvedFile::new(status, known.checked_at, CacheOutcome::StaleIfError))
                }
                _ => Err(error),
            },
            _ => Err(error),
        }
    }
}

/// Returns the outcome of an open that has got only metadata, from the store or a peer's cache.
fn status_outcome(is_unchanged: bool, is_from_cache: bool) -> CacheOutcome {
    match (is_unchanged, is_from_cache) {
        (_, true) => CacheOutcome::Hit,
        (true, false) => CacheOutcome::Revalidated,
        (false, false) => CacheOutcome::Miss,
    }
}

/// Returns the cause of a reader's request for a file of which this node or a peer has a version.
fn revalidation_of(cached: Option<&FileStatus>) -> Option<Cause> {
    Cause::current().or(cached.map(|_| Cause::Revalidation))
}

/// Returns which pages of an open's response are prefetched: all, or those before the read.
fn prediction(intent: OpenIntent, length: u64) -> Prediction {
    let read = intent.span.and_then(|span| span.resolve(length));
    let footer = ByteRange::new(0, read.map_or(0, |read| page::align(read, length).start));
    match intent.predictor {
        Some(predictor) => Prediction { predictor, range: ByteRange::new(0, length) },
        None => Prediction { predictor: Predictor::Footer, range: footer },
    }
}

/// Converts metadata relayed by a peer into an ordinary store response, backdating `requested_at`
/// by the metadata's age. Other results are returned unchanged.
fn resolve_peer_response(
    path: &Path,
    result: Result<OpenResponse>,
    requested_at: Timestamp,
) -> (Result<OpenResponse>, Timestamp) {
    match result {
        Ok(OpenResponse::FromPeer(reported, age)) => {
            let reported = reported.map(OpenResponse::Status).ok_or_else(|| no_such_file(path));
            (reported, requested_at.before(age))
        }
        result => (result, requested_at),
    }
}
