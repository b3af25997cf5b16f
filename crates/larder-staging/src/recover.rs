// SPDX-License-Identifier: Apache-2.0
//! Crash recovery for the uploads and renames that a previous process left unfinished.
//!
//! A file that was closed or synced enters the queue again, at its recorded place if it has one.
//! Like any late upload, it replaces only the version that it was based on. All other files are
//! kept aside, because a partial file could overwrite a complete one. The exception is the drafts
//! of an adopted mount that programs have open: they simply continue.

use std::{collections::HashSet, path::PathBuf, sync::Arc, time::SystemTime};

use larder_client::Caller;
use larder_core::{Path, PosixMetadata, Result, Version};

use crate::{
    change_set::ChangeSet,
    draft::{DataSource, Draft},
    drafts::Drafts,
    journal::{DirectoryRename, RenameJournal},
    queue::{Sender, adopt_synced_queue},
    staging::{Completeness, DraftRecord, StagedFile, Staging, failed, label_of},
    stat::StatFields,
    upload::RELOCATED,
    upload_target::{TargetEvent, UploadTarget},
};

/// The recovery work that needs access to the stores.
#[derive(Debug)]
pub struct Recovery {
    unfinished: Vec<(RenameJournal, DirectoryRename)>,
    overdue: Vec<OverdueFile>,
    aside: Vec<FileKeptAside>,
}

/// A file that recovery has kept aside instead of uploading it.
#[derive(Debug)]
struct FileKeptAside {
    /// Where the file is kept on local disk.
    local_path: PathBuf,
    staged: Arc<StagedFile>,
    record: DraftRecord,
}

/// A complete file whose close was not acknowledged. It is already visible as a draft.
#[derive(Debug)]
struct OverdueFile {
    draft: Arc<Draft>,
    /// Holds its upload back until the interrupted directory renames have ended.
    sender: Sender,
}

impl OverdueFile {
    fn of(draft: &Arc<Draft>) -> Option<Self> {
        let sender = if draft.is_acknowledged() { None } else { draft.sender() }?;
        Some(Self { draft: Arc::clone(draft), sender })
    }
}

impl Drafts {
    /// Starts recovery. Complete files become drafts immediately, and all others are kept aside
    /// before they can be opened.
    pub fn recover(&self) -> Result<Recovery> {
        let directory = &self.staging.directory;
        adopt_synced_queue(directory).map_err(|error| failed(directory, error))?;
        self.recover_except(&HashSet::new(), None)
    }

    /// Like [`Drafts::recover`], for an adopted mount that was first mounted at `mounted`. Call it
    /// after restoring the drafts, their opens and the copies for readers.
    pub fn recover_adopted(
        &self,
        restored: &[Arc<Draft>],
        mounted: SystemTime,
    ) -> Result<Recovery> {
        let copies = self.staging.copies.below(|_| true);
        let files = copies.iter().flat_map(|it| [it.path.clone(), label_of(&it.path)]);
        let mut adopted: HashSet<_> = files.collect();
        let mut closed = Vec::new();
        for draft in restored {
            let DataSource::Staged(staged) = draft.source() else { continue };
            adopted.insert(staged.path.clone());
            if draft.has_no_writer() && draft.has_unsaved_data() && !draft.is_acknowledged() {
                draft.lock().target.apply(TargetEvent::Failed);
                closed.extend(OverdueFile::of(draft));
            }
        }
        let mut recovery = self.recover_except(&adopted, Some(mounted))?;
        recovery.overdue.extend(closed);
        Ok(recovery)
    }

    fn recover_except(
        &self,
        adopted: &HashSet<PathBuf>,
        mounted: Option<SystemTime>,
    ) -> Result<Recovery> {
        let unfinished = self.staging.unfinished_renames()?;
        self.staging.restore_names()?;
        let mut overdue = Vec::new();
        let mut aside = Vec::new();
        for (staged, mut record) in self.staging.scan_unsaved(adopted)? {
            // A file that was staged for this mount, but is not in its journal, belongs to a
            // request that was not answered and starts again.
            let modified = staged.file.metadata().and_then(|metadata| metadata.modified());
            let is_of_mount = mounted.zip(modified.ok()).is_some_and(|(since, at)| since <= at);
            if is_of_mount && record.extent == Completeness::Part {
                staged.remove();
                continue;
            }
            apply_renames(&unfinished, &staged, &mut record);
            let staged = Arc::new(staged);
            let current = self.staging.location_of(&record.path);
            let is_relocated =
                record.location.as_ref().zip(current).is_some_and(|(own, current)| *own != current);
            let reason = reason_not_to_upload(&record, self.staging.boot_id());
            if let Some(reason) = reason.or(is_relocated.then_some(RELOCATED)) {
                let local_path = self.staging.keep_aside(&staged, &record.path, reason);
                aside.extend(local_path.map(|local_path| FileKeptAside {
                    local_path,
                    staged,
                    record,
                }));
                continue;
            }
            let draft = Draft::recover(&self.staging, &staged, &record)?;
            self.discard_superseded(&draft);
            if !draft.is_linked() {
                continue;
            }
            let (draft, duplicate) = self.get_or_insert(draft);
            if duplicate.is_some() {
                let reason = "another file was written under its name";
                self.staging.keep_aside(&staged, &record.path, reason);
                continue;
            }
            overdue.extend(OverdueFile::of(&draft));
        }
        Ok(Recovery { unfinished, overdue, aside })
    }
}

impl Draft {
    /// Restores a draft that a previous process wrote but did not upload.
    fn recover(
        staging: &Arc<Staging>,
        staged: &Arc<StagedFile>,
        record: &DraftRecord,
    ) -> Result<Self> {
        let bytes = staged.file.metadata().map_err(|error| staged.failed(error))?;
        let length = bytes.len();
        let posix = PosixMetadata::from_attributes(&record.attributes);
        let modified = posix.modified.unwrap_or(SystemTime::UNIX_EPOCH);
        let stat = StatFields { length, permissions: posix.permissions.unwrap_or(0o644), modified };
        let source = DataSource::Staged(Arc::clone(staged));
        let path = record.path.clone();
        let attributes = record.attributes.clone();
        let mut draft = Self::new(staging, path, source, stat, attributes);
        draft.location = record.location.clone().or(draft.location.take());
        let mut state = draft.lock();
        state.bytes.made = 1;
        state.user = record.user;
        state.target = UploadTarget::recovered(record.replaces.clone());
        state.edits.unsaved = ChangeSet::unmergeable();
        staged.open_base(staging.opener(&record.path));
        // An upload or a rename must have the store copy the version that has the holes.
        if let Some(base) = staged.needed_base()
            && record.replaces.as_ref() == Some(&base.version)
        {
            state.target.apply(TargetEvent::Followed(Some(base)));
            state.edits.edited = state.bytes.made;
        }
        state.progress.since = bytes.modified().map_err(|error| staged.failed(error))?;
        state.recorded = Some(record.extent);
        if let Some(place) = record.queued {
            draft.join_queue(&mut state, place);
        }
        drop(state);
        Ok(draft)
    }
}

impl Recovery {
    /// Returns the interrupted directory renames that had copied all files.
    pub fn copied_renames(&self) -> impl Iterator<Item = &(RenameJournal, DirectoryRename)> {
        self.unfinished.iter().filter(|(_, rename)| rename.is_copied)
    }

    /// Returns the directory renames that were interrupted while they copied.
    pub fn copying_renames(&self) -> impl Iterator<Item = &(RenameJournal, DirectoryRename)> {
        self.unfinished.iter().filter(|(_, rename)| !rename.is_copied)
    }

    /// Finishes or rolls back the interrupted directory renames.
    pub async fn finish_renames(&mut self, drafts: &Drafts) {
        for (journal, rename) in self.unfinished.drain(..) {
            let Err(error) = drafts.staging.claim_and_finish_rename(&journal, &rename).await else {
                continue;
            };
            tracing::warn!(
                from = %rename.from,
                to = %rename.to,
                %error,
                "failed to recover an interrupted directory rename; files remain under both names"
            );
            if error.is_transient() {
                drafts.staging.finish_rename_later(journal, rename);
            }
        }
    }

    /// Completes the recovery. Calls `upload` for each overdue file, with its sender.
    pub async fn finish(mut self, drafts: &Drafts, upload: impl Fn(Arc<Draft>, Sender)) {
        self.finish_renames(drafts).await;
        for OverdueFile { draft, sender } in self.overdue {
            tracing::info!(path = %draft.path(), "uploading a file written by a previous process");
            upload(draft, sender);
        }
        for FileKeptAside { local_path, staged, record } in self.aside {
            // The upload may have completed after all.
            if drafts.staging.is_stored(&record, &staged).await {
                let path = &record.path;
                tracing::info!(%path, "removing a kept file because the store has identical data");
                drafts.staging.discard(&local_path);
            }
        }
    }
}

impl Staging {
    /// Returns whether the object at the path of `record` has exactly the same data as `staged`.
    async fn is_stored(&self, record: &DraftRecord, staged: &Arc<StagedFile>) -> bool {
        let path = &record.path;
        let sent = PosixMetadata::from_attributes(&record.attributes).modified;
        let sent = sent.unwrap_or(SystemTime::UNIX_EPOCH);
        // Bypass the metadata cache: a stale entry would make the caller delete the only copy.
        let Ok(Some(version)) = self.version(path).await else { return false };
        let Ok(handle) = self.filesystem.open(&Caller::larder(), path).await else { return false };
        handle.status().version == version
            && staged.file.metadata().is_ok_and(|it| it.len() == handle.status().length)
            && self.starts_with(staged, handle, sent).await.unwrap_or(false)
    }

    /// Returns the store's current version of `path`, if it exists.
    async fn version(&self, path: &Path) -> Result<Option<Version>> {
        Ok(self.current_status(&Caller::larder(), path).await?.map(|status| status.version))
    }
}

/// Returns the reason why a file must not be uploaded regardless of the store's state, if there is
/// one.
fn reason_not_to_upload(record: &DraftRecord, system: &str) -> Option<&'static str> {
    match record.extent {
        _ if system.is_empty() => {
            Some("/proc does not show whether the machine went down, so it may be incomplete")
        }
        _ if record.system != system => {
            Some("the machine went down while it was being written, so it may be incomplete")
        }
        Completeness::Whole => None,
        Completeness::Part => Some("no program had closed or synced it, so it may be incomplete"),
        Completeness::Unknown if record.replaces.is_none() => None,
        Completeness::Unknown => {
            Some("it is not known to be complete, and it would replace an existing file")
        }
    }
}

/// Updates the path in a staged file's record if a crash interrupted the rename of its directory
/// after the copy, but before the record was updated.
fn apply_renames(
    unfinished: &[(RenameJournal, DirectoryRename)],
    staged: &StagedFile,
    record: &mut DraftRecord,
) {
    let is_below = |rename: &&DirectoryRename| {
        let from = &rename.from;
        let path = &record.path;
        rename.is_copied
            && from.mount == path.mount
            && path.key.as_str().starts_with(from.key.as_str())
    };
    let rename = unfinished.iter().map(|(_, rename)| rename).find(is_below);
    let Some(Ok(path)) = rename.map(|rename| rename.new_path(&record.path)) else { return };
    record.path = path;
    if let Err(error) = staged.put_record(record) {
        tracing::warn!(
            path = %record.path,
            %error,
            "failed to update the record of a written file after its directory was renamed"
        );
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_closed_or_synced_files_are_uploaded() {
        let may = |extent, replaces: Option<&str>, system: &str| {
            let record = DraftRecord {
                path: "/lake/a".parse().expect("valid path"),
                location: None,
                replaces: replaces.map(|version| Version::new(version.to_owned())),
                attributes: Default::default(),
                system: system.to_owned(),
                extent,
                user: None,
                queued: None,
            };
            reason_not_to_upload(&record, "this run").is_none()
        };
        assert!(
            may(Completeness::Whole, Some("1"), "this run")
                && may(Completeness::Whole, None, "this run")
        );
        assert!(
            !may(Completeness::Part, Some("1"), "this run")
                && !may(Completeness::Part, None, "this run")
        );
        assert!(
            !may(Completeness::Whole, None, "the run before"),
            "the data may not have reached the disk before the reboot"
        );
        // Records from the first release have no completeness field.
        assert!(may(Completeness::Unknown, None, "this run"));
        assert!(!may(Completeness::Unknown, Some("1"), "this run"));
    }
}
