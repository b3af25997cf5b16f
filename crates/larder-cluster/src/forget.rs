// SPDX-License-Identifier: Apache-2.0
//! Forgetting nodes that are gone for good, after making sure that they are not alive.

use std::time::Duration;

use futures::future::join_all;
use larder_core::{Error, Result};

use crate::{members::Members, nodes::Nodes, roster::Record};

/// A live node says hello more often than this, to this node or to one that reports it.
const QUIET_MIN: Duration = Duration::from_millis(2_500);
/// Other nodes may go on reporting a dead node as reachable for so long.
const DETECTION_MAX: Duration = Duration::from_secs(2);
/// Between two looks for a sign of life.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Nodes that are probed at once.
const PROBES_MAX: usize = 64;
/// Digits of an identity that name a node at least.
const PREFIX_MIN: usize = 4;

impl Nodes {
    /// Forgets all of these nodes or none. Each is named by its identity or its address.
    pub(crate) async fn forget_nodes(&self, names: &[String]) -> Result<Vec<Record>> {
        let records: Vec<Record> =
            names.iter().map(|name| find(&self.members(), name)).collect::<Result<_>>()?;
        self.ensure_dead(&records).await?;
        for record in &records {
            self.change().forget(record.id);
            tracing::info!(node = %record.id, address = record.address, "a node is forgotten");
        }
        // The hellos of this round carry the tombstones.
        let (saved, ()) = tokio::join!(self.save_roster(), self.round(1));
        saved.map(|()| records)
    }

    /// Returns once none of the nodes has given a sign of life for [`QUIET_MIN`].
    async fn ensure_dead(&self, records: &[Record]) -> Result<()> {
        let clock = &self.settings.clock;
        let began = clock.elapsed();
        self.round(1).await;
        for batch in records.chunks(PROBES_MAX) {
            join_all(batch.iter().map(|record| self.greet(&record.address))).await;
        }
        loop {
            let mut last_sign = None;
            for Record { id, address, .. } in records {
                let (direct, reported) = self.members().signs_of_life(*id);
                let evidence = if direct >= Some(began) {
                    "is running"
                } else if reported > Some(began + DETECTION_MAX) {
                    "still answers other nodes"
                } else {
                    last_sign = last_sign.max(direct).max(reported);
                    continue;
                };
                return Err(Error::invalid(format!(
                    "node {id} at {address} {evidence}, so nothing was forgotten; run `larder \
                     leave` there, or stop it first"
                )));
            }
            if last_sign.is_none_or(|sign| clock.elapsed() > sign + QUIET_MIN) {
                return Ok(());
            }
            clock.sleep(POLL_INTERVAL).await;
        }
    }
}

/// The one node with this address, or whose identity begins so.
fn find(members: &Members, name: &str) -> Result<Record> {
    let is_named = |id: String, address: &str| {
        address == name || (name.len() >= PREFIX_MIN && id.starts_with(name))
    };
    let (me, records) = (&members.me, members.roster.records());
    let named = records.filter(|it| it.id != me.id && is_named(it.id.to_string(), &it.address));
    let (current, gone): (Vec<&Record>, Vec<&Record>) = named.partition(|it| it.is_member());
    match (current.as_slice(), gone.first()) {
        ([record], _) => Ok((*record).clone()),
        ([_, _, ..], _) => Err(Error::invalid(format!(
            "'{name}' names several nodes; give the whole identity, as `larder status` shows it"
        ))),
        ([], _) if is_named(me.id.to_string(), &me.address) => Err(Error::invalid(format!(
            "'{name}' is this node, which is running; `larder leave` removes it from the cluster"
        ))),
        // Forgetting it again changes nothing, so a script can be repeated.
        ([], Some(record)) => Ok((*record).clone()),
        ([], None) => Err(Error::not_found(format!(
            "no node '{name}' is known; `larder status` shows the identity and address of each"
        ))),
    }
}
