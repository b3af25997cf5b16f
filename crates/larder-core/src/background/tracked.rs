// SPDX-License-Identifier: Apache-2.0
//! Counts a future as busy, except while it is on standby.
//!
//! A task on standby must be busy again before the call that wakes it returns. So from its first
//! standby on, the task is polled with a waker that counts the task as busy. Other tasks allocate
//! and lock nothing.

use std::{
    cell::Cell,
    pin::Pin,
    sync::{Arc, Weak},
    task::{Context, Poll, Wake, Waker},
};

use parking_lot::Mutex;
use pin_project_lite::pin_project;
use tokio::task::coop;

use super::{BusyGuard, TaskKind};
use crate::{Cause, Payer, WithCause, WithPayer};

thread_local! {
    /// Whether the innermost [`Tracked`] that is being polled has reached a pending [`Standby`].
    static IS_ON_STANDBY: Cell<bool> = const { Cell::new(false) };
}

pin_project! {
    /// The future of [`TaskKind::track`].
    pub struct Tracked<F> {
        // Dropped first, because its destructors may spawn more work.
        #[pin]
        work: WithCause<WithPayer<F>>,
        tracker: Tracker,
    }
}

pin_project! {
    /// The future of [`standby`].
    pub struct Standby<F> {
        #[pin]
        wait: F,
        is_enabled: bool,
    }

    impl<F> PinnedDrop for Standby<F> {
        fn drop(_this: Pin<&mut Self>) {
            // Another branch of a `select!` may have won, so that the task goes on in this poll.
            IS_ON_STANDBY.set(false);
        }
    }
}

/// The part of [`Tracked`] that does not depend on the future's type.
struct Tracker {
    kind: TaskKind,
    /// Moves into `suspendable` at the first standby.
    busy: Option<BusyGuard>,
    suspendable: Option<SuspendableTask>,
}

/// A task that has been on standby.
struct SuspendableTask {
    state: Arc<Mutex<WakeState>>,
    counting_waker: Waker,
}

struct WakeState {
    kind: TaskKind,
    /// `None` while the task is on standby.
    busy: Option<BusyGuard>,
    /// Whether the task has been woken since its last poll began.
    is_woken: bool,
    executor_waker: Waker,
}

/// Counts a task as busy and wakes it. The reference is weak, because a waker can outlive its task.
struct CountingWaker(Weak<Mutex<WakeState>>);

impl TaskKind {
    /// Counts `work` as busy from now until the returned future is dropped.
    pub fn track<F: Future>(self, work: F) -> Tracked<F> {
        let cause = match self {
            Self::Prefetch | Self::TreeLoad => Some(Cause::Prefetch),
            Self::Revalidation => Some(Cause::Revalidation),
            Self::Job => Some(Cause::Job),
            _ => Cause::current(),
        };
        // These outlive the request that happens to start them.
        let is_for_everyone = matches!(self, Self::Revalidation | Self::Job);
        let payer = if is_for_everyone { None } else { Payer::current() };
        Tracked {
            work: Cause::scope_if(cause, Payer::scope_if(payer, work)),
            tracker: Tracker { kind: self, busy: Some(self.begin()), suspendable: None },
        }
    }
}

/// Marks a wait for something that may never happen, such as a program's next read. The enclosing
/// tracked future is not busy while `wait` is pending.
///
/// The other branches of a `join!` or `select!` do not count as busy either. If those branches can
/// have work in flight, track them separately or use [`standby_if`].
pub fn standby<F: Future>(wait: F) -> Standby<F> {
    standby_if(true, wait)
}

/// Like [`standby`] if `condition` holds. Otherwise the task stays busy.
pub fn standby_if<F: Future>(condition: bool, wait: F) -> Standby<F> {
    Standby { wait, is_enabled: condition }
}

impl<F: Future> Future for Standby<F> {
    type Output = F::Output;

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<F::Output> {
        let this = self.project();
        let poll = this.wait.poll(context);
        // Once a task has used up its budget, tokio reports even a finished wait as pending.
        if poll.is_pending() && *this.is_enabled && coop::has_budget_remaining() {
            IS_ON_STANDBY.set(true);
        }
        poll
    }
}

impl<F: Future> Future for Tracked<F> {
    type Output = F::Output;

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<F::Output> {
        let this = self.project();
        let waker = this.tracker.resume(context.waker());
        let of_enclosing_future = IS_ON_STANDBY.replace(false);
        let poll = this.work.poll(&mut Context::from_waker(waker));
        if IS_ON_STANDBY.replace(of_enclosing_future) && poll.is_pending() {
            this.tracker.suspend(context.waker());
        }
        poll
    }
}

impl Tracker {
    /// Counts the task as busy, and returns the waker to poll it with.
    fn resume<'a>(&'a self, executor_waker: &'a Waker) -> &'a Waker {
        let Some(task) = &self.suspendable else { return executor_waker };
        let mut state = task.state.lock();
        state.activate();
        state.is_woken = false;
        state.executor_waker.clone_from(executor_waker);
        &task.counting_waker
    }

    /// Stops counting the task, unless another poll is due.
    fn suspend(&mut self, executor_waker: &Waker) {
        let Some(task) = &self.suspendable else { return self.make_suspendable(executor_waker) };
        let mut state = task.state.lock();
        if !state.is_woken
            && let Some(busy) = state.busy.take()
        {
            busy.suspend();
        }
    }

    /// Creates the counting waker, and requests another poll so that the task's wait registers it.
    fn make_suspendable(&mut self, executor_waker: &Waker) {
        let state = Arc::new(Mutex::new(WakeState {
            kind: self.kind,
            busy: self.busy.take(),
            is_woken: true,
            executor_waker: executor_waker.clone(),
        }));
        let counting_waker = Arc::new(CountingWaker(Arc::downgrade(&state))).into();
        self.suspendable = Some(SuspendableTask { state, counting_waker });
        executor_waker.wake_by_ref();
    }
}

impl WakeState {
    fn activate(&mut self) {
        if self.busy.is_none() {
            self.busy = Some(self.kind.begin());
        }
    }
}

impl Wake for CountingWaker {
    fn wake(self: Arc<Self>) {
        let Some(state) = self.0.upgrade() else { return };
        let mut state = state.lock();
        state.activate();
        state.is_woken = true;
        let executor_waker = state.executor_waker.clone();
        drop(state);
        executor_waker.wake();
    }
}
