// SPDX-License-Identifier: Apache-2.0
//! Name conflicts: names that are a file on one side and a directory on the other, and names that a
//! store may rewrite.
//!
//! This module never removes a conflicting file itself. `--delete` removes it with the other extra
//! files, subject to the usual limits, and the copy is deferred until then.
//!
//! Stores handle conflicts differently: some allow both `a` and `a/b`, some reject one of them, and
//! MinIO accepts both but lists only one. So after a copy that may conflict, the job checks that
//! the store lists it.

use futures::TryStreamExt;
use larder_core::{Error, ErrorKind, FileStatus, RemovalCondition, Result};

use crate::{
    location::{
        directory::{Entry, Location},
        local::LocalEntryKind,
        merge::directory_of,
    },
    state::rounds::FIRST,
    transfer::{
        copier::{Copier, CopyTarget, Transfer},
        restore::is_snapshot_of,
    },
};

/// Whether a file can be copied now, and what to check afterwards.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum CopyReadiness {
    /// There is no conflict.
    Ready,
    /// The copy must wait for a later round.
    Deferred,
    /// The file can be copied, but the store may hide or rewrite its name.
    MayBeUnlisted,
    /// The file can be copied, but may hide existing destination keys in a directory of the same
    /// name.
    MayHideFiles,
    /// The file can be copied, but may hide other files that the job is copying to a directory of
    /// the same name.
    MayHideCopies,
}

impl Copier {
    /// Checks for name conflicts before a copy. `existing` is the file that the copy replaces.
    pub(crate) async fn check_conflicts(
        &self,
        transfer: Transfer<'_>,
        existing: Option<&Entry>,
    ) -> Result<CopyReadiness> {
        let Transfer { from, to, item, .. } = transfer;
        let is_new_file = existing.is_none() && !from.is_marker() && !from.key.is_empty();
        let is_above_copies = is_new_file
            && self.has_late_rounds
            && !self.task.from.is_directory()
            && self.has_below(&self.task.from, from, item.conflict.is_source_directory).await?;
        // The file's name is also a source directory. Defer the file until that directory is
        // copied, so that the outcome is deterministic.
        if is_above_copies && self.may_defer(transfer) {
            return Ok(CopyReadiness::Deferred);
        }
        if to.is_directory() {
            return self.check_local_conflicts(transfer).await;
        }
        if existing.is_some()
            || (from.is_marker() && from.key.is_empty() && self.task.file_list.is_none())
        {
            return Ok(CopyReadiness::Ready);
        }
        let is_above_files =
            is_new_file && self.has_below(to, from, item.conflict.is_destination_directory).await?;
        Ok(if (is_above_files || item.conflict.is_below_file) && self.deletes_later(transfer) {
            CopyReadiness::Deferred
        } else if is_above_files {
            if to.has_content(&from.key).await? {
                CopyReadiness::MayHideFiles
            } else {
                CopyReadiness::MayBeUnlisted
            }
        } else if is_above_copies {
            CopyReadiness::MayHideCopies
        } else if item.conflict.is_below_file
            || transfer.round != FIRST
            || from.key.is_empty()
            || may_be_rewritten(&from.key)
            || *self.is_root_a_file.get_or_init(|| is_root_a_file(to)).await
        {
            // Check the listing after the copy if a conflict cannot be ruled out. For a deferred
            // file, a parent name may have become a file since the first round. A single-file copy
            // has no listing to consult.
            CopyReadiness::MayBeUnlisted
        } else {
            CopyReadiness::Ready
        })
    }

    /// Returns whether a copy failed because a parent name is a file that `--delete` will remove.
    /// That file may be in another range, so this range's listings may not show it.
    pub(crate) async fn is_blocked_by_extra_parent(
        &self,
        transfer: Transfer<'_>,
        error: &Error,
    ) -> bool {
        let Transfer { from: Entry { key, .. }, to, .. } = transfer;
        if !self.deletes_later(transfer)
            || error.is_transient()
            || error.kind() == ErrorKind::Denied
        {
            return false;
        }
        for (slash, _) in key.match_indices('/').filter(|(slash, _)| *slash > 0) {
            if to.stat(&key[..slash]).await.is_ok_and(|found| found.is_some()) {
                return true;
            }
        }
        false
    }

    /// Handles a store that rejected a new file although it lists nothing under that name.
    /// SeaweedFS keeps a directory for a while after its last file is removed.
    pub(crate) async fn copy_after_conflict(
        &self,
        to: CopyTarget<'_>,
        from: &Entry,
        rejection: Error,
    ) -> Result<(Entry, FileStatus)> {
        let is_taken = matches!(rejection.kind(), ErrorKind::AlreadyExists | ErrorKind::Stale);
        if !is_taken || to.existing.is_some() || to.location.is_directory() || from.is_marker() {
            return Err(rejection);
        }
        if may_be_rewritten(to.key) {
            return to.location.confirm_listed(to.key).await.and(Err(rejection));
        }
        if to.key.is_empty() || to.location.stat(to.key).await?.is_some() {
            return Err(rejection);
        }
        if to.location.has_below(to.key).await? {
            return Err(self.conflict_error(to.location, to.key, "is a directory, not a file"));
        }
        to.location.delete(&directory_of(to.key), RemovalCondition::None).await?;
        self.copy(to, from).await
    }

    /// Handles a failure to create the directory marker `key`. The failure is ignored only if the
    /// directory exists. Stores with real directories list no marker once the directory has files.
    pub(crate) async fn confirm_directory(
        &self,
        to: &Location,
        key: &str,
        rejection: Error,
    ) -> Result<()> {
        if to.inspect(key).await == LocalEntryKind::Directory || to.has_below(key).await? {
            return Ok(());
        }
        match key.strip_suffix('/') {
            Some(file) if to.stat(file).await?.is_some() => {
                Err(self.conflict_error(to, file, "is a file, not a directory"))
            }
            _ => Err(rejection.context(format!("can't create the directory {}", to.name(key)))),
        }
    }

    /// Checks that the store lists a new copy and that the copy hides no other files.
    pub(crate) async fn confirm_visible(
        &self,
        to: &Location,
        copy: Entry,
        readiness: CopyReadiness,
    ) -> Result<()> {
        let hides_files = match readiness {
            CopyReadiness::Ready => return Ok(()),
            CopyReadiness::MayHideFiles => !to.has_content(&copy.key).await?,
            CopyReadiness::MayHideCopies => self.hides_first_copy(to, &copy.key).await?,
            CopyReadiness::Deferred | CopyReadiness::MayBeUnlisted => false,
        };
        if hides_files {
            to.remove(&copy, RemovalCondition::None).await?;
            let what = "is a directory that the file would hide";
            return Err(self.conflict_error(to, &copy.key, what));
        }
        let listed = to.confirm_listed(&copy.key).await;
        // Remove a hidden marker now, because no listing would ever find it again.
        if listed.is_err() && copy.is_marker() && !may_be_rewritten(&copy.key) {
            to.remove(&copy, RemovalCondition::None).await?;
        }
        listed
    }

    /// Returns whether the first file under `key` has been copied but is not listed. Later copies
    /// are checked when they complete.
    async fn hides_first_copy(&self, to: &Location, key: &str) -> Result<bool> {
        let mut files =
            self.task.from.below(key).try_filter(|it| std::future::ready(!it.is_marker()));
        let Some(first) = files.try_next().await? else { return Ok(false) };
        Ok(to.stat(&first.key).await?.is_some() && !to.has_content(key).await?)
    }

    /// Returns whether the local directory for `marker` exists. Marks the directory to be kept when
    /// empty, if `--delete` may empty it or the job restores it.
    pub(crate) async fn keep_directory(&self, to: &Location, marker: &Entry) -> Result<bool> {
        if to.inspect(&marker.key).await != LocalEntryKind::Directory {
            return Ok(false);
        }
        if (self.removes_extra || is_snapshot_of(&self.task.from, to))
            && !self.task.options.is_dry_run
        {
            to.make_directory(marker).await?;
        }
        Ok(true)
    }

    async fn check_local_conflicts(&self, transfer: Transfer<'_>) -> Result<CopyReadiness> {
        let Transfer { from, to, .. } = transfer;
        match to.inspect(&from.key).await {
            LocalEntryKind::Nothing | LocalEntryKind::File | LocalEntryKind::Link => {
                Ok(CopyReadiness::Ready)
            }
            LocalEntryKind::Directory if from.is_marker() => Ok(CopyReadiness::Ready),
            _ if self.deletes_later(transfer) => Ok(CopyReadiness::Deferred),
            LocalEntryKind::Directory => match self.remove_empty_tree(to, &from.key).await? {
                true => Ok(CopyReadiness::Ready),
                false => Err(self.conflict_error(to, &from.key, "is a directory, not a file")),
            },
            LocalEntryKind::FileAbove(key) => {
                Err(self.conflict_error(to, &key, "is a file, not a directory"))
            }
            LocalEntryKind::LinkAbove(key) => Err(self.conflict_error(
                to,
                &key,
                "is a symbolic link, and jobs do not write through links",
            )),
        }
    }

    /// Removes a tree of empty directories. Returns `false` if it contains anything else.
    async fn remove_empty_tree(&self, to: &Location, key: &str) -> Result<bool> {
        let directory = directory_of(key);
        let mut below = to.below(key);
        let mut markers = Vec::new();
        while let Some(entry) = below.try_next().await? {
            if !entry.is_marker() || key.is_empty() {
                return Ok(false);
            }
            markers.push(entry);
        }
        if self.task.options.is_dry_run {
            return Ok(true);
        }
        for marker in markers {
            let ends = marker.key.rmatch_indices('/').map(|(slash, _)| &marker.key[..=slash]);
            for key in ends.filter(|it| it.len() >= directory.len()) {
                if to.is_empty_or_gone(key).await {
                    to.delete(key, RemovalCondition::None).await?;
                }
            }
        }
        Ok(to.inspect(key).await != LocalEntryKind::Directory)
    }

    /// Returns whether there are keys under a file's name, from the listing if known, otherwise by
    /// querying the store.
    async fn has_below(
        &self,
        location: &Location,
        file: &Entry,
        listed: Option<bool>,
    ) -> Result<bool> {
        match listed {
            Some(has_below) => Ok(has_below),
            None if self.task.file_list.is_some() => Ok(false),
            None => location.has_below(&file.key).await,
        }
    }

    fn may_defer(&self, transfer: Transfer<'_>) -> bool {
        transfer.round == FIRST && self.has_late_rounds
    }

    /// Returns whether extra files will be removed later and the copy can wait for their removal.
    fn deletes_later(&self, transfer: Transfer<'_>) -> bool {
        self.removes_extra && (self.may_defer(transfer) || self.task.options.is_dry_run)
    }

    fn conflict_error(&self, to: &Location, key: &str, what: &str) -> Error {
        let remedy = if self.removes_extra {
            "--delete did not remove it because the source has both a file and a directory with \
             this name, or because a filter protects it; rename or remove it"
        } else if is_snapshot_of(&self.task.from, to) {
            "remove it, or restore its directory with --delete"
        } else if self.match_policy.by_date {
            "remove it, or use sync --delete"
        } else {
            "remove or rename it"
        };
        Error::already_exists(format!("{} {what}; {remedy}", to.name(key)))
    }
}

impl Location {
    /// Fails if the store does not list a file under the name that it was written with.
    pub(crate) async fn confirm_listed(&self, key: &str) -> Result<()> {
        let Self::Mount { filesystem, caller, .. } = self else { return Ok(()) };
        match filesystem.is_listed(caller, &self.path(key)?).await? {
            Some(false) => Err(unlisted(self, key)),
            Some(true) | None => Ok(()),
        }
    }
}

/// Returns whether an object `a` exists for the prefix `a/`. A listing of `a/` does not show it.
async fn is_root_a_file(directory: &Location) -> bool {
    let Ok((parent, name)) = directory.parent() else { return false };
    // Ignore errors: credentials that are limited to `a/` may not read `a`.
    !name.is_empty() && matches!(parent.stat(&name).await, Ok(Some(_)))
}

/// Returns the error for a copy that the store does not list.
pub(crate) fn unlisted(location: &Location, key: &str) -> Error {
    Error::unsupported(format!(
        "the store does not list the copy {}; it may hide keys under another object's name or \
         rewrite unusual names; rename the file",
        location.name(key)
    ))
}

/// Returns whether a key contains anything that stores backed by a file system are known to
/// normalize.
fn may_be_rewritten(key: &str) -> bool {
    let is_odd =
        |name: &str| name.is_empty() || name.starts_with(' ') || name.ends_with([' ', '.']);
    !key.is_empty()
        && (key.contains(|letter: char| letter == '\\' || letter.is_control())
            || key.strip_suffix('/').unwrap_or(key).split('/').any(is_odd))
}
