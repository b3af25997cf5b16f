// SPDX-License-Identifier: Apache-2.0
//! Serves a rename: authorizes it, and resumes it or takes it through its `steps`.

use std::{pin::pin, sync::Arc};

use larder_client::{Grant, write::Precondition};
use larder_core::Result;

use super::{
    failure::{Failure, Step},
    state::Renames,
    steps::Requested,
};
use crate::{
    inodes::Inode,
    names::{EntryLocation, EntryName},
    process::ProcessTask,
    rename_locks::{Intent, is_at_or_below},
    request::{Request, current_grant, with_grant},
};

impl Renames {
    /// Renames a file or directory. Unless `replaces` is set, the new name must not exist.
    pub(crate) async fn rename(
        self: &Arc<Self>,
        request: Request,
        old: &EntryName,
        new: &EntryName,
        replaces: bool,
    ) -> Result<()> {
        let only_if = (!replaces).then_some(Precondition::Absent);
        let _paths = self.names.lock_paths(Intent::Change, &[old.parent, new.parent]).await;
        self.resolver.bulk.record_removal(request);
        let rename = pin!(async {
            let grant = self.authorize_rename(old, new).await?;
            self.resolver.check_directory(new.parent).await?;
            let renaming = Box::pin(self.rename_once(old, new, only_if, request.task()));
            let renamed = with_grant(grant, renaming).await;
            Ok(renamed.map_err(|it| Failure { is_repeat: self.context.is_repeat(), ..it }))
        });
        let served = self.locks.serve_change(request, None, rename).await;
        let renamed = served.map_err(Failure::from).flatten().map_err(|failure| {
            self.log_failure(old, new, &failure);
            failure.error
        });
        Box::pin(self.locks.rename_locks_of_files()).await;
        self.locks.end_reservations(request.id.number());
        renamed
    }

    async fn authorize_rename(self: &Arc<Self>, old: &EntryName, new: &EntryName) -> Result<Grant> {
        let grant = current_grant();
        if !self.names.is_restricted(&grant) {
            return Ok(grant);
        }
        let moved = match self.names.repeated_subject() {
            Some((_, inode)) => Inode::clone(&inode),
            None => Box::pin(self.resolver.lookup_visible(old)).await?.inode,
        };
        self.names.authorize_move(&moved, old, new).await
    }

    /// Like [`Self::move_entry`], but a repeat continues where the previous process stopped.
    async fn rename_once(
        self: &Arc<Self>,
        old: &EntryName,
        new: &EntryName,
        mut only_if: Option<Precondition>,
        renamer: ProcessTask,
    ) -> Result<(), Failure> {
        [old, new].into_iter().try_for_each(|it| self.names.check_holds_no_mount(it))?;
        let from = self.names.locate(old)?;
        let to = self.names.locate(new)?;
        let _links = self.handles.open_links.lock_for_rename(&from.file).await;
        if let Some((number, inode)) = self.names.repeated_subject() {
            let is_done = match &*inode {
                Inode::Directory(_) => self.resume_directory(number, old, &from, &to).await?,
                _ => self.resume_file(number, &inode, old, new).await?,
            };
            if is_done {
                self.on_renamed(number, &from, &to);
                return Ok(());
            }
            if only_if.is_some()
                && let Some(copy) = self.find_copy(&inode, new).await?
            {
                only_if = Some(Precondition::Matches(copy));
            }
        } else if self.context.is_repeat() && self.is_gone(old).await? && !self.is_gone(new).await?
        {
            // The kernel had no inode of the version that was renamed, so there is none to rebind.
            self.handles.open_links.rename(&from.file, &to.file);
            return Ok(());
        }
        if !is_at_or_below(&to.directory, &from.directory) {
            Box::pin(self.names.directories.keep(&from.directory, &from.file)).await?;
        }
        Box::pin(Self::move_entry(Requested { renames: self, old, new, only_if, renamer })).await
    }

    /// Takes a rename through its steps.
    async fn move_entry(requested: Requested<'_>) -> Result<(), Failure> {
        let Some(prepared) = requested.prepare().await? else { return Ok(()) };
        let moved = prepared.move_data().await.map_err(|it| Step::Move.failed(it))?;
        moved.finish().await.map_err(|it| Step::Finish.failed(it))
    }

    /// Updates the times of a renamed inode and of both directories, and the names of open links.
    pub(super) fn on_renamed(
        self: &Arc<Self>,
        number: u64,
        from: &EntryLocation<'_>,
        to: &EntryLocation<'_>,
    ) {
        self.handles.open_links.rename(&from.file, &to.file);
        self.names.touch_ctime(number);
        if let Some(inode) = self.names.inodes.get(number) {
            self.caches.index_name(number, &inode);
        }
        self.names.directories.on_added(&to.directory);
        self.names.directories.on_removed(&from.directory);
    }
}
