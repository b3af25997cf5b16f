// SPDX-License-Identifier: Apache-2.0
//! The part of [`Membership`] that tracks *twins*: processes that run at the same time with one
//! node ID, because a state directory was copied. It does no I/O and reads no clock.
//!
//! The ring and the roster have one process for each ID, its *primary*. Any other is recorded here
//! by its address, gets heartbeats, and must confirm changes. Twins are gossiped, so that each
//! learns of the others: change notifications reach only a primary, so a node that has a twin must
//! not trust its cached metadata.
//!
//! A node that has restarted at another address looks like a twin at first. It becomes the primary
//! once the old address stops answering.

use std::{collections::BTreeSet, time::Duration};

use larder_protocol::member::{Member, WorkerId};
use serde::{Deserialize, Serialize};

use crate::members::{Membership, RING_GRACE_PERIOD};

/// How long a suspicion, or the sighting of two processes at one address, stays valid.
const SIGHTING_TTL: Duration = Duration::from_secs(10);
/// For how long two processes must both be heard to count as twins. A node that was frozen reads
/// the hellos of a restarted peer's two processes in one burst, and in any order.
const OVERLAP_MIN: Duration = Duration::from_millis(500);
/// A primary that has not answered for this long gives way to another process with its ID.
const ANSWER_AGE_MAX: Duration = Duration::from_secs(3);
/// Maximum number of twins that are tracked.
const TWINS_MAX: usize = 256;

/// A process that has, or may have, the ID of another one.
#[derive(Debug)]
pub(crate) struct Twin {
    pub(crate) id: WorkerId,
    pub(crate) is_away: bool,
    evidence: Evidence,
    /// When this node or a peer last heard from it.
    seen_at: Duration,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Evidence {
    /// An address that is worth a probe.
    Hint,
    /// It has been running since this time, and the primary may have stopped before.
    Suspected(Duration),
    Confirmed,
}

/// A process that shares its ID, as gossiped in a hello.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct TwinGossip {
    id: WorkerId,
    address: String,
    is_confirmed: bool,
}

/// Detects twins that also advertise the same address, so that only one of them can be reached.
#[derive(Debug, Default)]
pub(crate) struct SharedAddress {
    /// When the process at the address first changed back to an earlier one.
    alternates_since: Option<Duration>,
    seen_at: Option<Duration>,
}

impl SharedAddress {
    pub(crate) fn is_shared(&self, now: Duration) -> bool {
        self.seen_at.is_some_and(|at| now.saturating_sub(at) <= SIGHTING_TTL)
    }

    pub(crate) fn confirm(&mut self, now: Duration) {
        self.seen_at = Some(now);
    }

    fn record_alternation(&mut self, now: Duration) {
        match self.alternates_since.map(|since| now.saturating_sub(since)) {
            Some(span) if span < OVERLAP_MIN => {}
            Some(span) if span <= SIGHTING_TTL => self.confirm(now),
            _ => self.alternates_since = Some(now),
        }
    }
}

impl Membership {
    /// Records the process that sent a hello. Returns whether it is the primary of a peer's ID.
    pub(crate) fn observe_process(
        &mut self,
        sender: &Member,
        instance: u64,
        now: Duration,
    ) -> bool {
        let Member { id, address, .. } = sender;
        // The twin has restarted with an ID of its own.
        self.twins.retain(|at, twin| at != address || twin.id == *id);
        if *id == self.me.id {
            match (instance == self.about.instance, *address == self.me.address) {
                (true, _) => {}
                (false, true) => self.shared_address.confirm(now),
                (false, false) => self.record_twin(
                    address,
                    Twin { id: *id, evidence: Evidence::Confirmed, seen_at: now, is_away: false },
                ),
            }
            return false;
        }
        let is_confirmed = self.twins.get(address).is_some_and(Twin::is_confirmed);
        let Some(primary) = self.peers.get_mut(id) else {
            self.twins.remove(address);
            return true;
        };
        let former = primary.member.address.clone();
        let has_moved = primary.member.address != *address;
        let has_answered = primary.answered_at.is_some_and(|at| now <= at + ANSWER_AGE_MAX);
        if has_moved && has_answered && !primary.is_away {
            self.record_twin(
                address,
                Twin { id: *id, evidence: Evidence::Suspected(now), seen_at: now, is_away: false },
            );
            return false;
        }
        let is_back = primary.about.instance != instance
            && primary.previous_instance.replace(primary.about.instance) == Some(instance);
        if is_back && !has_moved {
            primary.shared_address.record_alternation(now);
        }
        self.twins.remove(address);
        if has_moved && (is_confirmed || is_back) {
            self.record_twin(
                &former,
                Twin { id: *id, evidence: Evidence::Confirmed, seen_at: now, is_away: true },
            );
        }
        for twin in self.twins.values_mut().filter(|twin| twin.id == *id && !has_moved) {
            if matches!(twin.evidence, Evidence::Suspected(since) if now >= since + OVERLAP_MIN) {
                twin.evidence = Evidence::Confirmed;
            }
        }
        true
    }

    /// Probes the address that the roster has for this node. If the state directory is a copy, the
    /// original is there.
    pub(crate) fn probe_former_address(&mut self) {
        let former = self.roster.get(self.me.id).map(|record| record.address.clone());
        if let Some(former) = former.filter(|former| *former != self.me.address) {
            let id = self.me.id;
            let twin =
                Twin { id, evidence: Evidence::Hint, seen_at: Duration::ZERO, is_away: true };
            self.record_twin(&former, twin);
        }
    }

    /// Returns the twins that this node reaches itself, and their primaries. Passing on hearsay
    /// would keep a stopped twin alive.
    pub(crate) fn twin_gossip(&self) -> Vec<TwinGossip> {
        let reachable = self.twins.iter().filter(|(_, twin)| !twin.is_away);
        let gossip = reachable.flat_map(|(address, twin)| {
            let primary = match self.peers.get(&twin.id) {
                Some(peer) => (!peer.is_away).then_some(&peer.member),
                None => Some(&self.me).filter(|me| me.id == twin.id),
            };
            let addresses =
                primary.map(|it| it.address.clone()).into_iter().chain([address.clone()]);
            let id = twin.id;
            let is_confirmed = twin.is_confirmed();
            addresses.map(move |address| TwinGossip { id, address, is_confirmed })
        });
        gossip.collect::<BTreeSet<_>>().into_iter().collect()
    }

    pub(crate) fn merge_twin_gossip(&mut self, gossip: Vec<TwinGossip>, now: Duration) {
        for TwinGossip { id, address, is_confirmed } in gossip.into_iter().take(2 * TWINS_MAX) {
            let has_primary = id == self.me.id || self.peers.contains_key(&id);
            let is_primary = address == self.me.address
                || self
                    .peers
                    .values()
                    .any(|it| it.member.address == address && (it.member.id == id || !it.is_away));
            if has_primary && !is_primary {
                let evidence = if is_confirmed { Evidence::Confirmed } else { Evidence::Hint };
                let is_away = self.twins.get(&address).is_none_or(|twin| twin.is_away);
                self.record_twin(&address, Twin { id, evidence, seen_at: now, is_away });
            }
        }
    }

    /// Evidence only grows stronger.
    fn record_twin(&mut self, address: &str, twin: Twin) {
        let evidence = twin.evidence;
        let evidence = match self.twins.get(address).map(|twin| twin.evidence) {
            None if self.twins.len() >= TWINS_MAX => return,
            None | Some(Evidence::Hint) => evidence,
            Some(_) if evidence == Evidence::Confirmed => evidence,
            Some(known) => known,
        };
        self.twins.insert(address.to_owned(), Twin { evidence, ..twin });
    }

    /// Records that a request to `address` failed. A silent twin is kept, because it may be
    /// serving clients behind a partition.
    pub(crate) fn mark_twin_away(&mut self, address: &str) {
        let Some(twin) = self.twins.get_mut(address) else { return };
        twin.is_away = true;
        if !twin.is_confirmed() {
            self.twins.remove(address);
        }
    }

    /// Records that nothing listens at `address`. A twin that starts again catches up first.
    pub(crate) fn mark_twin_stopped(&mut self, address: &str) {
        self.twins.remove(address);
    }

    pub(crate) fn expire_twins(&mut self, now: Duration) {
        self.twins.retain(|_, twin| {
            let limit = if twin.is_confirmed() { RING_GRACE_PERIOD } else { SIGHTING_TTL };
            now.saturating_sub(twin.seen_at) <= limit
        });
    }

    /// Returns the processes besides the primaries that must confirm a change, by address.
    pub(crate) fn running_twins(&self) -> impl Iterator<Item = (&String, &Twin)> {
        self.twins.iter().filter(|(_, twin)| twin.evidence != Evidence::Hint)
    }

    /// Returns the members at whose address there are two processes.
    pub(crate) fn shared_addresses(&self, now: Duration) -> impl Iterator<Item = &Member> {
        let peers = self.peers.values().map(|peer| (&peer.member, &peer.shared_address));
        let all = peers.chain([(&self.me, &self.shared_address)]);
        all.filter(move |(_, address)| address.is_shared(now)).map(|(member, _)| member)
    }

    /// Returns the ID and address of each confirmed twin.
    pub(crate) fn confirmed_twins(&self, now: Duration) -> impl Iterator<Item = (WorkerId, &str)> {
        let apart = self.twins.iter().filter(|(_, twin)| twin.is_confirmed());
        let together = self.shared_addresses(now).map(|it| (it.id, it.address.as_str()));
        apart.map(|(address, twin)| (twin.id, address.as_str())).chain(together)
    }

    /// Returns whether more than one process is known to run as `id`.
    pub(crate) fn has_twin(&self, id: WorkerId, now: Duration) -> bool {
        self.confirmed_twins(now).any(|(twin, _)| twin == id)
    }
}

impl Twin {
    fn is_confirmed(&self) -> bool {
        self.evidence == Evidence::Confirmed
    }
}
