// SPDX-License-Identifier: Apache-2.0
//! Closes the handles that the kernel has released, and saves a draft that has no writer any more.

use std::sync::Arc;

use larder_core::TaskKind;
use larder_staging::{Draft, OpenMode};

use super::{pipeline::SaveReason, state::SavePipeline};
use crate::{
    handles::{DeferredClose, DraftCloser, DraftHandle},
    names::BATCH_WINDOW,
    process::{Mappings, ProcessTask},
    request::Request,
    versions::wait_while,
};

impl SavePipeline {
    /// Closes a draft handle that the kernel has released.
    pub(crate) fn release_draft(self: &Arc<Self>, number: u64) {
        match self.handles.drafts.get(number) {
            Ok(handle) if handle.may_map_backing => self.release_when_unmapped(handle),
            Ok(handle) => self.close_under_fence(handle),
            Err(_) => {}
        }
    }

    /// Releases a handle that the kernel has released, once its file has no writable mapping.
    fn release_when_unmapped(self: &Arc<Self>, handle: Arc<DraftHandle>) {
        // One handle is enough to wait for all mappings.
        let is_earlier = |it: &DraftHandle| {
            it.is_lingering() && it.number != handle.number && it.draft.id == handle.draft.id
        };
        let earlier = self.handles.drafts.find(is_earlier);
        handle.linger(&self.context.journal);
        earlier.iter().for_each(|it| self.close_handle(it.number));
        let this = Arc::downgrade(self);
        let number = handle.number;
        let inode = handle.draft.number;
        let is_needed = move |this: Arc<Self>| async move {
            this.handles.drafts.get(number).is_ok()
                && this.versions.may_be_mapped(inode, Mappings::SharedWritable).await
        };
        let clock = self.context.clock().clone();
        TaskKind::Release.spawn_on(&self.context.runtime, async move {
            let Some(this) = wait_while(this, clock, is_needed).await else { return };
            if let Err(error) = handle.draft.detect_mapped_writes().await {
                // The file may have writes that nothing else knows of, so it must not be dropped.
                let reason = format!("it was mapped, and cannot be checked for changes: {error}");
                if !handle.draft.is_abandoned() {
                    _ = handle.draft.give_way(&reason);
                    this.versions.forget_if_abandoned(&handle.draft);
                }
            }
            this.close_under_fence(handle);
        });
    }

    /// Releases such handles now, if they are no longer needed. They count as writers, on whose
    /// number the close of another handle depends.
    pub(super) async fn release_if_unmapped(self: &Arc<Self>, draft: &Draft) {
        let handles = self.handles.drafts.find(|it| it.is_lingering() && it.draft.id == draft.id);
        if !handles.is_empty()
            && !self.versions.may_be_mapped(draft.number, Mappings::SharedWritable).await
        {
            handles.iter().for_each(|it| self.close_handle(it.number));
        }
    }

    /// Closes a released handle, after saving its remaining writes under the fence of its lock.
    ///
    /// A handle can have unsaved writes if the lock's holder wrote to a memory mapping after
    /// `close`, or if the close was deferred. The background upload must not save them, because
    /// it is not fenced.
    fn close_under_fence(self: &Arc<Self>, handle: Arc<DraftHandle>) {
        let holder = match *handle.deferred_close.lock() {
            Some(DeferredClose::AwaitingRelease { holder, .. }) => Some(holder),
            Some(DeferredClose::Saving) | None => None,
        };
        let ProcessTask(thread) = holder.unwrap_or(handle.opener);
        let writer = Request { thread, ..Request::as_user(self.names.defaults.uid) };
        let needs_save = holder.is_some() || handle.has_writeback() || handle.may_map_backing;
        if !needs_save
            || !handle.draft.has_own_data()
            || handle.draft.is_interrupted()
            || handle.was_killed_while_mapped()
            || self.locks.sessions_of(writer, None).is_empty()
        {
            return self.close_handle(handle.number);
        }
        *handle.deferred_close.lock() = holder.map(|_| DeferredClose::Saving);
        let this = Arc::clone(self);
        TaskKind::Upload.spawn_on(&self.context.runtime, async move {
            if this.sync(writer, handle.number).await.is_err() {
                this.versions.forfeit(&handle.draft);
            }
            this.close_handle(handle.number);
        });
    }

    fn close_handle(self: &Arc<Self>, number: u64) {
        let Some(handle) = self.handles.drafts.remove(number) else { return };
        if handle.was_killed_while_mapped() && !self.handles.is_idle_handle(&handle) {
            handle.draft.interrupt();
        }
        if handle.backing.is_some() {
            self.handles.files.io_modes.release(handle.draft.number);
        }
        let needs_finalizing = self.close_draft(&handle.draft, handle.access);
        handle.record.remove();
        if needs_finalizing {
            TaskKind::Upload.spawn_on(
                &self.context.runtime,
                Arc::clone(self).finalize(Arc::clone(&handle.draft)),
            );
        }
    }

    /// Counts a close of `draft`, and returns whether it must be finalized.
    fn close_draft(&self, draft: &Arc<Draft>, access: OpenMode) -> bool {
        // Abandon a partial file before closing it, because a closed draft can be uploaded at any
        // time.
        if access == OpenMode::Write && draft.unsaved_with_single_writer().is_some() {
            self.versions.abandon(draft);
        }
        let needs_finalizing = draft.close(access);
        // Check again after the close. If two writers are released concurrently, neither may have
        // seen itself as the only writer above.
        if draft.has_no_writer() {
            self.versions.abandon(draft);
            if self.handles.open_links.get(draft.id).iter().all(|link| link.stat == draft.stat()) {
                self.handles.open_links.remove(draft.id);
            }
        }
        needs_finalizing
    }

    /// Uploads a draft that has no writer, retrying indefinitely. Usually it is uploaded already.
    /// If it has no reader either, the stored version then takes its place.
    pub(crate) async fn finalize(self: Arc<Self>, draft: Arc<Draft>) {
        self.names.at_fixed_path(&draft, self.finish_links(&draft)).await;
        self.save_metadata(&draft).await;
        if let Some(sender) = draft.sender() {
            self.send(&draft, sender).await;
        }
        let end = async {
            self.names.release_name(&draft).await;
            self.versions.retire(&draft);
        };
        self.names.at_fixed_path(&draft, end).await;
    }

    /// Waits for the batch window, then saves permissions and times if they are the only unsaved
    /// changes.
    async fn save_metadata(&self, draft: &Arc<Draft>) {
        if draft.has_only_metadata_changes() && self.may_batch(draft.number, &draft.path()) {
            self.context.clock().sleep(BATCH_WINDOW).await;
        }
        self.names.at_fixed_path(draft, self.save_metadata_now(draft)).await;
    }

    /// Saves permissions and times immediately, if they are the only unsaved changes and the draft
    /// has no writer.
    pub(crate) async fn save_metadata_now(&self, draft: &Arc<Draft>) {
        if draft.has_only_metadata_changes() && draft.has_no_writer() {
            // On failure, the background upload retries.
            let _ = self.save(draft, SaveReason::BatchedMetadata).await;
        }
    }
}

impl DraftCloser for SavePipeline {
    fn close(self: Arc<Self>, draft: &Arc<Draft>, access: OpenMode) {
        if self.close_draft(draft, access) {
            TaskKind::Upload
                .spawn_on(&self.context.runtime.clone(), self.finalize(Arc::clone(draft)));
        }
    }
}
