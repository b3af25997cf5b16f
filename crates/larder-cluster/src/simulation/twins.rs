// SPDX-License-Identifier: Apache-2.0
//! Checks that processes with one node ID notice each other, and that no restart looks like them.

use std::collections::BTreeSet;

use super::{CONVERGENCE_S, World};

/// A seed only chooses among a few situations.
const SEEDS: u64 = 24;

impl World {
    /// Creates a converged cluster whose last node is stopped, and has the state of node 2.
    fn with_copy(seed: u64) -> (Self, usize) {
        let count = 4 + usize::try_from(seed % 4).expect("small");
        let mut world = Self { builds_rings: false, ..Self::new(seed, count) };
        let copy = count - 1;
        world.nodes[copy].is_running = false;
        world.pass(CONVERGENCE_S);
        world.nodes[copy].members.me.id = world.nodes[2].members.me.id;
        // The copy may have been made before the node joined.
        if world.random.below(2) == 0 {
            world.nodes[copy].members.roster = world.nodes[2].members.roster.clone();
        }
        (world, copy)
    }

    fn pass(&mut self, seconds: u64) {
        (0..seconds).for_each(|_| self.round());
    }

    /// Returns the running nodes that know of a twin of node 2.
    fn aware(&self) -> Vec<usize> {
        let id = self.nodes[2].members.me.id;
        let mut running = self.running();
        running.retain(|at| self.nodes[*at].members.has_twin(id, self.now(*at)));
        running
    }

    /// Returns the addresses that must confirm a change on node `at`, and its own.
    fn confirming(&self, at: usize) -> BTreeSet<&String> {
        let members = &self.nodes[at].members;
        let peers = members.current().map(|peer| &peer.member.address);
        peers.chain(members.running_twins().map(|it| it.0)).chain([&members.me.address]).collect()
    }
}

#[test]
fn every_node_counts_both_twins_even_if_they_cannot_reach_each_other() {
    for seed in 0..SEEDS {
        let (mut world, copy) = World::with_copy(seed);
        if world.random.below(2) == 0 {
            world.cut.extend([(2, copy), (copy, 2)]);
        }
        world.restart(copy);
        world.pass(CONVERGENCE_S);
        for second in 0..40 {
            if second == 10 {
                let silent = if world.random.below(2) == 0 { 2 } else { copy };
                world.nodes[silent].frozen = true;
            }
            world.round();
            assert_eq!(world.aware(), world.running());
            for at in world.running() {
                assert_eq!(world.confirming(at).len(), world.nodes.len(), "on {at}");
            }
        }
    }
}

#[test]
fn twins_with_one_address_both_learn_of_it() {
    for seed in 0..SEEDS {
        let (mut world, copy) = World::with_copy(seed);
        world.nodes[copy].members.me.address = world.nodes[2].members.me.address.clone();
        world.restart(copy);
        world.pass(CONVERGENCE_S);
        assert_eq!(world.aware(), world.running());
        world.nodes[copy].is_running = false;
        world.pass(30);
        assert_eq!(world.aware(), [0_usize; 0]);
    }
}

#[test]
fn a_node_that_moves_at_once_is_no_twin() {
    for seed in 0..SEEDS {
        let (mut world, copy) = World::with_copy(seed);
        world.nodes[2].is_running = false;
        world.restart(copy);
        // Its first hello arrives before anybody has missed the old process.
        world.heartbeat(copy, 0);
        for _ in 0..CONVERGENCE_S {
            world.round();
            assert_eq!(world.aware(), [0_usize; 0]);
        }
        assert_eq!(world.confirming(0).len(), world.nodes.len() - 1);
    }
}
