// SPDX-License-Identifier: Apache-2.0
//! Generates load over concurrent connections, one thread each, from a shared list of requests.

use std::{
    net::SocketAddr,
    sync::atomic::{AtomicUsize, Ordering},
    thread,
    time::Duration,
};

use anyhow::{Result, anyhow, bail};
use larder_core::Clock;

use super::{connection::Connection, signing::PreparedRequest};

/// The stop condition of a load.
#[derive(Debug, Clone, Copy)]
pub enum Until {
    /// Stop after each request in the list has been sent once.
    Once,
    /// Stop after this duration, cycling through the list as needed.
    Elapsed(Duration),
}

/// A load to run against one server.
#[derive(Debug)]
pub struct Load<'a> {
    /// The server's address.
    pub address: SocketAddr,
    /// The requests to send, in order.
    pub requests: &'a [PreparedRequest],
    /// Number of connections, each with one request in flight.
    pub connections: usize,
    /// The stop condition.
    pub until: Until,
}

/// The measurements from one load.
#[derive(Debug, Clone, Default)]
pub struct LoadResult {
    /// Number of responses, all with status 200 and the expected length.
    pub requests: u64,
    /// Total body bytes received.
    pub bytes: u64,
    /// Wall time from the first request to the last byte.
    pub wall: Duration,
    /// Time to the first body byte of each request, sorted.
    pub first_byte: Vec<Duration>,
    /// Time to the last byte of each request, sorted.
    pub total: Vec<Duration>,
}

impl Load<'_> {
    /// Runs the load.
    ///
    /// Fails on an unexpected response.
    pub fn run(&self) -> Result<LoadResult> {
        if self.requests.is_empty() {
            bail!("a load needs at least one request");
        }
        let clock = Clock::system();
        let next = AtomicUsize::new(0);
        let mut open = Vec::new();
        for _ in 0..self.connections.max(1) {
            open.push(Connection::open(self.address)?);
        }
        let start = clock.elapsed();
        let parts: Vec<Result<LoadResult>> = thread::scope(|scope| {
            let next = &next;
            let clock = &clock;
            let drive = |connection| move || self.drive(connection, next, clock, start);
            let threads: Vec<_> =
                open.into_iter().map(|connection| scope.spawn(drive(connection))).collect();
            let joined = threads.into_iter().map(|thread| {
                thread.join().unwrap_or_else(|_| Err(anyhow!("a load thread panicked")))
            });
            joined.collect()
        });
        let mut merged = LoadResult { wall: clock.elapsed() - start, ..LoadResult::default() };
        for part in parts {
            let part = part?;
            merged.requests += part.requests;
            merged.bytes += part.bytes;
            merged.first_byte.extend(part.first_byte);
            merged.total.extend(part.total);
        }
        merged.first_byte.sort();
        merged.total.sort();
        Ok(merged)
    }

    fn drive(
        &self,
        mut connection: Connection,
        next: &AtomicUsize,
        clock: &Clock,
        start: Duration,
    ) -> Result<LoadResult> {
        let mut part = LoadResult::default();
        loop {
            let turn = next.fetch_add(1, Ordering::Relaxed);
            let done = match self.until {
                Until::Once => turn >= self.requests.len(),
                Until::Elapsed(limit) => clock.elapsed() - start >= limit,
            };
            if done {
                return Ok(part);
            }
            let request = &self.requests[turn % self.requests.len()];
            let reply = connection.exchange(&request.bytes, |_| {})?;
            if reply.status != 200 {
                bail!("{} returned status {}, expected 200", self.address, reply.status);
            }
            if request.expected_length.is_some_and(|length| length != reply.length) {
                bail!(
                    "{} sent {} body bytes, expected {:?}",
                    self.address,
                    reply.length,
                    request.expected_length
                );
            }
            part.requests += 1;
            part.bytes += reply.length;
            part.first_byte.push(reply.first_byte);
            part.total.push(reply.total);
        }
    }
}

/// Returns the quantile `share` (0 to 1) of the sorted `values`, with linear interpolation: the
/// median of two values is their mean.
#[must_use]
pub fn quantile(values: &[Duration], share: f64) -> Duration {
    let Some(last) = values.len().checked_sub(1) else { return Duration::ZERO };
    #[expect(clippy::cast_precision_loss, reason = "a position in a list that fits in memory")]
    let position = last as f64 * share.clamp(0.0, 1.0);
    #[expect(
        clippy::cast_possible_truncation,
        clippy::cast_sign_loss,
        reason = "not negative, and at most the last position"
    )]
    let below = position as usize;
    let low = values[below];
    let high = values[(below + 1).min(last)];
    low + (high - low).mul_f64(position.fract())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quantiles_are_interpolated() {
        let values = [10, 20, 40].map(Duration::from_millis);
        let of = |count: usize, share| quantile(&values[..count], share).as_millis();
        assert_eq!((of(0, 0.5), of(1, 0.5), of(2, 0.5), of(3, 0.5)), (0, 10, 15, 20));
        assert_eq!((of(3, 0.0), of(3, 0.75), of(3, 1.0)), (10, 30, 40));
    }
}
