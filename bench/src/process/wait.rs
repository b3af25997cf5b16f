// SPDX-License-Identifier: Apache-2.0
//! Polls for conditions in other processes, always with a timeout.

use std::{net::SocketAddr, net::TcpListener, thread, time::Duration};

use anyhow::{Result, bail};
use larder_core::Clock;

/// The polling interval.
const POLL: Duration = Duration::from_millis(10);

/// Polls `probe` until it returns `Some`. An error from `probe` is returned immediately.
pub fn wait_for<T>(
    what: &str,
    limit: Duration,
    mut probe: impl FnMut() -> Result<Option<T>>,
) -> Result<T> {
    let clock = Clock::system();
    let start = clock.elapsed();
    loop {
        if let Some(value) = probe()? {
            return Ok(value);
        }
        if clock.elapsed() - start > limit {
            bail!("timed out waiting for {what} after {limit:?}");
        }
        pause();
    }
}

/// Sleeps for one polling interval.
pub fn pause() {
    idle(POLL);
}

/// Lets the other processes work for `time`.
#[expect(clippy::disallowed_methods, reason = "another process can only be polled")]
pub fn idle(time: Duration) {
    thread::sleep(time);
}

/// Returns a loopback address with a currently free port.
pub fn free_address() -> Result<SocketAddr> {
    Ok(TcpListener::bind("127.0.0.1:0")?.local_addr()?)
}
