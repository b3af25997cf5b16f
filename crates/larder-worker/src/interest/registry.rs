// SPDX-License-Identifier: Apache-2.0
//! The declarations of all nodes, and the interests that this node is the registrar of. All times
//! are on its clock since boot.

use std::{
    collections::{HashMap, HashSet},
    time::Duration,
};

use larder_core::{Error, Result};
use larder_protocol::{
    member::WorkerId,
    wire::interest::{
        Declaration, DeclarationId, InterestReply, InterestRequest, Topic, TopicKind, digest,
    },
};

/// For how long a writer may use a token.
pub(super) const TOKEN_LIFETIME: Duration = Duration::from_millis(250);
/// The number of buckets for the times of changes. A collision makes a time later.
const BUCKETS: u64 = 16_384;
const SWEEP_INTERVAL: Duration = Duration::from_secs(10);

#[derive(Debug, Default)]
pub(super) struct Registry {
    declared: HashMap<WorkerId, Declared>,
    /// For each set of members, the nodes that have declared it.
    tallies: HashMap<u64, Tally>,
    entries: HashMap<Topic, Vec<Entry>>,
    /// When the topics of each bucket last changed. Files have buckets of their own.
    changes: HashMap<u64, Duration>,
    swept: Duration,
}

#[derive(Debug, Clone, Copy)]
struct Declared {
    id: DeclarationId,
    members: Option<u64>,
    /// The node's previous process, whose last message may still arrive. A withdrawal counts even
    /// from that process, which may be a twin's survivor.
    previous_instance: Option<u64>,
}

/// A number of declarations, and the sum of their digests.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct Tally {
    pub(super) count: usize,
    pub(super) sum: u64,
}

/// A node's lease on a topic, or its token.
#[derive(Debug, Clone, Copy)]
struct Entry {
    node: WorkerId,
    is_token: bool,
    until: Duration,
    sequence: u64,
}

impl Registry {
    /// Replaces a node's declaration and interests, unless a later declaration has arrived.
    /// Returns whether the node was registered until now.
    pub(super) fn declare(&mut self, declaration: &Declaration, now: Duration) -> bool {
        let id = declaration.id;
        let mut previous_instance = None;
        if let Some(known) = self.declared.get(&id.node).copied() {
            let is_same_process = known.id.instance == id.instance;
            if (is_same_process && known.id.number >= id.number)
                || (known.previous_instance == Some(id.instance) && declaration.members.is_some())
            {
                return false;
            }
            previous_instance =
                if is_same_process { known.previous_instance } else { Some(known.id.instance) };
            if let Some(members) = known.members {
                self.count(members, known.id, -1);
                self.remove_entries(|entry| entry.node == id.node);
            }
        }
        let members = declaration.members;
        let known = self.declared.insert(id.node, Declared { id, members, previous_instance });
        if let Some(members) = members {
            self.count(members, id, 1);
        }
        for (topic, lease) in &declaration.holds {
            self.put(*topic, Entry::lease(id.node, now.saturating_add(*lease), 0));
        }
        known.is_some_and(|known| known.members.is_some())
    }

    /// Forgets the nodes that are no longer members.
    pub(super) fn retain(&mut self, members: &HashSet<WorkerId>) {
        let gone: Vec<_> = self.declared.extract_if(|node, _| !members.contains(node)).collect();
        for (_, Declared { id, members, .. }) in gone {
            if let Some(members) = members {
                self.count(members, id, -1);
            }
            self.remove_entries(|entry| entry.node == id.node);
        }
    }

    pub(super) fn has_declaration_of(&self, node: WorkerId) -> bool {
        self.declared.contains_key(&node)
    }

    pub(super) fn tally(&self, members: u64) -> Tally {
        self.tallies.get(&members).copied().unwrap_or_default()
    }

    /// Handles a request. Its leases begin before its change is recorded.
    pub(super) fn serve(
        &mut self,
        request: &InterestRequest,
        now: Duration,
    ) -> Result<InterestReply> {
        let InterestRequest { declaration, sequence, .. } = *request;
        let node = declaration.node;
        let members = self.declared.get(&node).filter(|it| it.id == declaration);
        let members = members.and_then(|it| it.members);
        let members = members.ok_or_else(|| Error::stale("the node's declaration has changed"))?;
        let hold = |(topic, lease): &(Topic, Duration)| {
            self.hold(*topic, Entry::lease(node, now.saturating_add(*lease), sequence), now)
        };
        let last_changes = request.holds.iter().map(hold).collect();
        let mut holders = Vec::new();
        let mut tokens = Vec::new();
        for topic in &request.topics {
            let before = holders.len();
            let entries = self.entries.get(topic).into_iter().flatten();
            let others = entries.filter(|it| !it.is_token && it.until > now && it.node != node);
            holders.extend(others.map(|it| it.node));
            if holders.len() == before && request.wants_tokens.contains(topic) {
                let until = now + TOKEN_LIFETIME;
                self.put(*topic, Entry { node, is_token: true, until, sequence });
                tokens.push(*topic);
            }
            if let Some(age) = request.changed {
                record_change(&mut self.changes, *topic, now.saturating_sub(age));
            }
        }
        holders.sort_unstable();
        holders.dedup();
        if now > self.swept + SWEEP_INTERVAL {
            self.remove_entries(|entry| entry.until < now);
            self.swept = now;
        }
        Ok(InterestReply { declarations: self.tally(members).sum, last_changes, holders, tokens })
    }

    /// Begins, extends or releases a lease, and returns when its topic last changed.
    fn hold(&mut self, topic: Topic, lease: Entry, now: Duration) -> Option<i64> {
        if lease.until > now {
            self.put(topic, lease);
        } else if let Some(entries) = self.entries.get_mut(&topic) {
            entries.retain(|it| !it.is_same_as(lease) || it.sequence > lease.sequence);
        }
        let entries = self.entries.get(&topic).into_iter().flatten();
        let tokens = entries.filter(|it| it.is_token && it.node != lease.node).map(|it| it.until);
        let last = tokens.chain(self.changes.get(&bucket(topic)).copied()).max()?;
        let micros = |time: Duration| i64::try_from(time.as_micros()).unwrap_or(i64::MAX);
        Some(micros(last) - micros(now))
    }

    fn put(&mut self, topic: Topic, new: Entry) {
        let entries = self.entries.entry(topic).or_default();
        match entries.iter_mut().find(|it| it.is_same_as(new)) {
            Some(it) => {
                (it.until, it.sequence) = (it.until.max(new.until), it.sequence.max(new.sequence))
            }
            None => entries.push(new),
        }
    }

    /// A token that is removed counts as a change at its end.
    fn remove_entries(&mut self, is_removed: impl Fn(&Entry) -> bool) {
        self.entries.retain(|topic, entries| {
            for token in entries.extract_if(.., |it| is_removed(it)).filter(|it| it.is_token) {
                record_change(&mut self.changes, *topic, token.until);
            }
            !entries.is_empty()
        });
    }

    fn count(&mut self, members: u64, id: DeclarationId, sign: i8) {
        let tally = self.tallies.entry(members).or_default();
        let digest = digest([id.node.0, id.instance, id.number]);
        tally.count = tally.count.saturating_add_signed(sign.into());
        tally.sum = tally.sum.wrapping_add(if sign > 0 { digest } else { digest.wrapping_neg() });
        if tally.count == 0 {
            self.tallies.remove(&members);
        }
    }
}

impl Entry {
    fn lease(node: WorkerId, until: Duration, sequence: u64) -> Self {
        Self { node, is_token: false, until, sequence }
    }

    fn is_same_as(self, other: Self) -> bool {
        (self.node, self.is_token) == (other.node, other.is_token)
    }
}

fn record_change(changes: &mut HashMap<u64, Duration>, topic: Topic, time: Duration) {
    let last = changes.entry(bucket(topic)).or_default();
    *last = time.max(*last);
}

/// Returns the bucket of a topic. A watermark has its own, because a late time would spread.
fn bucket(topic: Topic) -> u64 {
    if topic.is(TopicKind::Absences) { topic.0 } else { topic.0 % (8 * BUCKETS) }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TOPIC: Topic = Topic(TopicKind::Tree as u64);
    const LEASE: Duration = Duration::from_secs(60);

    fn id(node: u64, instance: u64, number: u64) -> DeclarationId {
        DeclarationId { node: WorkerId(node), instance, number }
    }

    fn declare(registry: &mut Registry, id: DeclarationId, members: Option<u64>) -> bool {
        let declaration =
            Declaration { id, members, holds: Vec::new(), has_yours: true, late_by: None };
        registry.declare(&declaration, Duration::ZERO)
    }

    fn registry() -> Registry {
        let mut registry = Registry::default();
        (1..=2).for_each(|node| _ = declare(&mut registry, id(node, 0, 1), Some(7)));
        registry
    }

    /// A request of node 1 for a lease, or else a change by node 2.
    fn request(sequence: u64, lease: Option<Duration>) -> InterestRequest {
        let topics = Vec::from_iter(lease.is_none().then_some(TOPIC));
        InterestRequest {
            declaration: id(if lease.is_some() { 1 } else { 2 }, 0, 1),
            sequence,
            holds: lease.map(|lease| (TOPIC, lease)).into_iter().collect(),
            changed: Some(Duration::ZERO),
            wants_tokens: topics.clone(),
            topics,
        }
    }

    #[test]
    fn a_late_release_does_not_end_a_later_lease() {
        let mut registry = registry();
        let mut serve =
            |sequence, lease| registry.serve(&request(sequence, lease), Duration::ZERO).unwrap();
        serve(2, Some(LEASE));
        serve(1, Some(Duration::ZERO));
        let reply = serve(1, None);
        assert_eq!((reply.holders, reply.tokens), (vec![WorkerId(1)], vec![]));
        serve(3, Some(Duration::ZERO));
        let reply = serve(2, None);
        assert_eq!((reply.holders, reply.tokens), (vec![], vec![TOPIC]));
    }

    #[test]
    fn a_lease_lasts_through_sweeps_until_it_ends_or_its_holder_leaves() {
        for (seconds, members, holders) in [(59, 2, 1), (60, 2, 0), (0, 1, 0)] {
            let mut registry = registry();
            registry.serve(&request(1, Some(LEASE)), Duration::ZERO).unwrap();
            registry.retain(&[2, 1].map(WorkerId).into_iter().take(members).collect());
            for _before_and_after_a_sweep in 0..2 {
                let reply = registry.serve(&request(1, None), Duration::from_secs(seconds));
                assert_eq!(reply.unwrap().holders.len(), holders, "after {seconds} s");
            }
            assert_eq!(registry.tally(7).count, members);
        }
    }

    #[test]
    fn a_token_counts_as_a_change_at_its_end_even_after_it_is_swept() {
        let mut registry = registry();
        registry.serve(&request(1, None), Duration::ZERO).unwrap();
        for (seconds, micros) in [(0, 250_000), (20, -19_750_000), (21, -20_750_000)] {
            let reply = registry.serve(&request(1, Some(LEASE)), Duration::from_secs(seconds));
            assert_eq!(reply.unwrap().last_changes, [Some(micros)]);
        }
    }

    #[test]
    fn a_late_declaration_does_not_undo_a_withdrawal_or_a_restart() {
        for withdrawal in [id(1, 0, 2), id(1, 9, 0)] {
            let mut registry = registry();
            assert!(declare(&mut registry, withdrawal, None));
            declare(&mut registry, id(1, 0, 1), Some(7));
            assert_eq!(registry.tally(7).count, 1);
            assert!(registry.serve(&request(1, Some(LEASE)), Duration::ZERO).is_err());
        }
    }
}
