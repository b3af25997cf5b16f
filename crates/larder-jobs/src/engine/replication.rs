// SPDX-License-Identifier: Apache-2.0
//! The jobs as a replicated map, keyed by job id.
//!
//! Several nodes update one job at the same time, so its state is merged range by range
//! (`registry`) and not replaced as a whole. A node pushes the ranges that it has changed, and
//! anti-entropy repairs lost pushes. Until then a lost message only causes duplicate work.
//!
//! A finished job is offered to peers for an hour, and each node drops its oldest. Its tombstone
//! stays (`state::tombstones`).

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use futures::future::{join, join_all};
use larder_async_trait::async_trait;
use larder_core::{Error, Result};
use larder_protocol::{
    member::WorkerId,
    wire::job::{JobPeers, JobUpdate, KeyRange},
};
use larder_replication::{Confirmation, Fingerprints, Peer, Record, Replica, Replicator};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::{
    engine::{jobs::Jobs, scheduler::Scheduler},
    kinds,
    state::{
        tombstones::{TOMBSTONES, Tombstones},
        tracked::TrackedJob,
    },
};

/// The name under which jobs are replicated.
const MAP: &str = "jobs";
/// Delay after a push, for each peer. So a node sends a hundred updates a second at most.
pub(crate) const PUSH_GAP: Duration = Duration::from_millis(10);
/// How often the peers are looked at while a job is active.
const PEERS_INTERVAL: Duration = Duration::from_millis(200);
/// Interval between anti-entropy rounds. A running job differs in almost every round.
const SYNC_INTERVAL: Duration = Duration::from_secs(3);
/// Finished jobs are still offered to peers for this long.
const OFFER_FINISHED_FOR: Duration = Duration::from_secs(3_600);
/// Maximum bytes of ranges per record, so that it fits in one request.
const MESSAGE_BYTES_MAX: usize = 448 << 10;
/// How long a starting node waits to find peers.
const DISCOVERY_TIMEOUT: Duration = Duration::from_secs(2);

/// What a node asks for when it has a peer commit a job.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Receipt {
    /// A `LeaseReport`, and a lease for the instance `applicant`.
    Poll { id: String, applicant: Option<u64> },
    /// `true`, once the peer has nothing in flight for a job that is over.
    Idle { id: String },
}

impl Jobs {
    /// Starts sharing jobs with these peers. Call once.
    pub fn set_peers(&self, peers: Arc<dyn JobPeers>, replicator: &Arc<Replicator>) {
        // A second call would be a wiring bug, and is ignored.
        let _ = self.0.peers.set(peers);
        let _ = self.0.replicator.set(Arc::clone(replicator));
        replicator.register(&self.0);
        replicator.register(&self.0.registry.tombstones.0);
        self.0.pins.replicate(replicator);
    }

    /// Pushes this node's changes to all peers, until the future is dropped.
    pub(crate) async fn push_changes(self) {
        let scheduler = &self.0;
        let mut changes = scheduler.registry.changes();
        loop {
            let is_active = !scheduler.registry.active_ids().is_empty();
            tokio::select! {
                _ = changes.changed() => {}
                () = scheduler.clock().sleep(PEERS_INTERVAL), if is_active => {}
            }
            let present = scheduler.live_peers();
            scheduler.share_budgets(&present);
            if present.is_empty() {
                scheduler.clock().sleep(PEERS_INTERVAL).await;
                continue;
            }
            let pushes = scheduler.push_unsent(&present).await;
            scheduler.clock().sleep(PUSH_GAP.saturating_mul(pushes.max(1) as u32)).await;
        }
    }
}

impl Scheduler {
    /// Queries peers about the jobs that were active when this node shut down. In the meantime,
    /// peers may have finished this node's part of a job, or a user may have stopped it.
    pub(crate) async fn catch_up(&self) {
        let active = self.registry.active_ids();
        if active.is_empty() || self.peers.get().is_none() {
            return;
        }
        let end = self.clock().elapsed() + DISCOVERY_TIMEOUT;
        while self.live_peers().is_empty() && self.clock().elapsed() < end {
            self.clock().sleep(PUSH_GAP).await;
        }
        let nodes = self.live_peers();
        let key = |id: &String| self.registry.with_job(id, |it| Tombstones::key(&it.job));
        let keys: Vec<String> = active.iter().filter_map(key).collect();
        join(self.exchange(MAP, &active, &nodes), self.exchange(TOMBSTONES, &keys, &nodes)).await;
        self.flush().await;
    }

    /// Exchanges the state of these jobs with `nodes`. Anti-entropy makes up for any failure.
    pub(crate) async fn exchange_state(&self, ids: &[String], nodes: &[WorkerId]) {
        self.exchange(MAP, ids, nodes).await;
    }

    async fn exchange(&self, map: &str, keys: &[String], nodes: &[WorkerId]) {
        let Some(replicator) = self.replicator.get() else { return };
        let peers = find_peers(replicator, nodes);
        join_all(peers.iter().map(|peer| replicator.sync_keys(map, peer, keys))).await;
    }

    /// Has every member save a job's state and, if the job is over, become idle. Then fetches what
    /// they have counted meanwhile, because their next push could come too late for a report.
    pub(crate) async fn confirm(&self, id: &str) -> Confirmation {
        let receipt = json!(Receipt::Idle { id: id.to_owned() }).to_string();
        let Some(replicator) = self.replicator.get() else {
            return Confirmation { local: self.commit(Some(&receipt)).await, peers: Vec::new() };
        };
        let ids = [id.to_owned()];
        let confirmation = replicator.confirm(MAP, &ids, Some(&receipt)).await;
        let idle = confirmation.peers.iter().filter(|(_, receipt)| receipt.is_ok());
        join_all(Vec::from_iter(idle.map(|(peer, _)| replicator.sync_keys(MAP, peer, &ids)))).await;
        confirmation
    }

    /// Sends an update to a peer, and returns the receipt.
    pub(crate) async fn request_receipt(
        &self,
        peer: &Peer,
        update: &JobUpdate,
        receipt: &Receipt,
    ) -> Result<Value> {
        let replicator =
            self.replicator.get().ok_or_else(|| Error::unavailable("this node has no peers"))?;
        replicator.request_receipt(MAP, peer, &records(update), &json!(receipt).to_string()).await
    }

    /// Sends this node's changes to `nodes`, and returns the number of pushes.
    pub(crate) async fn push_unsent(&self, nodes: &[WorkerId]) -> usize {
        let records: Vec<Record> = self.registry.take_unsent().iter().flat_map(records).collect();
        let records = &records;
        let Some(replicator) = self.replicator.get().filter(|_| !records.is_empty()) else {
            return 0;
        };
        join_all(find_peers(replicator, nodes).iter().map(|peer| async move {
            if let Err(error) = replicator.push(MAP, peer, records).await {
                tracing::debug!(node = peer.id, %error, "failed to send job updates to a peer");
            }
        }))
        .await
        .len()
    }

    /// Returns whether every node should have this job. A finished job that `is_frequent` is not
    /// offered; a node that still sees it as active asks for it.
    fn is_offered(&self, tracked: &TrackedJob) -> bool {
        !tracked.last_change.state.has_ended()
            || (!kinds::of(&tracked.job.work).properties().is_frequent
                && self.clock().now().since(tracked.last_change.at) < OFFER_FINISHED_FOR)
    }
}

#[async_trait]
impl Replica for Scheduler {
    fn name(&self) -> &'static str {
        MAP
    }

    fn sync_interval(&self) -> Duration {
        SYNC_INTERVAL
    }

    fn fingerprints(&self) -> Fingerprints {
        let fingerprint =
            |it: &TrackedJob| self.is_offered(it).then(|| (it.job.id.clone(), it.fingerprint()));
        self.registry.filter_map(fingerprint).into_iter().collect()
    }

    fn export(&self, id: &str) -> Vec<Record> {
        self.registry.with_job(id, TrackedJob::full_update).iter().flat_map(records).collect()
    }

    fn import(&self, records: Vec<Record>) -> Result<()> {
        let mut result = Ok(());
        for (id, update) in records {
            match serde_json::from_value(update) {
                Ok(update) => self.registry.merge_remote(update),
                Err(_) => {
                    result = Err(Error::unsupported(format!("job {id} needs a newer release")))
                }
            }
        }
        result
    }

    async fn save(&self) -> Result<()> {
        self.store.write_changed(&self.registry).await
    }

    async fn commit(&self, receipt: Option<&str>) -> Result<Value> {
        let unknown = |_| Error::unsupported("the request needs a newer release");
        match receipt.map(serde_json::from_str).transpose().map_err(unknown)? {
            Some(Receipt::Poll { id, applicant }) => {
                Ok(json!(self.answer_poll(&id, applicant).await?))
            }
            Some(Receipt::Idle { id }) => {
                self.save().await?;
                self.wait_until_idle(&id).await.map(|()| json!(true))
            }
            None => self.save().await.map(|()| Value::Null),
        }
    }
}

fn find_peers(replicator: &Replicator, nodes: &[WorkerId]) -> Vec<Peer> {
    let ids: BTreeSet<String> = nodes.iter().map(WorkerId::to_string).collect();
    replicator.peers().into_iter().filter(|peer| ids.contains(&peer.id)).collect()
}

/// Splits an update into records that each fit in a request.
fn records(JobUpdate { job, state_change, ranges }: &JobUpdate) -> Vec<Record> {
    let part = |ranges| JobUpdate { job: job.clone(), state_change: state_change.clone(), ranges };
    batches(ranges).into_iter().map(|ranges| (job.id.clone(), json!(part(ranges)))).collect()
}

/// Splits ranges into batches that each fit in a request. Returns at least one batch, to carry the
/// job's state. Failures that do not fit are dropped but still counted.
fn batches(ranges: &[KeyRange]) -> Vec<Vec<KeyRange>> {
    let length = |range: &KeyRange| serde_json::to_vec(range).map_or(0, |text| text.len());
    let mut parts = Vec::new();
    let mut part = Vec::new();
    let mut taken = 0;
    for mut range in ranges.iter().cloned() {
        let mut bytes = length(&range);
        while bytes > MESSAGE_BYTES_MAX && !range.counters.errors.is_empty() {
            range.counters.errors.truncate(range.counters.errors.len() / 2);
            bytes = length(&range);
        }
        if taken + bytes > MESSAGE_BYTES_MAX {
            parts.push(std::mem::take(&mut part));
            taken = 0;
        }
        taken += bytes;
        part.push(range);
    }
    parts.push(part);
    parts
}

#[cfg(test)]
mod tests {
    use larder_protocol::wire::job::JobError;

    use super::*;

    #[test]
    fn many_failures_are_split_into_bounded_messages() {
        let mut range = KeyRange::default();
        let fault = JobError::new("k".repeat(1_000), &larder_core::Error::denied("no"));
        (0..1_000).for_each(|_| range.counters.fail(fault.clone()));
        let parts = batches(&vec![range; 5]);
        assert!(parts.iter().all(|part| serde_json::to_vec(part).unwrap().len() < 600_000));
        assert_eq!(parts.concat().iter().map(|it| it.counters.failed_files).sum::<u64>(), 5_000);
    }
}
