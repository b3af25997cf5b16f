// SPDX-License-Identifier: Apache-2.0
//! The admission controller, which combines a [`FairQueue`] and an [`AdmissionGate`] with a clock
//! and wakers.
//!
//! On every event (a new request, a released permit or an expired timer), the controller admits all
//! eligible requests. It does so under a single lock that is never held across an await. It then
//! arms a timer for the earliest time at which another request can be admitted. Timers already
//! armed for later times are not cancelled.
//!
//! A waiting request times out if its queue stops advancing. If the queue keeps advancing, a longer
//! timeout applies. Queues are bounded: a request that cannot be admitted in time is rejected
//! immediately.

use std::{
    collections::{BTreeSet, HashMap},
    sync::{Arc, Weak},
    time::Duration,
};

use larder_core::{
    Clock, Error, Result,
    background::spawn_service_on,
    metric::CountGauge,
    request::{self, Wait},
};
use parking_lot::Mutex;
use tokio::{runtime::Handle, sync::oneshot};

use super::queue::{AdmissionGate, Dequeued, FairQueue, Readiness, Ticket};
use crate::priority::{Priority, Urgency};

/// Timeout for a queued foreground request while no request is admitted from its queue.
pub const FOREGROUND_WAIT_MAX: Duration = Duration::from_secs(30);
/// Timeout for a queued bulk request while no request is admitted from its queue.
pub const BULK_WAIT_MAX: Duration = Duration::from_secs(600);
/// The factor by which a request's timeout is extended while its queue advances. Waiting is better
/// than failing here: the request will be admitted eventually, whereas a retry would start at the
/// back of the queue.
pub const MOVING_WAITS_MAX: u32 = 4;
/// Maximum queue length per mount and urgency, even if more requests could be admitted in time.
pub const WAITING_MAX: usize = 10_000;

fn wait_max(urgency: Urgency) -> Duration {
    match urgency {
        Urgency::Foreground => FOREGROUND_WAIT_MAX,
        Urgency::Bulk => BULK_WAIT_MAX,
    }
}

/// An [`AdmissionGate`] that also grants and reclaims capacity.
pub(super) trait AdmissionLimits: AdmissionGate + Send + 'static {
    /// The capacity held by an admitted request.
    type Grant: Send;

    /// Grants capacity to a request of this mount and urgency.
    fn acquire(&mut self, mount: usize, urgency: Urgency, now: Duration) -> Self::Grant;

    /// Reclaims the capacity of a grant.
    fn release(&mut self, grant: Self::Grant, now: Duration);

    /// Estimates how long it takes to admit `count` requests.
    fn estimate_wait(&mut self, mount: usize, count: usize, now: Duration) -> Duration;

    /// Estimates how many requests of this mount can be admitted within `time`.
    fn capacity_within(&mut self, mount: usize, time: Duration, now: Duration) -> usize;

    /// Updates the metrics. Returns the time at which they must be updated again, even without
    /// further requests.
    fn update_metrics(&mut self, _now: Duration) -> Option<Duration> {
        None
    }

    /// Describes the limit that is blocking requests of this mount and urgency.
    fn blocking_reason(&mut self, mount: usize, urgency: Urgency, now: Duration) -> &'static str;
}

/// Queues requests and admits them as the limits allow.
#[derive(derive_more::Debug)]
#[debug("AdmissionController({:?})", self.state.lock().queue)]
pub(super) struct AdmissionController<L: AdmissionLimits> {
    this: Weak<Self>,
    clock: Clock,
    state: Mutex<AdmissionState<L>>,
}

struct AdmissionState<L: AdmissionLimits> {
    queue: FairQueue,
    limits: L,
    /// The time of the last admission, by mount and urgency.
    last_admitted: Vec<[Duration; 2]>,
    waiting: HashMap<Ticket, oneshot::Sender<L::Grant>>,
    /// The times for which timers are pending.
    armed: BTreeSet<Duration>,
    /// The runtime for timers, stored because a permit may be released on a non-runtime thread.
    runtime: Option<Handle>,
}

impl<L: AdmissionLimits> AdmissionState<L> {
    /// Returns whether the queue is empty, the limits allow this request, and `predicate` holds.
    fn is_free(
        &mut self,
        mount: usize,
        urgency: Urgency,
        now: Duration,
        predicate: impl FnOnce(&mut L, Duration) -> bool,
    ) -> bool {
        self.queue.is_empty()
            && self.limits.readiness(mount, urgency, now) == Readiness::Now
            && predicate(&mut self.limits, now)
    }
}

/// Identifies a mount's queues and holds their gauges.
#[derive(Debug, Clone)]
pub(super) struct MountQueueHandle {
    pub(super) mount: usize,
    /// The queue length gauges, by urgency.
    pub(super) waiting: [CountGauge; 2],
}

/// Whether a queued request is new or continues a body transfer that was already admitted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Arrival {
    /// A new request, which is rejected if the queue is full.
    New,
    /// A request for the next slice of a body whose transfer has already started. Its timeout is
    /// extended by the estimated wait for the requests ahead of it.
    Continuation,
}

/// A permit that releases its capacity on drop.
pub(super) struct AdmissionPermit<L: AdmissionLimits> {
    controller: Arc<AdmissionController<L>>,
    grant: Option<L::Grant>,
}

impl<L: AdmissionLimits> AdmissionController<L> {
    pub(super) fn new(limits: L, clock: Clock) -> Arc<Self> {
        let state = AdmissionState {
            queue: FairQueue::default(),
            limits,
            last_admitted: Vec::new(),
            waiting: HashMap::new(),
            armed: BTreeSet::new(),
            runtime: Handle::try_current().ok(),
        };
        Arc::new_cyclic(|this| Self { this: Weak::clone(this), clock, state: Mutex::new(state) })
    }

    /// Creates a controller for one mount, whose index is zero.
    pub(super) fn with_one_queue(limits: L, clock: Clock) -> Arc<Self> {
        let controller = Self::new(limits, clock);
        controller.add_mount(|_| ());
        controller
    }

    /// Adds a mount and returns its index. `add` registers the mount's limits.
    pub(super) fn add_mount(&self, add: impl FnOnce(&mut L)) -> usize {
        let mut state = self.state.lock();
        add(&mut state.limits);
        state.last_admitted.push([Duration::ZERO; 2]);
        state.queue.add_mount()
    }

    /// Waits until a request of this mount is admitted.
    /// Returns `Exhausted` on timeout or if the queue is full.
    pub(super) async fn acquire(
        &self,
        queue: &MountQueueHandle,
        priority: &Priority,
        arrival: Arrival,
    ) -> Result<AdmissionPermit<L>> {
        let mut urgency = priority.urgency();
        let mut arrived_at = self.clock.elapsed();
        let (mut waiter, ahead) = self.enqueue(queue.mount, urgency, arrival)?;
        if let Ok(grant) = waiter.receiver.try_recv() {
            return Ok(waiter.into_permit(grant));
        }
        let _waiting = request::wait(Wait::StoreBudget);
        let mut gauge = WaitingGaugeGuard::new(queue, urgency);
        let mut deadline = Box::pin(self.clock.sleep(wait_max(urgency) + ahead));
        loop {
            tokio::select! {
                biased;
                received = &mut waiter.receiver => {
                    let grant = received.expect("the sender of a queued request is never dropped");
                    return Ok(waiter.into_permit(grant));
                }
                () = priority.raised(), if urgency == Urgency::Bulk => {
                    urgency = Urgency::Foreground;
                    arrived_at = self.clock.elapsed();
                    gauge = WaitingGaugeGuard::new(queue, urgency);
                    // The request moves to the foreground queue, so restart its deadline.
                    let ahead = self.queue_delay(queue.mount, urgency, arrival);
                    deadline = Box::pin(self.clock.sleep(wait_max(urgency) + ahead));
                    self.change(|state, _| state.queue.raise(queue.mount, waiter.ticket));
                }
                () = &mut deadline => {
                    match self.deadline_extension(queue.mount, urgency, arrived_at) {
                        Some(more) => deadline = Box::pin(self.clock.sleep(more)),
                        None => break,
                    }
                }
            }
        }
        drop(gauge);
        Err(self.rejection(queue.mount, urgency))
    }

    /// Returns a permit without waiting, if the queue is empty, the limits allow it, and
    /// `predicate` holds.
    pub(super) fn try_acquire(
        &self,
        mount: usize,
        urgency: Urgency,
        predicate: impl FnOnce(&mut L, Duration) -> bool,
    ) -> Option<AdmissionPermit<L>> {
        let mut state = self.state.lock();
        let now = self.clock.elapsed();
        let free = state.is_free(mount, urgency, now, predicate);
        let grant = free.then(|| state.limits.acquire(mount, urgency, now))?;
        Some(AdmissionPermit { controller: self.this.upgrade()?, grant: Some(grant) })
    }

    /// Returns whether [`Self::try_acquire`] would succeed.
    pub(super) fn would_admit(
        &self,
        mount: usize,
        urgency: Urgency,
        predicate: impl FnOnce(&mut L, Duration) -> bool,
    ) -> bool {
        self.state.lock().is_free(mount, urgency, self.clock.elapsed(), predicate)
    }

    /// Modifies the limits, then admits all eligible requests.
    pub(super) fn update_limits(&self, change: impl FnOnce(&mut L, Duration)) {
        self.change(|state, now| change(&mut state.limits, now));
    }

    fn change(&self, change: impl FnOnce(&mut AdmissionState<L>, Duration)) {
        let mut state = self.state.lock();
        let now = self.clock.elapsed();
        change(&mut state, now);
        self.dispatch(&mut state, now);
    }

    /// Enqueues a request. For a continuation, also returns the estimated wait for the requests
    /// ahead.
    fn enqueue(
        &self,
        mount: usize,
        urgency: Urgency,
        arrival: Arrival,
    ) -> Result<(Waiter<'_, L>, Duration)> {
        let (sender, receiver) = oneshot::channel();
        let mut state = self.state.lock();
        let now = self.clock.elapsed();
        let waiting = state.queue.waiting(mount, urgency);
        let ahead = match arrival {
            Arrival::New => {
                let most = state.limits.capacity_within(mount, wait_max(urgency), now);
                if waiting >= most.min(WAITING_MAX) {
                    drop(state);
                    return Err(self.rejection(mount, urgency));
                }
                Duration::ZERO
            }
            Arrival::Continuation => state.limits.estimate_wait(mount, waiting, now),
        };
        state.runtime = Some(Handle::current());
        let ticket = state.queue.push(mount, urgency);
        state.waiting.insert(ticket, sender);
        self.dispatch(&mut state, now);
        Ok((Waiter { controller: self, mount, ticket, receiver }, ahead))
    }

    /// Returns the extra time that a request may wait. For a continuation, this is the estimated
    /// time to admit the requests already queued. For a new request it is zero.
    fn queue_delay(&self, mount: usize, urgency: Urgency, arrival: Arrival) -> Duration {
        if arrival == Arrival::New {
            return Duration::ZERO;
        }
        let mut state = self.state.lock();
        let waiting = state.queue.waiting(mount, urgency);
        let now = self.clock.elapsed();
        state.limits.estimate_wait(mount, waiting, now)
    }

    /// Returns how long to extend a queued request's expired deadline if its queue is still
    /// advancing, or `None` if the request should time out.
    fn deadline_extension(
        &self,
        mount: usize,
        urgency: Urgency,
        arrived_at: Duration,
    ) -> Option<Duration> {
        let last_admitted = self.state.lock().last_admitted[mount][urgency as usize];
        let wait = wait_max(urgency);
        let until = (last_admitted + wait).min(arrived_at + wait * MOVING_WAITS_MAX);
        until.checked_sub(self.clock.elapsed()).filter(|more| !more.is_zero())
    }

    /// Returns whether requests of this mount are waiting because all of its permits are in use.
    pub(super) fn has_permit_waiters(&self, mount: usize) -> bool {
        let mut state = self.state.lock();
        let now = self.clock.elapsed();
        Urgency::ALL.into_iter().any(|urgency| state.queue.waiting(mount, urgency) > 0)
            && state.limits.readiness(mount, Urgency::Foreground, now) == Readiness::Blocked
    }

    /// Admits all eligible requests and arms a timer for the next admission.
    fn dispatch(&self, state: &mut AdmissionState<L>, now: Duration) {
        let soonest = loop {
            match state.queue.dequeue(&mut state.limits, now) {
                Dequeued::Admit(mount, urgency, ticket) => {
                    let grant = state.limits.acquire(mount, urgency, now);
                    state.last_admitted[mount][urgency as usize] = now;
                    let undelivered = match state.waiting.remove(&ticket) {
                        Some(sender) => sender.send(grant).err(),
                        None => Some(grant),
                    };
                    if let Some(grant) = undelivered {
                        state.limits.release(grant, now);
                    }
                }
                Dequeued::At(at) => break Some(at),
                Dequeued::Idle => break None,
            }
        };
        let metrics_due = state.limits.update_metrics(now);
        let Some(at) = soonest.into_iter().chain(metrics_due).min() else { return };
        let Some(runtime) = &state.runtime else { return };
        if state.armed.first().is_some_and(|armed| *armed <= at) {
            return;
        }
        state.armed.insert(at);
        let this = Weak::clone(&self.this);
        let clock = self.clock.clone();
        spawn_service_on(runtime, async move {
            clock.sleep(at.saturating_sub(now)).await;
            let Some(this) = this.upgrade() else { return };
            this.change(|state, _| {
                state.armed.remove(&at);
            });
        });
    }

    fn rejection(&self, mount: usize, urgency: Urgency) -> Error {
        let mut state = self.state.lock();
        let now = self.clock.elapsed();
        let cause = state.limits.blocking_reason(mount, urgency, now);
        let waiting = state.queue.waiting(mount, urgency);
        Error::exhausted(format!(
            "the store's request budget is exhausted: {cause}; {waiting} other requests are \
             waiting"
        ))
        .with_retry_after(wait_max(urgency))
    }
}

impl<L: AdmissionLimits> AdmissionPermit<L> {
    pub(super) fn grant_mut(&mut self) -> &mut L::Grant {
        self.grant.as_mut().expect("the grant is only taken on drop")
    }
}

impl<L: AdmissionLimits> Drop for AdmissionPermit<L> {
    fn drop(&mut self) {
        if let Some(grant) = self.grant.take() {
            self.controller.update_limits(|limits, now| limits.release(grant, now));
        }
    }
}

/// A queued request, which is removed from the queue on drop.
struct Waiter<'a, L: AdmissionLimits> {
    controller: &'a AdmissionController<L>,
    mount: usize,
    ticket: Ticket,
    receiver: oneshot::Receiver<L::Grant>,
}

impl<L: AdmissionLimits> Waiter<'_, L> {
    fn into_permit(self, grant: L::Grant) -> AdmissionPermit<L> {
        let controller =
            self.controller.this.upgrade().expect("the controller is borrowed, so it is alive");
        AdmissionPermit { controller, grant: Some(grant) }
    }
}

impl<L: AdmissionLimits> Drop for Waiter<'_, L> {
    fn drop(&mut self) {
        let mut state = self.controller.state.lock();
        state.queue.remove(self.mount, self.ticket);
        state.waiting.remove(&self.ticket);
        // If the request was admitted just before it was dropped, release its unused capacity.
        if let Ok(grant) = self.receiver.try_recv() {
            let now = self.controller.clock.elapsed();
            state.limits.release(grant, now);
            self.controller.dispatch(&mut state, now);
        }
    }
}

/// Counts one waiting request in the queue length gauge until dropped.
struct WaitingGaugeGuard(CountGauge);

impl WaitingGaugeGuard {
    fn new(queue: &MountQueueHandle, urgency: Urgency) -> Self {
        let gauge = queue.waiting[urgency as usize].clone();
        gauge.inc();
        Self(gauge)
    }
}

impl Drop for WaitingGaugeGuard {
    fn drop(&mut self) {
        self.0.dec();
    }
}
