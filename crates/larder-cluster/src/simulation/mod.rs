// SPDX-License-Identifier: Apache-2.0
//! Clusters in one process: real [`Members`], and a world in which nodes crash, freeze, come back,
//! lose single directions of their links and have clocks that jump. What is asserted is what the
//! reader of any node relies on. `membership` adds nodes that leave, move, lose their state and are
//! forgotten.
//!
//! `LARDER_TEST_SEEDS=5000 cargo nextest run --workspace --release -E 'test(simulated)'` runs as
//! many as wanted, and `LARDER_TEST_SEED=17` one alone.

mod membership;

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
    members::{Members, PLACE_KEPT},
    rings::Rings,
    roster::Roster,
    speak::{About, Hello},
};

const SEEDS: u64 = 200;
/// All that is unrest ends this long before nodes must agree.
const CALM_S: u64 = 12;
const PIECES: u32 = 40;

struct Node {
    members: Members,
    runs: bool,
    frozen: bool,
    /// Its clocks are ahead of the world's.
    wall_ahead_ms: u64,
    ahead: Duration,
    /// Pieces by the version that it has.
    cache: BTreeMap<u32, u32>,
    /// It is of a release without a roster: it sends none, and keeps none across a restart.
    is_old: bool,
}

struct World {
    random: Random,
    seconds: u64,
    nodes: Vec<Node>,
    /// The addresses that every node is configured to join.
    seeds: Vec<String>,
    /// Whether rounds compute who owns what, which takes most of their time.
    places: bool,
    /// From whom to whom nothing comes through.
    cut: BTreeSet<(usize, usize)>,
    /// The current version of each piece, and how often the store was asked for it.
    versions: [u32; PIECES as usize],
    fetches: [u32; PIECES as usize],
}

thread_local! {
    /// All nodes compute the same of the same members, which takes most of the time here.
    static RINGS: RefCell<HashMap<Vec<Member>, Rings>> = RefCell::default();
}

fn slot(piece: u32) -> Slot {
    Slot::of_segment(FileId(u128::from(piece) << 90 | 7), SegmentIndex(0))
}

fn member(at: usize) -> Member {
    let (id, address) = (WorkerId(at as u64 * 977 + 13), format!("10.0.0.{at}:9712"));
    Member { id, weight: 1 + at as u32 % 3, address, ..Member::default() }
}

impl World {
    fn new(seed: u64, count: usize) -> Self {
        let random = Random::seeded(seed);
        let node = |at| Node {
            members: Members::new(
                member(at),
                About { instance: at as u64 + 1, ..About::default() },
            ),
            runs: true,
            frozen: false,
            wall_ahead_ms: 0,
            ahead: Duration::ZERO,
            cache: BTreeMap::new(),
            is_old: false,
        };
        Self {
            random,
            seconds: 1_000,
            nodes: (0..count).map(node).collect(),
            seeds: [0, 1].map(|at| member(at).address).into(),
            places: true,
            cut: BTreeSet::new(),
            versions: [1; PIECES as usize],
            fetches: [0; PIECES as usize],
        }
    }

    fn one_of(&self, count: usize) -> usize {
        usize::try_from(self.random.below(count as u64)).expect("small")
    }

    fn now(&self, at: usize) -> Duration {
        Duration::from_secs(self.seconds) + self.nodes[at].ahead
    }

    fn answers(&self, from: usize, to: usize) -> bool {
        let (one, other) = (&self.nodes[from], &self.nodes[to]);
        let is_cut = self.cut.contains(&(from, to)) || self.cut.contains(&(to, from));
        one.runs && !one.frozen && other.runs && !other.frozen && !is_cut
    }

    /// The node that listens at an address.
    fn node_at(&self, address: &str) -> Option<usize> {
        self.nodes.iter().position(|node| node.runs && node.members.me.address == address)
    }

    fn hello(&self, from: usize, to: usize) -> Hello {
        let mut hello = self.nodes[from].members.hello(&self.nodes[to].members.me.address);
        hello.roster.take_if(|_| self.nodes[from].is_old || self.nodes[to].is_old);
        hello
    }

    fn greet(&mut self, from: usize, to: usize) {
        let (there, hello) = (self.nodes[to].members.me.address.clone(), self.hello(from, to));
        // What is said gets through although no answer comes back.
        let hears =
            self.nodes[to].runs && !self.nodes[to].frozen && !self.cut.contains(&(from, to));
        if hears {
            let now = self.now(to);
            self.nodes[to].members.called(hello, now);
        }
        let now = self.now(from);
        if self.answers(from, to) {
            let hello = self.hello(to, from);
            self.nodes[from].members.answered(hello, now);
        } else {
            self.nodes[from].members.missed(&there);
        }
    }

    /// One second of all nodes.
    fn round(&mut self) {
        self.seconds += 1;
        for from in 0..self.nodes.len() {
            if !self.nodes[from].runs || self.nodes[from].frozen {
                continue;
            }
            let now =
                UnixMillis((self.seconds * 1000 + self.nodes[from].wall_ahead_ms).cast_signed());
            self.nodes[from].members.about.now = now;
            let mut greeted = self.nodes[from].members.next_greeted();
            greeted.extend(self.seeds.iter().cloned());
            for address in greeted.into_iter().collect::<BTreeSet<_>>() {
                match self.node_at(&address) {
                    Some(to) if to == from => {}
                    Some(to) => self.greet(from, to),
                    None => drop(self.nodes[from].members.missed(&address)),
                }
            }
            let now = self.now(from);
            self.nodes[from].members.forget_lost(now);
            if self.places {
                self.place(from);
            }
        }
    }

    fn place(&mut self, at: usize) {
        if let Some((change, members)) = self.nodes[at].members.to_place() {
            let rings = RINGS.with_borrow_mut(|known| {
                known.entry(members).or_insert_with_key(|members| Rings::of(members)).clone()
            });
            self.nodes[at].members.place(change, rings);
        }
    }

    fn trouble(&mut self) {
        let at = self.one_of(self.nodes.len());
        let other = self.one_of(self.nodes.len());
        match self.random.below(9) {
            0 => self.nodes[at].runs = false,
            1 => self.nodes[at].frozen = true,
            2 | 3 => self.restart(at),
            4 => self.nodes[at].frozen = false,
            5 => drop(self.cut.insert((at, other))),
            6 => self.cut.retain(|link| link.0 != at),
            7 => self.nodes[at].wall_ahead_ms += self.random.below(100_000_000),
            // It slept, or its machine did.
            _ => self.nodes[at].ahead += Duration::from_secs(self.random.below(2_000)),
        }
    }

    /// A new process with the same identity, and the cache and the roster that are on its disk.
    fn restart(&mut self, at: usize) {
        if !self.nodes[at].runs {
            let instance = self.random.next();
            let about = About { instance, ..About::default() };
            let Node { members, is_old, .. } = &mut self.nodes[at];
            let roster = if *is_old { Roster::default() } else { members.roster.clone() };
            let me = Member { leaves: false, ..members.me.clone() };
            *members = Members::restore(me, about, Some(roster), &[]);
            (self.nodes[at].runs, self.nodes[at].frozen) = (true, false);
        }
    }

    /// A reader at `at` wants the current version of a piece: as the worker chooses whom to ask.
    fn read(&mut self, at: usize, piece: u32) {
        for _ in 0..4 {
            let Some(owner) = self.nodes[at].members.owner(slot(piece)) else { break };
            let owner = (0..self.nodes.len()).find(|at| member(*at).id == owner);
            let owner = owner.expect("only nodes own anything");
            assert_ne!(owner, at, "a node asks itself");
            if self.answers(at, owner) {
                self.fetch(owner, piece);
                return;
            }
            self.nodes[at].members.missed(&member(owner).address);
        }
        self.fetch(at, piece);
    }

    /// The owner has the piece, or has it from one who had it, or asks the store.
    fn fetch(&mut self, at: usize, piece: u32) {
        let version = self.versions[piece as usize];
        if self.nodes[at].cache.get(&piece) == Some(&version) {
            return;
        }
        let holders = self.nodes[at].members.holders(slot(piece));
        let has = |holder: &WorkerId| {
            let holder = (0..self.nodes.len()).find(|at| member(*at).id == *holder);
            let holder = holder.expect("only nodes hold anything");
            assert_ne!(holder, at, "a node asks itself");
            self.answers(at, holder) && self.nodes[holder].cache.get(&piece) == Some(&version)
        };
        if !holders.iter().any(has) {
            self.fetches[piece as usize] += 1;
        }
        self.nodes[at].cache.insert(piece, version);
    }

    fn running(&self) -> Vec<usize> {
        (0..self.nodes.len()).filter(|at| self.nodes[*at].runs).collect()
    }

    /// All faults end; returns when nodes have had time to meet.
    fn calm(&mut self) {
        self.cut.clear();
        self.nodes.iter_mut().for_each(|node| node.frozen = false);
        (0..CALM_S).for_each(|_| self.round());
    }

    /// Every running node knows every other, and all place everything alike.
    fn assert_agreed(&self) {
        let running = self.running();
        for at in &running {
            let members = &self.nodes[*at].members;
            for other in running.iter().filter(|other| *other != at) {
                let known = members.others.get(&self.nodes[*other].members.me.id);
                let known = known.unwrap_or_else(|| panic!("{at} does not know {other}"));
                assert!(!known.is_away, "{at} does not reach {other}");
                assert!(known.disagrees.is_none(), "{at} and {other} see others");
            }
            assert!(members.twin.is_none(), "{at} has a twin");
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
    (0..CALM_S).for_each(|_| world.round());
    world.assert_agreed();
    for _ in 0..60 {
        if world.random.below(3) == 0 {
            world.trouble();
        }
        world.round();
        for _ in 0..10 {
            let piece = world.one_of(PIECES as usize);
            if world.random.below(20) == 0 {
                world.versions[piece] += 1;
                world.fetches[piece] = 0;
            }
            let running = world.running();
            if let Some(at) = running.get(world.one_of(running.len().max(1))) {
                world.read(*at, piece as u32);
            }
            let (fetches, nodes) = (world.fetches[piece], world.nodes.len() as u32);
            assert!(fetches <= nodes, "{fetches} fetches of one version, by {nodes} nodes");
        }
    }
    world.calm();
    world.assert_agreed();
    // From now on each new version is fetched once, wherever it is read.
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
    let seeds = match from_environment("LARDER_TEST_SEED") {
        Some(seed) => seed..seed + 1,
        None => 0..from_environment("LARDER_TEST_SEEDS").unwrap_or(SEEDS),
    };
    for seed in seeds {
        let failed = std::panic::catch_unwind(|| run(seed)).is_err();
        assert!(!failed, "repeat it with LARDER_TEST_SEED={seed}");
    }
}

#[test]
fn simulated_clusters_agree_after_any_trouble_and_fetch_once() {
    for_each_seed(run);
}

#[test]
fn a_short_absence_moves_nothing_and_a_long_one_only_what_was_there() {
    let mut world = World::new(1, 4);
    (0..CALM_S).for_each(|_| world.round());
    let owners = |world: &World| -> Vec<WorkerId> {
        let members = &world.nodes[0].members;
        (0..PIECES).map(|piece| members.owner(slot(piece)).unwrap_or(members.me.id)).collect()
    };
    let (before, gone) = (owners(&world), member(2).id);
    assert!(before.contains(&gone));
    world.nodes[2].runs = false;
    (0..20).for_each(|_| world.round());
    let while_away = owners(&world);
    let moved = |after: &[WorkerId]| {
        before.iter().zip(after).filter(|(one, other)| one != other).all(|(one, _)| *one == gone)
    };
    assert!(!while_away.contains(&gone) && moved(&while_away));
    world.restart(2);
    (0..CALM_S).for_each(|_| world.round());
    assert_eq!(owners(&world), before);
    world.nodes[2].runs = false;
    (0..PLACE_KEPT.as_secs() + 5).for_each(|_| world.round());
    assert_eq!(world.nodes[0].members.others.len(), 2, "it has lost its place");
    assert!(moved(&owners(&world)));
}

#[test]
fn who_leaves_owns_nothing_and_is_asked_for_what_it_had() {
    let mut world = World::new(1, 4);
    (0..CALM_S).for_each(|_| world.round());
    let owned = |world: &World, at: usize| -> Vec<u32> {
        let is_own = |piece: &u32| world.nodes[at].members.owner(slot(*piece)).is_none();
        (0..PIECES).filter(is_own).collect()
    };
    let had = owned(&world, 2);
    assert!(!had.is_empty());
    world.nodes[2].members.leave();
    world.place(2);
    world.round();
    world.round();
    for piece in 0..PIECES {
        let heir = world.nodes[2].members.heir(slot(piece));
        assert_eq!(heir.is_some(), had.contains(&piece));
        if let Some(heir) = heir {
            let heir = (0..4).find(|at| member(*at).id == heir).expect("a node");
            assert!(owned(&world, heir).contains(&piece), "it knows that it owns it now");
            let holders = world.nodes[heir].members.holders(slot(piece));
            assert_eq!(holders.first(), Some(&member(2).id));
        }
    }
}

/// What greeting costs with many nodes; figures of `docs/benchmarks.md`:
/// `cargo test --release -p larder-cluster many_members -- --ignored --nocapture`.
#[test]
#[ignore = "measures; run in release"]
fn many_members() {
    for count in [100, 1_000] {
        let before = memory();
        let mut members: Vec<Members> =
            (0..count).map(|at| Members::new(member(at), About::default())).collect();
        let at_address: HashMap<String, usize> =
            (0..count).map(|at| (member(at).address, at)).collect();
        let (mut bytes, mut agreed, mut last) = (0, None, 0);
        for second in 1..200_u64 {
            let now = Duration::from_secs(second);
            last = 0;
            for from in 0..count {
                let mut greeted = members[from].next_greeted();
                greeted.push(member(0).address);
                for address in greeted {
                    let to = at_address[&address];
                    if to != from {
                        let hello = members[from].hello(&address);
                        last += serde_json::to_vec(&hello).expect("plain").len();
                        members[to].called(hello, now);
                        let hello = members[to].hello(&member(from).address);
                        last += serde_json::to_vec(&hello).expect("plain").len();
                        members[from].answered(hello, now);
                    }
                }
            }
            bytes += last;
            let all = |one: &Members| one.others.values().filter(|o| !o.is_away).count() + 1;
            if members.iter().all(|one| all(one) == count) {
                agreed.get_or_insert((second, bytes));
                if last < bytes / usize::try_from(second).expect("small") / 4 {
                    break;
                }
            }
        }
        let (seconds, until_then) = agreed.expect("they agree");
        println!(
            "{count} members: all know all after {seconds} s and {} KB each; then {} KB/s and \
             {} KB of memory each",
            until_then / count / 1000,
            last / count / 1000,
            memory().saturating_sub(before) / count / 1000,
        );
    }
}

/// What this process holds, in bytes.
fn memory() -> usize {
    let told = std::fs::read_to_string("/proc/self/statm").expect("Linux tells");
    let pages = told.split(' ').nth(1).and_then(|pages| pages.parse::<usize>().ok());
    pages.expect("a number") * 4096
}
