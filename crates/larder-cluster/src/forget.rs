// SPDX-License-Identifier: Apache-2.0
//! Removes permanently lost nodes from the roster, after confirming that they are not alive.

use std::time::Duration;

use futures::future::join_all;
use larder_core::{Error, Result};

use crate::{members::Membership, nodes::Cluster, roster::RosterRecord};

/// How long a node must be silent before it can be forgotten. A live node sends hellos more often
/// than this, either to this node or to a peer that then reports it as reachable.
const QUIET_MIN: Duration = Duration::from_millis(2_500);
/// How long peers may keep reporting a dead node as reachable, besides the lag of their
/// heartbeats.
const DETECTION_MAX: Duration = Duration::from_secs(2);
/// Interval between liveness checks.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Maximum number of nodes probed concurrently.
const PROBES_MAX: usize = 64;
/// Minimum length of an ID prefix that selects a node.
const PREFIX_MIN: usize = 4;

impl Cluster {
    /// Removes the named nodes from the roster, or none of them if any is unknown or alive. Each
    /// name is a node ID or an address.
    pub(crate) async fn forget_nodes(&self, names: &[String]) -> Result<Vec<RosterRecord>> {
        let records: Vec<RosterRecord> =
            names.iter().map(|name| find(&self.members(), name)).collect::<Result<_>>()?;
        self.ensure_dead(&records).await?;
        for record in &records {
            self.members_mut().forget(record.id);
            tracing::info!(
                node = %record.id,
                address = record.address,
                "removed node from the cluster"
            );
        }
        // Run a heartbeat round now, so that peers receive the new tombstones immediately.
        let (saved, ()) = tokio::join!(self.save_roster(), self.round(1));
        saved.map(|()| records)
    }

    /// Waits until none of the nodes has been heard from for [`QUIET_MIN`].
    ///
    /// Fails if one is alive.
    async fn ensure_dead(&self, records: &[RosterRecord]) -> Result<()> {
        let clock = &self.settings.clock;
        let began = clock.elapsed();
        let detected = began + DETECTION_MAX + self.members().heartbeat_lag();
        self.round(1).await;
        for batch in records.chunks(PROBES_MAX) {
            join_all(batch.iter().map(|record| self.heartbeat(&record.address))).await;
        }
        loop {
            let mut last_contact = None;
            for RosterRecord { id, address, .. } in records {
                let (direct, reported) = self.members().last_contact(*id);
                let evidence = if direct >= Some(began) {
                    "is running"
                } else if reported > Some(detected) {
                    "still answers other nodes"
                } else {
                    last_contact = last_contact.max(direct).max(reported);
                    continue;
                };
                return Err(Error::invalid(format!(
                    "node {id} at {address} {evidence}, so nothing was forgotten; run `larder \
                     leave` there, or stop it first"
                )));
            }
            if last_contact.is_none_or(|contact| clock.elapsed() > contact + QUIET_MIN) {
                return Ok(());
            }
            clock.sleep(POLL_INTERVAL).await;
        }
    }
}

/// Finds the single node whose address is `name`, or whose ID starts with it.
fn find(members: &Membership, name: &str) -> Result<RosterRecord> {
    let is_named = |id: String, address: &str| {
        address == name || (name.len() >= PREFIX_MIN && id.starts_with(name))
    };
    let me = &members.me;
    let records = members.roster.records();
    let named = records.filter(|it| it.id != me.id && is_named(it.id.to_string(), &it.address));
    let (current, gone): (Vec<&RosterRecord>, Vec<&RosterRecord>) =
        named.partition(|it| it.is_member());
    match (current.as_slice(), gone.first()) {
        ([record], _) => Ok((*record).clone()),
        ([_, _, ..], _) => Err(Error::invalid(format!(
            "'{name}' matches several nodes; use the full ID shown by `larder status`"
        ))),
        ([], _) if is_named(me.id.to_string(), &me.address) => Err(Error::invalid(format!(
            "'{name}' is this node, which is running; use `larder leave` to remove it from the \
             cluster"
        ))),
        // The node has already been removed. Succeed anyway, so that scripts can be rerun.
        ([], Some(record)) => Ok((*record).clone()),
        ([], None) => Err(Error::not_found(format!(
            "unknown node '{name}'; `larder status` shows each node's ID and address"
        ))),
    }
}
