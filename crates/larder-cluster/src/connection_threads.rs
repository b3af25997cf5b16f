// SPDX-License-Identifier: Apache-2.0
//! The threads that serve the connections of peers. They are apart from the main runtime, so that
//! heartbeats are not delayed when that is saturated with reads and checksum verification.
//!
//! Each connection stays on one thread, which sends and encrypts its data. A new one goes to the
//! thread that has the fewest.

use std::sync::Arc;

use larder_core::{MachineSize, Result, background::spawn_service_on};

use crate::dedicated_runtime::DedicatedRuntime;

const THREADS_MIN: usize = 2;
/// One thread encrypts about a gigabyte a second.
const THREADS_MAX: usize = 32;

/// A thread for each core. They end on drop, with their connections.
#[derive(Debug)]
pub(crate) struct ConnectionThreads(Vec<ConnectionThread>);

#[derive(Debug)]
struct ConnectionThread {
    runtime: DedicatedRuntime,
    /// Each connection holds a reference.
    connections: Arc<()>,
}

impl ConnectionThreads {
    /// Fails with `Exhausted` if a thread cannot be started.
    pub(crate) fn start() -> Result<Self> {
        let cores = MachineSize::current().threads;
        let start = |number| {
            let runtime = DedicatedRuntime::start(&format!("larder-peer-{number}"))?;
            Ok(ConnectionThread { runtime, connections: Arc::default() })
        };
        (0..cores.clamp(THREADS_MIN, THREADS_MAX)).map(start).collect::<Result<_>>().map(Self)
    }

    /// Runs `connection` on one of the threads. The future must register its socket on that thread.
    pub(crate) fn spawn(&self, connection: impl Future<Output = ()> + Send + 'static) {
        let idlest = self.0.iter().min_by_key(|it| Arc::strong_count(&it.connections));
        let thread = idlest.expect("there are threads");
        let counted = Arc::clone(&thread.connections);
        spawn_service_on(thread.runtime.handle(), async move {
            connection.await;
            drop(counted);
        });
    }
}

#[cfg(test)]
mod tests {
    use std::{collections::HashSet, future::pending, sync::mpsc};

    use std::thread;

    use super::*;

    #[test]
    fn open_connections_are_spread_over_all_threads() {
        let threads = ConnectionThreads::start().expect("threads can be started");
        let (sender, receiver) = mpsc::channel();
        for _ in &threads.0 {
            let sender = sender.clone();
            threads.spawn(async move {
                sender.send(thread::current().id()).expect("the test is waiting");
                pending().await
            });
        }
        let used: HashSet<_> = receiver.iter().take(threads.0.len()).collect();
        assert!(used.len() >= THREADS_MIN && used.len() == threads.0.len());
    }
}
