// SPDX-License-Identifier: Apache-2.0
//! This node's part of the pins, rules and shares that are stated for the whole cluster.

use std::sync::Arc;

use larder_core::Result;
use larder_protocol::wire::{
    dataset::RoomRequest,
    table::{CachePolicy, PinPolicy, TableFile},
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
        let CachePolicy { pins, rules, changed } = policy;
        // Replicas are pinned only on request, so that the pins of all nodes add up.
        let is_owned = |TableFile { path, length }: &TableFile| {
            self.mounts.get(&path.mount).is_ok_and(|it| self.router.owns(&it, &path.key, *length))
        };
        let mut files = Vec::new();
        for PinPolicy { table_files, is_everywhere, .. } in &pins {
            let all = table_files.iter().flat_map(|it| it.iter());
            files.extend(all.filter(|it| *is_everywhere || is_owned(it)));
        }
        let names = pins.iter().map(|it| it.directory.to_string());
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
        for PinPolicy { directory, table_files, bytes, is_everywhere, share } in pins {
            if let Some(key) = &share {
                *pinned.bytes_by_share.entry(key.clone()).or_default() += bytes;
            }
            let is_spread = !is_everywhere
                && self.mounts.get(&directory.mount).is_ok_and(|it| it.record.is_shared);
            pinned.directories.extend(table_files.is_none().then(|| PinnedDirectory {
                entitled_bytes: if is_spread { own_part(bytes, pinned.fraction) } else { bytes },
                is_everywhere,
                ..PinnedDirectory::new(directory)
            }));
        }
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
        let peers = self.router.cluster().filter(|_| is_everywhere && is_shared);
        let everywhere = peers.map(|it| it.nodes_in(zone.map(|zone| zone.name.as_str())));
        // A node that has not answered yet has reported no capacity.
        let known = everywhere.into_iter().flatten().filter(|node| node.capacity_bytes > 0);
        let caches = known.map(|it| (it.capacity_bytes, format!("the cache of node {}", it.id)));
        let (total, cache) = caches.chain([(total, "the cache".to_owned())]).min()?;
        if pins {
            let room = rules.pin_limit(own) as f64 / own as f64 * total as f64;
            let place = if is_everywhere { format!(" in {cache}") } else { String::new() };
            return Some((room as u64, format!("the room that is left for pins{place}")));
        }
        let directory = path.to_string();
        let is_inside =
            |it: &str| it.parse::<larder_core::Path>().is_ok_and(|it| it.is_within(&directory));
        let is_below =
            |it: &&Rule| it.path.path().is_some_and(|it| is_inside(it) && !path.is_within(it));
        let mut below = rules.by_length.iter().filter(is_below);
        if rules.bypasses_cache(path) || below.clone().any(|it| !it.is_cached()) {
            return None;
        }
        let overlaps = |it: &String| is_inside(it) || path.is_within(it);
        let is_uniform = below.next().is_none() && !rules.pinned.names.iter().any(overlaps);
        let rule = rules.quota_rule(path, key).filter(|_| is_uniform);
        let quota = rule.and_then(|it| {
            let quota = rules.unpinned_quota(it)?.saturating_mul(if it.is_cluster_wide {
                1
            } else {
                nodes
            });
            Some((quota, format!("the quota of {}", it.path)))
        });
        quota.into_iter().chain([(total, cache)]).min()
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
