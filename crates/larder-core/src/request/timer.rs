// SPDX-License-Identifier: Apache-2.0
//! The timer that a front end holds for each request.

use std::{future::poll_fn, pin::Pin, sync::Arc, task::Poll, time::Duration};

use super::{
    Activity, Outcome, RequestInfo, RequestTracker, TraceContext, Wait,
    current::{self, Scope},
    now,
};

/// How a request ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Ending {
    /// The client got its answer. That includes "not found" and "denied".
    Answered,
    /// Larder or the store failed.
    Failed,
    /// The client left.
    Cancelled,
}

/// Times one request. If it is dropped before [`RequestTimer::finish`], the request counts as
/// cancelled.
#[derive(Debug)]
pub struct RequestTimer {
    tracker: Arc<RequestTracker>,
    info: RequestInfo,
    started: Duration,
    /// `None` only while the request is the current one.
    scope: Option<Scope>,
    /// The request's key in the table of waiting requests.
    id: Option<u64>,
    ending: Ending,
}

impl RequestTimer {
    /// Starts timing a request. `parent` returns the span that the client sent, and is called only
    /// if tracing is enabled.
    #[must_use]
    pub fn start(
        tracker: &Arc<RequestTracker>,
        info: RequestInfo,
        parent: impl FnOnce() -> Option<TraceContext>,
    ) -> Self {
        let started = now();
        let scope = match tracker.tracer().and_then(|tracer| tracer.sample(&info, parent())) {
            None => Scope::new(),
            trace => Scope::of(Activity::new(trace, String::new(), 0)),
        };
        let tracker = Arc::clone(tracker);
        let ending = Ending::Cancelled;
        Self { tracker, info, started, scope: Some(scope), id: None, ending }
    }

    /// Calls `work` with this request as the current one.
    pub fn enter<T>(&mut self, work: impl FnOnce() -> T) -> T {
        current::enter(&mut self.scope, work)
    }

    /// Polls the request's work. If that is pending, the request is listed as waiting until it
    /// ends.
    pub fn poll<T>(&mut self, work: impl FnOnce() -> Poll<T>) -> Poll<T> {
        let poll = self.enter(work);
        if poll.is_pending() && self.id.is_none() {
            self.activity();
        }
        poll
    }

    /// Awaits the request's work.
    pub fn run<F: Future>(&mut self, mut work: Pin<&mut F>) -> impl Future<Output = F::Output> {
        poll_fn(move |context| self.poll(|| work.as_mut().poll(context)))
    }

    /// Lists the request as waiting, and returns the handle with which waits are marked outside
    /// [`RequestTimer::poll`].
    pub fn activity(&mut self) -> Activity {
        let activity = self.scope.get_or_insert_with(Scope::new).activity();
        if self.id.is_none() && !self.info.is_administrative() {
            self.id = Some(self.tracker.insert(self.info, self.started, activity.clone()));
        }
        activity
    }

    /// Records the end of the request.
    pub fn finish(mut self, ending: Ending) {
        self.ending = ending;
    }
}

impl Drop for RequestTimer {
    fn drop(&mut self) {
        let Some(mut scope) = self.scope.take() else { return };
        let elapsed = now().saturating_sub(self.started);
        let outcome = match (self.ending, &scope) {
            (Ending::Answered, Scope::Running { .. }) => Outcome::Hit,
            (Ending::Answered, Scope::Recorded(activity)) => activity.summary().outcome(),
            (Ending::Failed, _) => Outcome::Error,
            (Ending::Cancelled, _) => Outcome::Cancelled,
        };
        self.id.into_iter().for_each(|id| self.tracker.remove(id));
        self.tracker.histograms.record(self.info.front_end, self.info.class, outcome, elapsed);
        if let Scope::Recorded(activity) = &scope
            && let Some(account) = activity.replace_account(None)
        {
            let waits = Wait::ALL.into_iter().zip(activity.summary().times);
            waits
                .filter(|(_, time)| !time.is_zero())
                .for_each(|(wait, time)| account.add_wait(wait.phase(), time));
        }
        let threshold = self.tracker.slow_threshold();
        let is_traced = matches!(&scope, Scope::Recorded(activity) if activity.trace().is_some());
        if is_traced || (!threshold.is_zero() && elapsed >= threshold) {
            self.tracker.publish(scope.activity().report(self.info, self.started), outcome);
        }
        scope.recycle();
    }
}
