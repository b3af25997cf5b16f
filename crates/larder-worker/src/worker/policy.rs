// SPDX-License-Identifier: Apache-2.0
//! This node's part of the pins, rules and shares that are stated for the whole cluster.

use std::sync::Arc;

use larder_core::{Path, Result};
use larder_protocol::wire::{
    dataset::RoomRequest,
    table::{CachePolicy, TableFile},
};

use crate::{
    Rule, Worker,
    rules::{PinnedDirectory, PinnedFiles},
};

impl Worker {
    /// Returns a hash of the rules in this node's configuration.
    pub fn rules_digest(&self) -> u64 {
        let rules = self.rules.current();
        let configured = rules.by_length.iter().filter(|it| it.is_configured());
        configured.fold(0, |sum, it| sum ^ it.digest())
    }

    pub(super) fn apply_policy(&self, policy: CachePolicy) -> Result<()> {
        let CachePolicy { tables, directories, pinned_bytes, rules, changed } = policy;
        // Replicas are not pinned, so that the pins of all nodes add up.
        let is_owned = |TableFile { path, length }: &&TableFile| {
            self.mounts.get(&path.mount).is_ok_and(|it| self.router.owns(&it, &path.key, *length))
        };
        let files = tables.iter().flat_map(|(_, files)| files.iter()).filter(is_owned);
        let names = tables.iter().map(|(table, _)| table).chain(&directories).map(Path::to_string);
        let files: Vec<_> = files.collect();
        let mut pinned = PinnedFiles::new(names.collect(), files.iter().map(|it| &it.path));
        pinned.table_bytes = files.iter().map(|it| it.length).sum();
        let mounts = self.mounts.clone();
        let meta = self.meta.clone();
        let router = self.router.clone();
        pinned.owns = Arc::new(move |path| {
            let length =
                meta.status(path).ok().flatten().and_then(|it| Some(it.state.status()?.length));
            mounts.get(&path.mount).is_ok_and(|it| router.owns(&it, &path.key, length.unwrap_or(0)))
        });
        pinned.capacity = if pinned.names.is_empty() { 0 } else { self.serving_capacity() };
        let own_capacity = self.serving_capacity();
        let (cluster_capacity, _) = self.cluster_capacity();
        pinned.fraction = own_capacity as f64 / cluster_capacity as f64;
        let account = |path: Path| {
            let is_shared = self.mounts.get(&path.mount).is_ok_and(|it| it.record.is_shared);
            let bytes = pinned_bytes.get(&path).copied().unwrap_or(0);
            PinnedDirectory::new(
                path,
                own_part(bytes, if is_shared { pinned.fraction } else { 1.0 }),
            )
        };
        pinned.directories = directories.into_iter().map(account).collect();
        pinned.rules = rules.iter().filter_map(|it| Rule::for_cluster(it).ok()).collect();
        self.rules.set_policy(pinned, &changed)
    }

    /// Returns an upper bound only, because the files may be spread unevenly.
    pub(super) fn room_for(
        &self,
        RoomRequest { path, key, pins, is_everywhere, zone }: RoomRequest<'_>,
    ) -> Option<(u64, String)> {
        let rules = self.rules.current();
        let own = self.serving_capacity().max(1);
        let is_shared = self.mounts.get(&path.mount).ok()?.record.is_shared;
        let local = || if is_shared { self.cluster_capacity() } else { (own, 1) };
        let (total, nodes) = zone.map_or_else(local, |it| (it.capacity_bytes, it.owners));
        if pins {
            let room = rules.pin_limit(own) as f64 / own as f64 * total as f64;
            return Some((room as u64, "the room that is left for pins".to_owned()));
        }
        let is_below = |it: &&Rule| {
            it.path.to_string().parse().is_ok_and(|it| path.covers(&it) && !it.covers(path))
        };
        let mut below = rules.by_length.iter().filter(is_below);
        if rules.bypasses_cache(path) || below.clone().any(|it| !it.is_cached()) {
            return None;
        }
        let overlaps = |it: &String| it.parse().is_ok_and(|it| path.covers(&it) || it.covers(path));
        let is_uniform = below.next().is_none() && !rules.pinned.names.iter().any(overlaps);
        let rule = rules.quota_rule(path, key).filter(|_| is_uniform);
        let quota = rule.and_then(|it| {
            let quota = it.quota?.0.saturating_mul(if it.is_cluster_wide { 1 } else { nodes });
            Some((quota, format!("the quota of {}", it.path)))
        });
        let peers = self.router.cluster().filter(|_| is_everywhere && is_shared);
        let nodes = peers.map(|it| it.nodes_in(zone.map(|zone| zone.name.as_str())));
        // A node that has not answered yet has reported no capacity.
        let known = nodes.into_iter().flatten().filter(|node| node.capacity_bytes > 0);
        let caches = known.map(|it| (it.capacity_bytes, format!("the cache of node {}", it.id)));
        quota.into_iter().chain(caches).chain([(total, "the cache".to_owned())]).min()
    }

    /// Returns the capacity and the number of the nodes that own data.
    fn cluster_capacity(&self) -> (u64, u64) {
        let nodes = self.router.cluster().map(|it| it.report()).unwrap_or_default();
        let owners = nodes.iter().skip(1).filter(|it| it.share > 0 && it.state == "ok");
        owners.fold((self.serving_capacity().max(1), 1), |(capacity, count), owner| {
            (capacity + owner.capacity_bytes, count + 1)
        })
    }
}

/// Returns the most that a node with this `fraction` of the cache is likely to own of `bytes`.
fn own_part(bytes: u64, fraction: f64) -> u64 {
    let even = (bytes as f64 * fraction) as u64;
    bytes.min(even + even / 4 + 2 * larder_protocol::wire::peer::PIECE_SIZE)
}
