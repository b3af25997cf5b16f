// SPDX-License-Identifier: Apache-2.0
//! Admits and retries the parallel requests of one upload.
//!
//! Throughput per connection is limited, so parts are sent in parallel, as many as the `window`
//! allows. An upload is entitled to one request permit, and takes more when the budget has spare
//! ones.

use std::{pin::pin, sync::Arc, time::Duration};

use futures::{StreamExt, stream::FuturesOrdered};
use larder_core::{Clock, MemoryBudget, Result};
use parking_lot::Mutex;
use tokio::sync::Semaphore;

use super::{
    layout::PartLayout,
    window::{PartWindow, WINDOW_MIN, window_max},
};
use crate::{
    layer::{
        budget::{Access, BudgetShare},
        retry::{Repeat, Retrier, UPLOAD_OUTAGE_MAX},
    },
    priority::{Priority, Urgency},
};

/// Parts beyond the smallest window are buffered only while memory use stays within this fraction
/// of the budget. Other uploads can then still buffer theirs.
const WINDOW_MEMORY_DIVISOR: u64 = 8;
/// How often a part that waits for its upload's own permit checks for a spare one.
const PERMIT_POLL: Duration = Duration::from_millis(50);

/// The state that limits the parts in flight of one upload.
pub(crate) struct PartFlow {
    /// The key within the mount, whose prefix may be throttled.
    key: String,
    share: Option<BudgetShare>,
    memory: MemoryBudget,
    clock: Clock,
    /// Guards the one request permit that the upload is entitled to, so that only one part uses it
    /// at a time.
    own_permit: tokio::sync::Mutex<()>,
    /// The mount's write permits, if the caller holds no permit and each part must acquire it.
    write_permits: Option<Arc<Semaphore>>,
    window: Mutex<PartWindow>,
}

impl PartFlow {
    /// Creates the state of an upload to `key` whose caller holds a request permit.
    pub(crate) fn new(
        key: &str,
        share: Option<&BudgetShare>,
        memory: &MemoryBudget,
        clock: &Clock,
    ) -> Self {
        let requests = share.map_or(1, |it| it.concurrent_requests);
        Self {
            key: key.to_owned(),
            share: share.cloned(),
            memory: memory.clone(),
            clock: clock.clone(),
            own_permit: tokio::sync::Mutex::default(),
            write_permits: None,
            window: Mutex::new(PartWindow::new(window_max(requests, memory.total()))),
        }
    }

    /// Makes this the state of an upload that holds no permit between its parts.
    pub(crate) fn without_permit(self, write_permits: &Arc<Semaphore>) -> Self {
        Self { write_permits: Some(Arc::clone(write_permits)), ..self }
    }

    /// Returns how many parts should be in flight.
    pub(crate) fn concurrency(&self) -> usize {
        self.window.lock().size()
    }

    /// Sends the parts of a sequential body, and returns their acknowledgements in order. `read` is
    /// called with the number and length of one part at a time, while `send` runs for earlier ones.
    pub(crate) async fn send_in_order<P, T, R, S>(
        &self,
        parts: PartLayout,
        read: impl Fn(u64, u64) -> R,
        send: impl Fn(P) -> S,
    ) -> Result<Vec<T>>
    where
        R: Future<Output = Result<P>>,
        S: Future<Output = Result<T>>,
    {
        let mut sent = Vec::new();
        let mut sending = FuturesOrdered::<S>::new();
        for (number, range) in (1..).zip(parts.ranges()) {
            let length = range.end - range.start;
            while !self.may_add_part(sending.len(), length)
                && let Some(part) = sending.next().await
            {
                sent.push(part?);
            }
            let mut next = pin!(read(number, length));
            let part = loop {
                tokio::select! {
                    part = &mut next => break part?,
                    Some(part) = sending.next() => sent.push(part?),
                }
            };
            sending.push_back(send(part));
        }
        while let Some(part) = sending.next().await {
            sent.push(part?);
        }
        Ok(sent)
    }

    /// Returns whether an upload with `in_flight` parts should read another one from its source.
    /// Each part takes `buffered` bytes of memory.
    pub(crate) fn may_add_part(&self, in_flight: usize, buffered: u64) -> bool {
        if in_flight < WINDOW_MIN {
            return true;
        }
        // The newest parts may not have leased their memory yet.
        let used = self.memory.used().max(in_flight as u64 * buffered);
        let fits = buffered == 0 || used + buffered <= self.memory.total() / WINDOW_MEMORY_DIVISOR;
        let has_spare = |it: &BudgetShare| it.has_spare_capacity(self.access(), 1, Urgency::Bulk);
        fits && in_flight < self.concurrency() && self.share.as_ref().is_none_or(has_spare)
    }

    /// Sends a part of `length` bytes like [`Self::request`], and adapts the window to its rate.
    pub(crate) async fn send_part<T, F: Future<Output = Result<T>>>(
        &self,
        length: u64,
        repeat: Repeat,
        request: impl Fn() -> F,
    ) -> Result<T> {
        let measured = || async {
            let start = self.window.lock().start_part(self.clock.elapsed());
            let result = Box::pin(request()).await;
            match &result {
                Ok(_) => self.window.lock().record_success(start, length, self.clock.elapsed()),
                Err(error) if error.is_transient() => self.window.lock().record_failure(),
                Err(_) => {}
            }
            result
        };
        self.request(UPLOAD_OUTAGE_MAX, repeat, measured).await
    }

    /// Sends a request, and again after the transient failures that `repeat` accepts. The retries
    /// outlast an outage of up to `outage_max`.
    pub(crate) async fn request<T, F: Future<Output = Result<T>>>(
        &self,
        outage_max: Duration,
        repeat: Repeat,
        request: impl Fn() -> F,
    ) -> Result<T> {
        let attempt = || async {
            let request = Box::pin(self.with_permit(request()));
            match &self.share {
                Some(share) => share.paced(self.access(), request).await,
                None => request.await,
            }
        };
        Box::pin(Retrier::outlasting(outage_max, &self.clock).run(repeat, attempt)).await
    }

    /// Runs a request as soon as either an extra request permit or the upload's own is available.
    async fn with_permit<T>(&self, request: impl Future<Output = Result<T>>) -> Result<T> {
        let share = self.share.as_ref();
        let _own = loop {
            if let Some(_extra) = share.and_then(|it| it.try_extra_permit(self.access())) {
                return request.await;
            }
            tokio::select! {
                biased;
                own = self.own_permit.lock() => break own,
                () = self.clock.sleep(PERMIT_POLL) => {}
            }
        };
        let Some((share, write_permits)) = share.zip(self.write_permits.as_ref()) else {
            return request.await;
        };
        let _write = write_permits.acquire().await;
        let _permit = share.acquire_permit(&Priority::new(Urgency::Foreground)).await?;
        request.await
    }

    fn access(&self) -> Access<'_> {
        Access::Write(&self.key)
    }
}
