// SPDX-License-Identifier: Apache-2.0
//! The directory of the metadata store. It must be on a local file system, and is locked by the
//! process that uses it.
//!
//! A corrupt database file is moved aside within the directory and kept for inspection until the
//! database is next rewritten. Only the most recent corrupt file is kept.

use std::{
    fs::{self, File, OpenOptions, TryLockError},
    io,
    path::{Path, PathBuf},
    sync::atomic::{AtomicU64, Ordering},
};

use larder_atomic_file::remove_if_exists;
use larder_core::{Error, Result};

use crate::environment::ENGINE_LOCK;

const LOCK: &str = "larder.lock";
pub(crate) const DATA: &str = "data.mdb";
const QUARANTINED: &str = "damaged.mdb";
const CORRUPTION_MARKER: &str = "condemned";
/// The subdirectory in which a rewrite builds the new file.
const REWRITE_DIRECTORY: &str = "rewrite";

/// An exclusively locked metadata directory. Dropping it releases the lock.
#[derive(Debug)]
pub(crate) struct MetaDirectory {
    path: PathBuf,
    _lock: File,
    rewrite_count: AtomicU64,
}

impl MetaDirectory {
    /// Creates the directory if necessary and locks it.
    pub(crate) fn lock(path: &Path) -> Result<Self> {
        let failed = |error: io::Error| {
            let path = path.display();
            Error::unavailable(format!("cannot use metadata directory {path}")).with_source(error)
        };
        fs::create_dir_all(path).map_err(failed)?;
        refuse_network(path)?;
        let mut options = OpenOptions::new();
        options.create(true).truncate(false).write(true);
        let lock = options.open(path.join(LOCK)).map_err(failed)?;
        match lock.try_lock() {
            Ok(()) => {
                let claimed = Self { path: path.to_owned(), _lock: lock, rewrite_count: 0.into() };
                claimed.remove_rewrite_directories();
                Ok(claimed)
            }
            Err(TryLockError::Error(error)) => Err(failed(error)),
            Err(TryLockError::WouldBlock) => Err(Error::already_exists(format!(
                "the metadata directory {} is in use by another Larder; stop that process, or \
                 use a separate directory",
                path.display()
            ))),
        }
    }

    pub(crate) fn path(&self) -> &Path {
        &self.path
    }

    /// Returns the path of the LMDB data file.
    pub(crate) fn data(&self) -> PathBuf {
        self.path.join(DATA)
    }

    /// Returns the size of the data file, or zero if it does not exist yet.
    pub(crate) fn data_bytes(&self) -> u64 {
        fs::metadata(self.data()).map_or(0, |metadata| metadata.len())
    }

    /// Returns the path of the marker file that flags the data file as corrupt for the next
    /// startup.
    pub(crate) fn corruption_marker(&self) -> PathBuf {
        self.path.join(CORRUPTION_MARKER)
    }

    pub(crate) fn mark_corrupt(&self) -> io::Result<()> {
        File::create(self.corruption_marker()).map(drop)
    }

    pub(crate) fn is_marked_corrupt(&self) -> bool {
        self.corruption_marker().exists()
    }

    /// Creates an empty directory for a rewrite. Each call uses a new path, because heed identifies
    /// an open environment by the path it was opened at.
    pub(crate) fn create_rewrite_directory(&self) -> io::Result<PathBuf> {
        let number = self.rewrite_count.fetch_add(1, Ordering::Relaxed);
        let draft = self.path.join(REWRITE_DIRECTORY).join(number.to_string());
        fs::create_dir_all(&draft).map(|()| draft)
    }

    pub(crate) fn remove_rewrite_directories(&self) {
        // Usually the directory does not exist.
        let _ = fs::remove_dir_all(self.path.join(REWRITE_DIRECTORY));
    }

    pub(crate) fn remove_quarantined(&self) -> io::Result<()> {
        remove_if_exists(&self.path.join(QUARANTINED))
    }

    /// Moves the data file aside, so that an empty one can be created.
    pub(crate) fn quarantine(&self) -> Result<()> {
        let moved = fs::rename(self.data(), self.path.join(QUARANTINED))
            .and_then(|()| remove_if_exists(&self.path.join(ENGINE_LOCK)))
            .and_then(|()| remove_if_exists(&self.corruption_marker()));
        moved.map_err(|error| {
            let path = self.path.display();
            Error::unavailable(format!(
                "the metadata in {path} is corrupt and cannot be moved aside; remove the \
                 directory (it is only a cache)"
            ))
            .with_source(error)
        })
    }
}

/// Network file systems, on which another client could modify a mapped file. The magic numbers are
/// from `statfs(2)` and the kernel's `magic.h`.
const NETWORK: [(u32, &str); 8] = [
    (0x6969, "NFS"),
    (0x517b, "SMB"),
    (0xff53_4d42, "CIFS"),
    (0xfe53_4d42, "SMB2"),
    (0x00c3_6400, "Ceph"),
    (0x5346_414f, "AFS"),
    (0x0bd0_0bd0, "Lustre"),
    (0x4750_4653, "GPFS"),
];

/// File system types that may be remote or have unreliable `mmap`, depending on the implementation.
const POSSIBLY_UNSAFE: [(u32, &str); 2] = [(0x6573_5546, "FUSE"), (0x0102_1997, "9P")];

fn refuse_network(path: &Path) -> Result<()> {
    // Skip the check if `statfs` fails; later file operations will report any real problem.
    let Ok(found) = rustix::fs::statfs(path) else { return Ok(()) };
    let number = found.f_type as u32;
    if let Some((_, name)) = POSSIBLY_UNSAFE.iter().find(|(known, _)| *known == number) {
        tracing::warn!(
            "the metadata directory {} is on {name}; it is memory-mapped, which is only safe on \
             a local disk",
            path.display()
        );
    }
    let Some((_, name)) = NETWORK.iter().find(|(known, _)| *known == number) else { return Ok(()) };
    Err(Error::unsupported(format!(
        "the metadata directory {} is on {name}; it is memory-mapped and requires a local disk",
        path.display()
    )))
}
