// SPDX-License-Identifier: Apache-2.0
//! The JSON error body of the HTTP front end.

use std::time::Duration;

use larder_core::{Error, ErrorKind};
use serde::{Deserialize, Serialize};

/// The wire format of an error in the control API.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Problem {
    /// The error kind.
    pub kind: ErrorKind,
    /// A human-readable message.
    pub message: String,
    /// The requested delay before a retry, in seconds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub retry_after_s: Option<u64>,
}

impl From<Error> for Problem {
    fn from(error: Error) -> Self {
        let retry_after_s = error.retry_after().map(|wait| wait.as_secs().max(1));
        Self { kind: error.kind(), message: error.to_string(), retry_after_s }
    }
}

impl From<Problem> for Error {
    fn from(problem: Problem) -> Self {
        let error = Self::new(problem.kind, problem.message);
        error.with_retry_after(problem.retry_after_s.map(Duration::from_secs))
    }
}
