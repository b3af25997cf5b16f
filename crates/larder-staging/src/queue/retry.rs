// SPDX-License-Identifier: Apache-2.0
//! When the queue sends a change again after a failure.

use std::time::Duration;

use larder_core::{Error, ErrorKind, Path, RetryPolicy};

/// The backoff between the turns of an entry.
pub(crate) const BACKGROUND_BACKOFF: RetryPolicy =
    RetryPolicy::exponential(Duration::from_secs(1), Duration::from_secs(60));
/// Maximum number of turns that may fail with access denied or a missing bucket. This leaves about
/// a day to renew the credentials.
const DENIALS_MAX: u32 = 1_440;

/// What a turn has tried to send, and why that has failed.
#[derive(Debug)]
pub(super) struct FailedAttempt {
    pub(super) path: Path,
    /// How often the file had been changed.
    pub(super) changes: u64,
    pub(super) error: Error,
}

/// The failure of an entry's last turn.
#[derive(Debug, derive_more::Deref)]
pub(super) struct Failure {
    #[deref]
    attempt: FailedAttempt,
    /// The value of the queue's counter when that turn began.
    pub(super) began: u64,
    /// `None` if the same request would fail again. It is then sent only if somebody needs it.
    pub(super) retry_at: Option<Duration>,
    retries: u32,
    denials: u32,
}

impl Failure {
    /// Returns the failure that follows the `earlier` one at `now`.
    pub(super) fn after(
        earlier: Option<Self>,
        attempt: FailedAttempt,
        began: u64,
        now: Duration,
    ) -> Self {
        let earlier = earlier.filter(|it| it.retry_at.is_some());
        let (retries, denials) = earlier.map_or((0, 0), |it| (it.retries + 1, it.denials));
        let is_denial = matches!(attempt.error.kind(), ErrorKind::Denied | ErrorKind::NotFound);
        let denials = denials + u32::from(is_denial);
        let may_pass = !is_permanent(&attempt.error) && denials < DENIALS_MAX;
        let retry_at = may_pass.then(|| now + BACKGROUND_BACKOFF.base_delay(retries));
        Self { attempt, began, retry_at, retries, denials }
    }

    /// Returns whether the store has rejected the change, so that repeating it won't help.
    pub(super) fn is_rejection(&self) -> bool {
        !self.error.is_transient() || self.error.is_marked_permanent()
    }

    /// Returns whether no retry is planned, although the file has been changed or renamed since.
    pub(super) fn is_outdated(&self, path: &Path, changes: u64) -> bool {
        self.retry_at.is_none() && (self.changes != changes || self.path != *path)
    }
}

/// Returns whether retrying the same upload would fail in the same way.
pub(crate) fn is_permanent(error: &Error) -> bool {
    error.is_marked_permanent()
        || matches!(
            error.kind(),
            ErrorKind::Invalid
                | ErrorKind::Unsupported
                | ErrorKind::NotADirectory
                | ErrorKind::IsADirectory
        )
}
