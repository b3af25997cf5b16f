// SPDX-License-Identifier: Apache-2.0
//! Locks a new name at its owner until the store has it. A bucket accepts both `a` and `a/`, and
//! the directory would hide the file. A creator checks the name again once it has the lock.

use std::{
    iter::successors,
    sync::Arc,
    time::{Duration, SystemTime},
};

use larder_client::{
    Caller,
    message::StatRequest,
    move_lock::{MoveGuard, MoveKind},
};
use larder_core::{Error, ErrorKind, Path, Result};
use larder_staging::{Draft, SaveTrigger};

use super::names::EntryLocation;
use crate::{
    directories::{CLOCK_SKEW_MAX, first_two},
    inodes::{Inode, child_path, parent_directory, split_path},
    request::current_grant,
    vfs::Vfs,
};

/// How long a save waits for its check. During an outage, the upload reports the error.
const STORE_WAIT_MAX: Duration = Duration::from_secs(1);
const HIDES_FILE: &str = "a file has replaced the directory of an upload, which now hides it; \
                          rename the directory";

impl Vfs {
    /// Locks the name of a new directory. Fails if another node is creating a file there.
    pub(super) async fn lock_new_directory(
        &self,
        at: &EntryLocation<'_>,
    ) -> Result<Option<MoveGuard>> {
        let marker = at.as_directory()?;
        let lock = self.namespace.filesystem.lock_move(MoveKind::Creation, &marker, &at.file);
        Ok(if self.is_shared { Some(lock.await?) } else { None })
    }

    /// Locks the name of a new file or link. Fails with `refusal` if a directory has taken it.
    pub(super) async fn lock_new_file(
        &self,
        at: &EntryLocation<'_>,
        refusal: fn(&Path) -> Error,
    ) -> Result<Option<MoveGuard>> {
        if !self.is_shared || !self.namespace.is_object_store(&at.file) {
            return Ok(None);
        }
        let filesystem = &self.namespace.filesystem;
        let lock = filesystem.lock_move(MoveKind::SharedCreation, &at.file, &at.file).await?;
        if self.is_hidden(&at.file).await? { Err(refusal(&at.file)) } else { Ok(Some(lock)) }
    }

    /// Returns whether `file` is a directory by now, or is below a file. The store is asked only if
    /// the cached lookups say so.
    pub(super) async fn is_hidden(&self, file: &Path) -> Result<bool> {
        let (namespace, mut path) = (&self.namespace, file.clone());
        let is_checked = self.is_shared && namespace.is_object_store(file);
        while let Some((parent, name)) = split_path(&path).filter(|_| is_checked) {
            match Box::pin(namespace.resolve_nofollow(&parent, name)).await.map(|it| it.inode) {
                Err(error) if error.kind() == ErrorKind::NotFound => {}
                Ok(Inode::Directory(found)) if path == *file => {
                    let listed =
                        namespace.filesystem.list(&current_grant(), first_two(&found)).await?;
                    return Ok(listed.page.first().is_some());
                }
                Ok(Inode::File(found, _)) if path != *file => {
                    return Ok(namespace.revalidated_status(&found).await.is_ok());
                }
                _ => break,
            }
            // After a removal in it, a lookup of the parent would cost a request.
            match Box::pin(namespace.filesystem.leading_keys(&parent, false)).await {
                Some(page) if page.first().is_none() => path = parent,
                _ => break,
            }
        }
        Ok(false)
    }

    /// Sets a draft aside if another node has made its name a directory, or its directory a file.
    /// No lock prevents that after a removal, or while this node is cut off.
    pub(super) async fn check_not_hidden(
        &self,
        draft: &Arc<Draft>,
        trigger: SaveTrigger,
    ) -> Result<()> {
        let path = draft.path();
        if !self.is_shared || !draft.has_unsaved_data() {
            return Ok(());
        }
        draft.mark_complete(trigger).await;
        match self.clock().timeout(STORE_WAIT_MAX, Box::pin(self.is_hidden(&path))).await {
            Some(Ok(true)) => Err(draft.give_way("a file and a directory would have one name")),
            _ => Ok(()),
        }
    }

    /// Fails if another node has replaced a directory above `file` with a file, during the upload
    /// that `began` at that time. The directory then hides that file.
    pub(super) async fn check_hides_nothing(&self, file: &Path, began: SystemTime) -> Result<()> {
        let (filesystem, directories) = (&self.namespace.filesystem, &self.directories);
        let above = successors(parent_directory(file), parent_directory);
        for directory in above.filter(|it| directories.may_be_removed(it)).collect::<Vec<_>>() {
            let Some((parent, name)) = split_path(&directory) else { break };
            directories.refresh(&directory).await;
            if directories.has_marker(&directory) {
                continue;
            }
            let other = child_path(&parent, name)?;
            let lock = filesystem.lock_move(MoveKind::Creation, &directory, &other).await;
            let found = filesystem.stat(&Caller::larder(), StatRequest::new(other.clone())).await;
            let since = began - CLOCK_SKEW_MAX;
            if lock.is_err() || found.is_ok_and(|it| it.status.modified.to_system_time() > since) {
                tracing::warn!(%file, hidden = %other, "{HIDES_FILE}");
                return Err(Error::stale(format!("{file}: {HIDES_FILE}")).permanent());
            }
        }
        Ok(())
    }

    /// Locks the name of an unsaved new file or append again, after a restart or a rename.
    pub(crate) async fn relock_name(&self, draft: &Arc<Draft>) {
        let (filesystem, path) = (&self.namespace.filesystem, &draft.path());
        if self.is_shared && draft.stored().is_none() {
            let is_exclusive = draft.claim.is_exclusive();
            let kind = if is_exclusive { MoveKind::Creation } else { MoveKind::SharedCreation };
            let lock = filesystem.lock_move(kind, path, path).await;
            draft.hold_name(lock.ok().filter(|_| draft.path() == *path));
        }
        let turn = filesystem.lock_move(MoveKind::Append, path, path);
        if self.is_shared
            && draft.has_unsaved_append()
            && let Some(Ok(turn)) = self.clock().timeout(STORE_WAIT_MAX, turn).await
        {
            self.hold_turn(Arc::clone(draft), turn);
        }
    }

    /// Calls [`Self::relock_name`] for each of `drafts`.
    pub(crate) async fn relock_names(self: Arc<Self>, drafts: Vec<(Path, Arc<Draft>)>) {
        for (_, draft) in &drafts {
            self.relock_name(draft).await;
        }
    }
}

pub(super) fn is_a_directory(path: &Path) -> Error {
    Error::is_a_directory(format!("another node has made {path} a directory, or its parent a file"))
}
