// SPDX-License-Identifier: Apache-2.0
//! Replaces a small local file atomically: writes a temporary file, then renames it.
//!
//! A reader sees either the old or the new content, never a partial file. The temporary file has a
//! predictable name, so that recovery can recognize one left by a crash, and the next write reuses
//! it. Callers must therefore serialize writes to the same file. All calls block.
//!
//! This is a separate crate because `larder-core` does no I/O, and the crates that keep state on
//! disk have no other dependency in common. It is only for Larder's own state; users' objects are
//! written by the store adapters.

use std::{
    fs::{self, File, OpenOptions},
    io::{self, Write},
    os::unix::fs::OpenOptionsExt,
    path::{Path, PathBuf},
};

/// The extension that replaces a file's own in its default temporary name.
pub const TEMPORARY_EXTENSION: &str = "new";

/// What a completed write survives.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Durability {
    /// No fsync. The write survives the process, but after a power loss the file may be empty.
    Unsynced,
    /// The file is synced. After a power loss it has the old content or the new one.
    SyncFile,
    /// The file and its directory are synced. After a power loss it has the new content.
    SyncFileAndDirectory,
}

/// A file to replace, and how to do it.
#[derive(Debug)]
#[must_use]
pub struct AtomicFile<'a> {
    path: &'a Path,
    temporary: PathBuf,
    durability: Durability,
    mode: u32,
}

impl<'a> AtomicFile<'a> {
    /// Prepares to replace `path`, whose directory must exist. By default the umask decides the
    /// permissions, and the temporary file has [`TEMPORARY_EXTENSION`].
    pub fn new(path: &'a Path, durability: Durability) -> Self {
        Self { path, temporary: path.with_extension(TEMPORARY_EXTENSION), durability, mode: 0o666 }
    }

    /// Makes the file accessible to its owner only.
    pub fn private(self) -> Self {
        Self { mode: 0o600, ..self }
    }

    /// Sets the path of the temporary file, which must be in the same directory.
    pub fn with_temporary(self, temporary: PathBuf) -> Self {
        Self { temporary, ..self }
    }

    /// Replaces the file's content.
    ///
    /// # Errors
    /// Any I/O error. The old content is then intact, unless only the directory's sync failed.
    pub fn write(self, content: impl AsRef<[u8]>) -> io::Result<()> {
        self.replace(content.as_ref())
    }

    fn replace(&self, content: &[u8]) -> io::Result<()> {
        let mut options = OpenOptions::new();
        options.write(true).create(true).truncate(true).mode(self.mode);
        if let Err(error) = self.fill_and_rename(options.open(&self.temporary)?, content) {
            // Free the space. If that fails too, the first error is the one to report.
            drop(fs::remove_file(&self.temporary));
            return Err(error);
        }
        if self.durability == Durability::SyncFileAndDirectory {
            File::open(self.path.with_file_name("."))?.sync_all()?;
        }
        Ok(())
    }

    fn fill_and_rename(&self, mut temporary: File, content: &[u8]) -> io::Result<()> {
        temporary.write_all(content)?;
        if self.durability != Durability::Unsynced {
            temporary.sync_all()?;
        }
        drop(temporary);
        fs::rename(&self.temporary, self.path)
    }
}

/// Atomically writes a file that only its owner can read. Skips the write if the content is
/// unchanged, so that a restart needs no free disk space.
pub fn write_private(path: &Path, text: &str) -> io::Result<()> {
    if fs::read(path).is_ok_and(|existing| existing == text.as_bytes()) {
        return Ok(());
    }
    AtomicFile::new(path, Durability::SyncFile).private().write(text)
}

/// Removes a file, and succeeds if there is none.
pub fn remove_if_exists(path: &Path) -> io::Result<()> {
    match fs::remove_file(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    #[test]
    fn replaces_the_file_and_reuses_a_leftover() {
        use Durability::{SyncFile, SyncFileAndDirectory, Unsynced};
        for durability in [Unsynced, SyncFile, SyncFileAndDirectory] {
            let directory = tempfile::tempdir().unwrap();
            let path = directory.path().join("state.json");
            fs::write(&path, "old").unwrap();
            fs::write(directory.path().join("state.new"), "left by a crash").unwrap();
            let reader = File::open(&path).unwrap();
            AtomicFile::new(&path, durability).write("new").unwrap();
            assert_eq!(fs::read_to_string(&path).unwrap(), "new");
            assert_eq!(io::read_to_string(reader).unwrap(), "old");
            assert_eq!(fs::read_dir(&directory).unwrap().count(), 1);
        }
    }

    #[test]
    fn private_file_is_closed_to_others() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("secret");
        AtomicFile::new(&path, Durability::Unsynced).private().write("x").unwrap();
        assert_eq!(fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o600);
    }

    #[test]
    fn failure_keeps_the_old_content_and_leaves_no_temporary_file() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("file");
        let occupied = directory.path().join("occupied");
        fs::write(&path, "old").unwrap();
        fs::create_dir(&occupied).unwrap();
        let file = AtomicFile::new(&path, Durability::SyncFile).with_temporary(occupied.clone());
        assert!(file.write("new").is_err(), "the temporary file can't be created");
        assert_eq!(fs::read_to_string(&path).unwrap(), "old");
        let file = AtomicFile::new(&occupied, Durability::SyncFile);
        assert!(file.write("new").is_err(), "a file can't replace a directory");
        assert_eq!(fs::read_dir(&directory).unwrap().count(), 2);
    }
}
