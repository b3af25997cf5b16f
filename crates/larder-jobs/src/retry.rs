// SPDX-License-Identifier: Apache-2.0
//! Retries a change to a file after transient errors. Reads are retried by a lower layer.

use std::{error::Error as _, io, time::Duration};

use larder_core::{Clock, Error, Result, RetryPolicy};

/// Retries of a modification of one file. Reads are retried by a lower layer.
const FILE_RETRIES: RetryPolicy = RetryPolicy::fixed(&[
    Duration::from_millis(100),
    Duration::from_millis(500),
    Duration::from_secs(2),
    Duration::from_secs(5),
])
.only_if(|error| error.is_transient() && !is_disk_full(error));

/// No new attempt starts after this long. An attempt that slow is for a large file, whose transfer
/// has already been retried internally.
const RETRY_DEADLINE: Duration = Duration::from_secs(50);

/// Runs a modification, retrying transient errors with backoff. A full disk is not retried.
pub(crate) async fn with_backoff<T, F: Future<Output = Result<T>>>(
    clock: &Clock,
    change: impl Fn() -> F,
) -> Result<T> {
    let mut backoff = FILE_RETRIES.backoff();
    let deadline = clock.elapsed() + RETRY_DEADLINE;
    loop {
        match change().await {
            Err(error) if clock.elapsed() < deadline && backoff.wait(&error, clock).await => {}
            outcome => return outcome,
        }
    }
}

fn is_disk_full(error: &Error) -> bool {
    let cause = error.source().and_then(|cause| cause.downcast_ref::<io::Error>());
    cause.is_some_and(|cause| cause.kind() == io::ErrorKind::StorageFull)
}
