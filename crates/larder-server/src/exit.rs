// SPDX-License-Identifier: Apache-2.0
//! All exit codes, and the error type that carries one to `main`.

use std::process::ExitCode;

use larder_control::ControlError;
use larder_core::{Error, ErrorKind};

/// The exit status of the program.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Exit {
    /// Success.
    Ok,
    /// A failure that no other code covers.
    Failed,
    /// Invalid arguments or configuration, or an unusable directory.
    Usage,
    /// File, mount, bucket or directory not found.
    NotFound,
    /// No server is running with this state directory, or it is not responding.
    NotRunning,
    /// Access was denied by the store, the key's policy or the file system.
    Denied,
    /// A store or node is temporarily unavailable.
    Unavailable,
    /// A name, the address, the state or cache directory, or the mount point is in use.
    InUse,
    /// Interrupted by Ctrl-C. The job being watched keeps running.
    Interrupted,
}

impl Exit {
    /// Every exit status with its code and description.
    pub const ALL: [(Self, u8, &'static str); 9] = [
        (Self::Ok, 0, "success"),
        (Self::Failed, 1, "general failure, or differences or problems were found"),
        (Self::Usage, 2, "invalid arguments or configuration, or an unusable directory"),
        (Self::NotFound, 3, "file, mount, bucket or directory not found"),
        (
            Self::NotRunning,
            4,
            "larder is not running with this state directory, or is not responding",
        ),
        (
            Self::Denied,
            5,
            "access denied by the store or file system; check credentials and permissions",
        ),
        (Self::Unavailable, 6, "a store or node is unavailable or throttling; try again later"),
        (Self::InUse, 7, "a name, address, directory or mount point is already in use"),
        (Self::Interrupted, 130, "interrupted by Ctrl-C; a job that was started keeps running"),
    ];

    /// Formats the exit codes for `--help` and the man page.
    pub fn table() -> String {
        let lines = Self::ALL.map(|(_, number, meaning)| format!("  {number:>3}  {meaning}\n"));
        format!("Exit codes:\n{}", lines.concat())
    }

    /// Returns the status that has this numeric code.
    pub(crate) fn from_code(code: i32) -> Option<Self> {
        let found = Self::ALL.iter().find(|(_, number, _)| i32::from(*number) == code);
        found.map(|(exit, ..)| *exit)
    }

    /// Returns the numeric exit code.
    pub fn code(self) -> ExitCode {
        let found = Self::ALL.iter().find(|(exit, ..)| *exit == self);
        ExitCode::from(found.map_or(1, |(_, number, _)| *number))
    }
}

impl From<ErrorKind> for Exit {
    fn from(kind: ErrorKind) -> Self {
        match kind {
            ErrorKind::NotFound => Self::NotFound,
            ErrorKind::AlreadyExists => Self::InUse,
            ErrorKind::Invalid => Self::Usage,
            ErrorKind::Denied => Self::Denied,
            ErrorKind::Unavailable | ErrorKind::Exhausted => Self::Unavailable,
            ErrorKind::NotADirectory
            | ErrorKind::IsADirectory
            | ErrorKind::NotEmpty
            | ErrorKind::Unsupported
            | ErrorKind::Stale
            | ErrorKind::Corrupt
            | ErrorKind::Internal => Self::Failed,
        }
    }
}

/// The result of a command, or of one of its steps.
pub type CliResult<T = ()> = Result<T, CliError>;

/// A command's error: an exit status and a message.
#[derive(Debug)]
pub struct CliError {
    /// The status to exit with.
    pub exit: Exit,
    /// The message for stderr; empty if it has already been printed.
    pub message: String,
}

impl CliError {
    /// Returns an error that prints `message` and exits with `exit`.
    pub fn new(exit: Exit, message: impl Into<String>) -> Self {
        Self { exit, message: message.into() }
    }

    /// Returns an error about invalid arguments or configuration.
    pub fn usage(message: impl Into<String>) -> Self {
        Self::new(Exit::Usage, message)
    }

    /// Returns an error that no more specific exit status covers.
    pub fn failed(message: impl Into<String>) -> Self {
        Self::new(Exit::Failed, message)
    }

    /// Converts an error about a configured directory or store. `NotFound`, `Denied` and
    /// `AlreadyExists` (in use) have their own exit codes. Any other error that makes the location
    /// unusable is a usage error.
    pub fn from_location_error(error: &Error) -> Self {
        let exit = match error.kind() {
            ErrorKind::NotFound => Exit::NotFound,
            ErrorKind::AlreadyExists => Exit::InUse,
            ErrorKind::Denied => Exit::Denied,
            ErrorKind::Invalid
            | ErrorKind::NotADirectory
            | ErrorKind::IsADirectory
            | ErrorKind::NotEmpty
            | ErrorKind::Unsupported
            | ErrorKind::Unavailable
            | ErrorKind::Exhausted => Exit::Usage,
            ErrorKind::Stale | ErrorKind::Corrupt | ErrorKind::Internal => Exit::Failed,
        };
        Self::new(exit, error.to_string())
    }

    /// Returns an error that exits with `exit` and prints nothing.
    pub fn silent(exit: Exit) -> Self {
        Self::new(exit, "")
    }
}

impl From<Error> for CliError {
    fn from(error: Error) -> Self {
        Self::new(error.kind().into(), error.to_string())
    }
}

impl From<ControlError> for CliError {
    fn from(refusal: ControlError) -> Self {
        match refusal {
            ControlError::NotRunning(message) => Self::new(Exit::NotRunning, message),
            ControlError::Error(error) => error.into(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn documentation_lists_every_exit_code() {
        let page = include_str!("../../../docs/troubleshooting.md");
        for (_, number, meaning) in Exit::ALL {
            let row = format!("| {number} | {meaning} |");
            assert!(page.contains(&row), "docs/troubleshooting.md is missing: {row}");
        }
    }

    #[test]
    fn unusable_directory_is_a_usage_error() {
        for kind in [ErrorKind::NotADirectory, ErrorKind::Exhausted, ErrorKind::Unavailable] {
            assert_eq!(CliError::from_location_error(&Error::new(kind, "x")).exit, Exit::Usage);
        }
        assert_eq!(CliError::from_location_error(&Error::denied("x")).exit, Exit::Denied);
        assert_eq!(CliError::from_location_error(&Error::already_exists("x")).exit, Exit::InUse);
    }
}
