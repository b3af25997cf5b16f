// SPDX-License-Identifier: Apache-2.0
//! The errors of CSI calls.

use larder_core::{Error, ErrorKind};

/// The gRPC status codes that the plugin uses.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Code {
    InvalidArgument = 3,
    NotFound = 5,
    AlreadyExists = 6,
    PermissionDenied = 7,
    ResourceExhausted = 8,
    FailedPrecondition = 9,
    Aborted = 10,
    Unimplemented = 12,
    Internal = 13,
    Unavailable = 14,
}

/// A failed call. The kubelet shows the message as an event of the pod.
#[derive(Debug)]
pub(crate) struct Status {
    pub(crate) code: Code,
    pub(crate) message: String,
}

impl Code {
    pub(crate) fn because(self, message: impl Into<String>) -> Status {
        Status { code: self, message: message.into() }
    }
}

impl From<Error> for Status {
    fn from(error: Error) -> Self {
        let code = match error.kind() {
            ErrorKind::NotFound => Code::NotFound,
            ErrorKind::Invalid | ErrorKind::NotADirectory => Code::InvalidArgument,
            ErrorKind::Denied => Code::PermissionDenied,
            ErrorKind::Exhausted => Code::ResourceExhausted,
            ErrorKind::Unavailable | ErrorKind::Stale => Code::Unavailable,
            ErrorKind::Corrupt | ErrorKind::Internal => Code::Internal,
            ErrorKind::Unsupported
            | ErrorKind::AlreadyExists
            | ErrorKind::IsADirectory
            | ErrorKind::NotEmpty => Code::FailedPrecondition,
        };
        code.because(error.to_string())
    }
}
