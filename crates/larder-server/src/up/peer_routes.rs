// SPDX-License-Identifier: Apache-2.0
//! Adapters that let `larder-overview` (cluster statistics) and `larder-staging` (multipart
//! uploads) exchange messages with other nodes. They are defined here so that `larder-cluster` does
//! not depend on either crate.

use std::sync::Arc;

use bytes::Bytes;
use futures::{FutureExt, future::BoxFuture};
use larder_async_trait::async_trait;
use larder_client::Filesystem;
use larder_cluster::{Cluster, DelegatedRoutes};
use larder_core::{Error, Result};
use larder_mounts::MountRegistry;
use larder_multipart::{UploadPeers, Uploads};
use larder_overview::{NodeView, OverviewPeers, StatsRecorder};
use larder_protocol::member::WorkerId;

/// Sends the requests of the overview and of uploads to other nodes.
#[derive(Debug)]
pub(super) struct PeerRouteClient(pub(super) Arc<Cluster>);

/// Serves the requests that [`PeerRouteClient`] sends from other nodes.
#[derive(Debug)]
pub(super) struct PeerRouteServer {
    pub(super) filesystem: Arc<Filesystem>,
    pub(super) stats: Arc<StatsRecorder>,
    pub(super) uploads: Arc<Uploads>,
    pub(super) locks: Arc<larder_coordination::LockService>,
    pub(super) mounts: Arc<MountRegistry>,
    pub(super) admin: larder_http::AdminSlot,
}

#[async_trait]
impl OverviewPeers for PeerRouteClient {
    async fn view(&self, address: &str, seconds: u32) -> Result<NodeView> {
        self.0.fetch_view(address, seconds).await
    }
}

impl UploadPeers for PeerRouteClient {
    fn local_node(&self) -> u64 {
        self.0.local_node().0
    }

    fn other_nodes(&self) -> Result<Vec<u64>> {
        Ok(self.0.upload_nodes()?.into_iter().map(|node| node.0).collect())
    }

    fn call(&self, node: u64, message: Bytes) -> BoxFuture<'_, Result<Bytes>> {
        self.0.send_upload_message(WorkerId(node), message)
    }
}

impl DelegatedRoutes for PeerRouteServer {
    fn view(&self, seconds: u32) -> BoxFuture<'_, Result<Bytes>> {
        Box::pin(async move {
            let failed =
                |error| Error::internal("failed to serialize the response").with_source(error);
            serde_json::to_vec(&self.stats.view(seconds).await?).map(Bytes::from).map_err(failed)
        })
    }

    fn support_files(&self) -> BoxFuture<'_, Result<Bytes>> {
        Box::pin(async move {
            let files = self.admin.wait().await?.support_files().await?;
            Ok(serde_json::json!(files).to_string().into())
        })
    }

    fn upload_message(&self, message: Bytes) -> BoxFuture<'_, Bytes> {
        self.uploads.serve(&self.filesystem, message).boxed()
    }

    fn lock_message(&self, message: Bytes) -> BoxFuture<'_, Bytes> {
        self.locks.serve(message).boxed()
    }

    fn mount_question(&self, question: Bytes) -> BoxFuture<'_, Result<Bytes>> {
        Box::pin(async move { self.mounts.answer_peer(&question).await.map(Bytes::from) })
    }
}
