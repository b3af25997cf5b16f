// SPDX-License-Identifier: Apache-2.0
//! Predicts whether cache directories can be opened, while another process still uses them.

use std::{
    collections::HashSet,
    fs::{self, File},
    path::{Path, PathBuf},
};

use larder_core::{Error, Result};
use rustix::{
    fs::{Mode, OFlags, open},
    io::Errno,
};

use super::disk::{punch_hole, read_format, try_lock, unusable};
use crate::open::is_disk_failure;

/// Checks that a page store could open these directories once the process `predecessor` has
/// released them. Changes nothing.
///
/// # Errors
/// As opening would: for any misconfigured directory, or if the disks of all have failed.
pub fn check_directories(paths: &[PathBuf], predecessor: u32) -> Result<()> {
    let mut seen = HashSet::new();
    let mut failures = 0;
    for path in paths {
        if !seen.insert(resolve(path)) {
            return Err(Error::invalid(format!(
                "cache directory {} is given twice, under different paths",
                path.display()
            )));
        }
        match check_directory(path, predecessor) {
            Err(error) if is_disk_failure(&error) && failures + 1 < paths.len() => failures += 1,
            checked => checked?,
        }
    }
    Ok(())
}

fn check_directory(path: &Path, predecessor: u32) -> Result<()> {
    let flags = OFlags::TMPFILE | OFlags::WRONLY | OFlags::CLOEXEC;
    match open(existing_ancestor(path).join("."), flags, Mode::WUSR) {
        Ok(scratch) => punch_hole(path, &scratch.into())?,
        // The file system has no unnamed files.
        Err(Errno::OPNOTSUPP) => {}
        Err(errno) => return Err(unusable(path, errno.into())),
    }
    if let Ok(lock) = File::open(path.join("lock")) {
        try_lock(path, &lock, Some(predecessor))?;
    }
    read_format(path).map(drop)
}

/// Resolves the symbolic links in the part of `path` that exists.
fn resolve(path: &Path) -> PathBuf {
    let existing = existing_ancestor(path);
    let real = fs::canonicalize(existing.join(".")).unwrap_or_else(|_| existing.to_owned());
    real.join(path.strip_prefix(existing).unwrap_or(path))
}

/// Returns an empty path if no part of a relative one exists.
fn existing_ancestor(path: &Path) -> &Path {
    path.ancestors().find(|it| it.symlink_metadata().is_ok()).unwrap_or(Path::new(""))
}
