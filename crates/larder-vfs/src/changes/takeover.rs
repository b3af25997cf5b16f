// SPDX-License-Identifier: Apache-2.0
//! Lets a program write to a file that the kernel reads directly for others.
//!
//! The kernel can't be redirected from a backing file. So the cache gives that file up, and it
//! becomes the draft's staged file, in which the readers see each write. Writes still pass through
//! this process, except those to a mapping (`larder-staging/src/backing.rs`).
//!
//! A mapping of a backing file does not keep its handle open, so mappings are looked for in /proc.

use std::{fs::File, os::unix::fs::MetadataExt, sync::Arc, time::Duration};

use larder_client::FileHandle;
use larder_core::{Error, Path, RetryPolicy};
use larder_staging::{Draft, StagedFile};
use tokio::task::spawn_blocking;

use crate::{
    Refusal, Request, Vfs,
    handles::{BackingOwner, DraftHold},
    process::{self, INSPECTION_TIMEOUT, Mappings},
};

/// How often a writer checks whether other readers have left the file, in about a second. The pause
/// grows by a millisecond each time.
const CHECKS_MAX: u64 = 45;
/// The checks before a takeover. The release of a file that was just closed may be on its way.
const RELEASE_CHECKS: u64 = 5;
/// The pauses between two searches for mappings.
const MAPPING_POLL: RetryPolicy =
    RetryPolicy::exponential(Duration::from_millis(250), Duration::from_secs(4));

impl Vfs {
    /// Returns whether the kernel may read the cache `file` of `path` directly: it never changes,
    /// or a writer could take it over.
    pub(crate) fn may_expose(&self, request: Request, path: &Path, file: &File) -> bool {
        let Ok(staging) = self.drafts_of(path).map(|it| &it.staging) else {
            return BackingOwner::freeze(file);
        };
        let owner = BackingOwner::new(staging, &path.mount);
        (self.may_trace(request) && staging.can_link(file) && owner.claim(file))
            || (self.namespace.is_immutable(path) && BackingOwner::freeze(file))
    }

    /// Takes the backing file of the inode `number` from the cache, if a program uses it and no
    /// other reader does. Returns it with its inode number on disk.
    pub(super) async fn take_over(
        &self,
        number: u64,
        handle: &FileHandle,
    ) -> Option<(StagedFile, u64)> {
        self.wait_for_release(number, RELEASE_CHECKS).await;
        if self.files.io_modes.backing(number).is_none()
            && !self.is_mapped(number, Mappings::Shared).await
        {
            return None;
        }
        let taken = self.take_from_cache(number, handle).await;
        if taken.is_none() {
            self.wait_for_release(number, CHECKS_MAX).await;
        }
        taken
    }

    /// Keeps a draft with a backing file until `mappings` of it are gone, and then saves what was
    /// written to them.
    pub(crate) fn hold_while_mapped(self: &Arc<Self>, draft: &Arc<Draft>, mappings: Mappings) {
        let Some(draft) = draft.backing_number().and_then(|_| DraftHold::new(self, draft)) else {
            return;
        };
        let (vfs, clock) = (Arc::downgrade(self), self.namespace.filesystem().clock().clone());
        self.runtime.spawn(async move {
            for searches in 0.. {
                clock.sleep(MAPPING_POLL.base_delay(searches)).await;
                let Some(vfs) = vfs.upgrade() else { return };
                // An open handle can still be mapped.
                let is_open = mappings == Mappings::Shared
                    && vfs.files.io_modes.backing(draft.number).is_some();
                if !is_open && !vfs.is_mapped(draft.number, mappings).await {
                    break;
                }
            }
            if let Err(error) = draft.detect_mapped_writes().await {
                let path = draft.path();
                tracing::warn!(%path, %error, "cannot check a mapped file for changes");
            }
        });
    }

    async fn take_from_cache(&self, number: u64, handle: &FileHandle) -> Option<(StagedFile, u64)> {
        let (filesystem, modes) = (self.namespace.filesystem(), &self.files.io_modes);
        let file = match modes.backing(number).and_then(|it| it.unpin()) {
            Some(file) => file,
            None => filesystem.unverified_local_file(handle).await?,
        };
        let staging = Arc::clone(&self.drafts.as_ref()?.staging);
        let (owner, on_disk) =
            (BackingOwner::new(&staging, &handle.path().mount), file.metadata().ok()?.ino());
        let is_exclusive = || owner.owns(&file) && modes.is_exclusive(number, on_disk);
        let linked = is_exclusive().then(|| Arc::clone(&file))?;
        let staged = spawn_blocking(move || staging.link(&linked)).await.ok()?.ok()?;
        for pause in (0..CHECKS_MAX).map(Duration::from_millis) {
            // The readers may have closed the file and opened it again.
            modes.backing(number).map(|it| it.unpin());
            let (cache, cached) = (Arc::clone(filesystem), Arc::clone(&file));
            if spawn_blocking(move || cache.give_up_local_file(&cached)).await.ok()?.ok()? {
                return is_exclusive().then_some((staged, on_disk));
            }
            filesystem.clock().sleep(pause).await;
        }
        None
    }

    async fn wait_for_release(&self, number: u64, checks: u64) {
        for pause in (0..checks).take_while(|_| self.files.io_modes.backing(number).is_some()) {
            self.namespace.filesystem().clock().sleep(Duration::from_millis(pause)).await;
        }
    }

    /// Returns whether any program may have such a mapping of the inode `number`.
    async fn is_mapped(&self, number: u64, mappings: Mappings) -> bool {
        let search = spawn_blocking(move || process::is_mapped(number, mappings));
        tokio::select! {
            found = search => found.unwrap_or(true),
            () = self.namespace.filesystem().clock().sleep(INSPECTION_TIMEOUT) => true,
        }
    }
}

/// Returns the error for a writer that can't share the backing file of `path`.
pub(super) fn busy(path: &Path) -> Error {
    Refusal::Busy.error(format!(
        "cannot write to {path} while the kernel reads it directly for another program; replace \
         it with a rename, or set fuse.passthrough = \"off\""
    ))
}
