// SPDX-License-Identifier: Apache-2.0
//! The request budgets of all stores, and each mount's share of its store's budget.

use std::{
    collections::HashMap,
    fmt,
    sync::{Arc, Mutex, MutexGuard, PoisonError, Weak, atomic::Ordering},
    time::Duration,
};

use larder_core::{
    Clock, Error, ErrorKind, Metrics, MountName, Result, fence,
    metric::{MountLabels, StoreAddressLabels, WaitingLabels},
};

use super::{
    admission::{AdmissionController, AdmissionPermit, Arrival, MountQueueHandle},
    allowance::ActivePeerCount,
    latency::LatencyTracker,
    limits::{ByteLimit, RequestLimits},
};
use crate::{
    http::errors::is_object_rate_limit,
    priority::{Priority, Urgency},
};

/// The configured limits of one mount.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct MountLimits {
    /// Maximum number of requests in flight, including those still streaming a body. At least 1.
    pub concurrent_requests: u32,
    /// Maximum requests per second (at least 1), or `None` for only the adaptive limit.
    pub requests_per_second: Option<u32>,
    /// Maximum body bytes per second (at least 65,536), or `None` for unlimited.
    pub bytes_per_second: Option<u64>,
}

/// The parameters for adding a mount to a budget.
#[derive(Debug, Clone, Copy)]
pub struct ShareSpec<'a> {
    /// The mount's name.
    pub mount: &'a MountName,
    /// The mount's limits.
    pub limits: MountLimits,
}

/// The budgets of all stores, keyed by endpoint address. Cheap to clone.
#[derive(Debug, Clone, Default)]
pub struct Budgets {
    stores: Arc<Mutex<HashMap<String, Weak<StoreBudget>>>>,
    active_peers: Arc<Mutex<HashMap<MountName, ActivePeerCount>>>,
}

impl Budgets {
    /// Adds a mount to the budget of the store at `address`, creating the budget on first use.
    #[must_use]
    pub fn share(
        &self,
        address: &str,
        spec: ShareSpec<'_>,
        clock: Clock,
        metrics: Arc<Metrics>,
    ) -> BudgetShare {
        let mut budgets = self.stores.lock().unwrap_or_else(PoisonError::into_inner);
        budgets.retain(|_, budget| budget.strong_count() > 0);
        let known = budgets.get(address).and_then(Weak::upgrade);
        let budget = known.unwrap_or_else(|| {
            let budget = Arc::new(StoreBudget::new(address, clock.clone(), &metrics));
            budgets.insert(address.to_owned(), Arc::downgrade(&budget));
            budget
        });
        drop(budgets);
        let mut active_peers = self.active_peers.lock().unwrap_or_else(PoisonError::into_inner);
        let active_peers = Arc::clone(active_peers.entry(spec.mount.clone()).or_default());
        BudgetShare::new(budget, spec, active_peers, clock, metrics)
    }

    /// Sets the number of other nodes that run jobs on each mount. Jobs split the mount's rate
    /// limits with those nodes.
    pub fn set_active_peers(&self, count: impl Fn(&MountName) -> u32) {
        for (mount, active_peers) in
            self.active_peers.lock().unwrap_or_else(PoisonError::into_inner).iter()
        {
            active_peers.store(count(mount), Ordering::Relaxed);
        }
    }
}

/// The budget state shared by all mounts of one store.
#[derive(Debug)]
struct StoreBudget {
    address: String,
    requests: Arc<AdmissionController<RequestLimits>>,
    latencies: Mutex<[LatencyTracker; 2]>,
}

impl StoreBudget {
    fn new(address: &str, clock: Clock, metrics: &Metrics) -> Self {
        let labels = StoreAddressLabels { store: address.to_owned() };
        let gauge = metrics.store_request_limit.get_or_create(&labels).clone();
        Self {
            address: address.to_owned(),
            requests: AdmissionController::new(RequestLimits::new(gauge), clock),
            latencies: Mutex::new([LatencyTracker::new(), LatencyTracker::new()]),
        }
    }

    fn latencies(&self) -> MutexGuard<'_, [LatencyTracker; 2]> {
        self.latencies.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The kinds of requests that can be hedged.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum HedgedOperation {
    Stat,
    Read,
}

/// One mount's share of its store's budget. Cheap to clone.
#[derive(Clone)]
pub struct BudgetShare {
    budget: Arc<StoreBudget>,
    queue: MountQueueHandle,
    bytes: Option<Arc<AdmissionController<ByteLimit>>>,
    labels: MountLabels,
    pub(super) clock: Clock,
    metrics: Arc<Metrics>,
}

/// A permit to send one request.
pub(super) type Permit = AdmissionPermit<RequestLimits>;
/// A permit to receive one slice of bytes.
pub(super) type BytesPermit = AdmissionPermit<ByteLimit>;

impl BudgetShare {
    fn new(
        budget: Arc<StoreBudget>,
        ShareSpec { mount, limits }: ShareSpec<'_>,
        active_peers: ActivePeerCount,
        clock: Clock,
        metrics: Arc<Metrics>,
    ) -> Self {
        let now = clock.elapsed();
        let number = budget.requests.add_mount(|requests| {
            requests.add_mount(
                limits.concurrent_requests.max(1),
                limits.requests_per_second.map(|rate| rate.max(1)),
                Arc::clone(&active_peers),
                now,
            );
        });
        let bytes = limits.bytes_per_second.map(|rate| {
            let controller = AdmissionController::new(
                ByteLimit::new(rate.max(1), active_peers, now),
                clock.clone(),
            );
            controller.add_mount(|_| ());
            controller
        });
        let waiting = Urgency::ALL.map(|urgency| {
            let labels = WaitingLabels { mount: mount.to_string(), class: urgency.as_str() };
            metrics.store_waiting.get_or_create(&labels).clone()
        });
        let queue = MountQueueHandle { mount: number, waiting };
        let labels = MountLabels { mount: mount.to_string() };
        Self { budget, queue, bytes, labels, clock, metrics }
    }

    /// Returns the endpoint address of this budget.
    pub(crate) fn address(&self) -> &str {
        &self.budget.address
    }

    /// Returns whether the mount would still have spare capacity after `more` additional requests,
    /// and the first of them would be admitted immediately.
    pub(crate) fn has_spare_capacity(&self, more: u32, urgency: Urgency) -> bool {
        let mount = self.queue.mount;
        self.budget.requests.would_admit(mount, urgency, |requests, now| {
            !requests.is_throttled(now) && requests.is_half_free_with(more, mount)
        })
    }

    /// Returns whether requests are waiting because all of this mount's permits are in use.
    pub(crate) fn has_permit_waiters(&self) -> bool {
        self.budget.requests.has_permit_waiters(self.queue.mount)
    }

    /// Waits for admission and runs `call`. Also used for requests that bypass the layers.
    /// `is_throttled` returns whether an `Ok` result is actually a throttling response.
    pub(crate) async fn with_permit<T>(
        &self,
        priority: &Priority,
        call: impl Future<Output = Result<T>>,
        is_throttled: impl Fn(&T) -> bool,
    ) -> Result<T> {
        let mut permit = self.acquire_request(priority).await?;
        let result = call.await;
        match &result {
            Err(error) => self.record_failure(&mut permit, error),
            Ok(result) if is_throttled(result) => {
                self.record_failure(
                    &mut permit,
                    &Error::exhausted("the store is throttling requests"),
                );
            }
            Ok(_) => {}
        }
        result
    }

    /// Waits until a request may be sent.
    pub(super) async fn acquire_request(&self, priority: &Priority) -> Result<Permit> {
        fence::unless_revoked(self.budget.requests.acquire(&self.queue, priority, Arrival::New))
            .await
    }

    /// Waits for a permit for the first slice of a body. Returns `None` if there is no byte limit.
    pub(super) async fn acquire_first_bytes(
        &self,
        priority: &Priority,
    ) -> Result<Option<BytesPermit>> {
        self.acquire_bytes(priority, Arrival::New).await
    }

    /// Waits for a permit for the next slice of a body. A body in progress is never rejected
    /// because the queue is full.
    pub(super) async fn acquire_next_bytes(
        &self,
        priority: &Priority,
    ) -> Result<Option<BytesPermit>> {
        self.acquire_bytes(priority, Arrival::Continuation).await
    }

    async fn acquire_bytes(
        &self,
        priority: &Priority,
        arrival: Arrival,
    ) -> Result<Option<BytesPermit>> {
        let Some(bytes) = &self.bytes else { return Ok(None) };
        let queue = MountQueueHandle { mount: 0, waiting: self.queue.waiting.clone() };
        fence::unless_revoked(bytes.acquire(&queue, priority, arrival)).await.map(Some)
    }

    /// Returns a permit for a hedged request, if no request is waiting, the store is not
    /// throttling, and the hedge budget allows it.
    pub(super) fn try_hedge(&self, operation: HedgedOperation) -> Option<Permit> {
        let mut latencies = self.budget.latencies();
        let permit = self.budget.requests.try_acquire(
            self.queue.mount,
            Urgency::Foreground,
            |requests, now| {
                !requests.is_throttled(now) && latencies[operation as usize].take_hedge()
            },
        )?;
        self.metrics.store_hedges.get_or_create(&self.labels).inc();
        Some(permit)
    }

    /// Returns an additional permit for a call that already has one, if no request is waiting, half
    /// of the mount's permits stay free, and the store is not throttling.
    pub(crate) fn try_extra_permit(&self) -> Option<ExtraPermit<'_>> {
        let mount = self.queue.mount;
        let permit = self.budget.requests.try_acquire(mount, Urgency::Bulk, |requests, now| {
            !requests.is_throttled(now) && requests.is_half_free_with(1, mount)
        })?;
        Some(ExtraPermit { share: self, permit })
    }

    /// Records that a hedged request finished before the original.
    pub(super) fn record_hedge_win(&self) {
        self.metrics.store_hedges_won.get_or_create(&self.labels).inc();
    }

    /// Returns the delay after which to hedge, or `None` during warm-up.
    pub(super) fn hedge_delay(&self, operation: HedgedOperation) -> Option<Duration> {
        self.budget.latencies()[operation as usize].hedge_delay()
    }

    /// Records the time until the response headers arrived.
    pub(super) fn record_latency(&self, operation: HedgedOperation, time: Duration) {
        self.budget.latencies()[operation as usize].record(time);
    }

    /// Records a failed request, and lowers the adaptive rate if the store is throttling.
    pub(super) fn record_failure(&self, permit: &mut Permit, error: &Error) {
        if error.kind() != ErrorKind::Exhausted {
            return;
        }
        self.metrics.store_throttled.get_or_create(&self.labels).inc();
        if is_object_rate_limit(error) {
            return;
        }
        let (sent, wait) = (permit.grant_mut().sent, error.retry_after());
        self.budget
            .requests
            .update_limits(|requests, now| requests.record_throttle(sent, wait, now));
    }
}

/// An additional permit for a call that already has one. Released on drop.
pub(crate) struct ExtraPermit<'a> {
    share: &'a BudgetShare,
    permit: Permit,
}

impl ExtraPermit<'_> {
    /// Records a failed request, and lowers the adaptive rate if the store is throttling.
    pub(crate) fn record_failure(&mut self, error: &Error) {
        self.share.record_failure(&mut self.permit, error);
    }
}

impl fmt::Debug for BudgetShare {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "BudgetShare({})", self.labels.mount)
    }
}
