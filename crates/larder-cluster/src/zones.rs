// SPDX-License-Identifier: Apache-2.0
//! The zones of the cluster, and the owners of slots in the other ones.
//!
//! A node keeps a ring only for its own zone. Loads alone need the owners elsewhere, so those are
//! computed for one slot at a time, by the rules of `rings`.

use std::collections::BTreeMap;

use larder_protocol::{
    member::{Member, WorkerId},
    ring::{Slot, owners_among},
    wire::zone::{CachingNode, Zone},
};

use crate::members::Membership;

/// A node that may own slots in its zone.
#[derive(Clone, Copy)]
struct ZoneNode<'a> {
    member: &'a Member,
    capacity_bytes: u64,
    is_away: bool,
}

impl ZoneNode<'_> {
    fn is_staying(&self) -> bool {
        let is_gone = self.is_away && self.member.is_cache_only();
        !self.member.leaves && !is_gone
    }
}

impl Membership {
    /// Implements [`larder_protocol::wire::peer::Peers::zones`]. A zone whose nodes are away is
    /// listed while the nodes keep their ring positions. Cache-only nodes that are away don't
    /// count, because such nodes come and go.
    pub(crate) fn zones(&self) -> Vec<Zone> {
        if self.nodes().all(|it| it.member.zone.is_empty()) {
            return Vec::new();
        }
        let mut zones = BTreeMap::<&str, Vec<ZoneNode<'_>>>::new();
        for node in self.nodes().filter(ZoneNode::is_staying) {
            zones.entry(&node.member.zone).or_default().push(node);
        }
        let describe = |(name, nodes): (&str, _)| {
            let is_local = name == self.me.zone;
            let mut zone = Zone { name: name.to_owned(), is_local, ..Zone::default() };
            for owner in ring_members(nodes).iter().filter(|it| !it.is_away) {
                zone.owners += 1;
                zone.capacity_bytes = zone.capacity_bytes.saturating_add(owner.capacity_bytes);
            }
            zone
        };
        zones.into_iter().map(describe).collect()
    }

    /// Implements [`larder_protocol::wire::peer::Peers::nodes_in`].
    pub(crate) fn nodes_in(&self, zone: Option<&str>) -> Vec<CachingNode> {
        let zone = zone.unwrap_or(&self.me.zone);
        let nodes = self.nodes().filter(|it| it.member.zone == zone && it.is_staying());
        nodes
            .map(|it| CachingNode { id: it.member.id, capacity_bytes: it.capacity_bytes })
            .collect()
    }

    /// Returns the owner of `slot` in `zone` when all nodes are reachable.
    pub(crate) fn first_owner_in(&self, zone: &str, slot: Slot) -> Option<WorkerId> {
        let staying = self.nodes().filter(|it| it.member.zone == zone && !it.member.leaves);
        let nodes = ring_members(staying.collect());
        owners_among(nodes.iter().map(|it| it.member), slot).first().copied()
    }

    /// Returns the reachable owner of `slot` in `zone`.
    pub(crate) fn owner_in(&self, zone: &str, slot: Slot) -> Option<WorkerId> {
        let staying = self.nodes().filter(|it| it.member.zone == zone && !it.member.leaves);
        reachable_owners(staying.collect(), slot).first().copied()
    }

    /// Implements [`larder_protocol::wire::peer::Peers::holders_in`]. Leaving nodes are included.
    pub(crate) fn holders_in(&self, zone: &str, slot: Slot) -> Vec<WorkerId> {
        reachable_owners(self.nodes().filter(|it| it.member.zone == zone).collect(), slot)
    }

    fn nodes(&self) -> impl Iterator<Item = ZoneNode<'_>> {
        let peers = self.current().map(|peer| (&peer.member, &peer.about, peer.is_away));
        peers.chain([(&self.me, &self.about, false)]).map(|(member, about, is_away)| ZoneNode {
            member,
            capacity_bytes: about.capacity_bytes,
            is_away,
        })
    }
}

fn reachable_owners(nodes: Vec<ZoneNode<'_>>, slot: Slot) -> Vec<WorkerId> {
    owners_among(ring_members(nodes).iter().filter(|it| !it.is_away).map(|it| it.member), slot)
}

/// Cache-only nodes own slots only if their zone has no other node.
fn ring_members(mut nodes: Vec<ZoneNode<'_>>) -> Vec<ZoneNode<'_>> {
    if nodes.iter().any(|it| !it.member.is_cache_only()) {
        nodes.retain(|it| !it.member.is_cache_only());
    }
    nodes
}
