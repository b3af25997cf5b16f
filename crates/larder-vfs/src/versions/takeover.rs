// SPDX-License-Identifier: Apache-2.0
//! Lets a program write to a file that the kernel reads directly for others.
//!
//! The kernel can't be redirected from a backing file. Cached pages are immutable, so the backing
//! file leaves the cache before the first write. It becomes the draft's staged file, in which the
//! readers see each write. Writes still pass through this process, except those to a mapping
//! (`larder-staging/src/backing.rs`).

use std::{fs::File, os::unix::fs::MetadataExt, sync::Arc, time::Duration};

use larder_client::{Caller, FileHandle};
use larder_core::{Path, Result, unblock};

use super::state::Versions;
use crate::{
    handles::{BackingOwner, TakenFile},
    inodes::Inode,
    process::Mappings,
    refusal::busy,
    request::Request,
};

/// How often a writer checks whether other readers have left the file, in about a second. The pause
/// grows by a millisecond each time.
const CHECKS_MAX: u64 = 45;
/// The checks before a takeover. The release of a file that was just closed may be on its way.
const RELEASE_CHECKS: u64 = 5;

impl Versions {
    /// Returns whether the kernel may read the cache `file` of `path` directly: it never changes,
    /// or a writer could take it over.
    pub(crate) fn may_expose(
        &self,
        request: Request,
        number: u64,
        path: &Path,
        file: &File,
    ) -> bool {
        let is_writable = self.namespace.is_writable(path);
        let may_follow = self.coordinator.follows_edits() && !self.namespace.is_immutable(path);
        let drafts = self.names.drafts.as_ref().filter(|_| is_writable || may_follow);
        let Some(staging) = drafts.map(|it| &it.staging) else {
            return BackingOwner::freeze(file);
        };
        let owner = BackingOwner::new(staging, &path.mount);
        let can_take_over = self.caches.may_trace(request)
            && self.handles.files.io_modes.knows_all_files()
            && file
                .metadata()
                .is_ok_and(|it| self.handles.files.io_modes.is_exclusive(number, it.ino()));
        // A frozen file that another node edits is stranded, which its readers are told.
        let may_freeze = !is_writable || self.namespace.is_immutable(path);
        (can_take_over && owner.claim(file)) || (may_freeze && BackingOwner::freeze(file))
    }

    /// Holds the backing files of a previous process. Otherwise the cache would drop one as soon as
    /// another node edits the file, and its readers could not follow.
    pub(crate) async fn hold_adopted_backings(self: Arc<Self>) {
        let filesystem = &self.namespace.filesystem;
        let modes = &self.handles.files.io_modes;
        for number in modes.passthrough_inodes() {
            if let Some(Inode::File(path, status)) = self.names.inodes.get(number).as_deref()
                && let Ok(handle) = filesystem.reopen(&Caller::larder(), path, status.clone())
                && let Some(local) = filesystem.unverified_local_file(&handle).await
                && let Some(backing) = modes.backing(number)
            {
                backing.attach(local);
            }
        }
    }

    /// Takes the backing file of the inode `number` from the cache, if a program uses it.
    ///
    /// Fails if that program stays, and the file is gone from the cache or has other readers.
    pub(super) async fn take_over(
        &self,
        number: u64,
        handle: &FileHandle,
    ) -> Result<Option<TakenFile>> {
        // A reader that has outlasted one attempt is not about to leave.
        let has_refused =
            self.handles.files.io_modes.backing(number).is_some_and(|it| it.has_refused());
        if !has_refused {
            self.wait_for_release(number, RELEASE_CHECKS).await;
        }
        if !self.is_read_directly(number).await {
            return Ok(None);
        }
        let earlier =
            self.handles.files.io_modes.backing(number).and_then(|it| it.replace_taken(None));
        let taken = match earlier {
            None => self.take_from_cache(number, handle).await,
            earlier => earlier,
        };
        if taken.is_none() {
            if !has_refused {
                if let Some(backing) = self.handles.files.io_modes.backing(number) {
                    backing.record_refusal();
                }
                self.wait_for_release(number, CHECKS_MAX).await;
            }
            if self.is_read_directly(number).await {
                return Err(busy(handle.path()));
            }
        }
        Ok(taken)
    }

    /// A mapping of a file that has no handle is one of a backing file.
    async fn is_read_directly(&self, number: u64) -> bool {
        let modes = &self.handles.files.io_modes;
        modes.backing(number).is_some()
            || (modes.is_undecided(number) && self.may_be_mapped(number, Mappings::Shared).await)
    }

    async fn take_from_cache(&self, number: u64, handle: &FileHandle) -> Option<TakenFile> {
        let filesystem = &self.namespace.filesystem;
        let modes = &self.handles.files.io_modes;
        let file = match modes.backing(number).and_then(|it| it.file.get().cloned()) {
            Some(file) => file,
            None => filesystem.unverified_local_file(handle).await?.file,
        };
        let staging = Arc::clone(&self.names.drafts.as_ref()?.staging);
        let owner = BackingOwner::new(&staging, &handle.path().mount);
        let on_disk = file.metadata().ok()?.ino();
        let is_exclusive = || owner.owns(&file) && modes.is_exclusive(number, on_disk);
        let linked = is_exclusive().then(|| Arc::clone(&file))?;
        let staged = unblock(move || staging.link(&linked)).await.ok()?.ok()?;
        for pause in (0..CHECKS_MAX).map(Duration::from_millis) {
            if let Some(backing) = modes.backing(number) {
                backing.unpin();
            }
            let cache = Arc::clone(filesystem);
            let cached = Arc::clone(&file);
            if unblock(move || cache.give_up_local_file(&cached)).await.ok()?.ok()? {
                return is_exclusive().then_some(TakenFile { staged, on_disk });
            }
            filesystem.clock().sleep(pause).await;
        }
        None
    }

    async fn wait_for_release(&self, number: u64, checks: u64) {
        for pause in
            (0..checks).take_while(|_| self.handles.files.io_modes.backing(number).is_some())
        {
            self.context.clock().sleep(Duration::from_millis(pause)).await;
        }
    }
}
