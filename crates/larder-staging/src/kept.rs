// SPDX-License-Identifier: Apache-2.0
//! Files that are kept aside: moved to the `kept` directory instead of being uploaded, because an
//! upload might be unsafe.
//!
//! Each file is stored under its original name as `kept/NUMBER/NAME` until the user removes it. A
//! note, `NUMBER.kept` in the staging directory, records its path and why it was not uploaded.
//! There is no note for a file of unknown origin, or for one kept by a release that did not write
//! notes yet.
//!
//! A file that lacks some of its bytes is named `NAME.partial`, and its reason says so.

use std::{
    fs::{self, DirBuilder},
    io,
    os::unix::fs::DirBuilderExt,
    path::{Path as LocalPath, PathBuf},
};

use larder_core::{Path, Result};

use crate::{
    kept_note::{KEPT, KeptNote, KeptOrigin, NOTE},
    queue::LOSS,
    staging::{StagedFile, Staging, read_record, remove, remove_data},
};

/// What follows the name of a kept file that lacks some of its bytes.
const PARTIAL: &str = ".partial";
/// The longest name of a file on the staging disk.
const NAME_MAX: usize = 255;

/// A written file that was kept aside and will not be uploaded.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct KeptFile {
    /// Its path on local disk.
    pub local_path: PathBuf,
    /// Its length in bytes.
    pub length: u64,
    /// Its original path and the reason it was kept, if known.
    pub origin: Option<KeptOrigin>,
    /// Whether it lacks some of its bytes, so that it must not be uploaded as it is.
    pub is_partial: bool,
}

/// Returns the kept files in a staging directory.
pub fn list_kept(staging: &LocalPath) -> Vec<KeptFile> {
    let entries_of = |path: PathBuf| fs::read_dir(path).into_iter().flatten().flatten();
    let mut kept: Vec<KeptFile> = entries_of(staging.join(KEPT))
        .flat_map(|number| {
            let note = staging.join(number.file_name()).with_extension(NOTE);
            let note = KeptNote::read(&note);
            entries_of(number.path()).map(move |entry| KeptFile {
                local_path: entry.path(),
                length: entry.metadata().map_or(0, |metadata| metadata.len()),
                origin: note.as_ref().map(|it| it.origin.clone()),
                is_partial: note.as_ref().map_or_else(
                    || entry.file_name().to_string_lossy().ends_with(PARTIAL),
                    |it| it.is_partial,
                ),
            })
        })
        .collect();
    kept.sort_by(|one, other| one.local_path.cmp(&other.local_path));
    kept
}

impl StagedFile {
    /// Keeps aside a file whose record is unreadable, for example after a machine crash.
    pub(crate) fn keep_unknown(&self) {
        let number = self.path.with_file_name(KEPT).join(self.path.file_name().unwrap_or_default());
        let local_path = number.join(self.kept_name("unknown"));
        let made = DirBuilder::new().recursive(true).mode(0o700).create(&number);
        let reason = "a written file was not uploaded: the record of its path is unreadable";
        match made.and_then(|()| move_data(&self.path, &local_path)) {
            Ok(()) => {
                self.remove_record();
                self.remove_log();
                tracing::error!(kept = %local_path.display(), "{reason}");
            }
            Err(error) => tracing::error!(local_path = %self.path.display(), %error, "{reason}"),
        }
    }

    /// Moves the file to the `kept` directory and returns its new path.
    fn keep(&self, note: &KeptNote) -> Result<PathBuf> {
        let number = self.path.with_file_name(KEPT).join(self.name());
        let local_path = number.join(self.kept_name(file_name(&note.origin.path)));
        // Order matters: after a crash at any step, the next process can identify the data by its
        // record or note.
        let made = DirBuilder::new().recursive(true).mode(0o700).create(&number);
        let noted = made.and_then(|()| note.write(&self.path.with_extension(NOTE)));
        let moved = noted.and_then(|()| match self.is_volatile() {
            // Its data is gone, so an empty file reports the loss.
            true => fs::write(&local_path, []),
            false => move_data(&self.path, &local_path),
        });
        moved.map_err(|error| self.failed(error))?;
        self.remove_record();
        self.remove_log();
        Ok(local_path)
    }

    fn is_partial(&self) -> bool {
        self.has_holes() || self.is_volatile()
    }

    fn kept_name(&self, name: &str) -> String {
        if !self.is_partial() {
            return name.to_owned();
        }
        format!("{}{PARTIAL}", &name[..name.floor_char_boundary(NAME_MAX - PARTIAL.len())])
    }

    /// Adds to `reason` what the kept file lacks.
    fn explain_kept(&self, reason: &str) -> String {
        if self.is_volatile() {
            return format!("{reason}; the kept file is empty");
        }
        if !self.has_holes() {
            return reason.to_owned();
        }
        format!(
            "{reason}; the kept file has the changed bytes at their offsets, but lacks the ranges \
             of the earlier version that {} lists as missing",
            self.path.with_extension(NOTE).display()
        )
    }
}

/// Moves the data file at `path` to another place on the staging disk.
fn move_data(path: &LocalPath, to: &LocalPath) -> io::Result<()> {
    if !path.is_symlink() {
        return fs::rename(path, to);
    }
    fs::copy(path, to)?;
    remove_data(path);
    Ok(())
}

fn file_name(path: &Path) -> &str {
    path.key.as_str().rsplit('/').next().unwrap_or_default()
}

impl Staging {
    /// Keeps `staged` aside instead of uploading it to `path`, logs that, and returns its new local
    /// path. The next barrier that covers `path` fails.
    pub(crate) fn keep_aside(
        &self,
        staged: &StagedFile,
        path: &Path,
        reason: &str,
    ) -> Option<PathBuf> {
        let reason = staged.explain_kept(reason);
        let note = KeptNote {
            origin: KeptOrigin { path: path.clone(), why: reason.clone() },
            is_partial: staged.is_partial(),
            missing: staged.holes(),
            is_unreported: true,
            was_queued: read_record(&staged.path).is_some_and(|it| it.queued.is_some()),
        };
        let kept = match staged.keep(&note) {
            Ok(local_path) => {
                self.losses.record_kept(staged.path.with_extension(NOTE), note);
                let shown = local_path.display();
                tracing::error!(%path, kept = %shown, "a written file was not uploaded: {reason}");
                Some(local_path)
            }
            Err(error) => {
                self.losses.record(&staged.path, path);
                tracing::error!(%path, %error, "a written file was not uploaded: {reason}");
                None
            }
        };
        self.announce_stranded();
        kept
    }

    /// Returns where the staged file `name`, written to `path`, is if it was kept aside.
    pub(crate) fn kept_path(&self, name: &str, path: &Path) -> PathBuf {
        self.directory.join(KEPT).join(name).join(file_name(path))
    }

    /// Removes a kept file.
    pub(crate) fn discard(&self, local_path: &LocalPath) {
        remove(local_path);
        self.sweep_kept();
    }

    /// Cleans up after kept files that the user has removed.
    pub(crate) fn sweep_kept(&self) {
        sweep_kept_in(&self.directory);
    }
}

/// Cleans up the `kept` directory: removes empty subdirectories, and metadata files whose data file
/// is gone.
pub(crate) fn sweep_kept_in(staging: &LocalPath) {
    let entries_of = |path: &LocalPath| fs::read_dir(path).into_iter().flatten().flatten();
    let kept = staging.join(KEPT);
    for entry in entries_of(&kept) {
        // Skip the directory while the staged file still exists, because it is about to be moved
        // there. `remove_dir` fails if the directory is not empty.
        if !staging.join(entry.file_name()).exists() {
            let _ = fs::remove_dir(entry.path());
        }
    }
    let is_note = |path: &PathBuf| path.extension().is_some_and(|end| end == NOTE);
    for note in entries_of(staging).map(|entry| entry.path()).filter(is_note) {
        if !kept.join(note.file_stem().unwrap_or_default()).exists() {
            remove(&note.with_extension(LOSS));
            remove(&note);
        }
    }
}
