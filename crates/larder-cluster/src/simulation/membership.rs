// SPDX-License-Identifier: Apache-2.0
//! Who counts as a member after nodes have died, left, moved, lost their state and been forgotten,
//! compared with a plain set of the nodes that should.

use std::collections::BTreeSet;

use larder_core::UnixMillis;
use larder_protocol::member::WorkerId;

use super::{CALM_S, PLACE_KEPT, World, for_each_seed, member};
use crate::{report::report, roster::Roster};

/// Rounds after which every running node has heard of a change.
const SPREAD_S: u64 = 4;

impl World {
    /// A cluster that has met, whose nodes name no address that is still in use.
    fn without_seeds(seed: u64, count: usize) -> Self {
        let mut world = Self { places: false, ..Self::new(seed, count) };
        world.pass(CALM_S);
        world.seeds.clear();
        world
    }

    fn pass(&mut self, seconds: u64) {
        (0..seconds).for_each(|_| self.round());
    }

    fn id(&self, at: usize) -> WorkerId {
        self.nodes[at].members.me.id
    }

    /// The nodes that a node shows to people and waits for, itself included; and those away.
    fn shown(&self, at: usize) -> (BTreeSet<String>, BTreeSet<String>) {
        let nodes = report(&self.nodes[at].members, self.now(at), UnixMillis(0));
        let away = nodes.iter().filter(|node| node.state == "away").map(|node| node.id.clone());
        (nodes.iter().map(|node| node.id.clone()).collect(), away.collect())
    }

    /// Starts a node that is down with an empty state directory.
    fn wipe(&mut self, at: usize) {
        let members = &mut self.nodes[at].members;
        (members.me.id, members.roster) = (WorkerId(self.random.next()), Roster::default());
        self.restart(at);
    }

    /// One random event at a node other than the first, which stays up and so knows all of them.
    fn event(&mut self, expected: &mut BTreeSet<WorkerId>) {
        let at = 1 + self.one_of(self.nodes.len() - 1);
        match (self.nodes[at].runs, self.random.below(4)) {
            (true, 0) => {
                self.nodes[at].members.leave();
                self.round();
                self.nodes[at].runs = false;
                expected.remove(&self.id(at));
            }
            (true, 1) => self.nodes[at].wall_ahead_ms += self.random.below(100_000_000),
            (true, _) => self.nodes[at].runs = false,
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
        if self.nodes[at].runs {
            expected.insert(self.id(at));
        }
    }

    /// Every running node reaches every other, and all have the same roster.
    fn assert_met(&self) {
        let running = self.running();
        let new = running.iter().map(|at| &self.nodes[*at]).filter(|node| !node.is_old);
        let digests: BTreeSet<u64> = new.map(|node| node.members.roster.digest()).collect();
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
        for at in self.running().into_iter().filter(|at| !self.nodes[*at].is_old) {
            assert_eq!(self.shown(at), right, "at node {at}");
        }
    }
}

fn run(seed: u64) {
    let count = 3 + usize::try_from(seed % 4).expect("small");
    let mut world = World::without_seeds(seed, count);
    let mut expected: BTreeSet<WorkerId> = (0..count).map(|at| member(at).id).collect();
    for _ in 0..8 {
        world.event(&mut expected);
        world.pass(SPREAD_S);
        world.assert_members(&expected);
    }
    // A power cut, after which the nodes start one by one in any order.
    let mut down = world.running();
    world.nodes.iter_mut().for_each(|node| node.runs = false);
    while !down.is_empty() {
        let at = down.swap_remove(world.one_of(down.len()));
        world.restart(at);
        world.pass(SPREAD_S);
        world.assert_members(&expected);
    }
    world.assert_met();
}

#[test]
fn simulated_clusters_count_exactly_their_members() {
    for_each_seed(run);
}

#[test]
fn both_sides_of_a_long_split_report_it_and_meet_again() {
    let mut world = World::without_seeds(1, 4);
    world
        .cut
        .extend([(0, 2), (0, 3), (1, 2), (1, 3)].into_iter().flat_map(|(a, b)| [(a, b), (b, a)]));
    world.pass(SPREAD_S);
    world.nodes.iter_mut().for_each(|node| node.ahead += PLACE_KEPT * 10_000);
    world.pass(SPREAD_S);
    for at in 0..4 {
        assert_eq!((world.nodes[at].members.others.len(), world.shown(at).1.len()), (1, 2));
    }
    world.calm();
    world.assert_met();
}

#[test]
fn a_known_node_that_moves_to_the_address_of_a_dead_one_does_not_replace_it() {
    let mut world = World::without_seeds(1, 3);
    (world.nodes[1].runs, world.nodes[2].runs) = (false, false);
    world.nodes[1].members.me.address = member(2).address;
    world.restart(1);
    world.pass(CALM_S);
    world.assert_members(&(0..3).map(|at| member(at).id).collect());
}

#[test]
fn nodes_without_a_roster_are_counted_found_and_forgotten() {
    let mut world = World::without_seeds(1, 4);
    let mut expected: BTreeSet<WorkerId> = (0..4).map(|at| member(at).id).collect();
    (world.nodes[2].is_old, world.nodes[3].is_old) = (true, true);
    world.nodes.iter_mut().for_each(|node| node.runs = false);
    (0..3).for_each(|at| world.restart(at));
    world.pass(CALM_S);
    world.assert_met();
    world.assert_members(&expected);
    world.nodes[0].members.forget(member(3).id);
    expected.remove(&member(3).id);
    world.pass(SPREAD_S);
    world.assert_members(&expected);
}
