// SPDX-License-Identifier: Apache-2.0
//! The roster: every node that belongs to the cluster, reachable or not, and tombstones of those
//! that are gone. No I/O and no clock.
//!
//! It is a last-writer-wins map that nodes merge by gossip and keep on disk. A record is written
//! only on first-hand evidence: a hello from the node itself, or an operator who forgets it. So
//! gossip never undoes a tombstone, while a node that does come back is a member again at once. It
//! has the cluster's key and serves clients, so it has to be counted.

use std::{cmp::Reverse, collections::BTreeMap};

use larder_core::UnixMillis;
use larder_protocol::member::{Member, WorkerId};
use serde::{Deserialize, Serialize};

use crate::members::fingerprint;

/// Members at most, and as many tombstones; the oldest records go first. Twice as many as can be
/// live, so that a live member that was dropped finds a place again.
pub(crate) const RECORDS_MAX: usize = 2_000;
/// A hello carries so many of the newest records, and as many others in rotation.
const GOSSIPED_MAX: usize = 64;

/// Whether a node belongs to the cluster. Between records of one version the later variant wins.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Standing {
    Member,
    /// It ran `larder leave`.
    Left,
    /// An operator forgot it, or a new node took its address.
    Forgotten,
}

/// What the cluster knows of one node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Record {
    pub(crate) id: WorkerId,
    pub(crate) address: String,
    pub(crate) standing: Standing,
    /// When it was written, and above the version that it replaced whatever the clocks show.
    version: UnixMillis,
    /// The node's process at that time.
    instance: u64,
    /// Whether the node has had another address.
    has_moved: bool,
    /// When a node that is away answered last. Only for people, so nodes need not agree on it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) last_seen: Option<UnixMillis>,
}

/// The part of a hello that is about the roster.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(crate) struct RosterGossip {
    /// Equal on nodes with the same records.
    pub(crate) digest: u64,
    /// Some records, where the receiver is known to have another digest.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) records: Vec<Record>,
}

/// All records that one node has.
#[derive(Debug, Clone, Default)]
pub(crate) struct Roster {
    records: BTreeMap<WorkerId, Record>,
    digest: u64,
    /// Grows with each change that the disk should have.
    revision: u64,
}

impl Record {
    pub(crate) fn is_member(&self) -> bool {
        self.standing == Standing::Member
    }

    /// Of two records of one node the greater wins.
    fn rank(&self) -> (UnixMillis, Standing, &str, u64, bool) {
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
    pub(crate) fn get(&self, id: WorkerId) -> Option<&Record> {
        self.records.get(&id)
    }

    pub(crate) fn records(&self) -> impl Iterator<Item = &Record> + Clone {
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

    /// Records what a node says of itself in a hello.
    pub(crate) fn observe(&mut self, member: &Member, instance: u64, now: UnixMillis) {
        let standing = if member.leaves { Standing::Left } else { Standing::Member };
        let known = self.get(member.id);
        let is_current = |known: &Record| {
            // A process never stops leaving, so its hello from before that came late.
            let has_left = known.standing == Standing::Left && known.instance == instance;
            has_left || (known.standing == standing && known.address == member.address)
        };
        if known.is_some_and(is_current) {
            return;
        }
        let record = Record {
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

    /// The members whose place a node has taken: it began its life at their address, as after the
    /// loss of a state directory. A node that only moved there replaces nobody.
    pub(crate) fn replaced_by(&self, id: WorkerId) -> Vec<WorkerId> {
        let Some(new) = self.get(id).filter(|record| !record.has_moved) else { return Vec::new() };
        let members = self.records().filter(|record| record.is_member() && record.id != id);
        members.filter(|record| record.address == new.address).map(|record| record.id).collect()
    }

    /// Replaces a member's record by a tombstone.
    pub(crate) fn forget(&mut self, id: WorkerId, now: UnixMillis) {
        if let Some(known) = self.get(id).filter(|record| record.is_member()) {
            let version = known.next_version(now);
            self.merge([Record { standing: Standing::Forgotten, version, ..known.clone() }]);
        }
    }

    /// Notes when a node that is away answered last, once for each absence; `None`: it is back.
    pub(crate) fn set_last_seen(&mut self, id: WorkerId, time: Option<UnixMillis>) {
        if let Some(record) = self.records.get_mut(&id)
            && record.last_seen.is_some() != time.is_some()
        {
            record.last_seen = time;
            self.revision += 1;
        }
    }

    /// Takes the records that are newer than those here.
    pub(crate) fn merge(&mut self, records: impl IntoIterator<Item = Record>) {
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

    /// Drops the oldest records, the same ones on every node.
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

    fn newest_first(&self) -> Vec<&Record> {
        let mut records: Vec<&Record> = self.records().collect();
        records.sort_by_key(|record| Reverse((record.version, record.id)));
        records
    }

    /// The records for one hello. Successive turns go through all of them.
    pub(crate) fn sample(&self, turn: usize) -> Vec<Record> {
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
    fn gossip_does_not_undo_a_tombstone_whatever_the_clocks_show() {
        let mut stale = Roster::default();
        stale.observe(&member(1), 1, UnixMillis(9_000));
        let mut roster = stale.clone();
        roster.forget(WorkerId(1), UnixMillis(5));
        roster.merge(stale.sample(0));
        stale.merge(roster.sample(0));
        assert!(roster.has_tombstone(WorkerId(1)) && stale.digest() == roster.digest());
    }

    #[test]
    fn a_late_hello_does_not_bring_back_a_node_that_left_but_a_new_process_does() {
        let mut roster = Roster::default();
        roster.observe(&Member { leaves: true, ..member(1) }, 7, UnixMillis(1));
        roster.observe(&member(1), 7, UnixMillis(2));
        assert!(roster.has_tombstone(WorkerId(1)));
        roster.observe(&member(1), 8, UnixMillis(3));
        assert!(!roster.has_tombstone(WorkerId(1)));
    }

    #[test]
    fn churn_leaves_a_bounded_roster_that_gossip_carries_whole() {
        let (mut roster, mut copy) = (Roster::default(), Roster::default());
        let count = 2 * RECORDS_MAX as u64 + 100;
        let churn = (0..count).map(|id| {
            let (mut one, leaves) = (Roster::default(), id % 2 == 0);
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
