// SPDX-License-Identifier: Apache-2.0
//! Maps error kinds to errno values.
//!
//! `Unavailable` maps to `EIO`, not `EAGAIN` or `ETIMEDOUT`: programs expect neither from a regular
//! file, and some spin on `EAGAIN`. The details are logged.

use fuser::Errno;
use larder_core::{Error, ErrorKind};
use larder_vfs::Refusal;

/// An errno and its symbolic name, which is used as a metric label.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct ErrnoCode {
    pub(crate) errno: Errno,
    pub(crate) name: &'static str,
}

/// Returns the error for an operation that is cancelled because its program was killed.
pub(crate) fn interrupted() -> Error {
    Refusal::Interrupted.error("interrupted: the calling program was killed")
}

/// Whether an error must be logged, or the errno returned to the program explains it well enough.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ErrorLogging {
    /// The errno is self-explanatory.
    Skip,
    /// The error message must be logged.
    Log,
}

pub(crate) fn to_errno(error: &Error) -> (ErrnoCode, ErrorLogging) {
    let Some(refusal) = Refusal::of(error) else { return kind_to_errno(error.kind()) };
    let (errno, name) = match refusal {
        Refusal::ReadOnly => (Errno::EROFS, "EROFS"),
        Refusal::NameTooLong => (Errno::ENAMETOOLONG, "ENAMETOOLONG"),
        Refusal::InvalidName => (Errno::EILSEQ, "EILSEQ"),
        Refusal::CrossDevice => (Errno::EXDEV, "EXDEV"),
        Refusal::MountPoint => (Errno::EBUSY, "EBUSY"),
        Refusal::NotPermitted => (Errno::EPERM, "EPERM"),
        Refusal::TooManyLinks => (Errno::EMLINK, "EMLINK"),
        Refusal::Busy => (Errno::ETXTBSY, "ETXTBSY"),
        Refusal::Stranded => (Errno::ESTALE, "ESTALE"),
        Refusal::TooLarge => (Errno::EFBIG, "EFBIG"),
        Refusal::NoSpace => (Errno::ENOSPC, "ENOSPC"),
        Refusal::NoAttribute => (Errno::NO_XATTR, "ENODATA"),
        Refusal::NoDescriptors => (Errno::ENFILE, "ENFILE"),
        Refusal::NoLocks => (Errno::ENOLCK, "ENOLCK"),
        Refusal::Interrupted => (Errno::EINTR, "EINTR"),
    };
    let is_logged = matches!(
        refusal,
        Refusal::NoSpace
            | Refusal::NoDescriptors
            | Refusal::Busy
            | Refusal::Stranded
            | Refusal::NoLocks
    );
    let logging = if is_logged { ErrorLogging::Log } else { ErrorLogging::Skip };
    (ErrnoCode { errno, name }, logging)
}

fn kind_to_errno(kind: ErrorKind) -> (ErrnoCode, ErrorLogging) {
    let of = |errno, name| ErrnoCode { errno, name };
    match kind {
        ErrorKind::NotFound => (of(Errno::ENOENT, "ENOENT"), ErrorLogging::Skip),
        ErrorKind::AlreadyExists => (of(Errno::EEXIST, "EEXIST"), ErrorLogging::Skip),
        ErrorKind::NotADirectory => (of(Errno::ENOTDIR, "ENOTDIR"), ErrorLogging::Skip),
        ErrorKind::IsADirectory => (of(Errno::EISDIR, "EISDIR"), ErrorLogging::Skip),
        ErrorKind::NotEmpty => (of(Errno::ENOTEMPTY, "ENOTEMPTY"), ErrorLogging::Skip),
        ErrorKind::Invalid => (of(Errno::EINVAL, "EINVAL"), ErrorLogging::Skip),
        ErrorKind::Denied => (of(Errno::EACCES, "EACCES"), ErrorLogging::Log),
        ErrorKind::Unsupported => (of(Errno::EOPNOTSUPP, "EOPNOTSUPP"), ErrorLogging::Skip),
        ErrorKind::Stale => (of(Errno::ESTALE, "ESTALE"), ErrorLogging::Skip),
        ErrorKind::Unavailable => (of(Errno::EIO, "EIO"), ErrorLogging::Log),
        ErrorKind::Exhausted => (of(Errno::EBUSY, "EBUSY"), ErrorLogging::Log),
        ErrorKind::Corrupt => (of(Errno::EIO, "EIO"), ErrorLogging::Log),
        ErrorKind::Internal => (of(Errno::EIO, "EIO"), ErrorLogging::Log),
    }
}
