// SPDX-License-Identifier: Apache-2.0
//! The components that the front ends and the cluster are started with.

use std::sync::{Arc, OnceLock};

use larder_client::{Filesystem, rights::ReplicatedKeyStore};
use larder_jobs::Jobs;
use larder_mounts::MountRegistry;
use larder_overview::StatsRecorder;
use larder_worker::Worker;

/// Shared handles to the server's core components.
#[derive(Clone)]
pub(crate) struct ServerComponents {
    pub(super) admin: larder_http::AdminSlot,
    /// The other nodes, once this one has joined a cluster.
    pub(super) cluster: Arc<OnceLock<Arc<larder_cluster::Cluster>>>,
    pub(super) worker: Arc<Worker>,
    pub(super) filesystem: Arc<Filesystem>,
    pub(super) mounts: Arc<MountRegistry>,
    pub(super) jobs: Jobs,
    pub(super) key_store: Arc<ReplicatedKeyStore>,
    pub(super) replicator: Arc<larder_replication::Replicator>,
    pub(super) purge_targets: Arc<super::purge_targets::PurgeTargets>,
    pub(super) observer: Arc<StatsRecorder>,
    pub(super) endpoints: Arc<larder_s3::Endpoints>,
    pub(super) locks: Arc<larder_coordination::LockService>,
    pub(super) uploads: Arc<larder_multipart::Uploads>,
}

impl ServerComponents {
    /// Writes the cache's records and the last lines of the access log to disk, and closes both.
    ///
    /// Dropping the components would not do: they refer to each other, and tasks refer to them.
    pub(super) async fn flush(&self) {
        let filesystem = Arc::clone(&self.filesystem);
        let access_log = tokio::task::spawn_blocking(move || {
            filesystem.authorizer().access_log().map(|log| log.close())
        });
        let _ = tokio::join!(super::worker::close(Arc::clone(&self.worker)), access_log);
    }
}
