// SPDX-License-Identifier: Apache-2.0
//! The request budgets of all stores, and each mount's share of its store's budget.

use std::{
    collections::HashMap,
    sync::{Arc, Weak, atomic::Ordering},
    time::Duration,
};

use larder_core::{
    Clock, Error, ErrorKind, Metrics, MountName, Result, fence,
    metric::{MountLabels, StoreAddressLabels, WaitingLabels},
};
use parking_lot::Mutex;

use super::{
    admission::{AdmissionController, AdmissionPermit, Arrival, MountQueueHandle},
    allowance::ActivePeerCount,
    latency::LatencyTracker,
    limits::{ByteLimit, RequestLimits},
    prefixes::{Access, ThrottledPrefixes},
};
use crate::{
    http::errors::is_object_rate_limit,
    layer::retry::Retrier,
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
    pub fn share(
        &self,
        address: &str,
        spec: ShareSpec<'_>,
        clock: Clock,
        metrics: Arc<Metrics>,
    ) -> BudgetShare {
        let mut budgets = self.stores.lock();
        budgets.retain(|_, budget| budget.strong_count() > 0);
        let known = budgets.get(address).and_then(Weak::upgrade);
        let budget = known.unwrap_or_else(|| {
            let budget = Arc::new(StoreBudget::new(address, clock.clone()));
            budgets.insert(address.to_owned(), Arc::downgrade(&budget));
            budget
        });
        drop(budgets);
        let mut active_peers = self.active_peers.lock();
        let active_peers = Arc::clone(active_peers.entry(spec.mount.clone()).or_default());
        BudgetShare::new(budget, spec, active_peers, clock, metrics)
    }

    /// Sets the number of other nodes that run jobs on each mount. Jobs split the mount's rate
    /// limits with those nodes.
    pub fn set_active_peers(&self, count: impl Fn(&MountName) -> u32) {
        for (mount, active_peers) in self.active_peers.lock().iter() {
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
    fn new(address: &str, clock: Clock) -> Self {
        Self {
            address: address.to_owned(),
            requests: AdmissionController::new(RequestLimits::default(), clock),
            latencies: Mutex::new([LatencyTracker::new(), LatencyTracker::new()]),
        }
    }
}

/// The kinds of requests that can be hedged.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum HedgedOperation {
    Stat,
    Read,
}

/// One mount's share of its store's budget. Cheap to clone.
#[derive(Clone, derive_more::Debug)]
#[debug("BudgetShare({})", self.labels.mount)]
pub struct BudgetShare {
    budget: Arc<StoreBudget>,
    queue: MountQueueHandle,
    throttled: Arc<ThrottledPrefixes>,
    /// The mount's limit of requests in flight.
    pub(crate) concurrent_requests: u32,
    /// The transient error of the last attempt.
    pub(crate) last_failure: Arc<Mutex<Option<String>>>,
    bytes: Option<Arc<AdmissionController<ByteLimit>>>,
    labels: MountLabels,
    pub(super) clock: Clock,
    metrics: Arc<Metrics>,
}

/// A permit to send one request.
pub(crate) struct Permit(
    #[expect(dead_code, reason = "held until dropped")] AdmissionPermit<RequestLimits>,
);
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
            let concurrency = limits.concurrent_requests.max(1);
            let per_second = limits.requests_per_second.map(|rate| rate.max(1));
            requests.add_mount(concurrency, per_second, Arc::clone(&active_peers), now);
        });
        let bytes = limits.bytes_per_second.map(|rate| {
            let limit = ByteLimit::new(rate.max(1), active_peers, now);
            AdmissionController::with_one_queue(limit, clock.clone())
        });
        let waiting = Urgency::ALL.map(|urgency| {
            let labels = WaitingLabels { mount: mount.to_string(), class: urgency.as_str() };
            metrics.store_waiting.get_or_create(&labels).clone()
        });
        let queue = MountQueueHandle { mount: number, waiting };
        let labels = MountLabels { mount: mount.to_string() };
        let store = StoreAddressLabels { store: budget.address.clone() };
        let gauge = metrics.store_request_limit.get_or_create(&store).clone();
        let throttled = Arc::new(ThrottledPrefixes::new(clock.clone(), gauge));
        Self {
            concurrent_requests: limits.concurrent_requests,
            last_failure: Arc::default(),
            budget,
            queue,
            throttled,
            bytes,
            labels,
            clock,
            metrics,
        }
    }

    /// Returns the endpoint address of this budget.
    pub(crate) fn address(&self) -> &str {
        &self.budget.address
    }

    /// Returns whether the mount would still have spare capacity after `more` additional requests
    /// for `key`, and the first of them would be admitted immediately.
    pub(crate) fn has_spare_capacity(&self, key: Access<'_>, more: u32, urgency: Urgency) -> bool {
        let mount = self.queue.mount;
        let is_free = |limits: &mut RequestLimits, _| limits.is_half_free_with(more, mount);
        !self.is_throttled(key) && self.budget.requests.would_admit(mount, urgency, is_free)
    }

    /// Returns whether requests for `key` are paused, or have an adaptive limit.
    fn is_throttled(&self, key: Access<'_>) -> bool {
        self.throttled.limiter(key).is_some_and(|limiter| {
            !limiter.would_admit(0, Urgency::Foreground, |rate, now| rate.limit(now).is_none())
        })
    }

    /// Returns whether requests are waiting because all of this mount's permits are in use.
    pub(crate) fn has_permit_waiters(&self) -> bool {
        self.budget.requests.has_permit_waiters(self.queue.mount)
    }

    /// Runs an idempotent `call` that bypasses the layers as they would: each attempt is admitted,
    /// and transient failures are retried.
    pub(crate) async fn with_retries<T, F: Future<Output = Result<T>>>(
        &self,
        priority: &Priority,
        key: Access<'_>,
        call: impl Fn() -> F,
    ) -> Result<T> {
        let attempt = || self.with_permit(priority, key, call());
        let retrier = Retrier::with_priority(priority.clone(), self.clock.clone(), Arc::default());
        Box::pin(retrier.run(Error::is_transient, attempt)).await
    }

    /// Waits for admission and runs `call`, which concerns `key`.
    pub(crate) async fn with_permit<T>(
        &self,
        priority: &Priority,
        key: Access<'_>,
        call: impl Future<Output = Result<T>>,
    ) -> Result<T> {
        let _permit = self.admit(priority, key).await?;
        let result = call.await;
        self.record(key, result.as_ref().err());
        result
    }

    /// Runs a further request of a call that has a permit.
    pub(crate) async fn paced<T>(
        &self,
        key: Access<'_>,
        request: impl Future<Output = Result<T>>,
    ) -> Result<T> {
        self.wait_for_prefix(&Priority::new(Urgency::Foreground), key).await?;
        let result = request.await;
        self.record(key, result.as_ref().err());
        result
    }

    /// Waits until a request for `key` may be sent. The request's outcome must be passed to
    /// [`Self::record`]. A request that waits for a throttled prefix holds no permit, which leaves
    /// the permits to other prefixes.
    pub(crate) async fn admit(&self, priority: &Priority, key: Access<'_>) -> Result<Permit> {
        self.wait_for_prefix(priority, key).await?;
        self.acquire_permit(priority).await
    }

    /// Waits until the mount's configured limits allow a request.
    pub(crate) async fn acquire_permit(&self, priority: &Priority) -> Result<Permit> {
        let admitted = self.budget.requests.acquire(&self.queue, priority, Arrival::New);
        fence::unless_revoked(admitted).await.map(Permit)
    }

    async fn wait_for_prefix(&self, priority: &Priority, key: Access<'_>) -> Result<()> {
        let Some(limiter) = self.throttled.limiter(key) else { return Ok(()) };
        let queue = self.only_queue();
        let admitted = Box::pin(limiter.acquire(&queue, priority, Arrival::New));
        fence::unless_revoked(admitted).await.map(drop)
    }

    /// Returns the mount's queue in a controller that serves no other mount.
    fn only_queue(&self) -> MountQueueHandle {
        MountQueueHandle { mount: 0, waiting: self.queue.waiting.clone() }
    }

    /// Waits for a permit for a slice of a body. Returns `None` if there is no byte limit.
    pub(super) async fn acquire_bytes(
        &self,
        priority: &Priority,
        arrival: Arrival,
    ) -> Result<Option<BytesPermit>> {
        let Some(bytes) = &self.bytes else { return Ok(None) };
        fence::unless_revoked(bytes.acquire(&self.only_queue(), priority, arrival)).await.map(Some)
    }

    /// Returns a permit for a hedged request, if no request is waiting, the store is not throttling
    /// `key`, and the hedge budget allows it.
    pub(super) fn try_hedge(&self, operation: HedgedOperation, key: Access<'_>) -> Option<Permit> {
        let is_throttled = self.is_throttled(key);
        let mut latencies = self.budget.latencies.lock();
        let may_hedge = |_: &mut _, _| !is_throttled && latencies[operation as usize].take_hedge();
        let permit =
            self.budget.requests.try_acquire(self.queue.mount, Urgency::Foreground, may_hedge)?;
        self.metrics.store_hedges.get_or_create(&self.labels).inc();
        Some(Permit(permit))
    }

    /// Returns an additional permit for a call that already has one, if no request is waiting, half
    /// of the mount's permits stay free, and the store is not throttling `key`.
    pub(crate) fn try_extra_permit(&self, key: Access<'_>) -> Option<Permit> {
        let mount = self.queue.mount;
        let is_throttled = self.is_throttled(key);
        let is_free = |it: &mut RequestLimits, _| !is_throttled && it.is_half_free_with(1, mount);
        self.budget.requests.try_acquire(mount, Urgency::Bulk, is_free).map(Permit)
    }

    /// Records that a hedged request finished before the original.
    pub(super) fn record_hedge_win(&self) {
        self.metrics.store_hedges_won.get_or_create(&self.labels).inc();
    }

    /// Returns the delay after which to hedge, or `None` during warm-up.
    pub(super) fn hedge_delay(&self, operation: HedgedOperation) -> Option<Duration> {
        self.budget.latencies.lock()[operation as usize].hedge_delay()
    }

    /// Records the time until the response headers arrived.
    pub(super) fn record_latency(&self, operation: HedgedOperation, time: Duration) {
        self.budget.latencies.lock()[operation as usize].record(time);
    }

    /// Records how a request for `key` has ended, from which its prefix's limit is estimated.
    pub(crate) fn record(&self, key: Access<'_>, error: Option<&Error>) {
        *self.last_failure.lock() = error.filter(|it| it.is_transient()).map(Error::to_string);
        let throttle = error.filter(|error| error.kind() == ErrorKind::Exhausted);
        if throttle.is_some() {
            self.metrics.store_throttled.get_or_create(&self.labels).inc();
        }
        if !throttle.is_some_and(is_object_rate_limit) {
            self.throttled.record(key, throttle);
        }
    }
}
