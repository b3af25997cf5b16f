// SPDX-License-Identifier: Apache-2.0
//! Tells jobs who the members are, and fetches their file lists.

use std::time::Duration;

use larder_async_trait::async_trait;
use larder_core::Result;
use larder_protocol::{
    member::WorkerId,
    wire::{
        job::{FileListRequest, JobPeers, Voter},
        peer::Peers,
    },
};

use crate::{nodes::Cluster, wire::JOB_FILES};

#[async_trait]
impl JobPeers for Cluster {
    fn reachable(&self) -> Vec<WorkerId> {
        Peers::reachable(self)
    }

    fn serving(&self, grace: Duration) -> Vec<WorkerId> {
        self.members().present(self.settings.clock.elapsed().saturating_sub(grace))
    }

    fn voters(&self) -> Vec<Voter> {
        let members = self.members();
        let peers = members.current().map(|peer| (&peer.member, &peer.about));
        let (cache_only, mut known): (Vec<_>, Vec<_>) = peers
            .chain([(&members.me, &members.about)])
            .partition(|(member, _)| member.is_cache_only());
        if known.is_empty() {
            known = cache_only;
        }
        let known = known.iter().map(|(member, about)| (member.id, about.instance));
        let all = known.chain(members.absent().map(|record| (record.id, 0)));
        all.map(|(node, instance)| Voter { node, instance }).collect()
    }

    fn has_left(&self, node: WorkerId) -> bool {
        self.members().roster.has_tombstone(node)
    }

    fn instance(&self) -> u64 {
        self.members().about.instance
    }

    async fn fetch_file_list(&self, node: WorkerId, request: &FileListRequest) -> Result<String> {
        let peer = self.peer(node)?;
        let response = self.send(&self.client, &peer.address, JOB_FILES, request);
        self.while_alive(&peer, response).await
    }
}
