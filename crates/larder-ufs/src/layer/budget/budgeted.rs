// SPDX-License-Identifier: Apache-2.0
//! The budget layer. Each call waits for admission, slow requests are hedged, and a response body
//! is rate-limited and holds its permit until it ends or is dropped.

use std::{pin::pin, task::Poll, time::Duration};

use bytes::Bytes;
use futures::{StreamExt, stream};
use larder_core::{FileStatus, Key, RangeSpec, Result};

use super::{
    Access,
    admission::Arrival,
    limits::SLICE,
    share::{BudgetShare, BytesPermit, HedgedOperation, Permit},
};
use crate::{
    ByteStream, Condition, ReadOutcome, UnderStorage,
    layer::{Layer, Operation},
    priority::{Priority, Urgency},
};

/// A store whose requests are admitted by a budget.
#[derive(derive_more::Debug)]
#[debug("Budgeted({inner:?})")]
pub struct Budgeted<S> {
    inner: S,
    share: BudgetShare,
    priority: Priority,
}

impl<S: UnderStorage> Budgeted<S> {
    /// Wraps `inner` for requests of one priority.
    pub fn new(inner: S, share: BudgetShare, priority: Priority) -> Self {
        Self { inner, share, priority }
    }

    /// Runs `call` until its response headers arrive, sending a hedged request if the first is
    /// slow. The losing request is dropped.
    async fn hedged<T, F>(
        &self,
        operation: HedgedOperation,
        key: Access<'_>,
        call: impl Fn() -> F,
    ) -> Result<(T, BodyPermits)>
    where
        F: Future<Output = Result<T>>,
    {
        let permit = self.share.admit(&self.priority, key).await?;
        let bytes = match operation {
            HedgedOperation::Read => self.share.acquire_bytes(&self.priority, Arrival::New).await?,
            HedgedOperation::Stat => None,
        };
        let start = self.share.clock.elapsed();
        let waited = || self.share.clock.elapsed().saturating_sub(start);
        let mut first = pin!(self.request(operation, key, permit, call()));
        let hedge_delay = self.share.hedge_delay(operation).unwrap_or(Duration::MAX);
        let with_permits = |(result, permit)| (result, BodyPermits { permit, bytes });
        tokio::select! {
            biased;
            result = &mut first => return result.map(with_permits),
            () = self.share.clock.sleep(hedge_delay), if hedge_delay < Duration::MAX => {}
        }
        // Bulk requests are not latency-sensitive and are never hedged.
        let second = match self.priority.urgency() {
            Urgency::Foreground => self.share.try_hedge(operation, key),
            Urgency::Bulk => None,
        };
        let Some(permit) = second else { return first.await.map(with_permits) };
        let mut second = pin!(self.request(operation, key, permit, call()));
        let result = tokio::select! {
            biased;
            result = &mut first => match result {
                Err(error) if error.is_transient() => second.await,
                result => result,
            },
            result = &mut second => match result {
                Err(error) if error.is_transient() => first.await,
                result => {
                    self.share.record_hedge_win();
                    self.share.record_latency(operation, waited());
                    result
                }
            },
        };
        result.map(with_permits)
    }

    /// Runs one admitted request and records its latency or failure.
    async fn request<T>(
        &self,
        operation: HedgedOperation,
        key: Access<'_>,
        permit: Permit,
        call: impl Future<Output = Result<T>>,
    ) -> Result<(T, Permit)> {
        let start = self.share.clock.elapsed();
        let result = call.await;
        self.share.record(key, result.as_ref().err());
        let result = result?;
        self.share.record_latency(operation, self.share.clock.elapsed().saturating_sub(start));
        Ok((result, permit))
    }

    /// Wraps a body so that it holds its request permit and obeys the byte rate limit.
    fn body(&self, body: ByteStream, permits: BodyPermits) -> ByteStream {
        let BodyPermits { permit, bytes } = permits;
        let mut permit = self.priority.holds_permit().then_some(permit);
        if bytes.is_none() {
            // The closure owns the permit, which is released when the stream ends or is dropped.
            let end = stream::poll_fn(move |_| {
                permit.take();
                Poll::Ready(None)
            });
            return body.chain(end).boxed();
        }
        let share = self.share.clone();
        let priority = self.priority.clone();
        let first = (body, Bytes::new(), permit, bytes);
        stream::try_unfold(first, move |(mut body, mut rest, permit, bytes)| {
            let share = share.clone();
            let priority = priority.clone();
            async move {
                let bytes = match bytes {
                    None => share.acquire_bytes(&priority, Arrival::Continuation).await?,
                    bytes => bytes,
                };
                if rest.is_empty() {
                    let Some(chunk) = body.next().await.transpose()? else { return Ok(None) };
                    rest = chunk;
                }
                // Yield at most one slice, the number of bytes that the rate limit admitted, so
                // that other requests' waits stay predictable.
                let piece = rest.split_to(rest.len().min(SLICE as usize));
                if let Some(mut bytes) = bytes {
                    bytes.grant_mut().used = piece.len() as u64;
                }
                Ok(Some((piece, (body, rest, permit, None))))
            }
        })
        .boxed()
    }
}

/// The permits held by a response body.
struct BodyPermits {
    permit: Permit,
    bytes: Option<BytesPermit>,
}

impl<S: UnderStorage> Layer for Budgeted<S> {
    type Inner = S;

    fn inner(&self) -> &S {
        &self.inner
    }

    /// Waits for admission, then runs the call.
    async fn once<T: Send>(
        &self,
        operation: Operation,
        key: &str,
        call: impl Future<Output = Result<T>> + Send,
    ) -> Result<T> {
        let key = match operation {
            Operation::Stat | Operation::Read | Operation::Part | Operation::List => {
                Access::Read(key)
            }
            Operation::Write | Operation::Delete | Operation::Copy => Access::Write(key),
        };
        self.share.with_permit(&self.priority, key, call).await
    }

    async fn stat(&self, key: &Key) -> Result<FileStatus> {
        let (status, _held) = self
            .hedged(HedgedOperation::Stat, Access::Read(key.name()), || self.inner.stat(key))
            .await?;
        Ok(status)
    }

    async fn read(&self, key: &Key, span: RangeSpec, condition: &Condition) -> Result<ReadOutcome> {
        let call = || self.inner.read(key, span, condition);
        match self.hedged(HedgedOperation::Read, Access::Read(key.name()), call).await? {
            (ReadOutcome::Content(mut content), permits) => {
                content.body = self.body(content.body, permits);
                Ok(ReadOutcome::Content(content))
            }
            (other, _held) => Ok(other),
        }
    }
}
