// SPDX-License-Identifier: Apache-2.0
//! The error type shared by all crates, classified by how the caller should react.
//!
//! A kind exists only if some caller handles it differently. Messages are for humans; code must not
//! match on them. Third-party errors are boxed as the source, so no crate depends on another
//! crate's libraries. Each front end maps kinds to errno, S3 or HTTP codes in one exhaustive match.

use std::{error::Error as StdError, fmt, time::Duration};

use serde::{Deserialize, Serialize};

/// The result type of all fallible Larder operations.
pub type Result<T, E = Error> = std::result::Result<T, E>;

/// The category of an [`Error`], which determines how the caller should react.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum ErrorKind {
    /// The name does not exist.
    NotFound,
    /// The name already exists, and the caller required that it did not.
    AlreadyExists,
    /// Expected a directory, but found something else.
    NotADirectory,
    /// Expected a file, but found a directory.
    IsADirectory,
    /// The directory is not empty.
    NotEmpty,
    /// The request is invalid; retrying it unchanged will not help.
    Invalid,
    /// Permission was denied, either to the caller by Larder or to Larder by the store.
    Denied,
    /// The operation is not supported.
    Unsupported,
    /// The store no longer has the requested version. Fetch the metadata again.
    Stale,
    /// The store or a worker did not respond in time. Retry later or elsewhere.
    Unavailable,
    /// A limit was reached. Back off and retry.
    Exhausted,
    /// Data failed checksum verification. Drop it and fetch it again.
    Corrupt,
    /// A bug in Larder.
    Internal,
}

impl ErrorKind {
    /// Returns the snake-case name used in metric labels and machine-readable output, such as
    /// `not_found`.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::NotFound => "not_found",
            Self::AlreadyExists => "already_exists",
            Self::NotADirectory => "not_a_directory",
            Self::IsADirectory => "is_a_directory",
            Self::NotEmpty => "not_empty",
            Self::Invalid => "invalid",
            Self::Denied => "denied",
            Self::Unsupported => "unsupported",
            Self::Stale => "stale",
            Self::Unavailable => "unavailable",
            Self::Exhausted => "exhausted",
            Self::Corrupt => "corrupt",
            Self::Internal => "internal",
        }
    }
}

/// An error with a kind, a human-readable message and an optional cause.
#[derive(Debug)]
pub struct Error(Box<ErrorInner>);

#[derive(Debug)]
struct ErrorInner {
    kind: ErrorKind,
    message: String,
    retry_after: Option<Duration>,
    is_permanent: bool,
    is_store_policy: bool,
    is_unsent: bool,
    source: Option<Box<dyn StdError + Send + Sync>>,
}

impl Error {
    /// Creates an error of `kind`. `message` should be one clear sentence and must not contain
    /// secrets.
    pub fn new(kind: ErrorKind, message: impl Into<String>) -> Self {
        let message = message.into();
        Self(Box::new(ErrorInner {
            kind,
            message,
            retry_after: None,
            is_permanent: false,
            is_store_policy: false,
            is_unsent: false,
            source: None,
        }))
    }

    /// Returns the error for a task that did not finish.
    pub fn from_join(error: tokio::task::JoinError) -> Self {
        Self::internal("a task panicked or was cancelled").with_source(error)
    }

    /// Attaches the underlying cause.
    #[must_use]
    pub fn with_source(mut self, source: impl Into<Box<dyn StdError + Send + Sync>>) -> Self {
        self.0.source = Some(source.into());
        self
    }

    /// Attaches the retry delay that the remote side requested.
    #[must_use]
    pub fn with_retry_after(mut self, wait: impl Into<Option<Duration>>) -> Self {
        self.0.retry_after = wait.into().or(self.0.retry_after);
        self
    }

    /// Marks the error as not retryable, even if its kind is usually transient. A legal hold is an
    /// example.
    #[must_use]
    pub fn permanent(mut self) -> Self {
        self.0.is_permanent = true;
        self
    }

    /// Marks a denial as the decision of a store's policy. The store has accepted the credentials,
    /// and may allow them other paths.
    #[must_use]
    pub fn by_store_policy(mut self) -> Self {
        self.0.is_store_policy = true;
        self
    }

    /// Marks the failure of a request that never reached its server.
    #[must_use]
    pub fn unsent(mut self) -> Self {
        self.0.is_unsent = true;
        self
    }

    /// Prefixes the message with `context`, giving `context: message`.
    #[must_use]
    pub fn context(mut self, context: impl fmt::Display) -> Self {
        self.0.message = format!("{context}: {}", self.0.message);
        self
    }

    /// Returns the error's kind.
    pub fn kind(&self) -> ErrorKind {
        self.0.kind
    }

    /// Returns the human-readable message, without the causes.
    pub fn message(&self) -> &str {
        &self.0.message
    }

    /// Returns the retry delay that the remote side requested, if any.
    pub fn retry_after(&self) -> Option<Duration> {
        self.0.retry_after
    }

    /// Returns whether the same request may succeed later: `Unavailable` or `Exhausted`.
    pub fn is_transient(&self) -> bool {
        matches!(self.kind(), ErrorKind::Unavailable | ErrorKind::Exhausted)
    }

    /// Returns whether the error was marked with [`Error::permanent`]. The mark is not serialized.
    pub fn is_marked_permanent(&self) -> bool {
        self.0.is_permanent
    }

    /// Returns whether the error was marked with [`Error::by_store_policy`]. The mark is not
    /// serialized.
    pub fn is_by_store_policy(&self) -> bool {
        self.0.is_store_policy
    }

    /// Returns whether the error was marked with [`Error::unsent`]. The mark is not serialized.
    pub fn is_unsent(&self) -> bool {
        self.0.is_unsent
    }

    /// Copies the error, so that several waiters on one shared result can each receive it. The
    /// cause is converted to text.
    #[must_use]
    pub fn duplicate(&self) -> Self {
        let source = self.0.source.as_ref().map(|source| source.to_string().into());
        Self(Box::new(ErrorInner {
            kind: self.0.kind,
            message: self.0.message.clone(),
            retry_after: self.0.retry_after,
            is_permanent: self.0.is_permanent,
            is_store_policy: self.0.is_store_policy,
            is_unsent: self.0.is_unsent,
            source,
        }))
    }
}

/// Defines a shorthand constructor for each kind, as in `Error::not_found("no such mount: lake")`.
macro_rules! constructors {
    ($($name:ident => $kind:ident),* $(,)?) => {
        impl Error {
            $(
                #[doc = concat!("An error of kind [`ErrorKind::", stringify!($kind), "`].")]
                pub fn $name(message: impl Into<String>) -> Self {
                    Self::new(ErrorKind::$kind, message)
                }
            )*
        }
    };
}

constructors! {
    not_found => NotFound,
    already_exists => AlreadyExists,
    not_a_directory => NotADirectory,
    is_a_directory => IsADirectory,
    not_empty => NotEmpty,
    invalid => Invalid,
    denied => Denied,
    unsupported => Unsupported,
    stale => Stale,
    unavailable => Unavailable,
    exhausted => Exhausted,
    corrupt => Corrupt,
    internal => Internal,
}

impl fmt::Display for Error {
    /// Writes the message and then each cause, separated by colons. Skips a cause whose text the
    /// previous part already contains.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0.message)?;
        let mut previous = self.0.message.clone();
        let mut cause: Option<&dyn StdError> = self.0.source.as_deref().map(|s| s as &dyn StdError);
        while let Some(error) = cause {
            let text = error.to_string();
            if !previous.contains(&text) {
                write!(f, ": {text}")?;
                previous = text;
            }
            cause = error.source();
        }
        Ok(())
    }
}

impl StdError for Error {
    fn source(&self) -> Option<&(dyn StdError + 'static)> {
        self.0.source.as_deref().map(|source| source as &(dyn StdError + 'static))
    }
}

/// Turns `NotFound` into `None`.
pub fn optional<T>(result: Result<T>) -> Result<Option<T>> {
    match result {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        result => result.map(Some),
    }
}

/// Runs `work` on a thread that may block. A panic there becomes an error.
pub async fn unblock<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> Result<T> {
    tokio::task::spawn_blocking(work).await.map_err(Error::from_join)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn display_names_each_cause_once() {
        let io = std::io::Error::other("connection refused");
        let error = Error::unavailable("the store did not answer").with_source(io);
        assert_eq!(error.to_string(), "the store did not answer: connection refused");
        let again = error.duplicate();
        assert_eq!(again.to_string(), error.to_string());
        assert_eq!(again.kind(), ErrorKind::Unavailable);
        assert_eq!(error.context("lake").message(), "lake: the store did not answer");
    }
}
