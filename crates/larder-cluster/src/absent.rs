// SPDX-License-Identifier: Apache-2.0
//! The part of [`Membership`] that handles unreachable members: listing them, choosing which to
//! probe next, and tracking when they were last seen. It does no I/O and reads no clock.

use std::time::Duration;

use larder_core::UnixMillis;
use larder_protocol::member::{Member, WorkerId};

use crate::{
    members::{Membership, PeerState, RING_GRACE_PERIOD},
    protocol::Refusal,
    roster::{Roster, RosterRecord},
    wire::NodeInfo,
};

/// Maximum number of absent members probed per round while no peer is reachable. `PROBES_MAX`
/// applies otherwise.
const PROBES_ALONE_MAX: usize = 64;
const PROBES_MAX: usize = 16;
/// How long a node is presumed alive after it sent a hello or a peer reported it as reachable.
const LIVENESS_AGE_MAX: Duration = Duration::from_secs(10);
/// How long the refusal of a node that is no member is remembered. Seeds are tried more often.
const REFUSAL_AGE_MAX: Duration = Duration::from_secs(60);

/// The last refusal of the process at an address.
#[derive(Debug, Clone, Copy)]
pub(crate) struct RefusedAddress {
    pub(crate) refusal: Refusal,
    at: Duration,
}

impl Membership {
    /// Creates the state at startup from the persisted roster, which is `None` if it was
    /// unreadable.
    pub(crate) fn restore(
        me: Member,
        about: NodeInfo,
        roster: Option<Roster>,
        join: &[String],
    ) -> Self {
        let mut members = Self::new(me, about);
        if !join.is_empty() {
            members.isolation = Some(format!(
                "it has not reached the cluster at {}; start a node there, check the address and \
                 the cluster key, or remove the address from `join`",
                join.join(", ")
            ));
        } else if roster.is_none() {
            members.isolation = Some(
                "its member list was corrupt and it has not reached any node since; start the \
                 other nodes, or restart this one if there are none"
                    .to_owned(),
            );
        }
        members.roster = roster.unwrap_or_default();
        members.probe_former_address();
        members
    }

    /// Returns the peers that are reachable or were reachable recently. An unreachable peer is
    /// excluded if it has left the cluster or an operator has removed it.
    pub(crate) fn current(&self) -> impl Iterator<Item = &PeerState> {
        let is_gone = |it: &PeerState| it.member.leaves || self.roster.has_tombstone(it.member.id);
        self.peers.values().filter(move |other| !(other.is_away && is_gone(other)))
    }

    /// Returns the members that have been unreachable for a long time, or since this node started.
    pub(crate) fn absent(&self) -> impl Iterator<Item = &RosterRecord> + Clone {
        let members = self.roster.records().filter(|it| it.is_member() && it.id != self.me.id);
        members.filter(|record| !self.peers.contains_key(&record.id))
    }

    pub(crate) fn is_alone(&self) -> bool {
        self.peers.values().all(|other| other.is_away)
    }

    /// Returns why this node cannot be sure that it is the only member of its cluster. Returns
    /// `None` if it is sure, or once its roster lists another node.
    pub(crate) fn isolation(&self) -> Option<&str> {
        self.isolation.as_deref().filter(|_| self.has_no_known_peers())
    }

    pub(crate) fn has_no_known_peers(&self) -> bool {
        self.roster.records().all(|record| record.id == self.me.id)
    }

    /// Returns the addresses of the absent members to probe in this round.
    pub(crate) fn next_absent(&mut self) -> Vec<String> {
        if self.has_no_known_peers() {
            return self.hints.clone();
        }
        let count = self.absent().count();
        let tried = count.min(if self.is_alone() { PROBES_ALONE_MAX } else { PROBES_MAX });
        let from = self.next_absent % count.max(1);
        self.next_absent = from + tried;
        let absent = self.absent().cycle().skip(from).take(tried);
        absent.map(|record| record.address.clone()).collect()
    }

    /// Records whether the last heartbeat to `address` has ended in a refusal.
    pub(crate) fn set_refusal(&mut self, address: &str, refusal: Option<Refusal>, now: Duration) {
        match refusal {
            Some(refusal) => {
                self.refused.insert(address.to_owned(), RefusedAddress { refusal, at: now })
            }
            None => self.refused.remove(address),
        };
    }

    pub(crate) fn is_on_roster(&self, address: &str) -> bool {
        self.roster.records().any(|record| record.address == address)
    }

    /// Returns when the node was last heard from directly, and when a peer last reported it
    /// reachable.
    pub(crate) fn last_contact(&self, id: WorkerId) -> (Option<Duration>, Option<Duration>) {
        let direct =
            self.peers.get(&id).and_then(|other| other.answered_at.max(other.contacted_at));
        (direct, self.reported.get(&id).copied())
    }

    /// Writes this node's own tombstone, which tells its next start that it may run alone.
    pub(crate) fn record_own_leave(&mut self) {
        self.roster.observe(&self.me, self.about.instance, self.about.now);
    }

    /// Writes a tombstone for a node.
    pub(crate) fn forget(&mut self, id: WorkerId) {
        self.roster.forget(id, self.about.now);
    }

    /// Writes tombstones for the members whose address the new node `by` has taken over, unless
    /// they were heard from recently.
    pub(crate) fn forget_replaced(&mut self, by: WorkerId, now: Duration) {
        for id in self.roster.replaced_by(by) {
            let (contact, _) = self.last_contact(id);
            if contact.is_none_or(|contact| now.saturating_sub(contact) > LIVENESS_AGE_MAX) {
                self.forget_unless_queuing(id);
            }
        }
    }

    /// Writes tombstones for the cache-only nodes whose grace period has ended, because their
    /// machines come and go. A node that returns joins again. A cache-only node that reaches nobody
    /// may be the one that is cut off, so it forgets none.
    pub(crate) fn forget_cache_only(&mut self, now: Duration) {
        let is_old = |heard: Duration| now.saturating_sub(heard) > RING_GRACE_PERIOD;
        let is_gone = |peer: &&PeerState| {
            peer.is_away && peer.member.is_cache_only() && peer.answered_at.is_some_and(is_old)
        };
        if self.me.is_cache_only() && self.is_alone() {
            return;
        }
        let gone: Vec<_> = self.peers.values().filter(is_gone).map(|it| it.member.id).collect();
        gone.into_iter().for_each(|id| self.forget_unless_queuing(id));
    }

    /// Barriers stop waiting for a forgotten node, so only an operator may give its changes up.
    fn forget_unless_queuing(&mut self, id: WorkerId) {
        if !self.queue_holders.contains(&id) {
            self.forget(id);
        }
    }

    /// Records in the roster when unreachable nodes were last seen, and prunes outdated state.
    pub(crate) fn record_absences(&mut self, now: Duration) {
        for (id, other) in self.peers.iter().filter(|(_, other)| other.is_away) {
            let Some(heard) = other.answered_at else { continue };
            let ago = u64::try_from(now.saturating_sub(heard).as_millis()).unwrap_or(u64::MAX);
            let last_seen = UnixMillis(self.about.now.0.saturating_sub_unsigned(ago));
            self.roster.set_last_seen(*id, Some(last_seen));
        }
        self.reported.retain(|_, at| now.saturating_sub(*at) <= LIVENESS_AGE_MAX);
        let roster = &self.roster;
        self.refused.retain(|address, refused| {
            now.saturating_sub(refused.at) <= REFUSAL_AGE_MAX
                || roster.records().any(|it| it.is_member() && it.address == *address)
        });
    }
}
