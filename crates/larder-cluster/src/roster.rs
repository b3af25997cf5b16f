// SPDX-License-Identifier: Apache-2.0
//! The roster: all members of the cluster, reachable or not, and tombstones of former members. It
//! does no I/O and reads no clock.
//!
//! The roster is a last-writer-wins map that nodes merge by gossip and persist. A record is written
//! only on first-hand evidence: a hello from the node itself, its expiry, or an operator running
//! `larder forget`. Gossip therefore never undoes a tombstone. A removed node that comes back does
//! become a member again immediately: it has the cluster key and serves clients, so it must be
//! counted.

use std::{cmp::Reverse, collections::BTreeMap};

use larder_core::UnixMillis;
use larder_protocol::member::{Member, WorkerId};
use serde::{Deserialize, Serialize};

use crate::members::fingerprint;

/// Maximum number of members, and separately of tombstones. The oldest records are dropped first.
/// This is twice the limit on live nodes, so that a live member whose record was dropped can be
/// added again.
pub(crate) const RECORDS_MAX: usize = 2_000;
/// A hello carries this many of the newest roster records, plus the same number of older ones,
/// chosen in rotation.
const GOSSIPED_MAX: usize = 64;

/// A node's membership state. When two records with the same version are merged, the variant
/// declared later wins.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum MemberState {
    Member,
    /// The node ran `larder leave`.
    Left,
    /// An operator forgot the node, it expired, or a new node took over its address.
    Forgotten,
}

/// The roster's record of one node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct RosterRecord {
    pub(crate) id: WorkerId,
    pub(crate) address: String,
    pub(crate) standing: MemberState,
    /// The write timestamp. It always exceeds the replaced record's version, even with clock skew.
    pub(crate) version: UnixMillis,
    /// The instance ID of the node's process at the time the record was written.
    instance: u64,
    /// Whether the node has ever changed its address.
    has_moved: bool,
    /// When an away node last answered. It is informational, so nodes need not agree on it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) last_seen: Option<UnixMillis>,
}

/// The roster section of a hello.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(crate) struct RosterGossip {
    /// The roster's digest, which is equal on nodes with the same records.
    pub(crate) digest: u64,
    /// A sample of records, sent only if the receiver's digest is known to differ.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) records: Vec<RosterRecord>,
}

/// One node's copy of the roster.
#[derive(Debug, Clone, Default)]
pub(crate) struct Roster {
    records: BTreeMap<WorkerId, RosterRecord>,
    digest: u64,
    /// Incremented on every change that must be persisted.
    revision: u64,
}

impl RosterRecord {
    pub(crate) fn is_member(&self) -> bool {
        self.standing == MemberState::Member
    }

    /// Returns the merge order. Of two records for the same node, the higher rank wins.
    fn rank(&self) -> (UnixMillis, MemberState, &str, u64, bool) {
        (self.version, self.standing, &self.address, self.instance, self.has_moved)
    }

    fn fingerprint(&self) -> u64 {
        let (UnixMillis(version), standing, address, instance, has_moved) = self.rank();
        fingerprint(&format!("{} {version} {standing:?} {address} {instance} {has_moved}", self.id))
    }

    fn next_version(&self, now: UnixMillis) -> UnixMillis {
        now.max(UnixMillis(self.version.0.saturating_add(1)))
    }
}

impl Roster {
    pub(crate) fn get(&self, id: WorkerId) -> Option<&RosterRecord> {
        self.records.get(&id)
    }

    pub(crate) fn records(&self) -> impl Iterator<Item = &RosterRecord> + Clone {
        self.records.values()
    }

    pub(crate) fn digest(&self) -> u64 {
        self.digest
    }

    pub(crate) fn revision(&self) -> u64 {
        self.revision
    }

    pub(crate) fn has_tombstone(&self, id: WorkerId) -> bool {
        self.get(id).is_some_and(|record| !record.is_member())
    }

    /// Updates a node's record from its own hello.
    pub(crate) fn observe(&mut self, member: &Member, instance: u64, now: UnixMillis) {
        let standing = if member.leaves { MemberState::Left } else { MemberState::Member };
        let known = self.get(member.id);
        let is_current = |known: &RosterRecord| {
            // Ignore hellos from a process that has already left. A leave cannot be cancelled, so a
            // hello that says otherwise was merely delayed.
            let has_left = known.standing == MemberState::Left && known.instance == instance;
            has_left || (known.standing == standing && known.address == member.address)
        };
        if known.is_some_and(is_current) {
            return;
        }
        let record = RosterRecord {
            id: member.id,
            address: member.address.clone(),
            standing,
            version: known.map_or(now, |known| known.next_version(now)),
            instance,
            has_moved: known.is_some_and(|it| it.has_moved || it.address != member.address),
            last_seen: None,
        };
        self.merge([record]);
    }

    /// Returns the members that node `id` replaces. A node replaces a member if it first started at
    /// that member's address, for example after the state directory was lost. A node that later
    /// moved to the address replaces no member.
    pub(crate) fn replaced_by(&self, id: WorkerId) -> Vec<WorkerId> {
        let Some(new) = self.get(id).filter(|record| !record.has_moved) else { return Vec::new() };
        let members = self.records().filter(|record| record.is_member() && record.id != id);
        members.filter(|record| record.address == new.address).map(|record| record.id).collect()
    }

    /// Replaces a member's record with a tombstone.
    pub(crate) fn forget(&mut self, id: WorkerId, now: UnixMillis) {
        if let Some(known) = self.get(id).filter(|record| record.is_member()) {
            let version = known.next_version(now);
            self.merge([RosterRecord {
                standing: MemberState::Forgotten,
                version,
                ..known.clone()
            }]);
        }
    }

    /// Records when an unreachable node last answered; the time is set only once per outage. `None`
    /// clears it when the node is back.
    pub(crate) fn set_last_seen(&mut self, id: WorkerId, time: Option<UnixMillis>) {
        if let Some(record) = self.records.get_mut(&id)
            && record.last_seen.is_some() != time.is_some()
        {
            record.last_seen = time;
            self.revision += 1;
        }
    }

    /// Merges `records` into the roster. For each node, the record with the higher rank (the newer
    /// one) wins.
    pub(crate) fn merge(&mut self, records: impl IntoIterator<Item = RosterRecord>) {
        let before = self.revision;
        for record in records {
            if self.get(record.id).is_none_or(|known| known.rank() < record.rank()) {
                self.remove(record.id);
                self.digest ^= record.fingerprint();
                self.records.insert(record.id, record);
                self.revision += 1;
            }
        }
        if self.revision != before && self.records.len() > RECORDS_MAX {
            self.trim();
        }
    }

    /// Drops the oldest records. The choice is deterministic, so all nodes drop the same ones.
    fn trim(&mut self) {
        let newest = self.newest_first();
        let surplus = |is_member: bool| {
            let of_kind = newest.iter().filter(move |record| record.is_member() == is_member);
            of_kind.skip(RECORDS_MAX).map(|record| record.id)
        };
        let surplus: Vec<WorkerId> = surplus(true).chain(surplus(false)).collect();
        surplus.into_iter().for_each(|id| self.remove(id));
    }

    fn remove(&mut self, id: WorkerId) {
        if let Some(record) = self.records.remove(&id) {
            self.digest ^= record.fingerprint();
        }
    }

    fn newest_first(&self) -> Vec<&RosterRecord> {
        let mut records: Vec<&RosterRecord> = self.records().collect();
        records.sort_by_key(|record| Reverse((record.version, record.id)));
        records
    }

    /// Returns the records to gossip in one hello. Successive values of `turn` cover all records.
    pub(crate) fn sample(&self, turn: usize) -> Vec<RosterRecord> {
        let records = self.newest_first();
        let (newest, older) = records.split_at(records.len().min(GOSSIPED_MAX));
        let pages = older.chunks(GOSSIPED_MAX);
        let page = pages.clone().nth(turn % pages.len().max(1)).unwrap_or_default();
        newest.iter().chain(page).map(|record| (*record).clone()).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn member(id: u64) -> Member {
        Member { id: WorkerId(id), address: format!("10.0.0.{id}:9712"), ..Member::default() }
    }

    #[test]
    fn tombstone_survives_gossip_despite_clock_skew() {
        let mut stale = Roster::default();
        stale.observe(&member(1), 1, UnixMillis(9_000));
        let mut roster = stale.clone();
        roster.forget(WorkerId(1), UnixMillis(5));
        roster.merge(stale.sample(0));
        stale.merge(roster.sample(0));
        assert!(roster.has_tombstone(WorkerId(1)) && stale.digest() == roster.digest());
    }

    #[test]
    fn only_a_new_process_rejoins_after_leaving() {
        let mut roster = Roster::default();
        roster.observe(&Member { leaves: true, ..member(1) }, 7, UnixMillis(1));
        roster.observe(&member(1), 7, UnixMillis(2));
        assert!(roster.has_tombstone(WorkerId(1)));
        roster.observe(&member(1), 8, UnixMillis(3));
        assert!(!roster.has_tombstone(WorkerId(1)));
    }

    #[test]
    fn roster_stays_bounded_and_converges_under_churn() {
        let mut roster = Roster::default();
        let mut copy = Roster::default();
        let count = 2 * RECORDS_MAX as u64 + 100;
        let churn = (0..count).map(|id| {
            let mut one = Roster::default();
            let leaves = id % 2 == 0;
            one.observe(&Member { leaves, ..member(id) }, id, UnixMillis(id.cast_signed()));
            one.sample(0).remove(0)
        });
        roster.merge(churn);
        assert_eq!(roster.records().count(), 2 * RECORDS_MAX);
        assert!(roster.get(WorkerId(99)).is_none() && roster.get(WorkerId(100)).is_some());
        for turn in 0..(2 * RECORDS_MAX).div_ceil(GOSSIPED_MAX) {
            assert!(roster.sample(turn).len() <= 2 * GOSSIPED_MAX);
            copy.merge(roster.sample(turn));
        }
        assert_eq!(copy.digest(), roster.digest());
    }
}
