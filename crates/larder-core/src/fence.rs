// SPDX-License-Identifier: Apache-2.0
//! Fencing: keeps work that has lost its lease from changing a store.
//!
//! The work runs in a [`Fence::scope`]. The code that talks to a store calls [`check`] at the last
//! moment before a change leaves the process. Outside a scope, nothing is refused.
//!
//! An expired fence never becomes valid again, so a process that wakes from a freeze can't carry
//! out what it had decided before. Every task that may still change a store holds a clone of the
//! fence, so a [`WeakFence`] also tells when the last of them has ended.

use std::{
    sync::{Arc, Weak},
    time::Duration,
};

use parking_lot::Mutex;
use tokio::sync::Notify;

use crate::{Clock, Error, Result};

/// How long a request may take to reach the store once it has been written. After this time the
/// kernel discards what the store has not acknowledged.
pub const DELIVERY_TIMEOUT: Duration = Duration::from_secs(8);
/// How long after its last check a change is assumed to have taken effect, or to have been lost,
/// if its sender can't be asked.
pub const REQUEST_DEADLINE: Duration = Duration::from_secs(10);

tokio::task_local! {
    static CURRENT: Option<Fence>;
}

/// The permission to change stores until a deadline. Cheap to clone.
#[derive(Debug, Clone)]
pub struct Fence {
    own: Arc<State>,
    /// The fence of an enclosing scope, which must be valid too.
    outer: Option<Arc<State>>,
}

/// A reference to a [`Fence`] that does not count as work in progress.
#[derive(Debug, Clone)]
pub struct WeakFence {
    own: Weak<State>,
    outer: Option<Weak<State>>,
}

#[derive(Debug)]
struct State {
    clock: Clock,
    /// On [`Clock::since_boot`]. The clock is read under this lock, so that no extension follows a
    /// failed check.
    expiry: Mutex<Duration>,
    revoked: Notify,
}

impl Fence {
    /// Creates a fence that is valid until `expiry` on [`Clock::since_boot`].
    pub fn new(clock: Clock, expiry: Duration) -> Self {
        let own = Arc::new(State { clock, expiry: Mutex::new(expiry), revoked: Notify::new() });
        Self { own, outer: None }
    }

    /// Returns the fence of the enclosing scope, if there is one.
    pub fn current() -> Option<Self> {
        CURRENT.try_with(Option::clone).ok().flatten()
    }

    /// Runs `work` under this fence.
    pub fn scope<F: Future>(self, work: F) -> impl Future<Output = F::Output> {
        CURRENT.scope(Some(self), work)
    }

    /// Runs `work` under both this fence and the fence of the enclosing [`Fence::scope`], if any.
    pub fn nested_scope<F: Future>(self, work: F) -> impl Future<Output = F::Output> {
        Self { outer: Self::current().map(|outer| outer.own), ..self }.scope(work)
    }

    /// Returns whether changes are still allowed.
    pub fn is_valid(&self) -> bool {
        self.own.is_valid() && self.outer.as_deref().is_none_or(State::is_valid)
    }

    /// Moves the deadline to `until` if that is later. Does nothing once the fence has expired.
    pub fn extend(&self, until: Duration) {
        let mut expiry = self.own.expiry.lock();
        if self.own.clock.since_boot() < *expiry {
            *expiry = until.max(*expiry);
        }
    }

    /// Makes the fence expire now.
    pub fn revoke(&self) {
        *self.own.expiry.lock() = Duration::ZERO;
        self.own.revoked.notify_waiters();
    }

    /// Returns a reference that does not count as work in progress.
    pub fn downgrade(&self) -> WeakFence {
        WeakFence { own: Arc::downgrade(&self.own), outer: self.outer.as_ref().map(Arc::downgrade) }
    }
}

impl WeakFence {
    /// Returns the fence, unless all work under it has ended.
    pub fn upgrade(&self) -> Option<Fence> {
        let outer = match &self.outer {
            Some(outer) => Some(outer.upgrade()?),
            None => None,
        };
        Some(Fence { own: self.own.upgrade()?, outer })
    }

    /// Returns whether this refers to `fence`.
    pub fn is(&self, fence: &Fence) -> bool {
        self.own.as_ptr() == Arc::as_ptr(&fence.own)
            && self.outer.as_ref().map(Weak::as_ptr) == fence.outer.as_ref().map(Arc::as_ptr)
    }
}

impl State {
    fn is_valid(&self) -> bool {
        let expiry = self.expiry.lock();
        self.clock.since_boot() < *expiry
    }
}

/// Call this right before changing a store.
///
/// Fails if the fence of the enclosing scope has expired. The error's kind is one that no layer
/// retries or holds against the store.
pub fn check() -> Result<()> {
    match Fence::current() {
        Some(fence) if !fence.is_valid() => Err(refusal()),
        _ => Ok(()),
    }
}

/// Waits for a turn in a queue, unless the current fence is revoked first. A stopped job would
/// otherwise stay busy until all its requests had been admitted, only to be refused.
pub async fn unless_revoked<T>(turn: impl Future<Output = Result<T>>) -> Result<T> {
    let fence = Fence::current();
    let revoked = async {
        let Some(fence) = &fence else { return std::future::pending().await };
        let notified = fence.own.revoked.notified();
        if fence.is_valid() {
            notified.await;
        }
    };
    tokio::select! {
        biased;
        () = revoked => Err(refusal()),
        result = turn => result,
    }
}

/// Carries the current fence into a task that is about to be spawned.
pub fn inherit<F: Future>(work: F) -> impl Future<Output = F::Output> {
    CURRENT.scope(Fence::current(), work)
}

/// Carries the current fence to a blocking thread.
pub fn inherit_blocking<T>(work: impl FnOnce() -> T) -> impl FnOnce() -> T {
    let fence = Fence::current();
    move || CURRENT.sync_scope(fence, work)
}

/// Runs `cleanup` without a fence. It may only remove what the work itself created and nobody else
/// can see or use, such as a temporary file or an unfinished upload.
pub fn exempt<F: Future>(cleanup: F) -> impl Future<Output = F::Output> {
    CURRENT.scope(None, cleanup)
}

fn refusal() -> Error {
    Error::internal("the lease of the job or lock has ended")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::UnixMillis;

    const SECOND: Duration = Duration::from_secs(1);

    #[test]
    fn an_expired_fence_stays_expired() {
        let clock = Clock::manual(UnixMillis(0));
        let fence = Fence::new(clock.clone(), SECOND);
        fence.extend(2 * SECOND);
        clock.advance(SECOND);
        assert!(fence.is_valid());
        clock.advance(SECOND);
        fence.extend(9 * SECOND);
        assert!(!fence.is_valid());
    }

    #[tokio::test]
    async fn a_nested_scope_needs_both_fences() {
        for revoked in 0..2 {
            let fences = [(); 2].map(|()| Fence::new(Clock::manual(UnixMillis(0)), SECOND));
            let [outer, inner] = fences.clone();
            let work = async {
                let at_socket = Fence::current().expect("it is in scope").downgrade();
                assert!(check().is_ok() && !at_socket.is(&fences[1]));
                fences[revoked].revoke();
                assert!(check().is_err() && at_socket.upgrade().is_some_and(|it| !it.is_valid()));
            };
            outer.scope(async { inner.nested_scope(work).await }).await;
        }
    }

    #[tokio::test]
    async fn inherited_work_is_fenced_and_counts_until_it_ends() {
        let fence = Fence::new(Clock::manual(UnixMillis(0)), SECOND);
        let weak = fence.downgrade();
        let work = async {
            (inherit(async { check() }), inherit_blocking(check), exempt(async { check() }))
        };
        let (task, thread, cleanup) = fence.scope(work).await;
        weak.upgrade().expect("the work has not ended").revoke();
        assert!(task.await.is_err() && thread().is_err() && cleanup.await.is_ok());
        assert!(weak.upgrade().is_none());
    }
}
