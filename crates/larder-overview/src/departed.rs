// SPDX-License-Identifier: Apache-2.0
//! The history of the nodes that have left the cluster, as a replicated map. It has their totals by
//! mount and by key, and no paths, so a purge does not concern it.

use std::{path::PathBuf, sync::Arc};

use larder_core::{Clock, Result};
use larder_replication::{Edit, ReplicatedMap, Replicator};
use serde_json::json;

use crate::history::{History, HistoryRange, Period, PeriodKey, is_expired};

const MAP: &str = "departed";

/// This node's copy of the map. A key is `NODE/LENGTH/START` of a period.
#[derive(Debug)]
pub struct DepartedHistory {
    map: Arc<ReplicatedMap>,
    replicator: Arc<Replicator>,
}

impl DepartedHistory {
    /// Opens the map in `file`, and has it replicated.
    pub fn open(file: PathBuf, replicator: &Arc<Replicator>, clock: Clock) -> Result<Self> {
        let map = ReplicatedMap::open(MAP, file, clock)?;
        replicator.register(&map);
        Ok(Self { map, replicator: Arc::clone(replicator) })
    }

    /// Gives the periods of `node` to its peers.
    pub(crate) async fn add(&self, node: &str, periods: Vec<(PeriodKey, Period)>) -> Result<()> {
        let mut keys = Vec::new();
        for ((length, start), period) in periods {
            let key = format!("{node}/{length}/{start}");
            self.map.edit(&key, Edit::Put(json!(period)))?;
            keys.push(key);
        }
        self.replicator.confirm(MAP, &keys, None).await.local.map(drop)
    }

    /// Drops old periods. All nodes do so, which keeps them from coming back.
    pub(crate) fn expire(&self, now: i64) {
        self.map.discard(|key, _| {
            parse(key).is_none_or(|(_, (length, start))| is_expired(length, start, now))
        });
    }

    /// Returns the last `seconds` of all nodes but those that are `present` again.
    pub(crate) fn query(&self, now: i64, seconds: i64, present: &[&str]) -> HistoryRange {
        let mut history = History::default();
        let entries = self.map.snapshot();
        history.extend(entries.iter().filter_map(|(key, entry)| {
            let (_, at) = parse(key).filter(|(node, _)| !present.contains(node))?;
            Some((at, entry.parse()?))
        }));
        history.query(now, seconds)
    }
}

fn parse(key: &str) -> Option<(&str, PeriodKey)> {
    let mut parts = key.split('/');
    Some((parts.next()?, (parts.next()?.parse().ok()?, parts.next()?.parse().ok()?)))
}
