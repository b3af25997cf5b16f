// SPDX-License-Identifier: Apache-2.0
//! The request that the calling thread is working for, and the functions that record into it. They
//! do nothing if there is no such request.

use std::{
    cell::{Cell, RefCell},
    fmt::Debug,
    future::poll_fn,
    mem,
    pin::{Pin, pin},
    sync::Arc,
    task::Poll,
    time::Duration,
};

use super::{Activity, Phase, RequestTrace, TraceContext, Wait, WaitGuard, activity::run_in};
use crate::Payer;

thread_local! {
    static CURRENT: RefCell<Option<Scope>> = const { RefCell::new(None) };
    /// The path buffer of the last request that ended on this thread, for reuse by the next.
    static SPARE_PATH: Cell<String> = const { Cell::new(String::new()) };
}

/// Sums up the waits of one caller's requests.
pub trait WaitAccount: Debug + Send + Sync {
    /// Adds the time that a request has waited in `phase`.
    fn add_wait(&self, phase: Phase, time: Duration);

    /// Returns who pays for the store requests of that caller.
    fn payer(&self) -> Option<Payer>;
}

/// What is recorded about a request.
#[derive(Debug)]
pub(super) enum Scope {
    /// The request has not waited yet.
    Running {
        path: String,
        bytes: u64,
        account: Option<Arc<dyn WaitAccount>>,
    },
    Recorded(Activity),
}

impl Scope {
    pub(super) fn new() -> Self {
        let path = SPARE_PATH.try_with(Cell::take).unwrap_or_default();
        Self::Running { path, bytes: 0, account: None }
    }

    pub(super) fn of(activity: Activity) -> Self {
        Self::Recorded(activity)
    }

    /// Returns the request's activity, and creates it on first use.
    pub(super) fn activity(&mut self) -> Activity {
        match self {
            Self::Recorded(activity) => activity.clone(),
            Self::Running { path, bytes, account } => {
                let activity = Activity::new(None, mem::take(path), *bytes);
                activity.replace_account(account.take());
                *self = Self::Recorded(activity.clone());
                activity
            }
        }
    }

    fn account(&self) -> Option<Arc<dyn WaitAccount>> {
        match self {
            Self::Running { account, .. } => account.clone(),
            Self::Recorded(activity) => activity.account(),
        }
    }

    /// Keeps the path buffer for the next request.
    pub(super) fn recycle(self) {
        if let Self::Running { mut path, .. } = self {
            path.clear();
            let _thread_is_exiting = SPARE_PATH.try_with(|spare| spare.set(path));
        }
    }
}

/// Makes `scope` the current one while `work` runs.
pub(super) fn enter<T>(scope: &mut Option<Scope>, work: impl FnOnce() -> T) -> T {
    /// Swaps the scopes back, also if `work` panics.
    struct Entered<'a>(&'a mut Option<Scope>);

    impl Entered<'_> {
        fn swap(&mut self) {
            let _thread_is_exiting =
                CURRENT.try_with(|it| mem::swap(&mut *it.borrow_mut(), self.0));
        }
    }

    impl Drop for Entered<'_> {
        fn drop(&mut self) {
            self.swap();
        }
    }

    let mut entered = Entered(scope);
    entered.swap();
    work()
}

fn with_scope<T>(action: impl FnOnce(&mut Scope) -> T) -> Option<T> {
    CURRENT.try_with(|current| current.borrow_mut().as_mut().map(action)).ok().flatten()
}

pub(super) fn activity() -> Option<Activity> {
    with_scope(Scope::activity)
}

pub(super) fn trace() -> Option<RequestTrace> {
    with_scope(|scope| match scope {
        Scope::Running { .. } => None,
        Scope::Recorded(activity) => activity.trace(),
    })?
}

/// Begins a wait of the current request. Use [`waiting`] on paths that usually do not wait.
pub fn wait(wait: Wait) -> WaitGuard {
    activity().map_or_else(WaitGuard::default, |activity| activity.wait(wait))
}

/// Awaits `future`. If it is not ready at once, the current request is marked as waiting.
pub async fn waiting<F: Future>(wait: Wait, future: F) -> F::Output {
    let mut pending = PendingWait::default();
    let mut future = pin!(future);
    poll_fn(|context| pending.observe(wait, Pin::as_mut(&mut future).poll(context))).await
}

/// Marks the current request as waiting from a poll that is pending to the next that is ready.
#[derive(Debug, Default)]
pub struct PendingWait(Option<WaitGuard>);

impl PendingWait {
    /// Records the result of a poll, and returns it.
    pub fn observe<T>(&mut self, on: Wait, poll: Poll<T>) -> Poll<T> {
        match poll {
            Poll::Ready(_) => self.0 = None,
            Poll::Pending => _ = self.0.get_or_insert_with(|| wait(on)),
        }
        poll
    }
}

/// Makes `work`, which will run in another task, count towards the current request.
pub fn inherit<F: Future>(work: F) -> impl Future<Output = F::Output> {
    run_in(activity(), work)
}

/// Records the path that the current request is about. Its key is the concatenation of `key`.
pub fn note_path(mount: &str, key: &[&str]) {
    let write = |path: &mut String| {
        path.clear();
        path.extend(crate::path::parts(mount));
        path.extend(key.iter().copied());
    };
    with_scope(|scope| match scope {
        Scope::Running { path, .. } => write(path),
        Scope::Recorded(activity) => activity.edit_path(write),
    });
}

/// Has the waits of the current request added to `to` when it ends.
pub fn note_account(to: Arc<dyn WaitAccount>) {
    with_scope(|scope| match scope {
        Scope::Running { account, .. } => account.replace(to),
        Scope::Recorded(activity) => activity.replace_account(Some(to)),
    });
}

/// Names who pays for the current request, unless it has an account.
pub fn note_payer(payer: impl FnOnce() -> Option<Payer>) {
    if with_scope(|scope| scope.account().is_none()) == Some(true)
        && let Some(payer) = payer()
    {
        note_account(Arc::new(payer));
    }
}

impl Payer {
    /// Returns the payer of the current request, or else that of the future that is being polled.
    pub fn current() -> Option<Self> {
        let account = with_scope(|scope| scope.account()).flatten();
        account.and_then(|it| it.payer()).or_else(Self::of_scope)
    }
}

/// The account of a request whose waits are not summed up.
impl WaitAccount for Payer {
    fn add_wait(&self, _phase: Phase, _time: Duration) {}

    fn payer(&self) -> Option<Payer> {
        Some(self.clone())
    }
}

/// Records that the current request asks the node at `address`.
pub fn note_peer(address: &str) {
    activity().into_iter().for_each(|activity| activity.set_peer(address));
}

/// Describes what the current request has waited for, in microseconds: `store=7000,memory=12`.
pub fn describe_waits() -> String {
    let waits =
        Wait::ALL.into_iter().zip(activity().map(|it| it.summary().times).unwrap_or_default());
    let waits = waits.filter(|(_, time)| !time.is_zero());
    Vec::from_iter(waits.map(|(wait, time)| format!("{}={}", wait.as_str(), time.as_micros())))
        .join(",")
}

/// Charges the current wait to the causes that a peer has named with [`describe_waits`].
pub fn adopt_waits(description: &str) {
    let waits = description.split(',').filter_map(|it| {
        let (name, micros) = it.split_once('=')?;
        let wait = Wait::ALL.into_iter().find(|it| it.as_str() == name)?;
        Some((wait, Duration::from_micros(micros.parse().ok()?)))
    });
    if let Some(activity) = activity() {
        activity.adopt_waits(waits);
    }
}

/// Counts bytes of the current request's body or reply.
pub fn count_bytes(count: u64) {
    with_scope(|scope| match scope {
        Scope::Running { bytes, .. } => *bytes += count,
        Scope::Recorded(activity) => activity.count_bytes(count),
    });
}

/// Returns the span of the current request, if it is traced.
pub fn trace_context() -> Option<TraceContext> {
    trace().map(|trace| trace.context)
}
