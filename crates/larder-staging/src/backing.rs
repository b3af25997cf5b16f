// SPDX-License-Identifier: Apache-2.0
//! Drafts whose staged file is a *backing file*: one that the kernel reads and maps directly.
//!
//! Such a file comes from the cache, by a hard link. Writes through a shared mapping reach it
//! without a request, so each save compares its digest with that of the last save. The digest is
//! an extended attribute of the file, where the next process finds it too.
//!
//! If the cache is on another file system, the hard link stays there, and the staging directory has
//! a symbolic link to it. The cache stays disposable: such a draft is never queued, so its `close`
//! succeeds only once the store has the file. If the draft is kept aside, its data is copied.

use std::{
    fs::{self, File},
    io,
    os::{
        fd::AsRawFd,
        unix::fs::{MetadataExt, symlink},
    },
    path::Path as LocalPath,
    sync::{Arc, atomic::Ordering},
};

use larder_core::{Result, unblock};
use rustix::fs::{AtFlags, CWD, XattrFlags, fgetxattr, fsetxattr, linkat};
use xxhash_rust::xxh3::Xxh3;

use crate::{
    DataSource, Draft, StagedFile, Staging,
    change_set::{ChangeShape, EditKind},
    staging::{CHUNK, failed},
};

const DIGEST: &str = "user.larder.digest";

type Digest = [u8; 16];

impl Staging {
    /// Returns the staging directory.
    pub fn directory(&self) -> &LocalPath {
        &self.directory
    }

    /// Links a backing file into the staging directory, until it is dropped or given to
    /// [`Draft::with_backing`]. Blocks, and reads all of it.
    ///
    /// Fails if the file has been deleted, or the disk fails.
    pub fn link(&self, file: &File) -> Result<StagedFile> {
        let source = format!("/proc/self/fd/{}", file.as_raw_fd());
        let path = self.new_path();
        let writable = File::options().read(true).write(true).open(&source);
        let mut staged = StagedFile::new(writable.map_err(|it| failed(&path, it))?, path);
        staged.is_temporary = true;
        staged.link_to(source.as_ref()).map_err(|error| staged.failed(error))?;
        staged.record_digest(staged.digest()?).map(|()| staged)
    }
}

impl Draft {
    /// Gives a new draft the backing file that has the data of its stored version.
    #[must_use]
    pub fn with_backing(self, mut file: StagedFile) -> Self {
        file.is_temporary = false;
        self.lock().source = DataSource::Staged(Arc::new(file));
        self
    }

    /// Returns the inode number of the staged file on its disk, if it is a backing file.
    pub fn backing_number(&self) -> Option<u64> {
        Some(self.backing()?.file.metadata().ok()?.ino())
    }

    /// Counts the writes through mappings of a backing file as a change.
    pub async fn detect_mapped_writes(self: &Arc<Self>) -> Result<()> {
        let Some(staged) = self.backing() else { return Ok(()) };
        let _lock = self.operation_lock.lock().await;
        let draft = Arc::clone(self);
        let detect = move || {
            let is_only_appended = draft.is_only_appended(&staged)?;
            let Some(digest) = staged.changed_digest()? else { return Ok(()) };
            let mut state = draft.lock();
            let all = 0..state.stat.length;
            state.streaming.invalidate(&all);
            state.edits.edited = state.bytes.made;
            if !is_only_appended {
                state.record_edit(EditKind::Other, all.clone(), &staged);
            }
            if state.bytes.are_saved() && !is_only_appended {
                draft.prepare_write(&mut state, EditKind::Other, all)?;
                state.bytes.made += 1;
                state.stat.modified = draft.staging.now();
            }
            drop(state);
            staged.record_digest(digest)
        };
        unblock(detect).await?
    }

    /// Returns whether a shared log has only grown since its last digest. Blocks.
    fn is_only_appended(&self, staged: &StagedFile) -> Result<bool> {
        let state = self.lock();
        if state.edits.mount.is_none()
            || state.edits.appended == 0
            || state.edits.unsaved.shape != ChangeShape::Appends
        {
            return Ok(false);
        }
        let length = match staged.digested.load(Ordering::Relaxed) {
            0 => state.base_length(),
            digested => digested,
        };
        drop(state);
        Ok(staged.recorded_digest() == Some(staged.digest_up_to(length)?))
    }

    fn backing(&self) -> Option<Arc<StagedFile>> {
        let DataSource::Staged(staged) = self.source() else { return None };
        staged.is_backing().then_some(staged)
    }
}

impl StagedFile {
    /// Makes the file's path lead to the open file that `source` names in /proc.
    fn link_to(&self, source: &LocalPath) -> io::Result<()> {
        let link = |path: &LocalPath| linkat(CWD, source, CWD, path, AtFlags::SYMLINK_FOLLOW);
        match link(&self.path) {
            Err(rustix::io::Errno::XDEV) => {}
            linked => return Ok(linked?),
        }
        let in_cache = fs::read_link(source)?.with_file_name(format!("staged-{}", self.name()));
        // In this order, a crash leaves nothing in the cache that the next process cannot find.
        symlink(&in_cache, &self.path)?;
        Ok(link(&in_cache)?)
    }

    /// Returns whether the kernel may read and write the file without a request.
    pub(crate) fn is_backing(&self) -> bool {
        self.recorded_digest().is_some()
    }

    /// Returns the digest of a backing file, if it differs from the recorded one. Blocks.
    pub(crate) fn changed_digest(&self) -> Result<Option<Digest>> {
        let Some(recorded) = self.recorded_digest() else { return Ok(None) };
        Ok(Some(self.digest()?).filter(|it| *it != recorded))
    }

    /// Records the digest of a backing file that Larder itself has changed. Blocks.
    pub(crate) fn update_digest(&self) -> Result<()> {
        self.changed_digest()?.map_or(Ok(()), |it| self.record_digest(it))
    }

    fn digest(&self) -> Result<Digest> {
        let length = self.file.metadata().map_err(|error| self.failed(error))?.len();
        self.digested.store(length, Ordering::Relaxed);
        self.digest_up_to(length)
    }

    fn digest_up_to(&self, length: u64) -> Result<Digest> {
        let mut hasher = Xxh3::new();
        let mut chunk = vec![0; CHUNK];
        for offset in (0..length).step_by(CHUNK) {
            let size = (length - offset).min(CHUNK as u64) as usize;
            let count = self.read(&mut chunk[..size], offset)?;
            hasher.update(&chunk[..count]);
        }
        Ok(hasher.digest128().to_le_bytes())
    }

    fn recorded_digest(&self) -> Option<Digest> {
        let mut digest = Digest::default();
        fgetxattr(&self.file, DIGEST, &mut digest).ok().map(|_| digest)
    }

    fn record_digest(&self, digest: Digest) -> Result<()> {
        fsetxattr(&self.file, DIGEST, &digest, XattrFlags::empty())
            .map_err(|errno| self.failed(errno.into()))
    }
}
