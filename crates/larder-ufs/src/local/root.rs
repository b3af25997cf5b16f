// SPDX-License-Identifier: Apache-2.0
//! The root directory of a local store. Maps keys to open files without ever leaving the root.
//!
//! The root is reopened for every call, so an unmounted, removed or replaced directory is detected
//! immediately, at the cost of one system call.

use std::{
    os::fd::OwnedFd,
    path::PathBuf,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
};

use larder_core::{Clock, Error, FileStatus, Key, Random, Result};
use rustix::{
    fs::{Dir, DirEntry, FileType, Mode, OFlags, fstat, open},
    io::Errno,
};

use crate::{missing_as_outage, skipped::SkippedNames};

pub(super) use super::fingerprint::Fingerprint;
use super::{
    directories::DirectoryChangeLock,
    own::OwnDirectories,
    resolve::OpenRoot,
    temporary::{SeenTemporaryFiles, TEMPORARY_PREFIX},
    walk,
};

/// The root directory of a local store, and its shared state.
#[derive(Debug)]
pub(super) struct LocalRoot {
    pub(super) path: PathBuf,
    /// Larder's own directories, which are hidden.
    pub(super) own: OwnDirectories,
    /// Records the names that cannot be exposed.
    pub(super) skipped: SkippedNames,
    pub(super) clock: Clock,
    pub(super) random: Arc<Random>,
    /// Temporary files found by listings. Each belongs to a write that is either in progress or
    /// abandoned.
    pub(super) temporary_files: SeenTemporaryFiles,
    pub(super) directory_lock: DirectoryChangeLock,
    /// The root's device when it was first seen to have entries, or 0 before that.
    device: AtomicU64,
}

impl LocalRoot {
    pub(super) fn new(path: PathBuf) -> Self {
        Self {
            path,
            own: OwnDirectories::default(),
            skipped: SkippedNames::default(),
            clock: Clock::system(),
            random: Arc::default(),
            temporary_files: SeenTemporaryFiles::default(),
            directory_lock: DirectoryChangeLock::default(),
            device: AtomicU64::new(0),
        }
    }

    /// Returns the URI of `key`, for display.
    pub(super) fn uri(&self, key: &str) -> String {
        // The path came from a URI, so it is UTF-8. Trimming turns `/` into an empty string.
        let path = self.path.to_str().unwrap_or_default().trim_end_matches('/');
        format!("file://{path}/{key}")
    }

    /// Opens the root directory.
    pub(super) fn open(&self) -> Result<OpenRoot<'_>> {
        let flags = OFlags::PATH | OFlags::DIRECTORY | OFlags::CLOEXEC;
        let opened = open(&self.path, flags, Mode::empty());
        opened.map(|directory| OpenRoot { root: self, directory, tree_listing: None }).map_err(
            |errno| {
                let path = self.path.display();
                match errno {
                    Errno::NOENT | Errno::NOTDIR => Error::not_found(format!(
                        "the directory {path} does not exist; create it or correct the mount"
                    )),
                    errno => errno_to_error(errno, &format!("the directory {path}")),
                }
            },
        )
    }

    /// Fails if the root's file system has been unmounted, so that its files are not mistaken for
    /// deleted.
    pub(super) fn check_mounted(&self, root: &OpenRoot<'_>) -> Result<()> {
        let seen = self.device.load(Ordering::Relaxed);
        if seen == 0 && !is_empty(root) {
            self.record_device(root);
        }
        let is_elsewhere = || fstat(&root.directory).is_ok_and(|stat| stat.st_dev != seen);
        if seen == 0 || !is_elsewhere() || !is_empty(root) {
            return Ok(());
        }
        let path = self.path.display();
        Err(Error::unavailable(format!(
            "the directory {path} is empty and no longer on its original file system; remount \
             that file system"
        )))
    }

    fn record_device(&self, root: &OpenRoot<'_>) {
        if self.device.load(Ordering::Relaxed) == 0
            && let Ok(stat) = fstat(&root.directory)
        {
            self.device.store(stat.st_dev, Ordering::Relaxed);
        }
    }

    /// Opens the regular file or directory marker for `key`.
    pub(super) fn open_file(&self, key: &Key) -> Result<OpenedFile> {
        let uri = self.uri(key.as_str());
        let missing = || Error::not_found(format!("{uri} does not exist"));
        // If the root is missing, the file is unavailable rather than deleted.
        let root = self.open().map_err(missing_as_outage)?;
        if !is_valid_key(key.as_str().trim_end_matches('/')) || key.as_str().ends_with("//") {
            return Err(missing());
        }
        if key.as_str().ends_with('/') {
            return walk::open_marker(&root, key.as_str())?.ok_or_else(missing);
        }
        // Non-blocking, so that opening a FIFO cannot hang.
        let flags = OFlags::RDONLY | OFlags::NONBLOCK | OFlags::NOCTTY;
        let file = match root.resolve(key.as_str(), flags) {
            Ok(file) => file,
            Err(Errno::NXIO | Errno::NODEV) => return Err(missing()),
            Err(errno) => {
                self.check_mounted(&root)?;
                return Err(errno_to_error(errno, &uri));
            }
        };
        self.record_device(&root);
        let stat = fstat(&file).map_err(|errno| errno_to_error(errno, &uri))?;
        if FileType::from_raw_mode(stat.st_mode) != FileType::RegularFile {
            return Err(missing());
        }
        Ok(OpenedFile { file, fingerprint: Fingerprint::from_stat(&stat) })
    }
}

fn is_empty(root: &OpenRoot<'_>) -> bool {
    let listed = root.resolve("", OFlags::RDONLY | OFlags::DIRECTORY).and_then(Dir::new);
    let is_name = |entry: &DirEntry| !matches!(entry.file_name().to_bytes(), b"." | b"..");
    listed.is_ok_and(|mut names| !names.any(|entry| entry.as_ref().is_ok_and(is_name)))
}

/// Returns whether `key` is a valid file system path that does not refer to a temporary upload.
pub(super) fn is_valid_key(key: &str) -> bool {
    let legal = |segment: &str| {
        !matches!(segment, "" | "." | "..")
            && segment.len() <= 255
            && !segment.starts_with(TEMPORARY_PREFIX)
    };
    key.split('/').all(legal)
}

/// An open regular file or directory marker, with its fingerprint at the time of opening.
pub(super) struct OpenedFile {
    pub(super) file: OwnedFd,
    pub(super) fingerprint: Fingerprint,
}

impl OpenedFile {
    pub(super) fn status(&self) -> FileStatus {
        super::xattr::status(&self.file, &self.fingerprint)
    }
}

/// Converts a file system errno about `what` to an error.
pub(super) fn errno_to_error(errno: Errno, what: &str) -> Error {
    // Nothing maps to `Exhausted`: running out of local resources is not throttling by the store.
    let error = match errno {
        // A link that points outside the root is treated as nonexistent.
        Errno::NOENT | Errno::NOTDIR | Errno::LOOP | Errno::XDEV | Errno::NAMETOOLONG => {
            Error::not_found(format!("{what} does not exist"))
        }
        Errno::ACCESS | Errno::PERM => {
            Error::denied(format!("permission denied for {what}; grant Larder's user access"))
        }
        Errno::ROFS => Error::denied(format!("{what} is on a read-only file system")),
        Errno::ISDIR => Error::is_a_directory(format!("{what} is a directory")),
        Errno::EXIST => Error::already_exists(format!("{what} already exists")),
        Errno::NOSPC | Errno::DQUOT => {
            Error::unavailable(format!("no space left for {what}; free some disk space"))
        }
        Errno::MFILE | Errno::NFILE | Errno::NOMEM => {
            Error::unavailable(format!("out of file descriptors or memory while accessing {what}"))
        }
        Errno::CANCELED => Error::internal(format!("the lease has ended; {what} is unchanged")),
        Errno::TOOBIG => Error::invalid(format!("the metadata of {what} is too long; shorten it")),
        Errno::NOSYS => Error::unsupported(
            "local mounts require the openat2 system call; use Linux 5.6 or later",
        ),
        _ => Error::unavailable(format!("file system error while accessing {what}")),
    };
    error.with_source(std::io::Error::from(errno))
}

/// Call this right before a system call that changes a name; see [`larder_core::fence`].
pub(super) fn check_fence() -> std::result::Result<(), Errno> {
    larder_core::fence::check().map_err(|_| Errno::CANCELED)
}

#[cfg(test)]
mod tests {
    use larder_core::ErrorKind;

    use super::*;

    #[test]
    fn files_of_an_unmounted_file_system_are_not_deleted() {
        let directory = tempfile::tempdir().expect("a scratch directory");
        std::fs::write(directory.path().join("a"), "x").expect("a file");
        let root = LocalRoot::new(directory.path().to_owned());
        let kind = |name| root.open_file(&Key::new(name).expect("a key")).err().map(|e| e.kind());
        assert_eq!((kind("a"), kind("b")), (None, Some(ErrorKind::NotFound)));
        // Simulate that these files were on another file system mounted here.
        root.device.fetch_add(1, Ordering::Relaxed);
        assert_eq!(kind("b"), Some(ErrorKind::NotFound), "a non-empty root counts as mounted");
        std::fs::remove_file(directory.path().join("a")).expect("the file exists");
        assert_eq!(kind("a"), Some(ErrorKind::Unavailable));
        root.device.fetch_sub(1, Ordering::Relaxed);
        assert_eq!(kind("a"), Some(ErrorKind::NotFound), "the file was deleted");
    }

    #[test]
    fn an_unmounted_file_system_is_not_empty_even_if_it_was_only_listed() {
        let directory = tempfile::tempdir().expect("a scratch directory");
        std::fs::write(directory.path().join("a"), "x").expect("a file");
        let root = LocalRoot::new(directory.path().to_owned());
        let check = || root.check_mounted(&root.open().expect("it exists")).map_err(|it| it.kind());
        assert_eq!(check(), Ok(()));
        // Simulate that the file was on another file system mounted here.
        assert_ne!(root.device.fetch_add(1, Ordering::Relaxed), 0);
        std::fs::remove_file(directory.path().join("a")).expect("the file exists");
        assert_eq!(check(), Err(ErrorKind::Unavailable));
    }

    #[test]
    fn local_resource_errors_are_not_throttling() {
        for errno in [Errno::MFILE, Errno::NFILE, Errno::NOMEM, Errno::NOSPC, Errno::DQUOT] {
            assert_eq!(errno_to_error(errno, "x").kind(), ErrorKind::Unavailable, "{errno:?}");
        }
    }
}
