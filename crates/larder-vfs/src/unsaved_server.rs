// SPDX-License-Identifier: Apache-2.0
//! Shows the other nodes what this mount has and the store lacks: it describes, reads or saves a
//! draft at their request, and uploads a queue that they recall. It also makes the kernel ask again
//! for what they list. `versions/peer_drafts` is the other side.
//!
//! A save for another node is an exception to the rule that only finished writes reach a store. The
//! file is still open here, but its appends and edits are saved when another node reads the file. A
//! new file is saved when another node is about to change it.
//!
//! Locking: each mutex is held only for a lookup or an update.

use std::{
    collections::{HashMap, HashSet},
    mem::replace,
    sync::Arc,
    time::Duration,
};

use futures::future::join_all;
use larder_async_trait::async_trait;
use larder_client::{QueuedUploads, UploadScope};
use larder_coordination::{
    DraftQuery, DraftRead, DraftReport, DraftTarget, Saving, StoreName, UnsavedHost,
};
use larder_core::{Path, Result, TaskKind, unblock};
use larder_staging::{DataSource, Draft, DraftStage, Drafts};
use parking_lot::Mutex;
use tokio::sync::watch;

use crate::{
    context::MountContext,
    coordinator::Coordinator,
    foundation::Foundation,
    inodes::Inode,
    locks::FileLocks,
    names::Names,
    saves::{SavePipeline, SaveReason},
    store::Namespace,
    versions::Versions,
};

/// The largest file whose edits are saved for a reader. Each save uploads all of it.
const EARLY_SAVE_LENGTH_MAX: u64 = 256 << 20;
/// The pause between two saves for readers: at least this, and that many times the last save.
const EARLY_SAVE_PAUSE_MIN: Duration = Duration::from_secs(1);
const EARLY_SAVE_PAUSE_FACTOR: u32 = 9;
/// How long a reply waits for a save.
const REPLY_WAIT_MAX: Duration = Duration::from_secs(1);
/// More than the kernel reads at once.
const READ_LENGTH_MAX: usize = 4 << 20;

/// Answers the questions of other nodes about the drafts and queues of a mount.
#[derive(Debug)]
pub(crate) struct UnsavedServer {
    context: Arc<MountContext>,
    namespace: Arc<Namespace>,
    coordinator: Arc<dyn Coordinator>,
    names: Arc<Names>,
    versions: Arc<Versions>,
    locks: Arc<FileLocks>,
    saves: Arc<SavePipeline>,
    /// The ids of the drafts that existed when the last list was made.
    seen: Mutex<HashSet<u64>>,
    /// The last save that another node has asked for, by the id of its draft.
    early_saves: Mutex<HashMap<u64, EarlySave>>,
}

/// A save that another node has asked for. Once it has ended, it has the time at which a reader
/// may ask for the next.
#[derive(Debug, Clone)]
struct EarlySave(watch::Receiver<Option<Duration>>);

impl UnsavedServer {
    /// Returns `None` if there are no other nodes.
    pub(crate) fn new(
        foundation: &Foundation,
        versions: &Arc<Versions>,
        locks: &Arc<FileLocks>,
        saves: &Arc<SavePipeline>,
    ) -> Option<Arc<Self>> {
        let Foundation { context, namespace, coordinator, names, .. } = foundation.clone();
        coordinator.unsaved_exchange()?;
        Some(Arc::new(Self {
            context,
            namespace,
            coordinator,
            names,
            versions: Arc::clone(versions),
            locks: Arc::clone(locks),
            saves: Arc::clone(saves),
            seen: Mutex::default(),
            early_saves: Mutex::default(),
        }))
    }

    /// Starts to answer. Call this once the drafts of a previous process are restored.
    pub(crate) fn start(self: &Arc<Self>) {
        if let Some(exchange) = self.coordinator.unsaved_exchange() {
            exchange.add_host(&(Arc::clone(self) as _), &self.context.runtime);
        }
    }

    fn select(&self, target: &DraftTarget) -> Vec<Arc<Draft>> {
        let Some(drafts) = &self.names.drafts else { return Vec::new() };
        match target {
            DraftTarget::Draft(id) => Vec::from_iter(drafts.find(*id)),
            DraftTarget::File(name) => {
                self.paths_of(name).iter().filter_map(|it| drafts.get(it)).collect()
            }
            DraftTarget::Directory(name) => {
                self.paths_of(name).iter().flat_map(|it| unsaved_in(drafts, it)).collect()
            }
        }
    }

    /// Makes the kernel ask for the files in `directory` again, so that their lookups recall.
    fn expire_entries(&self, directory: &Path) {
        let inodes = &self.names.inodes;
        if inodes.get(inodes.number(&Inode::Directory(directory.clone()))).is_none() {
            return;
        }
        let files = inodes.find(|inode| match inode {
            Inode::File(path, _) => is_directly_in(path, directory),
            Inode::Root | Inode::Directory(_) | Inode::Draft(_) => false,
        });
        for path in files.iter().filter_map(|(_, inode)| inode.file_path()) {
            self.versions.apply_change(&path);
        }
    }

    fn paths_of(&self, name: &StoreName) -> Vec<Path> {
        let mut paths = self.namespace.paths_with_uri(&name.uri);
        paths.retain(|path| {
            let own = self.coordinator.draft_exchange_for(path);
            own.is_some_and(|(_, own)| own.endpoint == name.endpoint)
        });
        paths
    }

    async fn report(&self, draft: &Arc<Draft>, saving: Saving) -> Option<DraftReport> {
        let mut is_saving = false;
        if let Some(mut save) = self.save_early(draft, saving) {
            if saving != Saving::InBackground {
                self.context.clock().timeout(REPLY_WAIT_MAX, save.wait()).await;
            }
            is_saving = save.is_running();
        }
        match saving {
            Saving::ForRemoval if !is_saving => draft.expect_removal(),
            Saving::ForWriter if !is_saving => draft.expect_edit(),
            _ => {}
        }
        Some(DraftReport { summary: draft.summary()?, is_saving })
    }

    /// Returns the save that is running for other nodes, and starts one if `saving` calls for it.
    fn save_early(&self, draft: &Arc<Draft>, saving: Saving) -> Option<EarlySave> {
        if !self.may_save_early(draft, saving) {
            return None;
        }
        let began = self.context.elapsed();
        let mut early_saves = self.early_saves.lock();
        early_saves.retain(|_, it| it.is_running() || it.is_pausing(began));
        if let Some(last) = early_saves.get(&draft.id)
            && (last.is_running() || !matches!(saving, Saving::ForWriter | Saving::ForRemoval))
        {
            return Some(last.clone());
        }
        let hold = self.versions.hold(draft)?;
        let (ended, next) = watch::channel(None);
        let context = Arc::clone(&self.context);
        let saves = Arc::clone(&self.saves);
        TaskKind::Upload.spawn_on(&self.context.runtime, async move {
            // The program's own save repeats the upload, or reports why that is impossible.
            if let Err(error) = saves.save(&hold, SaveReason::Recall).await {
                tracing::debug!(path = %hold.path(), %error, "cannot save a file for another node");
            }
            let now = context.elapsed();
            let pause = EARLY_SAVE_PAUSE_MIN.max((now - began) * EARLY_SAVE_PAUSE_FACTOR);
            ended.send_replace(Some(now + pause));
        });
        early_saves.insert(draft.id, EarlySave(next.clone()));
        Some(EarlySave(next))
    }

    fn may_save_early(&self, draft: &Draft, saving: Saving) -> bool {
        let is_wanted = match saving {
            Saving::Never => false,
            Saving::InBackground | Saving::ForReader => {
                draft.current_stage() == Some(DraftStage::Edited)
                    && draft.stat().length <= EARLY_SAVE_LENGTH_MAX
            }
            Saving::ForWriter | Saving::ForRemoval => {
                matches!(draft.current_stage(), Some(DraftStage::New | DraftStage::Edited))
            }
        };
        // What is written under a lock is saved only under the fence of that lock.
        is_wanted && !self.locks.is_writing_under_lock(draft)
    }

    /// Returns whether another node would get anything by asking for `draft`.
    fn is_worth_listing(&self, draft: &Draft) -> bool {
        match draft.current_stage() {
            Some(DraftStage::New | DraftStage::Rewritten) => true,
            Some(DraftStage::Edited) => {
                draft.stored().is_none() || self.may_save_early(draft, Saving::ForReader)
            }
            Some(DraftStage::Saved) | None => false,
        }
    }
}

#[async_trait]
impl UnsavedHost for UnsavedServer {
    fn open_files(&self) -> Option<Vec<String>> {
        if !self.namespace.filesystem.mounts().iter().any(|it| it.is_writable && it.is_shared) {
            return None;
        }
        let drafts = self.names.drafts.as_ref()?.all();
        // Most drafts are saved within a moment, and other nodes never hear of them.
        let seen = replace(&mut *self.seen.lock(), drafts.iter().map(|it| it.id).collect());
        let listed = drafts.iter().filter(|it| seen.contains(&it.id) && self.is_worth_listing(it));
        let names = listed.filter_map(|it| self.coordinator.draft_exchange_for(&it.path()));
        Some(names.map(|(_, name)| name.uri).collect())
    }

    fn on_listed(&self, uri: &str) {
        for path in &self.namespace.paths_with_uri(uri) {
            match uri.ends_with('/') {
                true => self.expire_entries(path),
                false => self.versions.apply_change(path),
            }
        }
    }

    async fn describe(&self, query: &DraftQuery) -> Vec<DraftReport> {
        let drafts = self.select(&query.target);
        let reports = join_all(drafts.iter().map(|it| self.report(it, query.saving))).await;
        reports.into_iter().flatten().collect()
    }

    async fn read(&self, read: DraftRead) -> Option<Vec<u8>> {
        let is_readable =
            |it: &Arc<Draft>| it.current_stage().is_some() && read.length <= READ_LENGTH_MAX;
        let draft = self.names.drafts.as_ref()?.find(read.draft).filter(is_readable)?;
        let DataSource::Staged(staged) = draft.source() else { return None };
        let data = unblock(move || {
            let mut data = vec![0; read.length];
            let length = staged.read(&mut data, read.offset).ok()?;
            data.truncate(length);
            Some(data)
        });
        data.await.ok()?
    }

    async fn wait_for(&self, uri: &str) -> Result<()> {
        let Some(drafts) = &self.names.drafts else { return Ok(()) };
        for path in &self.namespace.paths_with_uri(uri) {
            let scope = match uri.ends_with('/') {
                true => UploadScope::Level(&path.mount, path.key.as_str()),
                false => UploadScope::Name(path),
            };
            drafts.wait_for(scope).await?;
            drafts.wait_for(UploadScope::Parents(path)).await?;
        }
        Ok(())
    }
}

impl EarlySave {
    fn is_running(&self) -> bool {
        self.0.borrow().is_none() && self.0.has_changed().is_ok()
    }

    fn is_pausing(&self, now: Duration) -> bool {
        self.0.borrow().is_some_and(|next| now < next)
    }

    async fn wait(&mut self) {
        _ = self.0.wait_for(Option::is_some).await;
    }
}

fn unsaved_in(drafts: &Drafts, directory: &Path) -> Vec<Arc<Draft>> {
    let mut below = drafts.below(directory);
    below.retain(|(path, draft)| draft.has_unsaved_data() && is_directly_in(path, directory));
    below.into_iter().map(|(_, draft)| draft).collect()
}

fn is_directly_in(file: &Path, directory: &Path) -> bool {
    let name = file.key.as_str().strip_prefix(directory.key.as_str());
    file.mount == directory.mount && name.is_some_and(|it| !it.contains('/'))
}
