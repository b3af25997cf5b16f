// SPDX-License-Identifier: Apache-2.0
//! The task that sends a draft's parts from the staging disk, and completes their upload.
//!
//! A file that outgrows the disk can be uploaded only once (`overflow`), and any file that is still
//! being written may come to that. So the upload of such a file outlasts an outage of the store. A
//! file that is closed and whole gives up sooner, because it can be sent again.

use std::{future::ready, ops::Range, sync::Arc, time::Duration};

use futures::{FutureExt, StreamExt, stream::FuturesUnordered};
use larder_client::{
    Filesystem, Grant, PartUpload,
    write::{FilePart, Precondition, ReadPart},
};
use larder_core::{
    Attributes, ByteRange, Clock, Error, Fence, FileStatus, Path, Result, RetryPolicy, TaskKind,
    background::standby_if,
};
use parking_lot::Mutex;
use tokio::{
    sync::{Notify, oneshot},
    task::JoinHandle,
};

use super::parts::PartTable;
use crate::staging::{StagedFile, Staging};

/// Retries of a request of an upload that no other upload may be able to replace.
const OUTAGE_RETRIES: RetryPolicy =
    RetryPolicy::exponential(Duration::from_millis(500), Duration::from_secs(2))
        .only_if(|error| error.is_transient() && !error.is_marked_permanent())
        .with_total_max(Duration::from_secs(90));

/// A part table that a draft shares with its sender.
#[derive(Debug)]
pub(super) struct SharedParts {
    pub(super) table: Mutex<PartTable>,
    /// Notified when a part has been queued.
    pub(super) queued: Notify,
}

/// What an upload reads, and the object that it creates.
#[derive(Debug, Clone)]
pub(super) struct UploadSpec {
    pub(super) staged: Arc<StagedFile>,
    pub(super) writer: Grant,
    pub(super) path: Path,
    pub(super) attributes: Attributes,
    /// The version from which the store copies the unchanged parts.
    pub(super) base: Option<FileStatus>,
}

/// A running upload in parts. Dropping it aborts the upload.
#[derive(Debug)]
pub(crate) struct PartSender {
    pub(super) spec: UploadSpec,
    parts: Arc<SharedParts>,
    completion: Option<oneshot::Sender<Completion>>,
    task: JoinHandle<Result<FileStatus>>,
}

/// The request to send the remaining parts and create the object.
#[derive(derive_more::Debug)]
#[debug("Completion({length:?})")]
pub(crate) struct Completion {
    pub(crate) writer: Grant,
    pub(crate) length: u64,
    pub(crate) only_if: Option<Precondition>,
    pub(crate) fence: Option<Fence>,
    /// Receives the offset before which the file may change again.
    pub(crate) advance: Box<dyn Fn(u64) + Send + Sync>,
}

impl SharedParts {
    pub(super) fn new(table: PartTable) -> Arc<Self> {
        Arc::new(Self { table: Mutex::new(table), queued: Notify::new() })
    }

    /// Wakes the sender, and returns whether it has work without a further write.
    pub(super) fn keep_sending(&self) -> bool {
        self.queued.notify_one();
        self.table.lock().is_sending()
    }
}

impl PartSender {
    pub(super) fn spawn(staging: &Staging, spec: UploadSpec, parts: Arc<SharedParts>) -> Self {
        let (completion, requested) = oneshot::channel();
        let filesystem = Arc::clone(&staging.filesystem);
        let own_spec = spec.clone();
        let own_parts = Arc::clone(&parts);
        let task = TaskKind::Upload.spawn_on(&staging.runtime, async move {
            run(&filesystem, &own_spec, &own_parts, requested).await.inspect_err(|error| {
                tracing::debug!(path = %own_spec.path, %error, "upload in parts failed");
            })
        });
        Self { spec, parts, completion: Some(completion), task }
    }

    pub(super) fn has_failed(&self) -> bool {
        self.task.is_finished()
    }

    /// Sends the remaining parts and creates the object. The unsent bytes must not change.
    pub(crate) async fn complete(mut self, completion: Completion) -> Result<FileStatus> {
        if let Some(sender) = self.completion.take() {
            // If the task has ended, its result says why.
            let _ = sender.send(completion);
        }
        (&mut self.task).await.map_err(Error::from_join)?
    }
}

impl Drop for PartSender {
    fn drop(&mut self) {
        // The task stops only at its next await, and must read nothing from here on.
        self.parts.table.lock().cancel();
        self.task.abort();
    }
}

async fn run(
    filesystem: &Filesystem,
    spec: &UploadSpec,
    parts: &Arc<SharedParts>,
    mut requested: oneshot::Receiver<Completion>,
) -> Result<FileStatus> {
    let clock = filesystem.clock();
    let begin = || {
        let UploadSpec { path, attributes, base, .. } = spec.clone();
        filesystem.writer().begin_upload(&spec.writer, path, attributes, base)
    };
    // No part has been dropped yet, and the request to complete the upload waits unread.
    let upload = outlast_outage(clock, || requested.is_empty(), begin).await?;
    let is_needed =
        || spec.staged.has_dropped_parts() || parts.table.lock().final_length().is_none();
    let mut sending = FuturesUnordered::new();
    let mut completion = None::<Completion>;
    let completion = loop {
        while sending.len() < upload.concurrency() {
            let Some((index, range)) = parts.table.lock().start_next() else { break };
            let upload = &upload;
            let attempt = move || send(upload, spec, parts, index, range.clone());
            let sent = outlast_outage(clock, is_needed, attempt);
            sending.push(sent.map(move |sent| (index, sent)));
        }
        if let Some(completion) = &completion {
            let offset = parts.table.lock().sent_until();
            (completion.advance)(offset);
        }
        if let Some(completion) = completion.take_if(|_| sending.is_empty()) {
            break completion;
        }
        let queued = standby_if(sending.is_empty(), parts.queued.notified());
        tokio::select! {
            Some((index, sent)) = sending.next() => parts.table.lock().finish(index, sent)?,
            () = queued => {}
            request = &mut requested, if completion.is_none() => {
                let request = request.map_err(|_| Error::stale("the upload was cancelled"))?;
                parts.table.lock().close(request.length);
                completion = Some(request);
            }
        }
    };
    drop(sending);
    let complete = upload.complete(&completion.writer, completion.length, completion.only_if);
    match completion.fence {
        Some(fence) => fence.scope(complete).await,
        None => complete.await,
    }
}

/// Sends one part. Its body fails as soon as the part changes, so the store never accepts a mix of
/// old and new bytes.
async fn send(
    upload: &PartUpload,
    spec: &UploadSpec,
    parts: &Arc<SharedParts>,
    index: u32,
    range: Range<u64>,
) -> Result<()> {
    // The first part is sent after the close, and no byte may change until the store has it.
    let can_read_all = index == 0 && !(spec.staged.has_dropped_parts() || spec.staged.has_holes());
    let final_length = parts.table.lock().final_length().filter(|_| can_read_all);
    let staged = Arc::clone(&spec.staged);
    let parts = Arc::clone(parts);
    let read: ReadPart = Arc::new(move |range: ByteRange| {
        let parts = Arc::clone(&parts);
        let check = move |_| match parts.table.lock().is_current(index) {
            true => Ok(()),
            false => Err(Error::stale("the part changed while it was being sent")),
        };
        ready(Ok(staged.body(range.start..range.end, check))).boxed()
    });
    let is_unchanged = spec.base.as_ref().is_some_and(|it| spec.staged.is_in(&it.version, &range));
    let is_at_hand = is_unchanged && spec.staged.is_at_hand(&range).await;
    let number = index + 1;
    let range = ByteRange::new(range.start, range.end);
    let part = FilePart { number, range, read_for_checksum: Arc::clone(&read), read, final_length };
    match is_unchanged {
        true => upload.send_unchanged(&spec.writer, part, is_at_hand).await,
        false => upload.send(&spec.writer, part).await,
    }
}

/// Repeats `request` during an outage of the store, for as long as this very upload `is_needed`.
async fn outlast_outage<T, F: Future<Output = Result<T>>>(
    clock: &Clock,
    is_needed: impl Fn() -> bool,
    request: impl Fn() -> F,
) -> Result<T> {
    let mut backoff = OUTAGE_RETRIES.backoff();
    loop {
        match request().await {
            Err(error) if is_needed() && backoff.wait(&error, clock).await => {}
            result => return result,
        }
    }
}
