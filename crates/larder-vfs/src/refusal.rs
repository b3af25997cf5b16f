// SPDX-License-Identifier: Apache-2.0
//! The errors that only a POSIX program tells apart, and that therefore have no error kind.

use std::{error::Error as StdError, fmt::Debug, io, sync::Once};

use larder_core::{Error, ErrorKind, Path};
use larder_staging::{ChangeCancelled, Draft, WriteRefusal};
use rustix::io::Errno;

/// The cause of an error, where it is more specific than the error's kind.
#[derive(Debug, Clone, Copy, PartialEq, Eq, derive_more::Display)]
pub enum Refusal {
    /// The mount is not writable.
    ReadOnly,
    /// A name or a key is too long.
    NameTooLong,
    /// A name is not valid UTF-8.
    InvalidName,
    /// Source and destination are on different mounts.
    CrossDevice,
    /// A directory is a mount point, or leads to one.
    MountPoint,
    /// The store can't hold such a file or link.
    NotPermitted,
    /// An open file has reached its limit of links.
    TooManyLinks,
    /// The kernel reads the file directly, so a write would not reach its readers.
    Busy,
    /// The kernel reads an earlier version directly, and can't be given the edits made since.
    Stranded,
    /// The file would become too large.
    TooLarge,
    /// The staging disk is full, or the metadata of an object is.
    NoSpace,
    /// The file has no extended attribute of that name.
    NoAttribute,
    /// Larder itself has too many open files (`ENFILE`).
    NoDescriptors,
    /// A lock can neither be granted nor refused.
    NoLocks,
    /// The calling program was killed.
    Interrupted,
}

impl Refusal {
    /// Returns the cause of `error`, if it is one of these.
    pub fn of(error: &Error) -> Option<Self> {
        let source = error.source()?;
        let cause = source.downcast_ref::<io::Error>();
        match cause.map(io::Error::kind) {
            _ if cause.and_then(Errno::from_io_error) == Some(Errno::MFILE) => {
                Some(Self::NoDescriptors)
            }
            Some(io::ErrorKind::FileTooLarge) => Some(Self::TooLarge),
            Some(io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded) => Some(Self::NoSpace),
            _ if source.is::<ChangeCancelled>() => Some(Self::Interrupted),
            _ => source.downcast_ref().copied(),
        }
    }

    /// Creates an error with this cause.
    pub fn error(self, message: impl Into<String>) -> Error {
        Error::invalid(message).with_source(self)
    }
}

impl StdError for Refusal {}

/// Returns the error for a file of a mount that is gone. It makes the kernel repeat the lookup.
pub(crate) fn unmounted() -> Error {
    Error::stale("the mount was removed or points to another store")
}

/// Returns the error for an open file that can't follow an edit of `path` on another node.
pub(crate) fn stranded(path: &Path) -> Error {
    let message = format!(
        "{path} was edited on another node, but the kernel still reads its earlier version; open \
         it again"
    );
    Error::stale(message).with_source(Refusal::Stranded)
}

pub(crate) fn too_long() -> Error {
    Refusal::NameTooLong.error("the name exceeds the store's length limit")
}

pub(crate) fn no_attribute() -> Error {
    Refusal::NoAttribute.error("no such attribute")
}

pub(crate) fn read_only() -> Error {
    Refusal::ReadOnly.error("the mount is read-only; start Larder with --writable NAME")
}

/// Returns the error for an owner or a mode that a store can't keep.
pub(crate) fn not_kept() -> Error {
    const MESSAGE: &str =
        "a store can't keep an owner or a mode; fuse.owners = \"off\" ignores them";
    static WARNING: Once = Once::new();
    WARNING.call_once(|| tracing::warn!("{MESSAGE}"));
    Refusal::NotPermitted.error(MESSAGE)
}

/// Records that a write, resize or allocation of `draft` has failed with `error`.
pub(crate) fn record_refusal(draft: &Draft, error: &Error) {
    draft.record_refusal(match (Refusal::of(error), error.kind()) {
        (Some(Refusal::NoSpace), _) => WriteRefusal::NoSpace,
        (Some(Refusal::TooLarge), _) => WriteRefusal::TooLarge,
        // The program was killed, the draft has lost its name, or the program has only learned that
        // it must write zeros itself.
        (Some(Refusal::Interrupted), _)
        | (_, ErrorKind::AlreadyExists | ErrorKind::Unsupported) => return,
        (_, ErrorKind::Denied) => WriteRefusal::Denied,
        _ => WriteRefusal::Failed,
    });
}

pub(crate) fn is_a_directory(path: &Path) -> Error {
    Error::is_a_directory(format!("another node has made {path} a directory, or its parent a file"))
}

/// Returns whether `error` means that a file was replaced or removed.
pub(crate) fn is_outdated(error: &Error) -> bool {
    matches!(error.kind(), ErrorKind::Stale | ErrorKind::NotFound)
}

pub(crate) fn cross_device() -> Error {
    Refusal::CrossDevice.error("source and destination are on different mounts or file systems")
}

/// Returns the error for a writer that can't share the backing file of `path`.
pub(crate) fn busy(path: &Path) -> Error {
    Refusal::Busy.error(format!(
        "cannot write to {path} while the kernel reads it directly for another program; replace \
         it with a rename, or set fuse.passthrough = \"off\""
    ))
}

pub(crate) fn forgotten() -> Error {
    Error::stale("the kernel requested an inode that it has already forgotten")
}

pub(crate) fn outdated_name() -> Error {
    Error::stale("the directory that the kernel has cached was removed")
}
