// SPDX-License-Identifier: Apache-2.0
//! A runtime on a dedicated thread, so that heartbeats are not delayed when the main runtime is
//! saturated with reads and checksum verification.

use std::{future::Future, thread};

use larder_core::{Error, Result, background::spawn_service_on};
use tokio::{
    runtime::{Builder, Handle},
    sync::oneshot,
};

/// A single-threaded runtime that runs tasks until it is dropped.
#[derive(Debug)]
pub(crate) struct DedicatedRuntime {
    handle: Handle,
    _running: oneshot::Sender<()>,
}

impl DedicatedRuntime {
    /// # Errors
    /// `Exhausted` if the thread cannot be started.
    pub(crate) fn start(name: &str) -> Result<Self> {
        let failed = |error| Error::exhausted("failed to start a thread").with_source(error);
        let runtime = Builder::new_current_thread().enable_all().build().map_err(failed)?;
        let handle = runtime.handle().clone();
        let (running, ended) = oneshot::channel();
        let run = move || {
            // An error means that the sender was dropped, which is the shutdown signal.
            let _ = runtime.block_on(ended);
        };
        thread::Builder::new().name(name.to_owned()).spawn(run).map_err(failed)?;
        Ok(Self { handle, _running: running })
    }

    pub(crate) fn handle(&self) -> &Handle {
        &self.handle
    }

    /// Runs `work` on the dedicated thread and waits for its result.
    ///
    /// Fails with `Internal` if the task panics or is cancelled.
    pub(crate) async fn run<T: Send + 'static>(
        &self,
        work: impl Future<Output = T> + Send + 'static,
    ) -> Result<T> {
        spawn_service_on(&self.handle, work).await.map_err(Error::from_join)
    }
}
