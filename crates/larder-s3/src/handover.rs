// SPDX-License-Identifier: Apache-2.0
//! Moves clients off their connections before another process takes over the listener.
//!
//! Closing a keep-alive connection races with the client's next request, which then fails. So the
//! server first keeps serving, and sends `Connection: close` with every reply. A client that is
//! active closes its connection itself, and its next connection is accepted by either process.

use std::time::Duration;

use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

/// How long existing connections get to finish a reply that tells them to close.
const RETIRE_WAIT_MAX: Duration = Duration::from_secs(1);

/// Prepares a running S3 front end for the handover of its listener.
#[derive(Debug, Clone, Default)]
pub struct Handover {
    pub(crate) started: CancellationToken,
    /// Cancelled when all connections from before the start have closed.
    pub(crate) retired: CancellationToken,
}

impl Handover {
    /// Ends keep-alive, and waits up to a second for the existing connections to close. The front
    /// end accepts and serves connections until it is shut down.
    pub async fn retire_connections(&self) {
        self.started.cancel();
        let _ = timeout(RETIRE_WAIT_MAX, self.retired.cancelled()).await;
    }
}
