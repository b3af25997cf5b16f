// SPDX-License-Identifier: Apache-2.0
//! Exchanges jobs with nodes whose release has no replicator. Their only message is a
//! [`JobUpdate`] without a reply; its `asked_by` requests an update in return.

use std::{sync::Arc, time::Duration};

use larder_async_trait::async_trait;
use larder_core::{Error, Result, TaskKind};
use larder_protocol::{
    member::WorkerId,
    wire::job::{FileListRequest, JobUpdate, JobUpdateListener},
};
use larder_replication::{LegacyProtocol, Peer, Record};
use serde_json::Value;

use crate::{
    engine::{jobs::Jobs, replication::split, scheduler::Scheduler},
    kinds,
    state::tracked::TrackedJob,
};

/// How long a peer is given to send the updates that were requested.
const REPLY_WAIT: Duration = Duration::from_millis(500);
/// Timeout for sending a message to a peer.
const SEND_TIMEOUT: Duration = Duration::from_secs(2);

#[async_trait]
impl JobUpdateListener for Jobs {
    async fn file_list_part(&self, request: FileListRequest) -> Result<String> {
        self.0.file_list_part(request).await
    }

    fn on_update(&self, update: JobUpdate) {
        let scheduler = Arc::clone(&self.0);
        let id = update.job.id.clone();
        let requester = update.asked_by;
        scheduler.registry.merge_remote(update);
        if let Some((requester, all)) = requester
            .and_then(|it| Some((it, scheduler.registry.with_job(&id, TrackedJob::full_update)?)))
        {
            TaskKind::Notification
                .spawn(async move { scheduler.send_updates(requester, &[all]).await });
        }
    }
}

#[async_trait]
impl LegacyProtocol for Scheduler {
    async fn sync(&self, peer: &Peer, ids: Option<&[String]>) -> Result<()> {
        let updates = self.registry.filter_map(|tracked| match ids {
            Some(ids) => ids.contains(&tracked.job.id).then(|| JobUpdate {
                ranges: Vec::new(),
                asked_by: Some(self.id),
                ..tracked.full_update()
            }),
            None => self.is_offered(tracked).then(|| {
                let is_frequent = kinds::of(&tracked.job.work).properties().is_frequent;
                let asked_by = (is_frequent && tracked.job.node != self.id).then_some(self.id);
                JobUpdate { asked_by, ..tracked.full_update() }
            }),
        });
        self.send_updates(self.node_id(peer)?, &updates).await;
        if ids.is_some() {
            self.clock().sleep(REPLY_WAIT).await;
        }
        Ok(())
    }

    async fn push(&self, peer: &Peer, records: &[Record], _: Option<&str>) -> Result<Value> {
        let parse = |(_, update): &Record| serde_json::from_value(update.clone()).ok();
        let updates: Vec<JobUpdate> = records.iter().filter_map(parse).collect();
        self.send_updates(self.node_id(peer)?, &updates).await;
        Ok(Value::Null)
    }
}

impl Scheduler {
    fn node_id(&self, peer: &Peer) -> Result<WorkerId> {
        let found = self.live_peers().into_iter().find(|node| node.to_string() == peer.id);
        found.ok_or_else(|| Error::unavailable("the node is unreachable"))
    }

    async fn send_updates(&self, node: WorkerId, updates: &[JobUpdate]) {
        let Some(peers) = self.peers.get() else { return };
        for update in updates {
            for part in split(update) {
                let sent = tokio::select! {
                    sent = peers.send_update(node, &part) => sent,
                    () = self.clock().sleep(SEND_TIMEOUT) => return,
                };
                if let Err(error) = sent {
                    // The next round updates the peer, unless its release is too old for this job.
                    tracing::debug!(%node, id = part.job.id, %error, "failed to send a job update");
                    break;
                }
            }
        }
    }
}
