// SPDX-License-Identifier: Apache-2.0
//! Brings the bytes of stored versions to the staging disk: for a draft's writes, and for programs
//! that have a version open while it is removed.
//!
//! A large object is staged as holes, which are filled only where it is written; see
//! [`crate::sparse`]. Any other file is copied whole.

use std::{ops::Range, sync::Arc};

use larder_client::Caller;
use larder_core::{
    Error, FileStatus, Path, Result, StoreKind,
    request::{Wait, waiting},
    unblock,
};

use crate::{
    cancellation::Cancellation,
    draft::{DataSource, Draft, DraftState},
    late::is_gone,
    sparse::{BaseReader, StoredFile},
    staging::{CHUNK, StagedFile, Staging, is_disk_full},
    streaming::MULTIPART_LENGTH_MIN,
};

impl Draft {
    /// Waits until a write or resize that returned `None` can be retried, first staging the stored
    /// version or downloading the blocks that the write needs. With `length`, a stored version is
    /// also resized, so that data beyond that length is not downloaded.
    ///
    /// Fails if reading from the store or writing to the staging disk fails.
    pub async fn ready(
        self: &Arc<Self>,
        length: Option<u64>,
        cancellation: &Cancellation,
    ) -> Result<()> {
        let advanced = self.upload_advanced.notified();
        let DataSource::Staged(staged) = self.source() else {
            return self.stage(length, cancellation).await;
        };
        if self.is_acknowledged() {
            return self.wait_for_upload().await;
        }
        if !self.lock().sending.is_empty() {
            advanced.await;
        }
        for blocks in staged.take_wanted() {
            // An upload or a rename replaces the version that has the bytes.
            let _lock = waiting(Wait::Store, self.operation_lock.lock()).await;
            let downloaded = self.staging.download(&staged, blocks.clone(), cancellation).await;
            // As changed bytes, they stay on the disk until the write has come back.
            staged.record_change(&blocks);
            if let Err(error) = downloaded
                && !self.make_room(&mut self.lock(), &staged, &error)
            {
                return Err(error);
            }
        }
        self.wait_for_room().await;
        Ok(())
    }

    /// Downloads the stored version to the staging disk if the draft is open. Call this before that
    /// version is removed from the store. Of a large file that is gone already, or does not fit on
    /// the disk, only the changed bytes stay readable.
    pub async fn preserve(self: &Arc<Self>) -> Result<()> {
        if !self.is_open() {
            return Ok(());
        }
        if matches!(self.source(), DataSource::Stored(_)) {
            self.stage(None, &Cancellation::default()).await?;
        }
        if !self.lock().has_holes() {
            return Ok(());
        }
        let _lock = self.operation_lock.lock().await;
        match self.download_all().await {
            Err(error) if is_gone(&error) || is_disk_full(&error) => Ok(()),
            downloaded => downloaded,
        }
    }

    /// Fills all holes, if the disk has room for that. The caller holds the operation lock.
    pub(crate) async fn download_all(&self) -> Result<()> {
        let DataSource::Staged(staged) = self.source() else { return Ok(()) };
        let missing = staged.holes().iter().map(|it| it.end - it.start).sum();
        if missing == 0 {
            return Ok(());
        }
        self.staging.check_fits(missing)?;
        self.staging.download(&staged, 0..u64::MAX, &Cancellation::default()).await
    }

    /// Gives the draft a staged file with the content of its stored version.
    async fn stage(
        self: &Arc<Self>,
        length: Option<u64>,
        cancellation: &Cancellation,
    ) -> Result<()> {
        let _lock = self.operation_lock.lock().await;
        let DataSource::Stored(file) = self.source() else { return Ok(()) };
        let kept = 0..file.handle.status().length.min(length.unwrap_or(u64::MAX));
        let permit = Arc::clone(&file.read_permits).acquire_owned().await;
        let _permit = permit.expect("the semaphore is never closed");
        let draft = Arc::clone(self);
        let cancellation = cancellation.clone();
        let staged = unblock(move || {
            let staging = &draft.staging;
            let staged = Arc::new(staging.create()?);
            let ranges = std::slice::from_ref(&kept);
            let taken = staging.take_ranges(&file, ranges, &staged, kept.end, &cancellation);
            let now = staging.now();
            let moved = taken
                .and_then(|()| cancellation.run(|| draft.switch_to_staged(&staged, length, now)));
            moved.inspect_err(|_| staged.remove())
        });
        waiting(Wait::Store, staged).await?
    }
}

impl DraftState {
    /// Returns whether some of the draft's bytes are only in a stored version.
    pub(crate) fn has_holes(&self) -> bool {
        matches!(&self.source, DataSource::Staged(staged) if staged.has_holes())
    }
}

impl Staging {
    /// Copies a version to a file on the staging disk, which is removed when dropped. Blocks.
    ///
    /// Fails if reading from the store or writing to the staging disk fails.
    pub fn copy_of(&self, file: &StoredFile) -> Result<Arc<StagedFile>> {
        let mut staged = self.create()?;
        staged.is_temporary = true;
        staged.put_label(file.handle.path())?;
        let staged = Arc::new(staged);
        self.copy(file, 0..file.handle.status().length, &staged, &Cancellation::default())?;
        self.copies.add(file.handle.path(), &staged);
        Ok(staged)
    }

    /// Gives `staged` the bytes that `file` has in `ranges`, and the length `length`. Blocks.
    pub(crate) fn take_ranges(
        &self,
        file: &Arc<StoredFile>,
        ranges: &[Range<u64>],
        staged: &StagedFile,
        length: u64,
        cancellation: &Cancellation,
    ) -> Result<()> {
        let ranges = Vec::from_iter(ranges.iter().filter(|it| !it.is_empty()).cloned());
        let shared = length.min(file.handle.status().length);
        if staged.has_holes() || self.may_have_holes(staged, file.handle.path(), shared) {
            staged.set_length(length)?;
            return staged.refer_to(self.reader(Arc::clone(file)), &ranges);
        }
        staged.forget_base();
        ranges.into_iter().try_for_each(|it| self.copy(file, it, staged, cancellation))?;
        staged.set_length(length)
    }

    /// Fills the holes of `staged` in `range`.
    async fn download(
        self: &Arc<Self>,
        staged: &Arc<StagedFile>,
        range: Range<u64>,
        cancellation: &Cancellation,
    ) -> Result<()> {
        let staging = Arc::clone(self);
        let staged = Arc::clone(staged);
        let cancellation = cancellation.clone();
        let fill = move || {
            staged.fill(range, |block, write| {
                staging.check_room(block.start, (block.end - block.start) as usize)?;
                cancellation.run(write)
            })
        };
        waiting(Wait::Store, unblock(fill)).await?
    }

    /// Makes a draft read its holes from its stored version, which is a copy of
    /// `earlier`, or an upload of the draft since then.
    pub(crate) fn follow_base(&self, state: &DraftState, earlier: Option<&FileStatus>) {
        if let (DataSource::Staged(staged), Some(stored)) = (&state.source, state.target.stored())
            && earlier.is_some_and(|it| staged.has_base(&it.version))
        {
            staged.replace_base(stored, self.opener(&state.path));
        }
    }

    /// Returns whether `staged`, which has `length` bytes for `path`, may leave some in the store.
    ///
    /// A small file is sent in one request anyway. The files of other stores than object stores
    /// change in place, and get another version when their mode or their links change.
    pub(crate) fn may_have_holes(&self, staged: &StagedFile, path: &Path, length: u64) -> bool {
        length >= MULTIPART_LENGTH_MIN
            && self.filesystem.kind(&path.mount) == StoreKind::Objects
            && !staged.is_backing()
    }

    /// Returns a function that opens a version of `path` for the holes of a staged file.
    pub(crate) fn opener(&self, path: &Path) -> impl FnOnce(&FileStatus) -> Option<BaseReader> {
        move |version| {
            let _runtime = self.runtime.enter();
            let handle = self.filesystem.reopen(&Caller::larder(), path, version.clone()).ok()?;
            Some(self.reader(Arc::new(StoredFile::with_own_permits(handle))))
        }
    }

    fn reader(&self, file: Arc<StoredFile>) -> BaseReader {
        BaseReader { file, filesystem: Arc::clone(&self.filesystem), runtime: self.runtime.clone() }
    }

    /// Copies a range of `file` to `staged`, unless cancelled.
    fn copy(
        &self,
        file: &StoredFile,
        Range { start, end }: Range<u64>,
        staged: &StagedFile,
        cancellation: &Cancellation,
    ) -> Result<()> {
        let mut buffer = vec![0; CHUNK.min(usize::try_from(end).unwrap_or(CHUNK))];
        let mut position = start;
        while position < end {
            let size = usize::try_from(end - position).unwrap_or(CHUNK).min(CHUNK);
            let count = self.filesystem.read_at(&file.handle, position, &mut buffer[..size])?;
            if count == 0 {
                return Err(Error::internal(
                    "a stored version is shorter than its reported length",
                ));
            }
            self.check_room(position, count)?;
            cancellation.run(|| staged.write(&buffer[..count], position))?;
            position += count as u64;
        }
        Ok(())
    }
}
