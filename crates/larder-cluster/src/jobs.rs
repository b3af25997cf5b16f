// SPDX-License-Identifier: Apache-2.0
//! Fetches the file lists of jobs, and carries updates to releases that have no replicator.

use async_trait::async_trait;
use larder_core::Result;
use larder_protocol::{
    member::WorkerId,
    wire::{
        job::{FileListRequest, JobPeers, JobUpdate},
        peer::Peers,
    },
};

use crate::{
    nodes::Cluster,
    wire::{JOB_FILES, JOBS},
};

#[async_trait]
impl JobPeers for Cluster {
    fn reachable(&self) -> Vec<WorkerId> {
        Peers::reachable(self)
    }

    async fn send_update(&self, node: WorkerId, update: &JobUpdate) -> Result<()> {
        let peer = self.peer(node)?;
        let response = self.send(&self.client, &peer.address, JOBS, update);
        self.while_alive(&peer, response).await
    }

    async fn fetch_file_list(&self, node: WorkerId, request: &FileListRequest) -> Result<String> {
        let peer = self.peer(node)?;
        let response = self.send(&self.client, &peer.address, JOB_FILES, request);
        self.while_alive(&peer, response).await
    }
}
