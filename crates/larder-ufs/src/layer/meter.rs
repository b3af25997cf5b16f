// SPDX-License-Identifier: Apache-2.0
//! Store metrics: requests by outcome, time to response headers, and body bytes.
//!
//! The layer counts each call as one request. An adapter that needs additional requests (a HEAD
//! after a PUT, the parts of a multipart upload) counts them through its [`Meter`], so that the
//! total matches the store's access log.

use std::{future::Future, sync::Arc};

use futures::{StreamExt, stream};
use larder_core::{
    Cause, Clock, Error, Key, Metrics, MountName, Payer, RangeSpec, Result,
    metric::{StoreCauseLabels, StoreLabels, StoreOutcomeLabels, StoreTotals},
    request::{PendingWait, Wait, wait},
};

use super::{Layer, Operation};
use crate::{ByteStream, Condition, ReadOutcome, UnderStorage};

/// Counts requests of one mount. Cheap to clone.
#[derive(Clone, derive_more::Debug)]
#[debug("Meter({})", self.mount)]
pub struct Meter {
    mount: Arc<str>,
    metrics: Arc<Metrics>,
    clock: Clock,
}

impl Meter {
    /// Creates a meter for the requests of `mount`.
    pub fn new(mount: &MountName, metrics: Arc<Metrics>, clock: Clock) -> Self {
        Self { mount: mount.as_str().into(), metrics, clock }
    }

    /// Awaits one request and counts it under `operation`. If the future is dropped before it
    /// completes, the outcome is `cancelled`. A request that found no connection is not billed.
    pub async fn count<T>(
        &self,
        operation: &'static str,
        request: impl Future<Output = Result<T>>,
    ) -> Result<T> {
        let start = self.clock.elapsed();
        let bill = Some((self.cause_labels(operation), Payer::current()));
        let mut guard = OutcomeGuard { meter: self, operation, outcome: "cancelled", bill };
        let _waiting = wait(Wait::Store);
        let result = request.await;
        guard.outcome = result.as_ref().map_or_else(|error| error.kind().as_str(), |_| "ok");
        guard.bill.take_if(|_| result.as_ref().is_err_and(Error::is_unsent));
        let seconds = self.clock.elapsed().saturating_sub(start).as_secs_f64();
        self.metrics.store_seconds.get_or_create(&self.labels(operation)).observe(seconds);
        result
    }

    fn charge(&self, payer: Option<&Payer>, totals: StoreTotals) {
        if let Some(payer) = payer {
            self.metrics.payer_bills.add(&self.mount, payer, totals);
        }
    }

    fn labels(&self, operation: &'static str) -> StoreLabels {
        StoreLabels { mount: self.mount.to_string(), operation }
    }

    fn cause_labels(&self, operation: &'static str) -> StoreCauseLabels {
        let is_read = matches!(operation, "stat" | "list" | "read");
        let cause = Cause::current().unwrap_or(if is_read { Cause::Read } else { Cause::Write });
        StoreCauseLabels { mount: self.mount.to_string(), cause: cause.as_str(), operation }
    }

    /// Counts the bytes of a body as they are streamed, and marks the waits for them.
    fn body(&self, mut body: ByteStream) -> ByteStream {
        let mut pending = PendingWait::default();
        let body =
            stream::poll_fn(move |cx| pending.observe(Wait::Store, body.poll_next_unpin(cx)));
        let bytes = self.metrics.store_read_bytes.get_or_create(&self.labels("read")).clone();
        let labels = self.cause_labels("read");
        let of_cause = self.metrics.store_bytes_by_cause.get_or_create(&labels).clone();
        let meter = self.clone();
        let payer = Payer::current();
        body.inspect(move |chunk| {
            if let Ok(chunk) = chunk {
                let read_bytes = chunk.len() as u64;
                bytes.inc_by(read_bytes);
                of_cause.inc_by(read_bytes);
                meter.charge(payer.as_ref(), StoreTotals { read_bytes, ..StoreTotals::default() });
            }
        })
        .boxed()
    }
}

/// A guard that counts a request when it is dropped. This includes cancelled requests (the reader
/// disconnected, or the other request of a hedged pair won), which the store has also received.
struct OutcomeGuard<'a> {
    meter: &'a Meter,
    operation: &'static str,
    outcome: &'static str,
    /// Why and for whom it was sent. `None` if it never was.
    bill: Option<(StoreCauseLabels, Option<Payer>)>,
}

impl Drop for OutcomeGuard<'_> {
    fn drop(&mut self) {
        let mount = self.meter.mount.to_string();
        let Self { operation, outcome, .. } = *self;
        let labels = StoreOutcomeLabels { mount, operation, outcome };
        self.meter.metrics.store_requests.get_or_create(&labels).inc();
        if let Some((cause, payer)) = &self.bill {
            self.meter.metrics.store_requests_by_cause.get_or_create(cause).inc();
            self.meter.charge(payer.as_ref(), StoreTotals::of_request(operation));
        }
    }
}

/// A store whose requests and bytes are counted.
#[derive(derive_more::Debug)]
#[debug("Metered({inner:?})")]
pub struct Metered<S> {
    inner: S,
    meter: Meter,
}

impl<S: UnderStorage> Metered<S> {
    /// Wraps `inner`.
    pub fn new(inner: S, meter: Meter) -> Self {
        Self { inner, meter }
    }
}

impl<S: UnderStorage> Layer for Metered<S> {
    type Inner = S;

    fn inner(&self) -> &S {
        &self.inner
    }

    async fn once<T: Send>(
        &self,
        operation: Operation,
        _key: &str,
        call: impl Future<Output = Result<T>> + Send,
    ) -> Result<T> {
        let name = match operation {
            Operation::Stat | Operation::Part => "stat",
            Operation::Read => "read",
            Operation::List => "list",
            Operation::Write => "write",
            Operation::Delete => "delete",
            Operation::Copy => "copy",
        };
        self.meter.count(name, call).await
    }

    async fn read(&self, key: &Key, span: RangeSpec, condition: &Condition) -> Result<ReadOutcome> {
        let outcome =
            self.once(Operation::Read, key.name(), self.inner.read(key, span, condition)).await?;
        match outcome {
            ReadOutcome::Content(mut content) => {
                content.body = self.meter.body(content.body);
                Ok(ReadOutcome::Content(content))
            }
            other => Ok(other),
        }
    }
}
