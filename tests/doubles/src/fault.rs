// SPDX-License-Identifier: Apache-2.0
//! Fault injection for tests: applies faults ("toxics") to selected calls, and counts all calls.
//!
//! Each rule selects the calls that it affects. Calls are counted from the moment the rule was
//! added. If several rules match one call, they apply in the order they were added. Injection is
//! fully deterministic.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use futures::{StreamExt, stream};
use larder_core::{
    Attributes, Clock, Error, ErrorKind, FileStatus, Key, RangeSpec, Result, Version,
};
use larder_ufs::{
    ByteStream, Condition, NewFile, ReadOutcome, UnderStorage, WritePrecondition,
    layer::{Layer, Operation},
};
use parking_lot::Mutex;

/// A fault to inject.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Toxic {
    /// The call fails with this error kind without reaching the store.
    Fail(ErrorKind),
    /// The call fails with this error kind and retry-after delay, without reaching the store.
    FailWithRetryAfter(ErrorKind, Duration),
    /// The store executes the call, but it then fails as if the response had been lost.
    LoseResponse(ErrorKind),
    /// The call is delayed by this duration.
    Delay(Duration),
    /// The call never completes.
    Hang,
    /// The body fails with `Unavailable` after this many bytes.
    CutBody(u64),
    /// The body stalls forever after this many bytes.
    StallBody(u64),
    /// Each chunk of the body is delayed by this duration.
    SlowBody(Duration),
    /// The entire body arrives as one chunk.
    OneChunk,
    /// One bit is flipped in the byte at this offset of the body.
    FlipBit(u64),
    /// The metadata reports this version instead of the real one.
    WrongVersion(Version),
}

/// Selects the calls that a fault is injected into.
#[derive(Debug, Clone)]
pub struct Rule {
    operation: Option<Operation>,
    skip: u64,
    times: u64,
    toxic: Toxic,
}

impl Rule {
    /// Matches every future call of `operation`.
    #[must_use]
    pub fn on(operation: Operation, toxic: Toxic) -> Self {
        Self { operation: Some(operation), skip: 0, times: u64::MAX, toxic }
    }

    /// Matches every future call.
    #[must_use]
    pub fn on_any(toxic: Toxic) -> Self {
        Self { operation: None, skip: 0, times: u64::MAX, toxic }
    }

    /// Skips the first `calls` matching calls.
    #[must_use]
    pub fn skip(self, calls: u64) -> Self {
        Self { skip: calls, ..self }
    }

    /// Limits the rule to `hits` injections.
    #[must_use]
    pub fn times(self, hits: u64) -> Self {
        Self { times: hits, ..self }
    }

    /// Returns whether the rule applies to this call, and updates its counters.
    fn hits(&mut self, operation: Operation) -> bool {
        if self.operation.is_some_and(|own| own != operation) || self.times == 0 {
            return false;
        }
        if self.skip > 0 {
            self.skip -= 1;
            return false;
        }
        self.times -= 1;
        true
    }
}

/// The rules and call log of a [`Faulty`] store. Clones share state, so a test can keep one.
#[derive(Debug, Clone, Default)]
pub struct Faults(Arc<Mutex<FaultsState>>);

#[derive(Debug, Default)]
struct FaultsState {
    rules: Vec<Rule>,
    calls: Vec<Operation>,
}

impl Faults {
    /// Adds a rule.
    pub fn add(&self, rule: Rule) {
        self.0.lock().rules.push(rule);
    }

    /// Removes all rules, but keeps the call counts.
    pub fn clear(&self) {
        self.0.lock().rules.clear();
    }

    /// Returns the number of calls of `operation`, including those that a rule failed.
    #[must_use]
    pub fn calls(&self, operation: Operation) -> usize {
        self.0.lock().calls.iter().filter(|call| **call == operation).count()
    }

    /// Returns the total number of calls.
    #[must_use]
    pub fn all_calls(&self) -> usize {
        self.0.lock().calls.len()
    }

    fn record_call(&self, operation: Operation) -> Vec<Toxic> {
        let mut inner = self.0.lock();
        inner.calls.push(operation);
        let hit = inner.rules.iter_mut().filter_map(|rule| {
            let hits = rule.hits(operation);
            hits.then(|| rule.toxic.clone())
        });
        hit.collect()
    }
}

/// A store that injects the faults configured in its [`Faults`].
#[derive(derive_more::Debug)]
#[debug("Faulty({inner:?})")]
pub struct Faulty<S> {
    inner: S,
    faults: Faults,
    clock: Clock,
}

impl<S: UnderStorage> Faulty<S> {
    /// Wraps `inner`. The test keeps a clone of `faults` to control it.
    pub fn new(inner: S, faults: Faults, clock: Clock) -> Self {
        Self { inner, faults, clock }
    }

    /// Applies the faults that occur before the inner call, and returns all matching faults.
    async fn before(&self, operation: Operation) -> Result<Vec<Toxic>> {
        let toxics = self.faults.record_call(operation);
        for toxic in &toxics {
            match toxic {
                Toxic::Fail(kind) => return Err(injected_error(*kind)),
                Toxic::FailWithRetryAfter(kind, wait) => {
                    return Err(injected_error(*kind).with_retry_after(*wait));
                }
                Toxic::Delay(time) => self.clock.sleep(*time).await,
                Toxic::Hang => std::future::pending::<()>().await,
                _ => {}
            }
        }
        Ok(toxics)
    }

    /// Runs a call that returns file metadata, with faults applied.
    async fn status_call(
        &self,
        operation: Operation,
        call: impl Future<Output = Result<FileStatus>>,
    ) -> Result<FileStatus> {
        let toxics = self.before(operation).await?;
        apply_lost_response(&toxics, apply_wrong_version(&toxics, call.await?))
    }

    fn apply_to_body(&self, body: ByteStream, toxic: &Toxic) -> ByteStream {
        let clock = self.clock.clone();
        match toxic {
            Toxic::CutBody(after) => {
                let end = stream::iter([Err(injected_error(ErrorKind::Unavailable))]);
                first_bytes(body, *after).chain(end).boxed()
            }
            Toxic::StallBody(after) => first_bytes(body, *after).chain(stream::pending()).boxed(),
            Toxic::SlowBody(time) => {
                let time = *time;
                body.then(move |chunk| {
                    let clock = clock.clone();
                    async move {
                        clock.sleep(time).await;
                        chunk
                    }
                })
                .boxed()
            }
            Toxic::OneChunk => stream::once(joined(body)).boxed(),
            Toxic::FlipBit(at) => flip(body, *at),
            _ => body,
        }
    }
}

fn injected_error(kind: ErrorKind) -> Error {
    Error::new(kind, "fault injected by a test")
}

fn apply_lost_response<T>(toxics: &[Toxic], value: T) -> Result<T> {
    let kind = toxics.iter().find_map(|toxic| match toxic {
        Toxic::LoseResponse(kind) => Some(*kind),
        _ => None,
    });
    kind.map_or(Ok(value), |kind| Err(injected_error(kind)))
}

fn apply_wrong_version(toxics: &[Toxic], mut status: FileStatus) -> FileStatus {
    for toxic in toxics {
        if let Toxic::WrongVersion(version) = toxic {
            status.version = version.clone();
        }
    }
    status
}

/// Truncates a body to its first `count` bytes.
fn first_bytes(body: ByteStream, count: u64) -> ByteStream {
    stream::unfold((body, count), |(mut body, left)| async move {
        if left == 0 {
            return None;
        }
        let chunk = match body.next().await? {
            Ok(chunk) => chunk,
            Err(error) => return Some((Err(error), (body, 0))),
        };
        let length = left.min(chunk.len() as u64);
        // The cast cannot truncate, because `length` is at most the chunk's length.
        Some((Ok(chunk.slice(..length as usize)), (body, left - length)))
    })
    .boxed()
}

async fn joined(mut body: ByteStream) -> Result<Bytes> {
    let mut bytes = Vec::new();
    while let Some(chunk) = body.next().await {
        bytes.extend_from_slice(&chunk?);
    }
    Ok(bytes.into())
}

fn flip(body: ByteStream, at: u64) -> ByteStream {
    let mut start = 0_u64;
    body.map(move |chunk| {
        let chunk = chunk?;
        let offset = at.checked_sub(start).filter(|offset| *offset < chunk.len() as u64);
        start += chunk.len() as u64;
        let Some(offset) = offset else { return Ok(chunk) };
        let mut bytes = chunk.to_vec();
        // Inside the chunk, whose length is a usize.
        bytes[offset as usize] ^= 1;
        Ok(Bytes::from(bytes))
    })
    .boxed()
}

impl<S: UnderStorage> Layer for Faulty<S> {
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
        let toxics = self.before(operation).await?;
        apply_lost_response(&toxics, call.await?)
    }

    async fn stat(&self, key: &Key) -> Result<FileStatus> {
        self.status_call(Operation::Stat, self.inner.stat(key)).await
    }

    async fn read(&self, key: &Key, span: RangeSpec, condition: &Condition) -> Result<ReadOutcome> {
        let toxics = self.before(Operation::Read).await?;
        let outcome = match self.inner.read(key, span, condition).await? {
            ReadOutcome::Content(mut content) => {
                content.status = apply_wrong_version(&toxics, content.status);
                for toxic in &toxics {
                    content.body = self.apply_to_body(content.body, toxic);
                }
                ReadOutcome::Content(content)
            }
            other => other,
        };
        apply_lost_response(&toxics, outcome)
    }

    async fn write(&self, key: &Key, file: NewFile<'_>) -> Result<FileStatus> {
        self.status_call(Operation::Write, self.inner.write(key, file)).await
    }

    async fn copy(
        &self,
        from: &Key,
        to: &Key,
        attributes: Option<&Attributes>,
        precondition: WritePrecondition<'_>,
    ) -> Result<FileStatus> {
        self.status_call(Operation::Copy, self.inner.copy(from, to, attributes, precondition)).await
    }
}
