// SPDX-License-Identifier: Apache-2.0
//! Retries the single requests of an operation that the layers cannot repeat as a whole, such as an
//! upload, or that would take long to repeat. Each of these *steps* has the layers' retry policy,
//! and obeys the rate limit of its prefix.

use bytes::Bytes;
use http::Response;
use larder_core::{Error, ErrorKind, FileStatus, Key, Result};
use parking_lot::Mutex;

use crate::{
    http::{SLOW_RESPONSE_TIMEOUT, errors::is_transient},
    layer::budget::Access,
    layer::retry::{Repeat, Retrier},
};

use super::{
    client::S3Call,
    error_response::{LostRace, S3ErrorResponse},
    store::S3Store,
};

/// Maximum size of a response document, in bytes.
pub(super) const DOCUMENT_MAX: usize = 1 << 20;

impl S3Store {
    /// Runs a request for the object `name`, and again after the failures that `repeat` accepts.
    pub(super) async fn step<T, F: Future<Output = Result<T>>>(
        &self,
        name: Access<'_>,
        repeat: Repeat,
        request: impl Fn() -> F,
    ) -> Result<T> {
        let key = match name {
            Access::Read(name) => Access::Read(self.key_of(name)),
            Access::Write(name) => Access::Write(self.key_of(name)),
        };
        let attempt = || async {
            let request = Box::pin(request());
            match self.share.get() {
                Some(share) => share.paced(key, request).await,
                None => request.await,
            }
        };
        Box::pin(Retrier::foreground(self.client.http.clock()).run(repeat, attempt)).await
    }

    /// Runs a step that changes `name`, and whose first attempt the caller counts.
    ///
    /// An attempt whose response is lost may have succeeded, and the next one would then fail its
    /// own precondition. Such a failure proves nothing, so the earlier error is returned.
    pub(super) async fn write_step<T, F: Future<Output = Result<T>>>(
        &self,
        name: &str,
        repeat: Repeat,
        request: impl Fn() -> F,
    ) -> Result<T> {
        let failures = Mutex::new(Vec::<Option<Error>>::new());
        let failures = || failures.lock();
        let attempt = || async {
            let is_first = failures().is_empty();
            let request = Box::pin(request());
            let result = match is_first {
                true => request.await,
                false => self.meter.count("write", request).await,
            };
            result.inspect_err(|error| {
                let is_refused =
                    std::error::Error::source(error).is_some_and(|it| it.is::<LostRace>());
                let is_unanswered = error.kind() == ErrorKind::Unavailable && !is_refused;
                failures().push(is_unanswered.then(|| error.duplicate()));
            })
        };
        self.step(Access::Write(name), repeat, attempt).await.map_err(|error| {
            let unanswered = failures().drain(..).flatten().next();
            unanswered.filter(|_| error.kind() == ErrorKind::Stale).unwrap_or(error)
        })
    }

    /// Sends a request without a body as a step. The response has no transient status.
    pub(super) async fn request(
        &self,
        operation: &'static str,
        call: S3Call<'_>,
    ) -> Result<Response<Bytes>> {
        let name = Access::by(&call.method, call.name.unwrap_or_default());
        let call = call.repeatable("");
        self.step(name, Error::is_transient, || self.exchange(operation, call())).await
    }

    /// Sends a request once, and reads the whole response. A transient status is an error.
    pub(super) async fn exchange(
        &self,
        operation: &'static str,
        call: S3Call<'_>,
    ) -> Result<Response<Bytes>> {
        let what = call.name.unwrap_or("the bucket");
        let exchange = async {
            let (head, body) = self.client.send(call).await?.into_parts();
            let body = self.client.http.collect(body, DOCUMENT_MAX, SLOW_RESPONSE_TIMEOUT).await?;
            let reply = Response::from_parts(head, body);
            if is_transient(reply.status()) { Err(self.error(&reply, what)) } else { Ok(reply) }
        };
        self.meter.count(operation, exchange).await
    }

    /// Fetches an object's metadata as a step.
    pub(super) async fn fetch_status(&self, key: &Key) -> Result<FileStatus> {
        let name = self.client.endpoint.name_to_find(key)?;
        self.step(Access::Read(&name), Error::is_transient, || {
            self.meter.count("stat", self.head(key))
        })
        .await
    }

    /// Converts an error response into an error about `what`.
    pub(super) fn error(&self, reply: &Response<Bytes>, what: &str) -> Error {
        let response = S3ErrorResponse::new(reply.status(), reply.headers(), reply.body());
        response.into_error(what, &self.client.endpoint)
    }

    /// Returns the key of the object `name` within the mount.
    pub(crate) fn key_of<'a>(&self, name: &'a str) -> &'a str {
        name.strip_prefix(self.client.endpoint.prefix()).unwrap_or(name)
    }
}
