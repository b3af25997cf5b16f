// SPDX-License-Identifier: Apache-2.0
//! The client's connection to the worker, with a timeout for replies. It checks no permissions.

use std::{sync::Arc, time::Duration};

use larder_core::{Clock, Error, Result};
use larder_protocol::wire::{
    message::{ListReply, ListRequest, StatReply, StatRequest},
    service::MetadataService,
};

/// Timeout for the start of a worker's reply.
pub const REPLY_WAIT_MAX: Duration = Duration::from_secs(120);

/// A handle to one of the worker's services. It dereferences to `S`, whose calls have no timeout.
#[derive(Debug, derive_more::Deref)]
pub(crate) struct WorkerLink<S: ?Sized> {
    #[deref(forward)]
    service: Arc<S>,
    clock: Clock,
}

impl WorkerLink<dyn MetadataService> {
    /// Returns a file's metadata without an access check; the caller must already be admitted.
    pub(crate) async fn fetch_status(&self, request: StatRequest) -> Result<StatReply> {
        self.with_timeout(self.service.stat(request)).await
    }

    /// Returns a listing page without an access check; the caller must already be admitted.
    pub(crate) async fn fetch_page(&self, request: ListRequest) -> Result<ListReply> {
        self.with_timeout(self.service.list(request, None)).await
    }
}

impl<S: ?Sized> WorkerLink<S> {
    pub(crate) fn new(service: &Arc<S>, clock: &Clock) -> Arc<Self> {
        Arc::new(Self { service: Arc::clone(service), clock: clock.clone() })
    }

    /// Waits for a reply, at most [`REPLY_WAIT_MAX`].
    pub(crate) fn with_timeout<T>(
        &self,
        reply: impl Future<Output = Result<T>>,
    ) -> impl Future<Output = Result<T>> {
        with_timeout(&self.clock, reply)
    }
}

/// Waits for a reply of the worker, at most [`REPLY_WAIT_MAX`].
pub(crate) async fn with_timeout<T>(
    clock: &Clock,
    reply: impl Future<Output = Result<T>>,
) -> Result<T> {
    let seconds = REPLY_WAIT_MAX.as_secs();
    let late = || Error::unavailable(format!("no reply from the worker within {seconds} s"));
    clock.timeout(REPLY_WAIT_MAX, reply).await.ok_or_else(late)?
}
