// SPDX-License-Identifier: Apache-2.0
//! Starts a file system: recovers the staging directory, or rebuilds the state of a previous
//! process from the mount journal and resumes its background work.
//!
//! **Invariant**: whatever a reply gives to the kernel is in the journal before that reply is sent.
//! The journal may therefore hold more than the kernel knows, but never less.
//!
//! `pending_requests` tracks the requests that are resent, and `renames/recovery` completes the
//! renames among them.

use std::{collections::HashMap, sync::Arc, time::Duration};

use futures::future::join_all;
use larder_coordination::HeldLock;
use larder_core::{Error, Result, TaskKind, background::spawn_service_on};
use larder_staging::{
    Draft, OpenMode, Recovery,
    mount_journal::{Record, RecordKind, Records},
};
use rustix::fs::Access;
use tokio::runtime;

use crate::{
    handles::{BackingFile, DraftHandle, DraftHandleRecord},
    inodes::{Inode, RestoredDrafts},
    listing::OpenDirectory,
    request::Request,
    vfs::Vfs,
};

/// How long adoption waits for the manifests of the snapshots that are in use.
const DISCOVERY_WAIT_MAX: Duration = Duration::from_secs(5);
/// The kernel has resent all requests long before this time has passed.
const RESEND_WAIT: Duration = Duration::from_secs(60);

impl Vfs {
    /// Starts the recovery of the staging directory, if there is one, for a new mount.
    pub fn recover(&self) -> Result<Option<Recovery>> {
        self.names.drafts.as_ref().map(|drafts| drafts.recover()).transpose()
    }

    /// Starts the background work, once the kernel's requests are being served.
    pub fn start(self: &Arc<Self>, recovery: Option<Recovery>) {
        let filesystem = &self.namespace.filesystem;
        filesystem.on_mount_change(&(Arc::clone(self) as _));
        filesystem.on_replaced(&(Arc::clone(self) as _));
        self.refresh_mounts();
        if let Some(server) = &self.unsaved_server {
            server.start();
        }
        self.resume_queues();
        if self.context.is_adopted {
            let holding = Arc::clone(&self.versions).hold_adopted_backings();
            TaskKind::Recovery.spawn_on(&self.context.runtime, holding);
        }
        if let Some(recovery) = recovery {
            TaskKind::Recovery
                .spawn_on(&self.context.runtime, Arc::clone(self).finish_recovery(recovery));
        }
    }

    /// Prepares for the next process. From here on, replies must not reach the kernel.
    pub fn hand_over(&self) {
        self.context.requests.hand_over();
    }

    /// Like [`Vfs::recover`], but first restores all state that the kernel refers to. Blocks.
    pub fn adopt(self: &Arc<Self>, records: &mut Records) -> Result<Option<Recovery>> {
        let runtime = &self.context.runtime;
        let _entered = runtime.enter();
        self.context.requests.restore(records.take(RecordKind::Request))?;
        let drafts = self.restore_drafts(records.take(RecordKind::Draft))?;
        self.names.inodes.restore(records, &drafts)?;
        self.discover_snapshots(runtime);
        self.restore_mounts(records.take(RecordKind::Location))?;
        let backings = self.handles.files.restore(records)?;
        let mut lingering = Vec::new();
        for record in records.take(RecordKind::DraftHandle) {
            lingering.extend((record.slot.counter() > 0).then_some(record.key));
            self.restore_draft_handle(record, &drafts, &backings)?;
        }
        for record in records.take(RecordKind::OpenDirectory) {
            let number = record.key;
            self.listings
                .insert(number, OpenDirectory::restore(&self.context.journal, record, &drafts)?);
        }
        self.restore_retries(records.take(RecordKind::OpenRetry), &drafts)?;
        let is_open = |id| drafts.get(&id).is_some_and(|draft| !draft.is_retired());
        self.handles.open_links.restore(records.take(RecordKind::OpenLinks), is_open)?;
        self.names.directories.restore(records)?;
        let drafts: Vec<_> = drafts.into_values().collect();
        drafts.iter().for_each(|draft| self.reattach(draft));
        // Before any request is served, so that none reaches a store that a mount points to now.
        self.refresh_mounts();
        self.caches.revoke_inherited_leases();
        self.caches.expire_inherited_attributes();
        let recover = self.names.drafts.as_ref();
        let recovery = recover.map(|it| it.recover_adopted(&drafts, self.names.defaults.mounted));
        let recovery = recovery.transpose()?;
        if let Some(recovery) = &recovery {
            self.renames.lock_copied_directories(recovery);
        }
        let named = drafts.iter().map(|it| (it.path(), Arc::clone(it))).collect();
        TaskKind::Recovery.spawn_on(runtime, Arc::clone(&self.saves).reclaim_names(named));
        for draft in drafts.into_iter().filter(|it| !it.is_retired() && it.has_no_writer()) {
            TaskKind::Upload.spawn_on(runtime, Arc::clone(&self.saves).finalize(draft));
        }
        lingering.into_iter().for_each(|number| self.saves.release_draft(number));
        self.locks
            .held
            .restore(&records.take(RecordKind::Locks), |it| self.locks.top_of_mount(it))?;
        self.locks
            .held
            .find(|_| true)
            .iter()
            .for_each(|it| self.locks.update_locked_ranges(it.lock.inode));
        for HeldLock { lock, .. } in
            self.locks.held.find_all(|it| self.handles.inode_of(it.handle).is_err())
        {
            self.unlock_handle(lock.handle);
        }
        let vfs = Arc::clone(self);
        spawn_service_on(runtime, async move {
            vfs.context.clock().sleep(RESEND_WAIT).await;
            vfs.context.requests.drop_unclaimed();
        });
        Ok(recovery)
    }

    fn restore_drafts(&self, records: Vec<Record>) -> Result<RestoredDrafts> {
        let Some(drafts) = &self.names.drafts else { return Ok(HashMap::new()) };
        let restore =
            |record| drafts.restore(record, |mount| self.handles.files.permits.for_mount(mount));
        records.into_iter().map(|record| Ok((record.key, restore(record)?))).collect()
    }

    fn restore_draft_handle(
        &self,
        found: Record,
        drafts: &RestoredDrafts,
        backings: &[Arc<BackingFile>],
    ) -> Result<()> {
        let record: DraftHandleRecord = found.read()?;
        let draft = drafts.get(&record.draft);
        let draft = draft.ok_or_else(|| Error::corrupt("its journal lacks an open file"))?;
        let opener = Request::as_user(record.user);
        let mask = match record.access {
            OpenMode::Read => Access::READ_OK,
            OpenMode::Write => Access::WRITE_OK,
        };
        // Without permissions, each change is still evaluated under its default action.
        let grant = self.names.authorize_inode(opener, draft.number, mask);
        let grant = grant.unwrap_or_else(|_| self.context.callers.grant(opener.user));
        draft.restore_open(record.access);
        let mut handle = DraftHandle::from_record(found.key, Arc::clone(draft), &record, grant);
        handle.record = found.slot.into();
        handle.backing = self.handles.files.io_modes.join(draft, backings);
        handle.may_map_backing = handle.backing.is_some() && record.access == OpenMode::Write;
        self.handles.drafts.insert(found.key, handle);
        Ok(())
    }

    /// Makes the inode of a restored draft refer to it, and completes the step that the previous
    /// process was taking.
    fn reattach(self: &Arc<Self>, draft: &Arc<Draft>) {
        if draft.is_retired() {
            return;
        }
        if draft.is_unconfirmed() {
            self.versions.discard_draft(draft);
        } else if draft.has_no_writer() {
            self.versions.abandon(draft);
        }
        let at_path = self.names.drafts.as_ref().and_then(|drafts| drafts.get(&draft.path()));
        if at_path.is_some_and(|it| Arc::ptr_eq(&it, draft)) {
            self.names.inodes.rebind(draft.number, Inode::Draft(Arc::clone(draft)));
        }
        if self.names.inodes.is_current(draft.number, &Inode::Draft(Arc::clone(draft))) {
            self.versions.share(draft);
        }
        self.versions.hold_while_mapped(draft);
    }

    /// Mounts the snapshots that programs are using. Otherwise only a lookup in the root would.
    fn discover_snapshots(&self, runtime: &runtime::Handle) {
        let filesystem = &self.namespace.filesystem;
        let roots =
            self.names.inodes.find(|it| matches!(it, Inode::Directory(path) if path.key.is_root()));
        let missing = roots.iter().filter_map(|(_, inode)| match &**inode {
            Inode::Directory(path) if filesystem.mount(&path.mount).is_err() => Some(&path.mount),
            _ => None,
        });
        let discoveries: Vec<_> = missing.map(|name| filesystem.discover(name.as_str())).collect();
        if !discoveries.is_empty() {
            // A failure is reported to the programs that use the snapshot.
            drop(runtime.block_on(tokio::time::timeout(DISCOVERY_WAIT_MAX, join_all(discoveries))));
        }
    }

    /// Completes the uploads and renames left by a previous process.
    async fn finish_recovery(self: Arc<Self>, mut recovery: Recovery) {
        let Some(drafts) = &self.names.drafts else { return };
        self.renames.recover_renames(&mut recovery).await;
        recovery.finish(drafts, |draft, sender| self.saves.spawn_sender(draft, sender)).await;
    }
}
