// SPDX-License-Identifier: Apache-2.0
//! Shows the progress of an upload or a copy of one file, as the server reports it.

use std::{convert::Infallible, path::Path, time::Duration};

use indicatif::ProgressBar;
use larder_control::{ControlError, TransferReport};
use larder_core::Clock;

use super::server;

/// Interval between requests for the progress.
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// One file's share of a progress bar. It never exceeds the file's length, and never decreases.
pub(super) struct TransferBar<'a> {
    state: &'a Path,
    destination: &'a str,
    bar: ProgressBar,
    length: u64,
    shown: u64,
}

impl<'a> TransferBar<'a> {
    /// Adds a file of `length` bytes to `bar`.
    pub(super) fn new(
        state: &'a Path,
        destination: &'a str,
        bar: ProgressBar,
        length: u64,
    ) -> Self {
        bar.inc_length(length);
        Self { state, destination, bar, length, shown: 0 }
    }

    /// Awaits one attempt at the transfer. The bar follows the count that `bytes` selects.
    pub(super) async fn follow<T>(
        &mut self,
        bytes: fn(TransferReport) -> u64,
        attempt: impl Future<Output = Result<T, ControlError>>,
    ) -> Result<T, ControlError> {
        let is_drawn = !self.bar.is_hidden();
        let outcome = tokio::select! {
            outcome = attempt => outcome,
            never = self.poll(bytes), if is_drawn => match never {},
        };
        if outcome.is_ok() {
            self.advance_to(self.length);
        }
        outcome
    }

    async fn poll(&mut self, bytes: fn(TransferReport) -> u64) -> Infallible {
        let clock = Clock::system();
        let query = [("path", self.destination)];
        loop {
            clock.sleep(POLL_INTERVAL).await;
            // The transfer's own request reports any error that matters.
            if let Ok(report) = server::get(self.state, "/v1/transfer", &query).await {
                self.advance_to(bytes(report));
            }
        }
    }

    fn advance_to(&mut self, bytes: u64) {
        let position = bytes.clamp(self.shown, self.length);
        self.bar.inc(position - self.shown);
        self.shown = position;
    }
}
