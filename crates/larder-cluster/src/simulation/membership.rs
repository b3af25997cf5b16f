// SPDX-License-Identifier: Apache-2.0
//! Checks the reported members against a simple model while nodes die, leave, move, lose their
//! state and are forgotten.

use std::collections::BTreeSet;

use larder_core::UnixMillis;
use larder_protocol::member::WorkerId;

use super::{CONVERGENCE_S, RING_GRACE_PERIOD, World, for_each_seed, member};
use crate::{report::report, roster::Roster};

/// Rounds after which gossip has carried a change to every running node.
const GOSSIP_S: u64 = 4;

impl World {
    /// Creates a converged cluster, then removes its seed addresses.
    fn without_seeds(seed: u64, count: usize) -> Self {
        let mut world = Self { builds_rings: false, ..Self::new(seed, count) };
        world.advance(CONVERGENCE_S);
        world.seeds.clear();
        world
    }

    fn advance(&mut self, seconds: u64) {
        (0..seconds).for_each(|_| self.round());
    }

    fn id(&self, at: usize) -> WorkerId {
        self.nodes[at].members.me.id
    }

    /// Returns two sets of node IDs from the status report of node `at`: all members (including
    /// itself), and the members that are away.
    fn reported_members(&self, at: usize) -> (BTreeSet<String>, BTreeSet<String>) {
        // At this time no member is new enough to count as joining.
        let nodes = report(&self.nodes[at].members, self.now(at), UnixMillis(i64::MAX / 2));
        let away = nodes.iter().filter(|node| node.state == "away").map(|node| node.id.clone());
        (nodes.iter().map(|node| node.id.clone()).collect(), away.collect())
    }

    /// Restarts a stopped node with an empty state directory.
    fn wipe(&mut self, at: usize) {
        let members = &mut self.nodes[at].members;
        (members.me.id, members.roster) = (WorkerId(self.random.next()), Roster::default());
        self.restart(at);
    }

    /// Applies a random event to any node but the first, which stays up and so knows all members.
    fn event(&mut self, expected: &mut BTreeSet<WorkerId>) {
        let at = 1 + self.random_index(self.nodes.len() - 1);
        match (self.nodes[at].is_running, self.random.below(4)) {
            (true, 0) => {
                self.nodes[at].members.leave();
                self.round();
                self.nodes[at].is_running = false;
                expected.remove(&self.id(at));
            }
            (true, 1) => self.nodes[at].wall_ahead_ms += self.random.below(100_000_000),
            (true, _) => self.nodes[at].is_running = false,
            (false, 0) => {
                let id = self.id(at);
                self.nodes[0].members.forget(id);
                expected.remove(&id);
            }
            (false, 1) if expected.remove(&self.id(at)) => self.wipe(at),
            (false, choice) => {
                if choice == 2 {
                    self.nodes[at].members.me.address = format!("10.1.{at}.{}:9712", self.seconds);
                }
                self.restart(at);
            }
        }
        if self.nodes[at].is_running {
            expected.insert(self.id(at));
        }
    }

    /// Asserts that all running nodes reach each other and have the same roster.
    fn assert_converged(&self) {
        let running = self.running();
        let digests: BTreeSet<u64> =
            running.iter().map(|at| self.nodes[*at].members.roster.digest()).collect();
        assert_eq!(digests.len(), 1);
        for at in &running {
            let here = self.nodes[*at].members.current().filter(|other| !other.is_away);
            assert_eq!(here.count(), running.len() - 1, "at node {at}");
        }
    }

    fn assert_members(&self, expected: &BTreeSet<WorkerId>) {
        let running: BTreeSet<WorkerId> = self.running().iter().map(|at| self.id(*at)).collect();
        let all = expected.iter().map(ToString::to_string).collect();
        let away = expected.difference(&running).map(ToString::to_string).collect();
        let right = (all, away);
        for at in self.running() {
            assert_eq!(self.reported_members(at), right, "at node {at}");
        }
    }
}

fn run(seed: u64) {
    let count = 3 + usize::try_from(seed % 4).expect("small");
    let mut world = World::without_seeds(seed, count);
    let mut expected: BTreeSet<WorkerId> = (0..count).map(|at| member(at).id).collect();
    for _ in 0..8 {
        world.event(&mut expected);
        world.advance(GOSSIP_S);
        world.assert_members(&expected);
    }
    // Simulate a power cut, after which the nodes restart one by one in random order.
    let mut down = world.running();
    world.nodes.iter_mut().for_each(|node| node.is_running = false);
    while !down.is_empty() {
        let at = down.swap_remove(world.random_index(down.len()));
        world.restart(at);
        world.advance(GOSSIP_S);
        world.assert_members(&expected);
    }
    world.assert_converged();
}

#[test]
fn simulated_clusters_count_exactly_their_members() {
    for_each_seed(run);
}

#[test]
fn long_partition_is_reported_on_both_sides_and_heals() {
    let mut world = World::without_seeds(1, 4);
    world
        .cut
        .extend([(0, 2), (0, 3), (1, 2), (1, 3)].into_iter().flat_map(|(a, b)| [(a, b), (b, a)]));
    world.advance(GOSSIP_S);
    world.nodes.iter_mut().for_each(|node| node.ahead += RING_GRACE_PERIOD * 10_000);
    world.advance(GOSSIP_S);
    for at in 0..4 {
        assert_eq!(
            (world.nodes[at].members.peers.len(), world.reported_members(at).1.len()),
            (1, 2)
        );
    }
    world.heal();
    world.assert_converged();
}

#[test]
fn a_known_node_that_moves_to_the_address_of_a_dead_one_does_not_replace_it() {
    let mut world = World::without_seeds(1, 3);
    (world.nodes[1].is_running, world.nodes[2].is_running) = (false, false);
    world.nodes[1].members.me.address = member(2).address;
    world.restart(1);
    world.advance(CONVERGENCE_S);
    world.assert_members(&(0..3).map(|at| member(at).id).collect());
}

#[test]
fn cache_only_node_owns_nothing_and_is_forgotten_once_it_is_gone() {
    let mut world = World::new(1, 4);
    world.nodes[3].members.me.weight = 0;
    world.advance(CONVERGENCE_S);
    let owner = world.id(2);
    let cache = world.id(3);
    for node in &world.nodes {
        let owner_of = |piece| node.members.owner(super::slot(piece)).unwrap_or(node.members.me.id);
        let owners: BTreeSet<_> = (0..super::PIECES).map(owner_of).collect();
        assert!(owners.contains(&owner) && !owners.contains(&cache));
    }
    world.builds_rings = false;
    (world.nodes[2].is_running, world.nodes[3].is_running) = (false, false);
    world.advance(RING_GRACE_PERIOD.as_secs() + GOSSIP_S + 1);
    assert_eq!(world.reported_members(0).1, BTreeSet::from([owner.to_string()]));
    world.restart(3);
    world.advance(CONVERGENCE_S);
    assert!(world.reported_members(0).0.contains(&cache.to_string()));
}

#[test]
fn cache_only_node_with_queued_changes_is_not_forgotten() {
    let mut world = World::new(1, 3);
    world.nodes[2].members.me.weight = 0;
    world.advance(CONVERGENCE_S);
    let cache = world.id(2);
    world.nodes.iter_mut().for_each(|node| _ = node.members.queue_holders.insert(cache));
    world.builds_rings = false;
    world.nodes[2].is_running = false;
    world.advance(RING_GRACE_PERIOD.as_secs() + GOSSIP_S + 1);
    assert_eq!(world.reported_members(0).1, BTreeSet::from([cache.to_string()]));
}
