// SPDX-License-Identifier: Apache-2.0
//! One node's view of cluster membership and ownership. This is a pure state machine: the caller
//! supplies messages and the time, so a simulation can drive many instances.
//!
//! A peer is *reachable* if it answered the last request. Otherwise it is *away*: it gets no reads,
//! but keeps its ring position for [`RING_GRACE_PERIOD`], so that a restart moves no data. If many
//! peers are away at once, only those that went away most recently keep their positions. A node
//! learned of through gossip is recorded, but joins this node's ring only after answering it
//! directly. Two nodes may briefly have different views, which affects performance but never
//! correctness.
//!
//! After the grace period, or after this node restarts, an unreachable peer is *absent* (see
//! `absent`). It then appears only in the [`Roster`]. The roster determines which nodes must
//! confirm a change, and which nodes are still probed.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, OnceLock, atomic::AtomicU64},
    time::Duration,
};

use larder_protocol::{
    member::{Member, WorkerId},
    ring::{OWNERS_MAX, Slot},
};
use ring::digest::{SHA256, digest};

use crate::{
    absent::RefusedAddress,
    failure_detector::FailureDetector,
    rings::Rings,
    roster::Roster,
    twins::{SharedAddress, Twin},
    weight::WeightDebouncer,
    wire::{Hello, NodeInfo},
};

/// How long an unreachable node keeps its ring position.
pub(crate) const RING_GRACE_PERIOD: Duration = Duration::from_secs(600);
/// The heartbeats for which a load waits for an owner that is away. What other nodes load in its
/// place is of no use once it is back.
const RETURN_ROUNDS: usize = 5;
/// Maximum number of nodes in a cluster.
const NODES_MAX: usize = 1_000;
/// Maximum number of away (unreachable) nodes that keep their ring positions. It is one less than
/// the number of owners per slot, so every slot has a reachable owner. That owner does not depend
/// on which away nodes are kept on the ring.
const AWAY_MAX: usize = OWNERS_MAX - 1;

/// The cluster membership as seen by this node.
#[derive(Debug)]
pub(crate) struct Membership {
    pub(crate) me: Member,
    pub(crate) about: NodeInfo,
    pub(crate) peers: BTreeMap<WorkerId, PeerState>,
    /// All members of the cluster, reachable or not.
    pub(crate) roster: Roster,
    /// For each node, when a peer last reported it as reachable.
    pub(crate) reported: BTreeMap<WorkerId, Duration>,
    /// The addresses at which a process has answered that is not accepted as a peer.
    pub(crate) refused: BTreeMap<String, RefusedAddress>,
    /// The nodes that may have queued changes. They are not forgotten for being away.
    pub(crate) queue_holders: BTreeSet<WorkerId>,
    /// Why this node may have peers although its roster lists none, for example because the roster
    /// file was unreadable. `None` if there is no such doubt.
    pub(crate) isolation: Option<String>,
    /// A warning while members expire and this node does not reach its seeds.
    pub(crate) disconnection: Option<String>,
    /// Addresses of former peers, which are probed while the roster lists no other node.
    pub(crate) hints: Vec<String>,
    /// Index of the next absent member to probe.
    pub(crate) next_absent: usize,
    weight: WeightDebouncer,
    /// Round counter, used to rotate through the peers and a long roster.
    pub(crate) rounds: usize,
    /// The processes that have the ID of this node or of a peer, by address.
    pub(crate) twins: BTreeMap<String, Twin>,
    pub(crate) shared_address: SharedAddress,
    /// The rings, which are rebuilt asynchronously.
    rings: Arc<Rings>,
    /// The value of `changes` for which `rings` was computed.
    rings_change: u64,
    /// Incremented whenever the set of ring members changes.
    changes: u64,
    digest: OnceLock<u64>,
}

/// The state tracked for one peer.
#[derive(Debug)]
pub(crate) struct PeerState {
    pub(crate) member: Member,
    pub(crate) about: NodeInfo,
    /// A hash of the member's fields, from which the membership digest is computed.
    pub(crate) fingerprint: u64,
    /// When the peer last answered this node. `None` if it never has.
    pub(crate) answered_at: Option<Duration>,
    pub(crate) is_away: bool,
    /// The round in which the peer last went away.
    pub(crate) away_since: usize,
    /// Whether this node has sent the peer a hello since one was last due out of turn.
    pub(crate) is_probed: bool,
    /// When the peer last sent a hello on its own initiative.
    pub(crate) contacted_at: Option<Duration>,
    /// The peer's last reported membership digest. `disagrees_since` is when it began to differ
    /// from ours.
    pub(crate) digest: u64,
    pub(crate) disagrees_since: Option<Duration>,
    /// The digest of the peer's roster, if it has reported one.
    pub(crate) roster_digest: Option<u64>,
    /// The instance ID of the peer's previous process. If that ID appears again, two running
    /// processes share the node ID.
    pub(crate) previous_instance: Option<u64>,
    pub(crate) shared_address: SharedAddress,
    /// How far the peer's clock is ahead of ours, in milliseconds.
    pub(crate) clock_ahead_ms: i64,
    pub(crate) detector: Arc<FailureDetector>,
    pub(crate) read_bytes: Arc<AtomicU64>,
}

impl Membership {
    /// Creates the state of a node with no peers.
    pub(crate) fn new(me: Member, about: NodeInfo) -> Self {
        let rings = Arc::new(Rings::new(std::slice::from_ref(&me)));
        Self::with_rings(me, about, rings)
    }

    /// Creates the state of a node with no peers, using precomputed single-node rings.
    pub(crate) fn with_rings(me: Member, about: NodeInfo, rings: Arc<Rings>) -> Self {
        Self {
            me,
            about,
            peers: BTreeMap::new(),
            roster: Roster::default(),
            reported: BTreeMap::new(),
            refused: BTreeMap::new(),
            queue_holders: BTreeSet::new(),
            isolation: None,
            disconnection: None,
            hints: Vec::new(),
            next_absent: 0,
            weight: WeightDebouncer::default(),
            rounds: 0,
            twins: BTreeMap::new(),
            shared_address: SharedAddress::default(),
            rings,
            rings_change: 0,
            changes: 0,
            digest: OnceLock::new(),
        }
    }

    /// Updates what this node says about itself, once per round. The node's weight follows its
    /// capacity. During a handover the weight stays fixed, because it decides which nodes receive
    /// this node's data.
    pub(crate) fn update_about(&mut self, about: NodeInfo) {
        let settled = self.weight.observe(about.capacity_bytes);
        self.about = NodeInfo { instance: self.about.instance, ..about };
        let follows_capacity = !self.me.leaves && !self.me.is_cache_only();
        if let Some(weight) = settled.filter(|it| *it != self.me.weight && follows_capacity) {
            tracing::info!(weight, "this node's share of the ring follows its cache capacity");
            self.me.weight = weight;
            self.announce_change();
        }
    }

    /// Returns an order-independent digest of all reachable nodes, including this one.
    pub(crate) fn digest(&self) -> u64 {
        *self.digest.get_or_init(|| {
            let reachable = self.peers.values().filter(|peer| !peer.is_away);
            reachable
                .fold(member_fingerprint(&self.me), |sum, peer| sum.wrapping_add(peer.fingerprint))
        })
    }

    /// Handles a hello initiated by a peer.
    pub(crate) fn on_hello(&mut self, hello: Hello, now: Duration) {
        let instance = self.peers.get(&hello.me.id).map(|peer| peer.about.instance);
        if let Some(peer) = self.merge_hello(hello, now) {
            if instance != Some(peer.about.instance) {
                // The new process has missed no probe.
                peer.detector.record_activity(now);
            }
            peer.contacted_at = Some(now);
            peer.is_probed &= !peer.is_away;
        }
    }

    /// Handles a peer's reply to our hello. Returns whether the peer was away until now.
    pub(crate) fn on_reply(&mut self, hello: Hello, now: Duration) -> bool {
        self.remove_replaced_peers(&hello.me);
        let id = hello.me.id;
        let Some(peer) = self.merge_hello(hello, now) else { return false };
        let is_new = peer.answered_at.is_none();
        let was_away = peer.is_away;
        (peer.answered_at, peer.is_away) = (Some(now), false);
        peer.detector.record_activity(now);
        self.roster.set_last_seen(id, None);
        self.forget_replaced(id, now);
        if is_new {
            self.changes += 1;
        }
        if was_away {
            self.digest = OnceLock::new();
            self.away_changed();
        }
        was_away
    }

    /// Merges a hello and returns its sender's state. Returns `None` if the sender is this node or
    /// a twin, or the cluster is full.
    fn merge_hello(&mut self, hello: Hello, now: Duration) -> Option<&mut PeerState> {
        let Hello { me: member, others, digest, about, roster, twins, is_address_shared } = hello;
        if is_address_shared {
            self.shared_address.confirm(now);
        }
        let is_primary = self.observe_process(&member, about.instance, now);
        self.merge_twin_gossip(twins, now);
        if !is_primary {
            return None;
        }
        for peer in others {
            if peer.id != self.me.id && self.peers.len() < NODES_MAX {
                self.reported.insert(peer.id, now);
                self.peers.entry(peer.id).or_insert_with(|| PeerState::discovered(peer));
            }
        }
        if self.peers.len() >= NODES_MAX && !self.peers.contains_key(&member.id) {
            return None;
        }
        let known = self.peers.entry(member.id);
        let known = known.or_insert_with(|| PeerState::discovered(member.clone()));
        if known.member != member {
            (known.member, known.fingerprint) = (member.clone(), member_fingerprint(&member));
            self.changes += 1;
            self.digest = OnceLock::new();
        }
        known.roster_digest = Some(roster.digest);
        self.roster.merge(roster.records);
        // Do not update the roster while two processes share this node ID, since each hello would
        // overwrite the other's record. A tombstone is still replaced.
        if !self.has_twin(member.id, now) || self.roster.has_tombstone(member.id) {
            self.roster.observe(&member, about.instance, self.about.now);
        }
        let agrees = digest == self.digest();
        let known = self.peers.get_mut(&member.id)?;
        known.disagrees_since = if agrees { None } else { known.disagrees_since.or(Some(now)) };
        known.digest = digest;
        known.clock_ahead_ms = about.now.0.saturating_sub(self.about.now.0);
        known.about = about;
        Some(known)
    }

    /// Marks the node at `address` as away. Returns whether the address is known, and the node's ID
    /// if it was reachable until now.
    pub(crate) fn mark_away(&mut self, address: &str) -> (bool, Option<WorkerId>) {
        let mut is_known = false;
        let mut newly_away = None;
        self.mark_twin_away(address);
        for (id, peer) in &mut self.peers {
            if peer.member.address == address {
                is_known = true;
                if !std::mem::replace(&mut peer.is_away, true) {
                    (peer.away_since, newly_away) = (self.rounds, Some(*id));
                }
            }
        }
        if newly_away.is_some() {
            self.digest = OnceLock::new();
            self.away_changed();
        }
        (is_known || self.is_on_roster(address), newly_away)
    }

    /// Removes peers that have the same address as a node that has just answered, but a different
    /// ID. A process with a new state directory has replaced them.
    fn remove_replaced_peers(&mut self, now: &Member) {
        let before = self.peers.len();
        self.peers.retain(|id, peer| {
            *id == now.id || peer.member.address != now.address || peer.answered_at.is_none()
        });
        if self.peers.len() != before {
            self.changes += 1;
            self.digest = OnceLock::new();
        }
    }

    /// Returns the peers that are reachable or were heard from after `since`, less the lag.
    pub(crate) fn present(&self, since: Duration) -> Vec<WorkerId> {
        let since = since.saturating_sub(self.heartbeat_lag());
        let is_recent =
            |peer: &PeerState| peer.answered_at.max(peer.contacted_at).is_some_and(|at| at > since);
        let present = self.peers.iter().filter(|(_, peer)| !peer.is_away || is_recent(peer));
        present.map(|(id, _)| *id).collect()
    }

    /// Marks the rings as out of date when a peer goes away or returns, if enough peers are away
    /// (`AWAY_MAX`) for that to change the ring members.
    fn away_changed(&mut self) {
        let away = self.peers.values().filter(|peer| peer.is_away && peer.answered_at.is_some());
        if away.count() >= AWAY_MAX {
            self.changes += 1;
        }
    }

    /// Removes peers that are gone, or have been away for longer than the grace period.
    pub(crate) fn expire_peers(&mut self, now: Duration) {
        let before = self.peers.len();
        self.record_absences(now);
        self.forget_cache_only(now);
        self.expire_twins(now);
        self.peers.retain(|id, peer| match peer.answered_at {
            Some(_) if !peer.is_away => true,
            Some(heard) => {
                now.saturating_sub(heard) <= RING_GRACE_PERIOD && !self.roster.has_tombstone(*id)
            }
            // A peer that never answered is dropped once a probe has failed, unless it contacted
            // this node recently. If it is alive, gossip will introduce it again.
            None => {
                let is_called =
                    peer.contacted_at.is_some_and(|called| called + RING_GRACE_PERIOD > now);
                !peer.is_away || !peer.is_probed || is_called
            }
        });
        if self.peers.len() != before {
            self.changes += 1;
            self.digest = OnceLock::new();
        }
    }

    /// Returns the change counter and the ring members, if the rings are out of date.
    pub(crate) fn pending_ring_update(&self) -> Option<(u64, Vec<Member>)> {
        if self.rings_change == self.changes {
            return None;
        }
        let heard = self.peers.values().filter(|peer| peer.answered_at.is_some());
        let (mut away, reachable): (Vec<&PeerState>, Vec<&PeerState>) =
            heard.partition(|peer| peer.is_away);
        away.sort_by_key(|peer| std::cmp::Reverse(peer.answered_at));
        let others = reachable.into_iter().chain(away.into_iter().take(AWAY_MAX));
        let all = others.map(|peer| &peer.member).chain([&self.me]);
        let near = all.filter(|member| member.zone == self.me.zone).cloned();
        let mut near: Vec<Member> = near.collect();
        near.sort_by_key(|member| member.id);
        Some((self.changes, near))
    }

    pub(crate) fn rings(&self) -> Arc<Rings> {
        Arc::clone(&self.rings)
    }

    /// Installs the rings that were computed for change counter `change`.
    pub(crate) fn set_rings(&mut self, change: u64, rings: Rings) {
        self.rings = Arc::new(rings);
        self.rings_change = change;
    }

    fn is_reachable(&self, id: WorkerId) -> bool {
        id == self.me.id || self.peers.get(&id).is_some_and(|peer| !peer.is_away)
    }

    /// Implements [`larder_protocol::wire::peer::Peers::owner`].
    pub(crate) fn owner(&self, slot: Slot) -> Option<WorkerId> {
        let mut owners = self.rings.current.owners(slot).iter().copied();
        owners.find(|id| self.is_reachable(*id)).filter(|id| *id != self.me.id)
    }

    /// Returns the owner of `slot` when all nodes are reachable.
    pub(crate) fn first_owner(&self, slot: Slot) -> Option<WorkerId> {
        self.rings.current.owners(slot).first().copied()
    }

    /// Returns whether `node` is away, but may only have stalled.
    pub(crate) fn may_return(&self, node: WorkerId) -> bool {
        self.peers
            .get(&node)
            .is_some_and(|it| it.is_away && self.rounds < it.away_since + RETURN_ROUNDS)
    }

    /// Implements [`larder_protocol::wire::peer::Peers::owner_address`].
    pub(crate) fn owner_address(&self, slot: Slot) -> String {
        let owner = self.owner(slot).and_then(|id| self.peers.get(&id));
        owner.map_or(&self.me, |peer| &peer.member).address.clone()
    }

    /// Implements [`larder_protocol::wire::peer::Peers::holders`].
    pub(crate) fn holders(&self, slot: Slot) -> Vec<WorkerId> {
        let Rings { current: now, previous: before, .. } = &*self.rings;
        let owners = before.as_ref().unwrap_or(now).owners(slot).iter().copied();
        owners.filter(|id| *id != self.me.id && self.is_reachable(*id)).collect()
    }

    /// Implements [`larder_protocol::wire::peer::Peers::successor`].
    pub(crate) fn successor(&self, slot: Slot) -> Option<WorkerId> {
        let before = self.rings.previous.as_ref()?;
        let first = before.owners(slot).iter().copied().find(|id| self.is_reachable(*id));
        first.filter(|id| *id == self.me.id).and_then(|_| self.owner(slot))
    }

    /// Marks this node as leaving, so that it no longer owns any slot.
    pub(crate) fn leave(&mut self) {
        self.me.leaves = true;
        self.announce_change();
    }

    /// Records a change of this node's own entry, which the next round tells to all peers.
    fn announce_change(&mut self) {
        self.changes += 1;
        self.digest = OnceLock::new();
        self.peers.values_mut().for_each(|peer| peer.is_probed &= peer.is_away);
    }

    /// Returns the share of slots that a node owns, in thousandths.
    pub(crate) fn share(&self, id: WorkerId) -> u32 {
        self.rings.shares.get(&id).copied().unwrap_or(0)
    }
}

impl PeerState {
    fn discovered(member: Member) -> Self {
        Self {
            fingerprint: member_fingerprint(&member),
            member,
            about: NodeInfo::default(),
            answered_at: None,
            is_away: true,
            away_since: 0,
            is_probed: false,
            contacted_at: None,
            digest: 0,
            disagrees_since: None,
            roster_digest: None,
            previous_instance: None,
            shared_address: SharedAddress::default(),
            clock_ahead_ms: 0,
            detector: Arc::default(),
            read_bytes: Arc::default(),
        }
    }
}

/// Returns a hash of all fields of a member. Collisions are negligibly rare.
fn member_fingerprint(Member { id, weight, address, zone, leaves }: &Member) -> u64 {
    fingerprint(&format!("{id} {weight} {address} {zone} {leaves}"))
}

/// Returns a hash of `text` that is identical on every node.
pub(crate) fn fingerprint(text: &str) -> u64 {
    let hash = digest(&SHA256, text.as_bytes());
    u64::from_be_bytes(hash.as_ref()[..8].try_into().expect("eight of 32 bytes"))
}
