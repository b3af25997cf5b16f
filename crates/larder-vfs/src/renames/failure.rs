// SPDX-License-Identifier: Apache-2.0
//! Explains a failed rename in the log. Its errno does not say which name has the data.

use std::time::Duration;

use larder_core::{Error, ErrorKind, RateLimit, TokenBucket};

use super::state::Renames;
use crate::{names::EntryName, refusal::Refusal};

/// The limit on warnings during an outage. A rename that leaves both names is exempt.
const WARNING_RATE: RateLimit = RateLimit { per_second: 10.0, burst: 10.0 };

/// A failed rename.
#[derive(Debug)]
pub(super) struct Failure {
    pub(super) error: Error,
    pub(super) step: Step,
    /// Whether a previous process began the rename, and so may have changed the store.
    pub(super) is_repeat: bool,
}

/// The step in which a rename has failed; see `steps`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, derive_more::Display)]
pub(super) enum Step {
    #[display("prepare")]
    Prepare,
    #[display("move")]
    Move,
    #[display("finish")]
    Finish,
}

/// What a failed rename has left in the store.
#[derive(Debug, Clone, Copy, PartialEq, Eq, derive_more::Display)]
enum Remains {
    #[display("both names are unchanged")]
    Unchanged,
    #[display("the old name keeps its data; a directory's copies may remain until the next start")]
    OldName,
    #[display("the store may have applied the last request, so check both names")]
    Unknown,
    #[display("the new name has the data, and the old name may remain")]
    BothNames,
}

impl Step {
    /// Returns the failure of this step.
    pub(super) fn failed(self, error: Error) -> Failure {
        Failure { error, step: self, is_repeat: false }
    }
}

impl From<Error> for Failure {
    /// Whatever precedes the steps counts as preparation.
    fn from(error: Error) -> Self {
        Step::Prepare.failed(error)
    }
}

impl Failure {
    fn remains(&self) -> Remains {
        match self.step {
            Step::Finish => Remains::BothNames,
            _ if self.is_repeat => Remains::Unknown,
            Step::Prepare => Remains::Unchanged,
            Step::Move if self.error.is_transient() => Remains::Unknown,
            Step::Move => Remains::OldName,
        }
    }

    /// Returns whether a local disk would refuse the rename too, so that its errno says all.
    fn is_ordinary(&self) -> bool {
        use ErrorKind::{AlreadyExists, IsADirectory, NotADirectory, NotEmpty, NotFound, Stale};
        use Refusal::{CrossDevice, Interrupted, InvalidName, NameTooLong, ReadOnly};
        let is_refusal = match (Refusal::of(&self.error), self.error.kind()) {
            (Some(cause), _) => {
                matches!(cause, CrossDevice | Interrupted | InvalidName | NameTooLong | ReadOnly)
            }
            // The kernel repeats a rename whose source was stale.
            (None, AlreadyExists | IsADirectory | NotADirectory | NotEmpty | NotFound | Stale) => {
                true
            }
            // Later, it is the store that has rejected a request.
            (None, kind) => kind == ErrorKind::Invalid && self.step == Step::Prepare,
        };
        is_refusal && self.step != Step::Finish
    }
}

/// Returns the limit on the warnings of a mount, from the time `now`.
pub(super) fn warning_limit(now: Duration) -> TokenBucket {
    TokenBucket::new(WARNING_RATE, now)
}

impl Renames {
    /// Logs why the rename of `old` to `new` has failed.
    pub(super) fn log_failure(&self, old: &EntryName, new: &EntryName, failure: &Failure) {
        let [from, to] = [old, new].map(|it| match self.names.locate(it) {
            Ok(location) => location.file.to_string(),
            Err(_) => it.name.display().to_string(),
        });
        let Failure { error, step, .. } = failure;
        let remains = failure.remains();
        let is_within_limit =
            || self.warnings.lock().reserve(1.0, self.context.elapsed(), Duration::ZERO).is_some();
        let store = remains.to_string();
        if !failure.is_ordinary() && (remains == Remains::BothNames || is_within_limit()) {
            tracing::warn!(from, to, %step, store, %error, "rename failed");
        } else {
            tracing::debug!(from, to, %step, store, %error, "rename failed");
        }
    }
}
