// SPDX-License-Identifier: Apache-2.0
//! Keeps programs out of a directory that another node has removed. Programs still reach the
//! directory through a descriptor or a cached name, and a new key would create the directory again.
//!
//! A directory counts as removed only if it has been empty since its marker was deleted. `rmdir`
//! deletes the marker even if there is none. A directory that an S3 client merely empties stays
//! usable.
//!
//! `rmdir` also has the other mounts *detach* their inode, so that the inode does not lead into the
//! next directory of that name. A path can reach the inode for as long as the kernel has cached the
//! name.

use std::time::Duration;

use larder_client::{Change, Grant, move_lock::NameGuard};
use larder_core::{Error, ErrorKind, Path, Result};

use super::resolve::Resolver;
use crate::{
    inodes::{Inode, Stat, split_path},
    kernel_caches::SystemCall,
    names::EntryLocation,
    refusal::outdated_name,
    request::{Request, with_grant},
};

/// How long a call waits for the store. A directory stays usable during an outage.
const STORE_WAIT_MAX: Duration = Duration::from_secs(1);

impl Resolver {
    /// Claims a change that adds the entry `at`, once the store has the queued changes of its name.
    ///
    /// Fails with `NotFound` if the claim has waited for the removal of its directory.
    pub(crate) async fn claim_entry(
        &self,
        change: Change<'_>,
        at: &EntryLocation<'_>,
    ) -> Result<Option<NameGuard>> {
        self.names.wait_for_name(&at.file).await?;
        let claim = self.names.coordinator.claim(change).await?;
        Box::pin(self.check_directory(at.parent)).await?;
        Ok(claim)
    }

    /// Like [`Self::claim_entry`], for a file.
    ///
    /// Fails with `refusal` if a directory would hide it.
    pub(crate) async fn claim_file(
        &self,
        change: Change<'_>,
        at: &EntryLocation<'_>,
        refusal: fn(&Path) -> Error,
    ) -> Result<Option<NameGuard>> {
        if self.names.is_directory_queued(&at.directory) {
            return self.claim_entry(change, at).await;
        }
        self.names.wait_for_name(&at.file).await?;
        let claim = self.names.coordinator.claim_visible(change, &at.file, refusal).await?;
        Box::pin(self.check_directory(at.parent)).await?;
        Ok(claim)
    }

    /// Fails with `NotFound` if another node has removed the directory `number`.
    pub(crate) async fn check_directory(&self, number: u64) -> Result<()> {
        self.check_not_detached(number).await?;
        let directory = || self.names.directory(number).ok().flatten();
        let Some(path) = directory() else { return Ok(()) };
        let checked = self.check_not_removed(&path).await;
        // The inode may have followed a rename meanwhile.
        if checked.is_err() && directory() != Some(path) { Ok(()) } else { checked }
    }

    /// Fails if the directory `number` is detached: with `Stale` if its name has a new directory,
    /// so that the kernel repeats its lookup, and otherwise with `NotFound`.
    pub(crate) async fn check_not_detached(&self, number: u64) -> Result<()> {
        let Some(path) = self.cached_name_of_detached(number) else { return Ok(()) };
        Box::pin(self.check_not_removed(&path)).await?;
        Err(outdated_name())
    }

    /// Returns the path that a detached directory had, if the kernel may still follow that.
    pub(crate) fn cached_name_of_detached(&self, number: u64) -> Option<Path> {
        if !self.names.is_removed(number)
            || self.names.rename_locks.name_expiry(number) <= self.context.elapsed()
        {
            return None;
        }
        self.names.inodes.get(number)?.path().filter(|it| self.names.follows_renames(it))
    }

    /// Like [`Self::check_directory`], by path.
    pub(crate) async fn check_not_removed(&self, path: &Path) -> Result<()> {
        if !self.names.directories.may_be_removed(path) || !self.names.follows_renames(path) {
            return Ok(());
        }
        let Some((parent, name)) = split_path(path) else { return Ok(()) };
        let is_gone = Box::pin(with_grant(Grant::internal(), async {
            let is_missing = match self.namespace.resolve_nofollow(&parent, name).await {
                Ok(found) => !matches!(found.inode, Inode::Directory(_)),
                Err(error) => error.kind() == ErrorKind::NotFound,
            };
            is_missing && self.versions.has_local_entries(path).await.is_ok_and(|it| !it)
        }));
        match self.context.clock().timeout(STORE_WAIT_MAX, is_gone).await {
            Some(true) => Err(Error::not_found(format!("another client has removed {path}"))),
            _ => Ok(()),
        }
    }

    /// Shows no links for a removed directory. While its name is cached, fails with `Stale` once
    /// for each thread that uses a path, so that the kernel repeats the lookup.
    pub(crate) async fn show_removal(&self, request: Request, stat: Stat) -> Result<Stat> {
        if self.check_directory(stat.inode).await.is_ok() {
            return Ok(stat);
        }
        let call = self.caches.system_call(request.task()).await;
        if matches!(call, None | Some(SystemCall::ByPath))
            && self.names.rename_locks.needs_lookup(
                stat.inode,
                request.thread,
                self.context.elapsed(),
            )
        {
            return Err(outdated_name());
        }
        Ok(Stat { links: 0, ttl: Duration::ZERO, ..stat })
    }
}
