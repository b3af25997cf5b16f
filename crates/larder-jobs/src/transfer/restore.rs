// SPDX-License-Identifier: Apache-2.0
//! Behaviour specific to restoring a snapshot.
//!
//! A restore gives each file exactly the snapshot's metadata, even if its content already matches.
//! It writes and removes nothing through a link, because that would affect other files. The links
//! themselves come back in [`super::restore_links`].

use larder_core::{
    Error, ErrorKind, FileStatus, Key, Path, PosixMetadata, Result, SnapshotName, StoreKind,
    link::EntryOperation,
};
use larder_protocol::wire::job::SkipCriterion;
use larder_ufs::metadata::{differences, is_file, permissions};

use crate::{
    location::directory::{Entry, Location, concurrent_write_error},
    transfer::{copier::Copier, equality::MatchResult},
};

/// Returns whether `from` is a snapshot of `to`.
pub(crate) fn is_snapshot_of(from: &Location, to: &Location) -> bool {
    let origin = from.mount().and_then(|mount| SnapshotName::origin_in(mount.as_str()));
    from.kind() == StoreKind::Snapshot
        && origin == to.mount().map(|mount| mount.as_str())
        && from.prefix() == to.prefix()
}

impl Copier {
    /// Returns the kind of `to`'s store if the job restores a snapshot of `to`.
    pub(super) fn restored_store(&self, to: &Location) -> Option<StoreKind> {
        is_snapshot_of(&self.task.from, to).then(|| to.kind())
    }

    /// Whether the job is a restore that compares metadata: `snapshot restore`, or `--checksum`.
    pub(super) fn restores_metadata(&self, to: &Location) -> bool {
        self.task.options.same_by == Some(SkipCriterion::Checksum)
            && matches!(self.restored_store(to), Some(StoreKind::Objects | StoreKind::Directory))
    }

    /// Changes the result to `Differs` if a restore finds matching content but different metadata.
    pub(crate) async fn compare_restored_metadata(
        &self,
        result: MatchResult,
        from: &Entry,
        to: &Location,
        existing: Option<&Entry>,
    ) -> Result<MatchResult> {
        let existing =
            existing.filter(|_| result != MatchResult::Differs && self.restores_metadata(to));
        let Some(existing) = existing else { return Ok(result) };
        // A local file's version changes with its metadata, so equal versions imply equal metadata.
        if is_file(&existing.status) && existing.status.version == from.status.version {
            return Ok(result);
        }
        let (then, now) =
            tokio::try_join!(self.task.from.full_status(from), to.full_status(existing))?;
        if differences(&to.name(&from.key), &then, &now).is_empty() {
            Ok(result)
        } else if self.task.is_recent(to, &existing.status) && !existing.is_marker() {
            Err(concurrent_write_error(to, &from.key))
        } else {
            Ok(MatchResult::Differs)
        }
    }

    /// Sets the metadata of a file restored to a local directory. An ordinary write is not enough:
    /// it never widens the mode of the file it replaces, it stores the given mtime only as user
    /// metadata, and it does not mark a non-empty directory to be kept.
    pub(crate) async fn finish_restore(&self, from: &Entry, to: &Location) -> Result<()> {
        if !self.restores_metadata(to) || self.restored_store(to) != Some(StoreKind::Directory) {
            return Ok(());
        }
        let Some(Entry { status: now, .. }) = to.stat(&from.key).await? else {
            return if to.name(&from.key).ends_with('/') {
                to.make_directory(from).await
            } else {
                Ok(())
            };
        };
        let then = self.task.from.full_status(from).await?;
        let has_date = |it: &FileStatus| {
            let attributes = it.attributes.as_deref();
            attributes.is_some_and(|it| PosixMetadata::from_attributes(it).modified.is_some())
        };
        let mode = permissions(&then);
        let gained_date = has_date(&now) && !has_date(&then);
        if !gained_date && (mode.is_none() || mode == permissions(&now)) {
            return Ok(());
        }
        let mut attributes = *now.attributes.unwrap_or_default();
        attributes.user.retain(|(name, _)| !gained_date || name != "mtime");
        PosixMetadata { permissions: mode, modified: None }.apply_to(&mut attributes);
        to.set_attributes(&from.key, now.version, attributes).await.map(drop)
    }

    /// Returns whether a name in a restored directory links to the same file as in the snapshot. If
    /// so, restoring the target under its own name is enough.
    pub(crate) async fn is_restored_with_its_target(
        &self,
        from: &Entry,
        to: &Location,
    ) -> Result<bool> {
        if self.restored_store(to) != Some(StoreKind::Directory) || from.is_marker() {
            return Ok(false);
        }
        let (Some(top), Some(target)) = (to.resolve("").await, to.resolve(&from.key).await) else {
            return Ok(false);
        };
        let key = target.strip_prefix(top).ok().and_then(|key| key.to_str());
        let Some(key) = key.filter(|key| *key != from.key && self.task.file_list.is_none()) else {
            return Ok(false);
        };
        self.restores_same_file(from, key).await
    }

    /// Returns whether the job also restores `key`, and the snapshot has the file `from` there.
    pub(super) async fn restores_same_file(&self, from: &Entry, key: &str) -> Result<bool> {
        let target = self.task.from.stat(key).await?;
        Ok(target
            .is_some_and(|it| it.status.version == from.status.version && self.task.includes(&it)))
    }

    /// Refuses to modify anything behind a link when restoring `to`. `key` is the path to check: a
    /// file being written, or the parent of one being removed.
    pub(crate) async fn refuse_restore_through_link(&self, to: &Location, key: &str) -> Result<()> {
        match self.restored_store(to) {
            Some(StoreKind::Directory) => refuse_links_in(to, key).await,
            _ => Ok(()),
        }
    }
}

/// Fails if any part of the path of `key` is a symbolic link.
pub(super) async fn refuse_links_in(to: &Location, key: &str) -> Result<()> {
    let Location::Mount { filesystem, caller, directory, .. } = to else { return Ok(()) };
    let whole = format!("{}/", to.path(key)?.key.as_str().trim_end_matches('/'));
    for (end, _) in whole.match_indices('/').filter(|(end, _)| *end > 0) {
        let name = Path::new(directory.mount.clone(), Key::new(&whole[..end])?);
        match filesystem.writer().by_name(caller, name.clone(), EntryOperation::ReadLink).await {
            Ok(links) if links.is_empty() => {}
            Ok(_) => {
                return Err(Error::denied(format!(
                    "refusing to restore through the symbolic link {name}; remove it, \
                     then repeat the restore"
                )));
            }
            Err(error)
                if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) =>
            {
                break;
            }
            Err(error) => return Err(error),
        }
    }
    Ok(())
}
