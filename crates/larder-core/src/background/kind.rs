// SPDX-License-Identifier: Apache-2.0
//! The kinds of background work, and the functions that spawn tasks.

use tokio::{runtime::Handle, task::JoinHandle};

use crate::request::labels::labels;

labels! {
    /// A kind of background work that ends by itself.
    TaskKind {
        /// The part of a client's or a peer's request that runs in a task of its own.
        Request = "request",
        /// A fetch of data or metadata from a store or a peer.
        Fetch = "fetch",
        /// A prefetch of data or metadata.
        Prefetch = "prefetch",
        /// The load of a tree that programs are reading.
        TreeLoad = "tree_load",
        /// A listing that revalidates cached metadata.
        Revalidation = "revalidation",
        /// A write of pages to a cache disk.
        CacheFill = "cache_fill",
        /// A write of cached metadata to disk.
        MetadataFlush = "metadata_flush",
        /// A change to a store, such as the upload of a draft or of a directory's marker.
        Upload = "upload",
        /// Telling peers or the kernel of a change, or following a peer's change.
        Notification = "notification",
        /// The release of a lock, a lease or a file handle.
        Release = "release",
        /// A test of what a store allows, or of whether a peer responds.
        Probe = "probe",
        /// Catching up after a start or a stall.
        Recovery = "recovery",
        /// Removing, verifying or moving cached data, aborting uploads, and renewing credentials.
        Maintenance = "maintenance",
        /// A job that has not ended, even if it is paused.
        Job = "job",
        /// Lines that are queued for the log or the access log.
        Log = "log",
    }
}

impl TaskKind {
    /// Spawns `work` on the current runtime, and counts it as busy until it ends or is aborted.
    pub fn spawn<F>(self, work: F) -> JoinHandle<F::Output>
    where
        F: Future<Output: Send> + Send + 'static,
    {
        tokio::spawn(self.track(work))
    }

    /// Like [`TaskKind::spawn`], on the given runtime.
    pub fn spawn_on<F>(self, runtime: &Handle, work: F) -> JoinHandle<F::Output>
    where
        F: Future<Output: Send> + Send + 'static,
    {
        runtime.spawn(self.track(work))
    }

    /// Runs `work` on a thread that may block, and counts it as busy until it returns.
    pub fn spawn_blocking<T: Send + 'static>(
        self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> JoinHandle<T> {
        tokio::task::spawn_blocking(self.track_blocking(work))
    }

    /// Counts `work` as busy from now until the returned function has run or is dropped.
    pub fn track_blocking<T>(self, work: impl FnOnce() -> T) -> impl FnOnce() -> T {
        let busy = self.begin();
        move || {
            let _busy = busy;
            work()
        }
    }
}

/// Spawns a task that an idle process may have: a service loop, a connection or an expiry timer.
pub fn spawn_service<F>(service: F) -> JoinHandle<F::Output>
where
    F: Future<Output: Send> + Send + 'static,
{
    tokio::spawn(service)
}

/// Like [`spawn_service`], on the given runtime.
pub fn spawn_service_on<F>(runtime: &Handle, service: F) -> JoinHandle<F::Output>
where
    F: Future<Output: Send> + Send + 'static,
{
    runtime.spawn(service)
}
