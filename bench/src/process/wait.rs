// SPDX-License-Identifier: Apache-2.0
//! Polls for conditions in other processes, always with a timeout.

use std::{
    collections::BTreeSet,
    net::{SocketAddr, TcpListener},
    sync::{Mutex, PoisonError},
    thread,
    time::Duration,
};

use anyhow::{Result, bail};
use larder_core::Clock;

/// The polling interval.
const POLL: Duration = Duration::from_millis(10);
const PORT_ATTEMPTS_MAX: usize = 1_000;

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

/// Returns a loopback address with a currently free port, and never the same one twice. The kernel
/// may offer a port again before the server that it was meant for has started.
pub fn free_address() -> Result<SocketAddr> {
    static RETURNED: Mutex<BTreeSet<SocketAddr>> = Mutex::new(BTreeSet::new());
    let mut returned = RETURNED.lock().unwrap_or_else(PoisonError::into_inner);
    for _ in 0..PORT_ATTEMPTS_MAX {
        let address = TcpListener::bind("127.0.0.1:0")?.local_addr()?;
        if returned.insert(address) {
            return Ok(address);
        }
    }
    bail!("found no unused port in {PORT_ATTEMPTS_MAX} attempts; run fewer benchmarks at a time")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_address_is_returned_twice() {
        let addresses = BTreeSet::from_iter((0..1_000).map(|_| free_address().unwrap()));
        assert_eq!(addresses.len(), 1_000);
    }
}
