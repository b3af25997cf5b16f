// SPDX-License-Identifier: Apache-2.0
//! Maps error kinds to errno values.
//!
//! `Unavailable` maps to `EIO`, not `EAGAIN` or `ETIMEDOUT`: programs expect neither from a regular
//! file, and some spin on `EAGAIN`. The details are logged.
//!
//! Some errno values matter only to the calling program, so they have no error kind.
//! [`errno_error`] attaches such a value to an error as its source.

use std::{error::Error as StdError, fmt, io};

use fuser::Errno;
use larder_core::{Error, ErrorKind};
use larder_staging::{ChangeCancelled, Draft, WriteRefusal};

/// An errno and its symbolic name, which is used as a metric label.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct ErrnoCode {
    pub(crate) errno: Errno,
    pub(crate) name: &'static str,
}

/// The reply to a program that is being killed. The program never sees it.
pub(crate) const INTERRUPTED: ErrnoCode = ErrnoCode { errno: Errno::EINTR, name: "EINTR" };

/// Returns the error for an operation that is cancelled because its program was killed.
pub(crate) fn interrupted() -> Error {
    errno_error(INTERRUPTED.errno, INTERRUPTED.name, "interrupted: the calling program was killed")
}

/// Whether an error must be logged, or the errno returned to the program explains it well enough.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ErrorLogging {
    /// The errno is self-explanatory.
    Skip,
    /// The error message must be logged.
    Log,
}

/// Creates an error that is reported to the program as `errno`.
pub(crate) fn errno_error(errno: Errno, name: &'static str, message: impl Into<String>) -> Error {
    Error::invalid(message).with_source(ExplicitErrno(ErrnoCode { errno, name }))
}

#[derive(Debug)]
struct ExplicitErrno(ErrnoCode);

impl fmt::Display for ExplicitErrno {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.0.name)
    }
}

impl StdError for ExplicitErrno {}

pub(crate) fn to_errno(error: &Error) -> (ErrnoCode, ErrorLogging) {
    let source = error.source();
    if let Some(ExplicitErrno(code)) = source.and_then(|source| source.downcast_ref()) {
        return (*code, ErrorLogging::Skip);
    }
    if source.is_some_and(|source| source.is::<ChangeCancelled>()) {
        return (INTERRUPTED, ErrorLogging::Skip);
    }
    let cause = source.and_then(|source| source.downcast_ref::<io::Error>());
    if cause.is_some_and(|error| error.kind() == io::ErrorKind::FileTooLarge) {
        return (ErrnoCode { errno: Errno::EFBIG, name: "EFBIG" }, ErrorLogging::Skip);
    }
    if cause.is_some_and(is_full) {
        return (ErrnoCode { errno: Errno::ENOSPC, name: "ENOSPC" }, ErrorLogging::Log);
    }
    kind_to_errno(error.kind())
}

/// Records that a write, resize or allocation of `draft` has failed with `code`.
pub(crate) fn record_refusal(draft: &Draft, code: ErrnoCode) {
    draft.record_refusal(match code.errno {
        // The program was killed, the draft has lost its name, or the program has only learned that
        // it must write zeros itself.
        Errno::EINTR | Errno::EEXIST | Errno::EOPNOTSUPP => return,
        Errno::ENOSPC => WriteRefusal::NoSpace,
        Errno::EFBIG => WriteRefusal::TooLarge,
        Errno::EACCES => WriteRefusal::Denied,
        _ => WriteRefusal::Failed,
    });
}

/// Converts the error of an upload for `fsync`. Programs take `EINVAL` and `EOPNOTSUPP` from it to
/// mean that the file needs no syncing, and go on.
pub(crate) fn sync_error(error: Error) -> Error {
    match error.kind() {
        ErrorKind::Invalid | ErrorKind::Unsupported => {
            Error::unavailable("the store rejected the upload").with_source(error)
        }
        _ => error,
    }
}

/// Returns whether the error means that a disk is full or a quota is exceeded.
fn is_full(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded)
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
