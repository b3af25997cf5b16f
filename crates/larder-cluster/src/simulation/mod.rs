// SPDX-License-Identifier: Apache-2.0
//! Deterministic cluster simulation. Real [`Membership`] state machines run in a world where nodes
//! crash, freeze and restart, links fail in one direction, and clocks jump. The assertions are the
//! properties that readers on any node rely on. `membership` adds nodes that leave, move, lose
//! their state and are forgotten.
//!
//! `LARDER_TEST_SEEDS=5000 cargo nextest run --workspace --release -E 'test(simulated)'` sets the
//! number of seeds. `LARDER_TEST_SEED=17` runs a single seed.

mod membership;
mod twins;

use std::{
    cell::RefCell,
    collections::{BTreeMap, BTreeSet, HashMap},
    time::Duration,
};

use larder_core::{FileId, Random, SegmentIndex, UnixMillis};
use larder_protocol::{
    member::{Member, WorkerId},
    ring::Slot,
};

use crate::{
    members::{Membership, RING_GRACE_PERIOD},
    rings::Rings,
    wire::{Hello, NodeInfo},
};

const SEEDS: u64 = 200;
/// Fault-free seconds after which all nodes must agree.
const CONVERGENCE_S: u64 = 12;
const PIECES: u32 = 40;

struct Node {
    members: Membership,
    is_running: bool,
    frozen: bool,
    /// How far the node's wall clock and monotonic clock are ahead of simulated time.
    wall_ahead_ms: u64,
    ahead: Duration,
    /// The cached version of each piece.
    cache: BTreeMap<u32, u32>,
}

struct World {
    random: Random,
    seconds: u64,
    nodes: Vec<Node>,
    /// The addresses that every node is configured to join.
    seeds: Vec<String>,
    /// Whether rounds rebuild the rings, which dominates their run time.
    builds_rings: bool,
    /// The broken links, as (sender, receiver).
    cut: BTreeSet<(usize, usize)>,
    /// The current version of each piece, and how often it was fetched from the backing store.
    versions: [u32; PIECES as usize],
    fetches: [u32; PIECES as usize],
}

thread_local! {
    /// Memoized rings. Building them dominates the run time, and equal members give equal rings.
    static RINGS: RefCell<HashMap<Vec<Member>, Rings>> = RefCell::default();
}

fn slot(piece: u32) -> Slot {
    Slot::of_segment(FileId(u128::from(piece) << 90 | 7), SegmentIndex(0))
}

fn member(at: usize) -> Member {
    let id = WorkerId(at as u64 * 977 + 13);
    let address = format!("10.0.0.{at}:9712");
    Member { id, weight: 1 + at as u32 % 3, address, ..Member::default() }
}

impl World {
    fn new(seed: u64, count: usize) -> Self {
        let random = Random::seeded(seed);
        let node = |at| Node {
            members: Membership::new(
                member(at),
                NodeInfo { instance: at as u64 + 1, ..NodeInfo::default() },
            ),
            is_running: true,
            frozen: false,
            wall_ahead_ms: 0,
            ahead: Duration::ZERO,
            cache: BTreeMap::new(),
        };
        Self {
            random,
            seconds: 1_000,
            nodes: (0..count).map(node).collect(),
            seeds: [0, 1].map(|at| member(at).address).into(),
            builds_rings: true,
            cut: BTreeSet::new(),
            versions: [1; PIECES as usize],
            fetches: [0; PIECES as usize],
        }
    }

    fn random_index(&self, count: usize) -> usize {
        usize::try_from(self.random.below(count as u64)).expect("small")
    }

    fn now(&self, at: usize) -> Duration {
        Duration::from_secs(self.seconds) + self.nodes[at].ahead
    }

    fn can_reach(&self, from: usize, to: usize) -> bool {
        let one = &self.nodes[from];
        let other = &self.nodes[to];
        let is_cut = self.cut.contains(&(from, to)) || self.cut.contains(&(to, from));
        one.is_running && !one.frozen && other.is_running && !other.frozen && !is_cut
    }

    /// Returns the running node that listens on `address`.
    fn node_at(&self, address: &str) -> Option<usize> {
        self.nodes.iter().position(|node| node.is_running && node.members.me.address == address)
    }

    fn hello(&self, from: usize, to: usize) -> Hello {
        let address = &self.nodes[to].members.me.address;
        self.nodes[from].members.hello(address, self.now(from))
    }

    fn heartbeat(&mut self, from: usize, to: usize) {
        let there = self.nodes[to].members.me.address.clone();
        let hello = self.hello(from, to);
        // The request may be delivered even if the reply is lost.
        let is_delivered =
            self.nodes[to].is_running && !self.nodes[to].frozen && !self.cut.contains(&(from, to));
        if is_delivered {
            let now = self.now(to);
            self.nodes[to].members.on_hello(hello, now);
        }
        let now = self.now(from);
        if self.can_reach(from, to) {
            let hello = self.hello(to, from);
            self.nodes[from].members.on_reply(hello, now);
        } else {
            self.nodes[from].members.mark_away(&there);
        }
    }

    /// Simulates one second on all nodes.
    fn round(&mut self) {
        self.seconds += 1;
        for from in 0..self.nodes.len() {
            if !self.nodes[from].is_running || self.nodes[from].frozen {
                continue;
            }
            let now =
                UnixMillis((self.seconds * 1000 + self.nodes[from].wall_ahead_ms).cast_signed());
            self.nodes[from].members.about.now = now;
            let mut targets = self.nodes[from].members.next_heartbeat_targets();
            targets.extend(self.seeds.iter().cloned());
            for address in targets.into_iter().collect::<BTreeSet<_>>() {
                match self.node_at(&address) {
                    Some(to) if to == from => {}
                    Some(to) => self.heartbeat(from, to),
                    None => drop(self.nodes[from].members.mark_away(&address)),
                }
            }
            let now = self.now(from);
            self.nodes[from].members.expire_peers(now);
            if self.builds_rings {
                self.rebuild_rings(from);
            }
        }
    }

    fn rebuild_rings(&mut self, at: usize) {
        if let Some((change, members)) = self.nodes[at].members.pending_ring_update() {
            let rings = RINGS.with_borrow_mut(|known| {
                known.entry(members).or_insert_with_key(|members| Rings::new(members)).clone()
            });
            self.nodes[at].members.set_rings(change, rings);
        }
    }

    fn inject_fault(&mut self) {
        let at = self.random_index(self.nodes.len());
        let other = self.random_index(self.nodes.len());
        match self.random.below(9) {
            0 => self.nodes[at].is_running = false,
            1 => self.nodes[at].frozen = true,
            2 | 3 => self.restart(at),
            4 => self.nodes[at].frozen = false,
            5 => drop(self.cut.insert((at, other))),
            6 => self.cut.retain(|link| link.0 != at),
            7 => self.nodes[at].wall_ahead_ms += self.random.below(100_000_000),
            // The process or its machine was suspended.
            _ => self.nodes[at].ahead += Duration::from_secs(self.random.below(2_000)),
        }
    }

    /// Restarts a stopped node with the same ID, cache and persisted roster.
    fn restart(&mut self, at: usize) {
        if !self.nodes[at].is_running {
            let instance = self.random.next();
            let about = NodeInfo { instance, ..NodeInfo::default() };
            let members = &mut self.nodes[at].members;
            let roster = members.roster.clone();
            let me = Member { leaves: false, ..members.me.clone() };
            *members = Membership::restore(me, about, Some(roster), &[]);
            (self.nodes[at].is_running, self.nodes[at].frozen) = (true, false);
        }
    }

    /// Reads the current version of a piece on node `at`, choosing peers as the worker does.
    fn read(&mut self, at: usize, piece: u32) {
        for _ in 0..4 {
            let Some(owner) = self.nodes[at].members.owner(slot(piece)) else { break };
            let owner = (0..self.nodes.len()).find(|at| member(*at).id == owner);
            let owner = owner.expect("the owner is a known node");
            assert_ne!(owner, at, "a node sent a request to itself");
            if self.can_reach(at, owner) {
                self.fetch(owner, piece);
                return;
            }
            self.nodes[at].members.mark_away(&member(owner).address);
        }
        self.fetch(at, piece);
    }

    /// Ensures that node `at` has the piece, getting it from a previous holder or else the backing
    /// store.
    fn fetch(&mut self, at: usize, piece: u32) {
        let version = self.versions[piece as usize];
        if self.nodes[at].cache.get(&piece) == Some(&version) {
            return;
        }
        let holders = self.nodes[at].members.holders(slot(piece));
        let has = |holder: &WorkerId| {
            let holder = (0..self.nodes.len()).find(|at| member(*at).id == *holder);
            let holder = holder.expect("the holder is a known node");
            assert_ne!(holder, at, "a node sent a request to itself");
            self.can_reach(at, holder) && self.nodes[holder].cache.get(&piece) == Some(&version)
        };
        if !holders.iter().any(has) {
            self.fetches[piece as usize] += 1;
        }
        self.nodes[at].cache.insert(piece, version);
    }

    fn running(&self) -> Vec<usize> {
        (0..self.nodes.len()).filter(|at| self.nodes[*at].is_running).collect()
    }

    /// Repairs all links, unfreezes all nodes, and runs long enough for them to converge.
    fn heal(&mut self) {
        self.cut.clear();
        self.nodes.iter_mut().for_each(|node| node.frozen = false);
        (0..CONVERGENCE_S).for_each(|_| self.round());
    }

    /// Asserts that all running nodes reach each other and agree on the owner of every piece.
    fn assert_agreed(&self) {
        let running = self.running();
        for at in &running {
            let members = &self.nodes[*at].members;
            for other in running.iter().filter(|other| *other != at) {
                let known = members.peers.get(&self.nodes[*other].members.me.id);
                let known = known.unwrap_or_else(|| panic!("{at} does not know {other}"));
                assert!(!known.is_away, "{at} does not reach {other}");
                assert!(known.disagrees_since.is_none(), "{at} and {other} have different views");
            }
            assert_eq!(members.confirmed_twins(self.now(*at)).count(), 0, "{at} sees a twin");
        }
        for piece in 0..PIECES {
            let owner = |at: &usize| {
                let members = &self.nodes[*at].members;
                members.owner(slot(piece)).unwrap_or(members.me.id)
            };
            let owners: BTreeSet<WorkerId> = running.iter().map(owner).collect();
            assert!(owners.len() <= 1, "piece {piece} has owners {owners:?}");
        }
    }
}

fn run(seed: u64) {
    let count = 2 + usize::try_from(seed % 6).expect("small");
    let mut world = World::new(seed, count);
    (0..CONVERGENCE_S).for_each(|_| world.round());
    world.assert_agreed();
    for _ in 0..60 {
        if world.random.below(3) == 0 {
            world.inject_fault();
        }
        world.round();
        for _ in 0..10 {
            let piece = world.random_index(PIECES as usize);
            if world.random.below(20) == 0 {
                world.versions[piece] += 1;
                world.fetches[piece] = 0;
            }
            let running = world.running();
            if let Some(at) = running.get(world.random_index(running.len().max(1))) {
                world.read(*at, piece as u32);
            }
            let fetches = world.fetches[piece];
            let nodes = world.nodes.len() as u32;
            assert!(fetches <= nodes, "{fetches} fetches of one version, by {nodes} nodes");
        }
    }
    world.heal();
    world.assert_agreed();
    // After convergence, each new version is fetched exactly once, wherever it is read.
    world.versions.iter_mut().for_each(|version| *version += 1);
    world.fetches = [0; PIECES as usize];
    for at in world.running() {
        (0..PIECES).for_each(|piece| world.read(at, piece));
    }
    let expected = u32::from(!world.running().is_empty());
    assert!(world.fetches.iter().all(|fetches| *fetches == expected), "{:?}", world.fetches);
}

fn from_environment(name: &str) -> Option<u64> {
    std::env::var(name).ok().map(|text| text.parse().expect("a number"))
}

fn for_each_seed(run: fn(u64)) {
    let first = from_environment("LARDER_TEST_FIRST_SEED").unwrap_or(0);
    let seeds = match from_environment("LARDER_TEST_SEED") {
        Some(seed) => seed..seed + 1,
        None => first..first + from_environment("LARDER_TEST_SEEDS").unwrap_or(SEEDS),
    };
    for seed in seeds {
        let failed = std::panic::catch_unwind(|| run(seed)).is_err();
        assert!(!failed, "reproduce with LARDER_TEST_SEED={seed}");
    }
}

#[test]
fn simulated_clusters_converge_after_faults_and_fetch_once() {
    for_each_seed(run);
}

#[test]
fn outage_moves_only_the_pieces_of_the_failed_node() {
    let mut world = World::new(1, 4);
    (0..CONVERGENCE_S).for_each(|_| world.round());
    let owners = |world: &World| -> Vec<WorkerId> {
        let members = &world.nodes[0].members;
        (0..PIECES).map(|piece| members.owner(slot(piece)).unwrap_or(members.me.id)).collect()
    };
    let before = owners(&world);
    let gone = member(2).id;
    assert!(before.contains(&gone));
    world.nodes[2].is_running = false;
    (0..20).for_each(|_| world.round());
    let while_away = owners(&world);
    let moved = |after: &[WorkerId]| {
        before.iter().zip(after).filter(|(one, other)| one != other).all(|(one, _)| *one == gone)
    };
    assert!(!while_away.contains(&gone) && moved(&while_away));
    world.restart(2);
    (0..CONVERGENCE_S).for_each(|_| world.round());
    assert_eq!(owners(&world), before);
    world.nodes[2].is_running = false;
    (0..RING_GRACE_PERIOD.as_secs() + 5).for_each(|_| world.round());
    assert_eq!(world.nodes[0].members.peers.len(), 2, "the node was removed from the ring");
    assert!(moved(&owners(&world)));
}

#[test]
fn leaving_node_gives_up_ownership_but_remains_a_holder() {
    let mut world = World::new(1, 4);
    (0..CONVERGENCE_S).for_each(|_| world.round());
    let owned = |world: &World, at: usize| -> Vec<u32> {
        let is_own = |piece: &u32| world.nodes[at].members.owner(slot(*piece)).is_none();
        (0..PIECES).filter(is_own).collect()
    };
    let had = owned(&world, 2);
    assert!(!had.is_empty());
    world.nodes[2].members.leave();
    world.rebuild_rings(2);
    world.round();
    world.round();
    for piece in 0..PIECES {
        let successor = world.nodes[2].members.successor(slot(piece));
        assert_eq!(successor.is_some(), had.contains(&piece));
        if let Some(successor) = successor {
            let successor = (0..4).find(|at| member(*at).id == successor).expect("a node");
            assert!(
                owned(&world, successor).contains(&piece),
                "the successor knows that it is the owner"
            );
            let holders = world.nodes[successor].members.holders(slot(piece));
            assert_eq!(holders.first(), Some(&member(2).id));
        }
    }
}

/// Measures the cost of gossip in large clusters, for `docs/benchmarks.md`: `cargo test --release
/// -p larder-cluster many_members -- --ignored --nocapture`.
#[test]
#[ignore = "benchmark; run in release mode"]
fn many_members() {
    for count in [100, 1_000] {
        let before = memory();
        let mut members: Vec<Membership> =
            (0..count).map(|at| Membership::new(member(at), NodeInfo::default())).collect();
        let at_address: HashMap<String, usize> =
            (0..count).map(|at| (member(at).address, at)).collect();
        let mut bytes = 0;
        let mut agreed = None;
        let mut last = 0;
        for second in 1..200_u64 {
            let now = Duration::from_secs(second);
            last = 0;
            for from in 0..count {
                let mut targets = members[from].next_heartbeat_targets();
                targets.push(member(0).address);
                for address in targets {
                    let to = at_address[&address];
                    if to != from {
                        let hello = members[from].hello(&address, now);
                        last += serde_json::to_vec(&hello).expect("a hello serializes").len();
                        members[to].on_hello(hello, now);
                        let hello = members[to].hello(&member(from).address, now);
                        last += serde_json::to_vec(&hello).expect("a hello serializes").len();
                        members[from].on_reply(hello, now);
                    }
                }
            }
            bytes += last;
            let all = |one: &Membership| one.peers.values().filter(|o| !o.is_away).count() + 1;
            if members.iter().all(|one| all(one) == count) {
                agreed.get_or_insert((second, bytes));
                if last < bytes / usize::try_from(second).expect("small") / 4 {
                    break;
                }
            }
        }
        let (seconds, until_then) = agreed.expect("the nodes converge");
        println!(
            "{count} members: converged after {seconds} s and {} KB each; then {} KB/s and {} KB \
             of memory each",
            until_then / count / 1000,
            last / count / 1000,
            memory().saturating_sub(before) / count / 1000,
        );
    }
}

/// Returns the resident memory of this process in bytes.
fn memory() -> usize {
    let statm = std::fs::read_to_string("/proc/self/statm").expect("statm is readable");
    let pages = statm.split(' ').nth(1).and_then(|pages| pages.parse::<usize>().ok());
    pages.expect("a number") * 4096
}
