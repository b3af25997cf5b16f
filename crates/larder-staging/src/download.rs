// SPDX-License-Identifier: Apache-2.0
//! Copies stored versions to the staging disk, for a draft's first write and for readers.

use std::{ops::Range, sync::Arc};

use larder_client::FileHandle;
use larder_core::{
    Error, Result,
    request::{Wait, waiting},
};
use tokio::task::spawn_blocking;

use crate::{
    cancellation::Cancellation,
    draft::{DataSource, Draft, StoredFile},
    staging::{CHUNK, StagedFile, Staging},
};

impl Draft {
    /// Waits until a write or resize that returned `None` can be retried, first downloading the
    /// stored version to the staging disk if necessary. With `length`, the file is also resized, so
    /// that data beyond that length is not downloaded.
    ///
    /// Fails if reading from the store or writing to the staging disk fails.
    pub async fn ready(
        self: &Arc<Self>,
        length: Option<u64>,
        cancellation: &Cancellation,
    ) -> Result<()> {
        let advanced = self.upload_advanced.notified();
        if matches!(self.source(), DataSource::Stored(_)) {
            return self.stage(length, cancellation).await;
        }
        if self.is_acknowledged() {
            return self.wait_for_upload().await;
        }
        if !self.lock().sending.is_empty() {
            advanced.await;
        }
        self.wait_for_room().await;
        Ok(())
    }

    /// Downloads the stored version to the staging disk if the draft is open. Call this before that
    /// version is removed from the store.
    pub async fn preserve(self: &Arc<Self>) -> Result<()> {
        match self.source() {
            DataSource::Stored(_) if self.is_open() => {
                self.stage(None, &Cancellation::default()).await
            }
            _ => Ok(()),
        }
    }

    /// Copies the store's version to local disk.
    async fn stage(
        self: &Arc<Self>,
        length: Option<u64>,
        cancellation: &Cancellation,
    ) -> Result<()> {
        let _lock = self.operation_lock.lock().await;
        let DataSource::Stored(file) = self.source() else { return Ok(()) };
        let kept = file.handle.status().length.min(length.unwrap_or(u64::MAX));
        let permit = Arc::clone(&file.read_permits).acquire_owned().await;
        let _permit = permit.expect("the semaphore is never closed");
        let draft = Arc::clone(self);
        let cancellation = cancellation.clone();
        let copied = spawn_blocking(move || {
            let filesystem = &draft.staging.filesystem;
            let staged = Arc::new(draft.staging.create()?);
            let copied = copy(&draft.staging, &file.handle, &staged, 0..kept, &cancellation);
            let now = filesystem.clock().now().to_system_time();
            let moved = copied
                .and_then(|()| cancellation.run(|| draft.switch_to_staged(&staged, length, now)));
            moved.inspect_err(|_| staged.remove())
        });
        waiting(Wait::Store, copied).await.map_err(Error::from_join)?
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
        let all = 0..file.handle.status().length;
        copy(self, &file.handle, &staged, all, &Cancellation::default())?;
        self.copies.add(file.handle.path(), &staged);
        Ok(staged)
    }
}

/// Copies a range of `file` to `staged`, unless cancelled.
pub(crate) fn copy(
    staging: &Staging,
    file: &FileHandle,
    staged: &StagedFile,
    Range { start, end }: Range<u64>,
    cancellation: &Cancellation,
) -> Result<()> {
    let mut buffer = vec![0; CHUNK.min(usize::try_from(end).unwrap_or(CHUNK))];
    let mut position = start;
    while position < end {
        let size = usize::try_from(end - position).unwrap_or(CHUNK).min(CHUNK);
        let count = staging.filesystem.read_at(file, position, &mut buffer[..size])?;
        if count == 0 {
            return Err(Error::internal("a stored version is shorter than its reported length"));
        }
        staging.check_room(position, count)?;
        cancellation.run(|| staged.write(&buffer[..count], position))?;
        position += count as u64;
    }
    if start == 0 {
        staged.unchanged.lock().record_download(file.status().version.clone(), end);
    }
    Ok(())
}
