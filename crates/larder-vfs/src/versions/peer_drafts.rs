// SPDX-License-Identifier: Apache-2.0
//! Shows the files that other nodes have not saved yet. `unsaved_server` is the holder's side.
//!
//! | the other node has | a reader here | a writer here |
//! |---|---|---|
//! | appends or edits | has them saved, and follows | edits the stored version; the saves merge |
//! | a new file | reads it from that node | has it saved, and edits that version |
//! | a truncated file | reads it from that node | edits the stored one; the holder's save fails |
//!
//! Whoever changes, removes or replaces such a file tells its holder, whose saves then become
//! conditional. Of two writers that truncate it, the last to close wins.
//!
//! An inode that is read from another node is a *view*. Once the other node has saved its draft,
//! the view is rebound to the stored version, which is recognized by its lineage. If the draft is
//! discarded instead, reads fail with `Stale`.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use larder_client::{Caller, message::StatRequest};
use larder_coordination::{DraftQuery, DraftRead, DraftTarget, PeerDraft, Saving};
use larder_core::{Error, ErrorKind, FileStatus, Path, Result, RetryPolicy, TaskKind, optional};
use larder_staging::{DraftStage, Lineage, Succession};

use super::state::Versions;
use crate::inodes::{Inode, PeerDraftId, split_path, status_of_peer_draft};

/// How long a writer waits for another node to upload a new file.
const RECALL_WAIT_MAX: Duration = Duration::from_secs(600);
/// Lets a read outlast a restart of the holder.
const READ_RETRIES: RetryPolicy =
    RetryPolicy::exponential(Duration::from_millis(100), Duration::from_secs(2))
        .with_retries_max(8)
        .only_if(|error| error.kind() == ErrorKind::Unavailable);

/// An inode that shows another node's draft.
#[derive(Debug)]
struct View {
    number: u64,
    id: PeerDraftId,
    path: Path,
    status: FileStatus,
}

impl Versions {
    /// Returns the drafts that other nodes have of a file, of which the store has `stored`.
    pub(crate) async fn peer_drafts_of(
        &self,
        file: &Path,
        stored: Option<&FileStatus>,
        saving: Saving,
    ) -> Vec<PeerDraft> {
        let Some((exchange, name)) = self.coordinator.draft_exchange_for(file) else {
            return Vec::new();
        };
        let mut holders = exchange.listed_holders(&name.uri);
        if stored.is_none() {
            holders.extend(self.views_of(file).iter().map(|it| it.id.holder));
            holders.extend(exchange.find_creators(&name.uri).await);
        }
        exchange.ask_all(holders, &DraftQuery { target: DraftTarget::File(name), saving }).await
    }

    /// Returns the names and views of the files in `directory` that exist only on other nodes.
    pub(crate) async fn peer_entries_in(&self, directory: &Path) -> Vec<(String, Inode)> {
        let Some((exchange, name)) = self.coordinator.draft_exchange_for(directory) else {
            return Vec::new();
        };
        let mut holders: BTreeSet<u64> = exchange.listed_holders(&name.uri);
        holders.extend(exchange.find_creators(&name.uri).await);
        let query = DraftQuery { target: DraftTarget::Directory(name), saving: Saving::Never };
        let entry = |draft: PeerDraft| {
            let path = self.path_of_peer_draft(directory, &draft)?;
            let is_shown = draft.report.summary.base.is_none()
                && self.coordinator.draft_exchange_for(&path).is_some();
            let (_, name) = split_path(&path).filter(|_| is_shown)?;
            Some((name.to_owned(), Inode::File(path, status_of_peer_draft(&draft))))
        };
        exchange.ask_all(holders, &query).await.into_iter().filter_map(entry).collect()
    }

    /// Returns the path and the stored version of `inode`, if another node lists a draft of that
    /// file and no program here is writing it. Sends no message.
    pub(crate) fn contested_version(&self, inode: &Inode) -> Option<(Path, FileStatus)> {
        match inode {
            Inode::File(path, status) if self.coordinator.has_peer_draft(path) => {
                Some((path.clone(), status.clone()))
            }
            Inode::Draft(draft) if draft.has_no_writer() => {
                let path = Some(draft.path()).filter(|it| self.coordinator.has_peer_draft(it))?;
                Some((path, draft.saved_version()?))
            }
            Inode::Root | Inode::Directory(_) | Inode::File(..) | Inode::Draft(_) => None,
        }
    }

    /// Has other nodes save their edits of the file that an inode shows, and waits for a moment.
    pub(crate) async fn recall_edits(&self, number: u64) {
        if let Some((path, _)) = self.contested_version_of(number) {
            Box::pin(self.recall_edits_at(&path)).await;
        }
    }

    /// Like [`Self::recall_edits`], by path. Asks only the nodes that list a draft of the file.
    pub(crate) async fn recall_edits_at(&self, file: &Path) {
        if let Some((exchange, name)) = self.coordinator.draft_exchange_for(file) {
            let holders = exchange.listed_holders(&name.uri);
            let query = DraftQuery { target: DraftTarget::File(name), saving: Saving::ForReader };
            exchange.ask_all(holders, &query).await;
        }
    }

    /// Like [`Self::recall_edits`], without waiting. The saves are announced like any change.
    pub(super) fn recall_edits_in_background(&self, number: u64) {
        if let Some((path, stored)) = self.contested_version_of(number)
            && let Some(this) = self.this.upgrade()
        {
            TaskKind::Notification.spawn_on(&self.context.runtime, async move {
                this.peer_drafts_of(&path, Some(&stored), Saving::InBackground).await;
            });
        }
    }

    /// Returns whether an inode shows another node's draft.
    pub(crate) fn is_view(&self, number: u64) -> bool {
        self.view(number).is_some()
    }

    /// Returns whether the kernel knows a view of `file`.
    pub(crate) fn has_view_of(&self, file: &Path) -> bool {
        !self.views_of(file).is_empty()
    }

    /// If an inode is a view, has its draft saved, so that this mount can change the file.
    ///
    /// Fails with `Stale` if the inode stays a view. A change then applies to the stored file.
    pub(crate) async fn recall(&self, number: u64) -> Result<()> {
        let Some(view) = self.view(number) else { return Ok(()) };
        let _ = Box::pin(self.recall_view(&view, Saving::ForWriter)).await;
        match self.is_view(number) {
            true => Err(Error::stale(format!("another node is writing {}", view.path))),
            false => Ok(()),
        }
    }

    /// Like [`Self::recall`], but returns whether the other node goes on writing the file unsaved.
    pub(crate) async fn stays_with_peer(&self, number: u64) -> bool {
        let Some(view) = self.view(number) else { return false };
        matches!(Box::pin(self.recall_view(&view, Saving::ForWriter)).await, Ok(Some(_)))
    }

    /// Has the views of both names saved, before a rename.
    ///
    /// Fails with `Exhausted` if `from` exists only on another node, which does not save it.
    pub(crate) async fn recall_for_rename(&self, from: &Path, to: &Path) -> Result<()> {
        self.recall_name(from, Saving::ForWriter).await?;
        // A file under a lock is saved conditionally anyway.
        let _ = self.recall_for_removal(to).await;
        Ok(())
    }

    /// Has the views of `file` saved, before it is removed.
    ///
    /// Fails with `Exhausted` if the file exists only on another node, which does not save it.
    pub(crate) async fn recall_for_removal(&self, file: &Path) -> Result<()> {
        self.recall_name(file, Saving::ForRemoval).await
    }

    async fn recall_name(&self, file: &Path, saving: Saving) -> Result<()> {
        for view in self.views_of(file) {
            let Ok(Some(draft)) = Box::pin(self.recall_view(&view, saving)).await else { continue };
            let summary = &draft.report.summary;
            if summary.base.is_none() && summary.uri == self.names.uri_of(file) {
                return Err(Error::exhausted(format!(
                    "a program on another node has locked {file}, or that node can't save it; see \
                     `larder locks` and `larder status`"
                )));
            }
        }
        Ok(())
    }

    /// Brings a view up to date, and returns whether its file still exists. If `least` accepts an
    /// overwrite, it also moves to a file that another writer has stored in the meantime.
    pub(super) async fn follow_view(&self, number: u64, least: Succession) -> Result<bool> {
        let Some(view) = self.view(number) else { return Ok(true) };
        let answer = self.ask_holder(&view, Saving::ForReader).await;
        let draft = answer.as_ref().ok().and_then(Option::as_ref);
        let summary = draft.map(|it| &it.report.summary);
        let path = draft.and_then(|it| self.path_of_peer_draft(&view.path, it));
        let path = path.unwrap_or_else(|| view.path.clone());
        let takes_any = least < Succession::Edited;
        let stage = summary.map(|it| it.stage);
        let may_be_stored = !matches!(stage, Some(DraftStage::New | DraftStage::Rewritten));
        if (may_be_stored || takes_any)
            && let Some(stored) = self.stored_version(&path).await?
        {
            let base = summary.and_then(|it| it.base.as_ref());
            // The file must not shrink for a reader that has seen unsaved bytes.
            let is_behind = stage == Some(DraftStage::Edited) && stored.length < view.status.length;
            let is_saved = self.is_saved_as(&view, &path, &stored) && !is_behind;
            if is_saved || (takes_any && (may_be_stored || base != Some(&stored.version))) {
                self.rebind_view(&view, path, stored);
                return Ok(true);
            }
        }
        let Some(draft) = answer? else { return Ok(false) };
        self.rebind_view(&view, path, status_of_peer_draft(&draft));
        Ok(true)
    }

    /// Rebinds a view to the stored version `found`, if `found` is an upload of the view's draft.
    pub(super) async fn follow_view_to(&self, number: u64, found: &FileStatus) {
        let Some(view) = self.view(number) else { return };
        if !self.is_saved_as(&view, &view.path, found) {
            return;
        }
        if found.length >= view.status.length {
            self.rebind_view(&view, view.path.clone(), found.clone());
        } else {
            _ = self.follow_in_time(number, Succession::Edited).await;
        }
    }

    /// Reads another node's draft, and returns the byte count.
    ///
    /// Fails with `Stale` if the draft has ended.
    pub(crate) async fn read_peer_draft(
        &self,
        id: PeerDraftId,
        offset: u64,
        into: &mut [u8],
    ) -> Result<usize> {
        let exchange = self.coordinator.unsaved_exchange().ok_or_else(no_cluster)?;
        let read = DraftRead { draft: id.draft, offset, length: into.len() };
        let attempt = || exchange.read(id.holder, read);
        let data = READ_RETRIES.retry(self.context.clock(), attempt).await?;
        into[..data.len()].copy_from_slice(&data);
        Ok(data.len())
    }

    /// Asks the holder to save, and returns its draft if the view could not be rebound.
    async fn recall_view(&self, view: &View, saving: Saving) -> Result<Option<PeerDraft>> {
        let deadline = self.context.elapsed() + RECALL_WAIT_MAX;
        let draft = loop {
            let draft = self.ask_holder(view, saving).await.ok().flatten();
            let is_awaited = |it: &PeerDraft| it.report.is_saving;
            if !draft.as_ref().is_some_and(is_awaited) || deadline <= self.context.elapsed() {
                break draft;
            }
        };
        let stored = self.stored_version(&view.path).await?;
        let Some(stored) = stored.filter(|it| self.is_saved_as(view, &view.path, it)) else {
            return Ok(draft);
        };
        self.rebind_view(view, view.path.clone(), stored);
        Ok(None)
    }

    fn contested_version_of(&self, number: u64) -> Option<(Path, FileStatus)> {
        self.coordinator.unsaved_exchange().filter(|it| !it.is_quiet())?;
        let inode = self.names.inodes.get(number)?;
        self.contested_version(&inode).filter(|(_, status)| PeerDraftId::of(status).is_none())
    }

    /// Returns `None` if the draft has ended.
    async fn ask_holder(&self, view: &View, saving: Saving) -> Result<Option<PeerDraft>> {
        let exchange = self.coordinator.unsaved_exchange().ok_or_else(no_cluster)?;
        let query = DraftQuery { target: DraftTarget::Draft(view.id.draft), saving };
        Ok(exchange.ask(view.id.holder, &query).await?.pop())
    }

    pub(super) async fn stored_version(&self, file: &Path) -> Result<Option<FileStatus>> {
        let request = StatRequest::with_user_metadata(file.clone());
        let found = self.namespace.filesystem.stat(&Caller::larder(), request).await;
        Ok(optional(found)?.map(|it| it.status))
    }

    fn is_saved_as(&self, view: &View, path: &Path, stored: &FileStatus) -> bool {
        Lineage::is_save_of(&self.names.uri_of(path), &view.status, stored)
    }

    fn rebind_view(&self, view: &View, path: Path, status: FileStatus) {
        if path == view.path && status == view.status {
            return;
        }
        let is_view = |inode: &Inode| match inode {
            Inode::File(_, shown) => PeerDraftId::of(shown) == Some(view.id),
            Inode::Root | Inode::Directory(_) | Inode::Draft(_) => false,
        };
        let next = Inode::File(path, status);
        self.caches.count_move(view.number);
        self.names.inodes.rebind_if(view.number, next.clone(), is_view);
        self.caches.index_name(view.number, &next);
        self.on_followed(view.number);
    }

    /// Returns the path that `draft` has on the mount of `near`.
    fn path_of_peer_draft(&self, near: &Path, draft: &PeerDraft) -> Option<Path> {
        let mount = self.namespace.filesystem.mount(&near.mount).ok()?;
        Some(Path::new(mount.name.clone(), mount.key_of(&draft.report.summary.uri)?))
    }

    fn view(&self, number: u64) -> Option<View> {
        let inode: Arc<Inode> = self.names.inodes.get(number)?;
        let Inode::File(path, status) = &*inode else { return None };
        let id = PeerDraftId::of(status)?;
        Some(View { number, id, path: path.clone(), status: status.clone() })
    }

    fn views_of(&self, file: &Path) -> Vec<View> {
        let views = self.caches.inodes_of(file).into_iter().filter_map(|it| self.view(it));
        views.filter(|it| it.path == *file && !self.names.is_removed(it.number)).collect()
    }
}

fn no_cluster() -> Error {
    Error::stale("another node was writing the file, and this one has left the cluster")
}
