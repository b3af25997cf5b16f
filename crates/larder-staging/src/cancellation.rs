// SPDX-License-Identifier: Apache-2.0
//! Cancels changes whose program was killed. A change that was never acknowledged must not be
//! applied later, when other programs may have modified the file.

use std::sync::Arc;

use larder_core::{Error, Result};
use parking_lot::Mutex;

/// The cancellation state of one change, shared by all clones.
///
/// The lock is held while the change is applied on local disk, and never while waiting for a store.
#[derive(Debug, Clone, Default)]
pub struct Cancellation(Arc<Mutex<CancellationState>>);

#[derive(Debug, Default, PartialEq, Eq)]
enum CancellationState {
    #[default]
    Active,
    Cancelled,
    Committed,
}

/// The error source of a cancelled change.
#[derive(Debug, derive_more::Display)]
#[display("the calling program is no longer waiting")]
pub struct ChangeCancelled;

impl std::error::Error for ChangeCancelled {}

impl Cancellation {
    /// Runs `change` unless it has been cancelled.
    ///
    /// # Errors
    /// The error of `change`, or `Invalid` with the source [`ChangeCancelled`] if it was cancelled.
    pub fn run<T>(&self, change: impl FnOnce() -> Result<T>) -> Result<T> {
        let state = self.0.lock();
        if *state == CancellationState::Cancelled {
            return Err(Error::invalid("the change was cancelled").with_source(ChangeCancelled));
        }
        change()
    }

    /// Cancels the change. Returns `false`, without cancelling, if it is being applied right now.
    #[must_use]
    pub fn try_cancel(&self) -> bool {
        let Some(mut state) = self.0.try_lock() else { return false };
        if *state == CancellationState::Active {
            *state = CancellationState::Cancelled;
        }
        true
    }

    /// Records that the change will take effect, or fails if it has been cancelled.
    pub fn commit(&self) -> Result<()> {
        let mut state = self.0.lock();
        if *state == CancellationState::Active {
            *state = CancellationState::Committed;
        }
        drop(state);
        self.run(|| Ok(()))
    }

    /// Returns whether [`Cancellation::commit`] has succeeded.
    pub fn is_committed(&self) -> bool {
        *self.0.lock() == CancellationState::Committed
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cancelled_change_is_not_applied() {
        let cancellation = Cancellation::default();
        // A change that is being applied cannot be cancelled.
        assert!(!cancellation.run(|| Ok(cancellation.try_cancel())).expect("not cancelled yet"));
        assert!(cancellation.try_cancel());
        assert!(cancellation.run(|| Ok(())).is_err());
    }
}
