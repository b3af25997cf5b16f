// SPDX-License-Identifier: Apache-2.0
//! One upload of a draft's unsaved changes: its request, its precondition and its retries.

use std::{
    sync::Arc,
    time::{Duration, SystemTime},
};

use larder_client::{
    Grant,
    write::{CopyRequest, Precondition, WriteRequest},
};
use larder_core::{
    Attributes, Error, ErrorKind, Fence, FileStatus, Path, PosixMetadata, Result, RetryPolicy,
    TransferProgress, identity,
    request::{Wait, waiting},
};

use crate::{
    change_set::ChangeSet,
    draft::{ChangeCounter, DataSource, Draft, DraftState, SaveTrigger},
    late::{may_be_conflict, retry_if_changed},
    lineage::Lineage,
    metadata_limit::{TimeSource, make_room},
    queue::is_permanent,
    streaming::{Completion, MULTIPART_LENGTH_MIN, PartSender},
    upload_target::TargetEvent,
};

/// Retries of an upload that a program waits for. The store gets at least six seconds to recover.
const UPLOAD_RETRIES: RetryPolicy =
    RetryPolicy::exponential(Duration::from_millis(100), Duration::from_secs(4))
        .with_retries_max(6)
        .with_retry_after_max(Duration::from_secs(4));

/// The longest body that the adapter of an object store sends in one request.
const SINGLE_REQUEST_MAX: u64 = 64 << 20;

/// Why a draft is not uploaded after its mount has been pointed elsewhere.
pub(crate) const RELOCATED: &str =
    "its mount points to another store than the one it was written for";

/// An upload that the store has accepted.
#[derive(Debug)]
pub struct Uploaded {
    pub(crate) status: FileStatus,
    pub(crate) covers: ChangeSnapshot,
}

/// The change counters at the start of an upload.
#[derive(Debug)]
pub(crate) struct ChangeSnapshot {
    pub(crate) bytes: ChangeCounter,
    pub(crate) metadata: ChangeCounter,
    pub(crate) at: SystemTime,
}

/// Why a draft is uploaded, and thus where to.
#[derive(Clone, Copy)]
pub(crate) enum Purpose<'a> {
    /// A save to its own path.
    Save(SaveTrigger),
    /// A rename. The draft keeps its path and its target until the upload has succeeded.
    Rename(&'a Destination),
}

/// The file that an upload writes.
#[derive(Debug, Clone)]
pub(crate) struct Destination {
    pub(crate) path: Path,
    pub(crate) only_if: Option<Precondition>,
    pub(crate) writer: Grant,
}

/// One attempt to send a draft's unsaved changes.
struct Attempt {
    request: SaveRequest,
    to: Destination,
    covers: ChangeSnapshot,
    /// Whether it replaces only the draft's base; see [`crate::late`].
    needs_base: bool,
}

/// The request that saves a draft's unsaved changes.
enum SaveRequest {
    /// Uploads the data. Includes the upload's sequence number.
    Bytes(u64, WriteRequest),
    /// Completes an upload in parts. Includes its sequence number and the file's length.
    Parts(u64, u64, PartSender),
    Metadata(CopyRequest),
}

/// How a save sends a large file to an object store.
#[derive(Clone, Copy, PartialEq, Eq)]
enum UploadMethod {
    /// In parts from the staging disk, some of which may have been sent already.
    Parts,
    /// As one sequential body, like any other file.
    Body,
}

impl Draft {
    /// Sends the unsaved changes, if any, and retries transient errors a few times. The caller
    /// holds the operation lock.
    pub(crate) async fn upload(self: &Arc<Self>, purpose: Purpose<'_>) -> Result<Option<Uploaded>> {
        let clock = self.staging.filesystem.clock();
        let mut backoff = UPLOAD_RETRIES.backoff();
        let mut method = UploadMethod::Parts;
        let mut last_error = None;
        loop {
            let tried = method;
            let error = match Box::pin(self.try_upload(purpose, &mut method)).await {
                // A draft that has been set aside has nothing to send, but is not saved.
                Ok(None) if self.is_abandoned() => return last_error.map_or(Ok(None), Err),
                Ok(uploaded) => return Ok(uploaded),
                Err(error) => error,
            };
            if self.has_dropped_parts() {
                self.give_way("its upload failed, and the state disk had no room for its data");
                return Err(error);
            }
            let error = match purpose {
                Purpose::Save(_) => self.explain_by_base(error).await,
                Purpose::Rename(_) => error,
            };
            // The store takes this file only as one body. That does not make the save late.
            if method != tried && error.kind() == ErrorKind::Unsupported {
                last_error = Some(error);
                continue;
            }
            let delay = match method == tried {
                true => backoff.next_delay(&error, clock.elapsed()),
                false => Some(Duration::ZERO),
            };
            if matches!(purpose, Purpose::Save(_)) {
                // Without a writer, no program waits for the outcome of the retries.
                let mut state = self.lock();
                if !state.bytes.are_saved() && (delay.is_none() || state.writers == 0) {
                    state.target.apply(TargetEvent::Failed);
                }
            }
            let Some(delay) = delay else {
                self.record_failure(&error, (!is_permanent(&error)).then_some(Duration::ZERO));
                return Err(error);
            };
            if method == tried {
                self.record_failure(&error, Some(delay));
                waiting(Wait::Backoff, clock.sleep(delay)).await;
            }
            if let Purpose::Save(trigger) = purpose {
                self.mark_complete(trigger).await;
            }
            last_error = Some(error);
        }
    }

    /// Makes one attempt. If an upload in parts fails, changes `method` for the next one.
    async fn try_upload(
        self: &Arc<Self>,
        purpose: Purpose<'_>,
        method: &mut UploadMethod,
    ) -> Result<Option<Uploaded>> {
        if matches!(purpose, Purpose::Save(_)) && self.lock().is_due(purpose) {
            self.check_not_superseded().await.map_err(retry_if_changed)?;
            self.check_metadata_target().await?;
        }
        if self.lock().is_due(purpose) {
            self.prepare_holes(*method).await?;
        }
        let Some(Attempt { request, to, covers, needs_base }) = self.prepare(purpose, *method)?
        else {
            return Ok(None);
        };
        let is_in_parts = matches!(request, SaveRequest::Parts(..));
        let sent = self.send(request, &to).await;
        self.lock().progress.upload_length = None;
        // The checks below can fail too, but that leaves no doubt about a refused upload.
        let is_refused = sent.as_ref().is_err_and(|it| it.kind() == ErrorKind::AlreadyExists);
        let sent = match (sent, purpose) {
            (Err(error), Purpose::Rename(_)) if error.kind() == ErrorKind::AlreadyExists => {
                // The response to an earlier attempt may have been lost.
                self.find_upload(&to.path, self.stat()).await.and_then(|found| found.ok_or(error))
            }
            (sent, Purpose::Save(_)) if !needs_base => self.resolve_creation(sent).await,
            (sent, _) => sent,
        };
        let error = match sent {
            Ok(status) => return Ok(Some(Uploaded { status, covers })),
            Err(error) => error,
        };
        let is_relocated = self.is_relocated(&to.path);
        // `Stale` and `NotFound` can follow a completion. A refusal means that nothing was stored.
        let is_hidden = matches!(error.kind(), ErrorKind::Stale | ErrorKind::NotFound);
        let is_uncertain = error.is_transient()
            || error.kind() == ErrorKind::Internal
            || (is_in_parts && is_hidden && !is_relocated);
        if is_uncertain && !is_refused && to.path == self.path() {
            self.lock().record_doubt();
        }
        // One body would have to download the holes.
        let keeps_parts =
            self.lock().has_holes() && (error.is_transient() || may_be_conflict(&error));
        if is_in_parts && error.kind() != ErrorKind::AlreadyExists && !keeps_parts {
            *method = UploadMethod::Body;
        }
        if needs_base && may_be_conflict(&error) && !is_relocated {
            let has_other_base = self.follow_store().await.map_err(retry_if_changed)?;
            // Unless the draft has lost, the other version was its own, or its base is back. If
            // neither exists, `NotFound` is about the bucket.
            let is_store_gone =
                error.kind() == ErrorKind::NotFound && self.lock().target.base().is_none();
            if has_other_base || !is_store_gone {
                return Err(Error::unavailable(format!("{} changed during its upload", to.path)));
            }
        }
        Err(error)
    }

    /// Makes sure that an upload can read the holes of the staged file, if it has any.
    async fn prepare_holes(&self, method: UploadMethod) -> Result<()> {
        let DataSource::Staged(staged) = self.source() else { return Ok(()) };
        // The mount may have been missing or reconfigured since the base was opened.
        staged.open_base(self.staging.opener(&self.path()));
        let length = self.stat().length;
        let is_one_request = length < MULTIPART_LENGTH_MIN
            || (method == UploadMethod::Body && length <= SINGLE_REQUEST_MAX);
        // MinIO does not let an object be read during a conditional PUT to its key.
        match is_one_request && self.has_unsaved_data() {
            true => self.download_all().await,
            false => Ok(()),
        }
    }

    /// Builds the request for the unsaved changes, with a snapshot of the changes that it covers.
    fn prepare(
        self: &Arc<Self>,
        purpose: Purpose<'_>,
        method: UploadMethod,
    ) -> Result<Option<Attempt>> {
        let mut state = self.lock();
        if !state.is_due(purpose) {
            return Ok(None);
        }
        state.check_complete()?;
        let (to, needs_base) = match purpose {
            Purpose::Rename(to) => (to.clone(), false),
            Purpose::Save(_) => {
                let base = self.base_precondition(&state);
                let needs_base = base.is_some();
                let only_if = base.or(state.target.name_precondition());
                let writer = self.staging.grant_of(state.user);
                (Destination { path: state.path.clone(), only_if, writer }, needs_base)
            }
        };
        let has_outdated_metadata = state.streaming.has_outdated_metadata;
        let at = self.staging.now();
        let request = self.request(&mut state, &to, method);
        state.edits.unsent = Some(ChangeSet::default());
        let sent = state.stat;
        state.target.apply(TargetEvent::Sent(sent));
        state.progress.upload_length =
            Some(if state.bytes.are_saved() { 0 } else { state.stat.length });
        let covers = ChangeSnapshot { bytes: state.bytes, metadata: state.metadata, at };
        state.metadata.made += u64::from(has_outdated_metadata);
        Ok(Some(Attempt { request, to, covers, needs_base }))
    }

    fn request(
        self: &Arc<Self>,
        state: &mut DraftState,
        to: &Destination,
        method: UploadMethod,
    ) -> SaveRequest {
        let sender = match method {
            UploadMethod::Parts if !state.bytes.are_saved() => self.take_part_sender(state, to),
            _ => {
                state.streaming = Default::default();
                None
            }
        };
        if let DataSource::Staged(staged) = &state.source {
            staged.begin_upload(state.stat.length);
        }
        let mut attributes = state.upload_attributes();
        let path = to.path.clone();
        let staged = match &state.source {
            DataSource::Staged(staged) if !state.bytes.are_saved() => Arc::clone(staged),
            _ => {
                let uri = state.edits.uri(&path).filter(|_| path == state.path);
                if let Some((base, uri)) = state.target.stored().zip(uri) {
                    Lineage::of(&uri, base).apply_to_update(&uri, &mut attributes);
                }
                return SaveRequest::Metadata(CopyRequest {
                    attributes: Some(attributes),
                    source: state.target.stored().cloned(),
                    ..CopyRequest::new(state.path.clone(), path)
                });
            }
        };
        state.uploads += 1;
        let number = state.uploads;
        let length = state.stat.length;
        let draft = Arc::clone(self);
        state.sending = 0..length;
        if let Some(sender) = sender {
            return SaveRequest::Parts(number, length, sender);
        }
        let body = staged.body(0..length, move |position| {
            draft.advance_upload(number, position);
            Ok(())
        });
        let only_if = to.only_if.clone();
        let request = WriteRequest { path, length, body, attributes, only_if, is_bulk: false };
        SaveRequest::Bytes(number, request)
    }

    /// Returns whether the mount of `path`, the draft's path, refers to another store location.
    pub(crate) fn is_relocated(&self, path: &Path) -> bool {
        let current = self.staging.location_of(path);
        self.location.as_ref().zip(current).is_some_and(|(own, current)| *own != current)
    }

    async fn send(self: &Arc<Self>, unsaved: SaveRequest, to: &Destination) -> Result<FileStatus> {
        if self.is_relocated(&self.path()) {
            self.lock().sending = 0..0;
            self.upload_advanced.notify_waiters();
            let path = self.path();
            return Err(Error::stale(format!("{path} is not uploaded: {RELOCATED}")).permanent());
        }
        let filesystem = &self.staging.filesystem;
        let writer = &to.writer;
        match unsaved {
            SaveRequest::Bytes(number, request) => {
                let transfer = TransferProgress::default();
                self.lock().progress.transfer = transfer.clone();
                let written = transfer.scope(filesystem.write(writer, request)).await;
                self.advance_upload(number, u64::MAX);
                written
            }
            SaveRequest::Parts(number, length, sender) => {
                let draft = Arc::clone(self);
                let only_if = to.only_if.clone();
                let advance = Box::new(move |position| draft.advance_upload(number, position));
                let fence = Fence::current();
                let completion =
                    Completion { writer: writer.clone(), length, only_if, fence, advance };
                let written = waiting(Wait::Store, sender.complete(completion)).await;
                self.advance_upload(number, u64::MAX);
                written
            }
            SaveRequest::Metadata(request) => Ok(filesystem.copy(writer, request).await?.copy),
        }
    }

    /// Records that upload number `upload` has read everything before `position`.
    fn advance_upload(&self, upload: u64, position: u64) {
        let mut state = self.lock();
        if state.uploads != upload {
            return;
        }
        state.sending.start = position.min(state.sending.end);
        if state.sending.is_empty() {
            state.sending = 0..0;
        }
        drop(state);
        self.upload_advanced.notify_waiters();
    }
}

impl DraftState {
    /// Records that the last upload may have reached the store.
    pub(crate) fn record_doubt(&mut self) {
        self.target.apply(TargetEvent::Doubted);
        self.edits.doubts.extend(self.target.own_attempt().map(|sent| sent.length));
        self.edits.doubts.dedup();
    }

    /// Returns the attributes to store, including permissions and modification time.
    pub(crate) fn upload_attributes(&self) -> Attributes {
        self.attributes_at(self.stat.modified)
    }

    /// Returns the attributes to store, with the modification time `time`.
    pub(crate) fn attributes_at(&self, time: SystemTime) -> Attributes {
        let mut attributes = self.attributes.clone().unarchived();
        PosixMetadata { permissions: Some(self.stat.permissions), modified: Some(time) }
            .apply_to(&mut attributes);
        if let Some((base, uri)) = self.target.stored().zip(self.edits.uri(&self.path)) {
            let lineage = match self.bytes.are_saved() {
                true => Lineage::of(&uri, base),
                false => self.edits.next(&uri, &self.path, base, self.bytes.saved),
            };
            lineage.apply_to(&uri, &mut attributes);
            identity::inherit(&mut attributes, base);
        }
        if let Some(base) = self.target.stored().and_then(|it| it.attributes.as_deref()) {
            let is_written = !self.bytes.are_saved() && self.metadata.are_saved();
            let time = if is_written { TimeSource::Write } else { TimeSource::Program };
            let execute = self.target.stored().map_or(0, FileStatus::execute_permissions);
            make_room(&mut attributes, base, execute, time);
        }
        attributes
    }

    /// Returns whether there is something to upload. A background save skips a file that has a
    /// writer again, because a write may be in progress, unless the file is acknowledged.
    fn is_due(&self, purpose: Purpose<'_>) -> bool {
        let is_background = matches!(purpose, Purpose::Save(SaveTrigger::Background));
        let is_ready =
            if self.is_acknowledged() { self.is_due_in_queue() } else { self.writers == 0 };
        !self.is_saved() && (is_ready || !is_background)
    }
}
