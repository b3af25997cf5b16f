// SPDX-License-Identifier: Apache-2.0
//! The part of [`Membership`] that chooses whom to send a hello to, and what it carries. Both are
//! bounded, so a node's traffic does not grow with the cluster. It does no I/O and reads no clock.

use std::{collections::BTreeSet, time::Duration};

use larder_protocol::member::{Member, WorkerId};

use crate::{
    members::{Membership, PeerState},
    roster::RosterGossip,
    wire::Hello,
};

/// Each round contacts this many peers in turn, and as many of those that went away 1, 2, 4, …
/// rounds ago. Requests find a dead peer sooner.
const HEARTBEATS_PER_ROUND: usize = 8;
/// Maximum number of further peers in a round: new ones, and those that must hear of a change.
const GREETINGS_PER_ROUND_MAX: usize = 128;
/// Maximum number of members gossiped in one hello: to a peer that reaches no node, and to any
/// other. Views differ most under overload, so large hellos would prolong it.
const GOSSIPED_MEMBERS_MAX: [usize; 2] = [64, 8];
/// Roster records make up most of a hello, so only one in `1 + peers / PEERS_PER_ROSTER_GOSSIP`
/// carries them, and at least about one per round.
const PEERS_PER_ROSTER_GOSSIP: usize = 16;

impl Membership {
    /// Returns the addresses to send a hello to in this round.
    pub(crate) fn next_heartbeat_targets(&mut self) -> Vec<String> {
        // Starting after this node spreads the heartbeats of a round evenly.
        let peers = self.peers.range(self.me.id..).chain(self.peers.range(..self.me.id));
        let mut all = turn(peers.clone(), self.rounds);
        let is_retried = |peer: &PeerState| {
            peer.is_away && (self.rounds + 1 - peer.away_since).is_power_of_two()
        };
        all.extend(turn(peers.clone().filter(|(_, peer)| is_retried(peer)), self.rounds));
        let due = peers.filter(|(_, peer)| !peer.is_probed).map(|(id, _)| *id);
        all.extend(due.take(GREETINGS_PER_ROUND_MAX));
        let targets = all.iter().filter_map(|id| {
            let peer = self.peers.get_mut(id)?;
            peer.is_probed = true;
            Some(peer.member.address.clone())
        });
        let mut targets: Vec<String> = targets.collect();
        targets.extend(self.next_absent());
        targets.extend(self.twins.keys().cloned());
        self.rounds += 1;
        targets
    }

    /// Returns how much longer than one round the heartbeats need to reach every peer.
    pub(crate) fn heartbeat_lag(&self) -> Duration {
        Duration::from_secs((self.peers.len() / (HEARTBEATS_PER_ROUND + 1)) as u64)
    }

    /// Builds the hello to send to the node at `address`.
    pub(crate) fn hello(&self, address: &str, now: Duration) -> Hello {
        let digest = self.digest();
        let there = self.peers.values().filter(|peer| peer.member.address == address);
        let is_in_sync = there.clone().any(|peer| peer.digest == digest);
        let count = GOSSIPED_MEMBERS_MAX[usize::from(!there.clone().any(PeerState::is_alone))];
        let reachable = self.peers.values().filter(|peer| !peer.is_away && !is_in_sync);
        let reachable: Vec<&Member> = reachable.map(|peer| &peer.member).collect();
        // If there are too many peers for one hello, send a different subset each time.
        let from = address.bytes().fold(self.rounds * count, |from, byte| {
            from.wrapping_mul(31).wrapping_add(byte.into())
        });
        let from = if reachable.len() > count { from % reachable.len() } else { 0 };
        let gossiped = reachable.iter().cycle().skip(from).take(reachable.len().min(count));
        let others = gossiped.map(|member| (*member).clone()).collect();
        Hello {
            me: self.me.clone(),
            others,
            digest,
            about: self.about.clone(),
            roster: self.roster_gossip(address),
            twins: self.twin_gossip(),
            is_address_shared: self.shared_addresses(now).any(|it| it.address == address),
        }
    }

    fn roster_gossip(&self, address: &str) -> RosterGossip {
        let digest = self.roster.digest();
        let turn = address.bytes().fold(self.rounds, |turn, byte| turn + usize::from(byte));
        let every = (1 + self.peers.len() / PEERS_PER_ROSTER_GOSSIP).min(HEARTBEATS_PER_ROUND);
        let mut there = self.peers.values().filter(|peer| peer.member.address == address);
        let is_due = there.any(|peer| {
            peer.roster_digest.is_some_and(|its| its != digest)
                && (peer.is_alone() || turn.is_multiple_of(every))
        });
        let records = if is_due { self.roster.sample(turn / every) } else { Vec::new() };
        RosterGossip { digest, records }
    }
}

impl PeerState {
    /// Returns whether the peer has reported that it reaches no other node.
    fn is_alone(&self) -> bool {
        self.digest == self.fingerprint
    }
}

/// Returns those of `peers` whose turn it is.
fn turn<'a>(
    peers: impl Iterator<Item = (&'a WorkerId, &'a PeerState)>,
    round: usize,
) -> BTreeSet<WorkerId> {
    let peers: Vec<_> = peers.map(|(id, _)| *id).collect();
    let first = round.wrapping_mul(HEARTBEATS_PER_ROUND) % peers.len().max(1);
    peers.iter().cycle().skip(first).take(HEARTBEATS_PER_ROUND).copied().collect()
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::wire::NodeInfo;

    fn node(id: u64) -> Membership {
        let me =
            Member { id: WorkerId(id), address: format!("10.0.0.{id}:1"), ..Member::default() };
        Membership::with_rings(me, NodeInfo::default(), Arc::default())
    }

    /// Returns a node with a hundred reachable peers whose membership digests all differ.
    fn node_with_peers() -> Membership {
        let mut members = node(0);
        for id in 1..=100 {
            let hello = Hello { digest: id, ..node(id).hello("", Duration::ZERO) };
            members.on_reply(hello, Duration::ZERO);
        }
        members.next_heartbeat_targets();
        members
    }

    #[test]
    fn a_peer_that_stays_away_is_called_less_and_less() {
        let mut members = node_with_peers();
        let address = node(50).me.address;
        members.mark_away(&address);
        let mut calls = |rounds| {
            (0..rounds).filter(|_| members.next_heartbeat_targets().contains(&address)).count()
        };
        assert_eq!(calls(2), 2);
        assert!((8..=14).contains(&calls(100)));
    }

    #[test]
    fn only_a_node_that_knows_nobody_gets_a_long_hello_every_time() {
        let mut members = node_with_peers();
        let carries_roster = |hello: &Hello| !hello.roster.records.is_empty();
        let hellos = (1..=100).map(|id| members.hello(&node(id).me.address, Duration::ZERO));
        let hellos: Vec<_> = hellos.collect();
        assert!(hellos.iter().all(|hello| hello.others.len() == 8));
        assert!((5..=25).contains(&hellos.iter().filter(|it| carries_roster(it)).count()));
        let newcomer = node(101);
        members.on_hello(newcomer.hello("", Duration::ZERO), Duration::ZERO);
        let reply = members.hello(&newcomer.me.address, Duration::ZERO);
        assert!(reply.others.len() == 64 && carries_roster(&reply));
    }
}
