// SPDX-License-Identifier: Apache-2.0
//! The record of a request's waits and progress, shared by all tasks that work for it.

use std::{future::poll_fn, mem, sync::Arc, time::Duration};

use parking_lot::{Mutex, MutexGuard};

use super::{
    RequestInfo, RequestReport, RequestTrace, Wait, WaitAccount, WaitInterval,
    current::{self, Scope},
    now,
    timeline::{Timeline, WaitSummary, WaitTimes},
};

/// The waits and the progress of one request. Clones share the same record.
#[derive(Debug, Clone)]
pub struct Activity(Arc<ActivityRecord>);

#[derive(Debug)]
struct ActivityRecord {
    trace: Option<RequestTrace>,
    /// Whether this is the activity of a [`SharedWork`].
    is_shared: bool,
    state: Mutex<ActivityState>,
}

#[derive(Debug, Default)]
struct ActivityState {
    timeline: Timeline,
    /// The shared work that the request waits for, each with its wait times when last seen.
    followed: Vec<(Activity, WaitTimes)>,
    path: String,
    bytes: u64,
    account: Option<Arc<dyn WaitAccount>>,
    /// When body bytes last moved.
    progress_at: Duration,
    /// The longest completed period in which no bytes moved.
    stall_max: Duration,
}

/// Marks a wait until it is dropped.
#[derive(Debug, Default)]
#[must_use = "the wait ends when the guard is dropped"]
pub struct WaitGuard(Option<(Activity, Awaited)>);

#[derive(Debug)]
enum Awaited {
    Wait(Wait),
    Work(Activity),
}

/// The waits of a task that may serve several requests, such as a fetch. Cheap to clone.
#[derive(Debug, Clone)]
pub struct SharedWork(Activity);

impl Activity {
    pub(super) fn new(trace: Option<RequestTrace>, path: String, bytes: u64) -> Self {
        let progress_at = now();
        let timeline = Timeline::new(progress_at, trace.is_some());
        let state = ActivityState { timeline, path, bytes, progress_at, ..Default::default() };
        Self(Arc::new(ActivityRecord { trace, is_shared: false, state: Mutex::new(state) }))
    }

    /// Begins a wait.
    pub fn wait(&self, wait: Wait) -> WaitGuard {
        self.advanced().timeline.open(wait);
        WaitGuard(Some((self.clone(), Awaited::Wait(wait))))
    }

    /// Counts bytes of a request or reply body.
    pub fn count_bytes(&self, bytes: u64) {
        let now = now();
        let mut state = self.0.state.lock();
        state.bytes += bytes;
        state.stall_max = state.stall_max.max(now.saturating_sub(state.progress_at));
        state.progress_at = now;
    }

    pub(super) fn trace(&self) -> Option<RequestTrace> {
        self.0.trace
    }

    pub(super) fn edit_path(&self, edit: impl FnOnce(&mut String)) {
        edit(&mut self.0.state.lock().path);
    }

    pub(super) fn set_peer(&self, address: &str) {
        self.0.state.lock().timeline.summary.peer = Some(address.into());
    }

    pub(super) fn adopt_waits(&self, of_peer: impl Iterator<Item = (Wait, Duration)>) {
        self.advanced().timeline.adopt_waits(of_peer);
    }

    pub(super) fn account(&self) -> Option<Arc<dyn WaitAccount>> {
        self.0.state.lock().account.clone()
    }

    pub(super) fn replace_account(
        &self,
        new: Option<Arc<dyn WaitAccount>>,
    ) -> Option<Arc<dyn WaitAccount>> {
        mem::replace(&mut self.0.state.lock().account, new)
    }

    pub(super) fn summary(&self) -> WaitSummary {
        self.advanced().timeline.summary.clone()
    }

    /// Describes the request, which arrived at `started`, as of now.
    pub(super) fn report(&self, info: RequestInfo, started: Duration) -> RequestReport {
        let state = self.advanced();
        let now = now();
        let WaitSummary { times, current, peer, .. } = state.timeline.summary.clone();
        let intervals = state.timeline.intervals.iter().flatten().map(|charged| WaitInterval {
            wait: charged.wait,
            offset: charged.start.saturating_sub(started),
            duration: charged.end - charged.start,
        });
        RequestReport {
            info,
            path: state.path.clone(),
            elapsed: now.saturating_sub(started),
            bytes: state.bytes,
            waiting_on: current,
            peer,
            trace: self.0.trace,
            intervals: intervals.collect(),
            times,
            stall_max: state.stall_max.max(now.saturating_sub(state.progress_at)),
        }
    }

    fn follow(&self, work: &Self) -> WaitGuard {
        let seen = work.summary();
        // Shared work must not lock other shared work while it is locked itself. So it assumes that
        // the other keeps waiting for the same thing.
        if self.0.is_shared {
            return self.wait(seen.current.unwrap_or(Wait::Store));
        }
        self.advanced().followed.push((work.clone(), seen.times));
        WaitGuard(Some((self.clone(), Awaited::Work(work.clone()))))
    }

    /// Locks the state and charges the time that has passed.
    fn advanced(&self) -> MutexGuard<'_, ActivityState> {
        let mut state = self.0.state.lock();
        let ActivityState { timeline, followed, .. } = &mut *state;
        let mut first = None;
        for (work, seen) in followed {
            let summary = work.summary();
            let times = summary.since(&mem::replace(seen, summary.times));
            timeline.adopt_sources(&summary);
            first.get_or_insert((summary, times));
        }
        timeline.advance(now(), first.as_ref().map(|(summary, times)| (summary, *times)));
        state
    }
}

impl Drop for WaitGuard {
    fn drop(&mut self) {
        let Some((activity, awaited)) = &self.0 else { return };
        let mut state = activity.advanced();
        match awaited {
            Awaited::Wait(wait) => state.timeline.close(*wait),
            Awaited::Work(work) => {
                let index = state
                    .followed
                    .iter()
                    .position(|(followed, _)| Arc::ptr_eq(&followed.0, &work.0));
                index.into_iter().for_each(|index| drop(state.followed.remove(index)));
            }
        }
    }
}

impl SharedWork {
    /// Creates the record of new work. Its requests to peers join the current request's trace.
    pub fn for_current_request() -> Self {
        let trace = current::trace();
        let state = Mutex::default();
        Self(Activity(Arc::new(ActivityRecord { trace, is_shared: true, state })))
    }

    /// Runs `work`, and records its waits here.
    pub fn run<F: Future>(&self, work: F) -> impl Future<Output = F::Output> + Unpin + use<F> {
        run_in(Some(self.0.clone()), work)
    }

    /// Makes the current request wait for this work until the guard is dropped.
    pub fn follow(&self) -> WaitGuard {
        current::activity().map_or_else(WaitGuard::default, |activity| activity.follow(&self.0))
    }
}

/// Runs `work` with `activity` as the current one. `work` is boxed, because an `async` block that
/// pins a captured future needs space for it twice.
pub(super) fn run_in<F: Future>(
    activity: Option<Activity>,
    work: F,
) -> impl Future<Output = F::Output> + Unpin {
    let mut scope = activity.map(Scope::of);
    let mut work = Box::pin(work);
    poll_fn(move |context| current::enter(&mut scope, || work.as_mut().poll(context)))
}
