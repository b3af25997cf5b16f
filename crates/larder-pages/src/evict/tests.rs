// SPDX-License-Identifier: Apache-2.0
//! Runs the eviction policy on small traces to check what it retains and evicts, and that it
//! terminates.

use std::{collections::HashMap, ops::Range, time::Duration};

use larder_core::Random;

use super::{Admission, CacheSimulation, EvictionPolicy, LaneIndex, NodeId};
use crate::{Confidence, LoadKind};

const LANE: LaneIndex = LaneIndex(0);
const WEIGHT: u64 = 1 << 20;

/// A test cache that drives the policy the way the page store does.
struct Cache {
    policy: EvictionPolicy,
    capacity: u64,
    slots: HashMap<u64, NodeId>,
    names: Vec<u64>,
    free: Vec<NodeId>,
}

impl Cache {
    fn new(segments: u64) -> Self {
        let capacity = segments * WEIGHT;
        Self {
            policy: EvictionPolicy::new(&[capacity]),
            capacity,
            slots: HashMap::new(),
            names: Vec::new(),
            free: Vec::new(),
        }
    }

    /// Reads `name` and returns whether it was a hit.
    fn read(&mut self, name: u64) -> bool {
        if let Some(slot) = self.slots.get(&name) {
            self.policy.touch(*slot, LANE, || hash(name));
            return true;
        }
        if (self.slots.len() as u64 + 1) * WEIGHT > self.capacity {
            let victim =
                self.policy.victim(LANE, |_| false, &(0..0)).expect("a full cache has a victim");
            let old = self.names[victim.0 as usize];
            self.policy.evicted(victim, LANE, hash(old));
            self.slots.remove(&old);
            self.free.push(victim);
        }
        let slot = self.free.pop().unwrap_or_else(|| {
            self.names.push(0);
            NodeId(self.names.len() as u32 - 1)
        });
        self.names[slot.0 as usize] = name;
        self.slots.insert(name, slot);
        self.policy.admit(slot, Admission { lane: LANE, hash: hash(name), weight: WEIGHT });
        false
    }
}

fn hash(name: u64) -> u64 {
    Random::seeded(name).next()
}

#[test]
fn scan_does_not_evict_hot_entries() {
    let mut cache = Cache::new(256);
    let mut scan = 1_000_000;
    for round in 0..40 {
        for hot in 0..64 {
            cache.read(hot);
        }
        for _ in 0..64 {
            scan += 1;
            for _page in 0..16 {
                cache.read(scan);
            }
        }
        if round > 4 {
            let kept = (0..64).filter(|hot| cache.slots.contains_key(hot)).count();
            assert_eq!(kept, 64, "round {round}");
        }
    }
}

/// Reads all `names`, and returns how many were hits.
fn pass(cache: &mut Cache, names: impl IntoIterator<Item = u64>) -> usize {
    names.into_iter().filter(|name| cache.read(*name)).count()
}

fn shuffled(names: Range<u64>, random: &Random) -> Vec<u64> {
    let mut order: Vec<u64> = names.collect();
    order.sort_by_cached_key(|_| random.next());
    order
}

/// Returns caches of 1,000 entries whose pasts make the selector prefer different rules.
fn used_caches() -> Vec<(&'static str, Cache)> {
    let random = Random::seeded(6);
    let looped = (0..20).flat_map(|_| 0..1_500);
    let drifting =
        (0..60_000).map(|at| at / 10 + random.below(1_500) * random.below(1_500) / 1_500);
    let skewed = (0..60_000).map(|_| random.below(9_000) * random.below(9_000) / 9_000);
    let pasts: [(_, Vec<u64>); 4] = [
        ("one scan", (0..3_000).collect()),
        ("a loop", looped.collect()),
        ("drifting popularity", drifting.collect()),
        ("stable popularity", skewed.collect()),
    ];
    let replay = |(name, past)| {
        let mut cache = Cache::new(1_000);
        pass(&mut cache, past);
        (name, cache)
    };
    pasts.into_iter().map(replay).collect()
}

#[test]
fn a_working_set_is_cached_by_its_second_pass_whatever_came_before() {
    let random = Random::seeded(7);
    for size in [100, 500, 900] {
        for (past, mut cache) in used_caches() {
            let passes =
                [(); 3].map(|()| pass(&mut cache, shuffled(100_000..100_000 + size, &random)));
            assert!(passes[2] as u64 >= size * 95 / 100, "{passes:?} hits of {size} after {past}");
        }
    }
}

#[test]
fn a_working_set_is_cached_by_its_second_pass_right_after_another() {
    let random = Random::seeded(8);
    for size in [600, 700, 900] {
        let mut cache = Cache::new(1_000);
        (0..4).for_each(|_| _ = pass(&mut cache, shuffled(0..size, &random)));
        let passes = [(); 3].map(|()| pass(&mut cache, shuffled(size..2 * size, &random)));
        assert!(passes[2] as u64 >= size * 95 / 100, "{passes:?} hits of {size}");
    }
}

#[test]
fn a_working_set_displaces_at_once_what_was_not_read_for_a_day() {
    for (past, mut cache) in used_caches() {
        cache.policy.set_time(Duration::from_hours(30));
        let passes = [(); 2].map(|()| pass(&mut cache, 100_000..100_900));
        assert!(passes[1] >= 880, "{passes:?} hits after {past}");
    }
}

#[test]
fn a_long_scan_spares_a_hot_set_that_rests_for_a_night() {
    for (past, mut cache) in used_caches() {
        (0..4).for_each(|_| _ = pass(&mut cache, 100_000..100_500));
        cache.policy.set_time(Duration::from_hours(16));
        pass(&mut cache, 200_000..210_000);
        let kept = (100_000..100_500).filter(|name| cache.slots.contains_key(name)).count();
        assert!(kept >= 490, "{kept} of 500 are left after {past}");
    }
}

#[test]
fn shuffled_epochs_over_twice_the_capacity_keep_a_stable_half() {
    let random = Random::seeded(8);
    let mut cache = Cache::new(1_000);
    let hits: Vec<_> = (0..8).map(|_| pass(&mut cache, shuffled(0..2_000, &random))).collect();
    assert!(hits[2..].iter().all(|hits| *hits > 900), "{hits:?}");
}

#[test]
fn prefetched_entries_wait_for_their_read_unless_it_never_comes() {
    for (hours, is_kept) in [(1, true), (3, false)] {
        let mut cache = Cache::new(1_000);
        (0..3).for_each(|_| _ = pass(&mut cache, 0..1_000));
        for name in 100_000..100_400 {
            cache.read(name);
            cache.policy.mark_loaded(cache.slots[&name], LANE, LoadKind::Predicted);
        }
        cache.policy.set_time(Duration::from_hours(hours));
        (0..2).for_each(|_| _ = pass(&mut cache, 200_000..200_250));
        let kept = (100_000..100_400).filter(|name| cache.slots.contains_key(name)).count();
        assert_eq!(kept == 400, is_kept, "{kept} are left after {hours} hours");
    }
}

#[test]
fn a_guess_may_displace_more_as_data_goes_unused() {
    let mut cache = Cache::new(1_000);
    pass(&mut cache, 0..1_000);
    (0..2).for_each(|_| _ = pass(&mut cache, 100..400));
    for (hours, expected) in [(0, [0, 700]), (2, [700, 700]), (26, [1_000, 1_000])] {
        cache.policy.set_time(Duration::from_hours(hours));
        let room = [Confidence::Low, Confidence::High].map(|it| cache.policy.expendable(LANE, it));
        assert_eq!(room.map(|it| it / WEIGHT), expected, "after {hours} hours");
    }
}

#[test]
fn recently_evicted_entry_is_readmitted() {
    let mut cache = Cache::new(100);
    for name in 0..110 {
        cache.read(name);
    }
    assert!(!cache.slots.contains_key(&0), "the entry should be evicted from the window");
    cache.read(0);
    for name in 1000..1080 {
        cache.read(name);
    }
    assert!(cache.slots.contains_key(&0), "the entry should be readmitted to the main area");
}

#[test]
fn smaller_entry_wins_at_equal_frequency() {
    let random = Random::seeded(2);
    let mut cache = CacheSimulation::new(400 << 20);
    let mut hits = [0_u32; 2];
    for _ in 0..40_000 {
        let name = random.below(400);
        let is_large = name % 2 == 1;
        let size = if is_large { 4 << 20 } else { 1 << 18 };
        hits[usize::from(is_large)] += u32::from(cache.read(hash(name), 0..1, size) == 0);
    }
    let [small, large] = hits;
    assert!(small > 2 * large, "{small} and {large}");
    assert!(large > 20_000 / 5, "large entries should keep most of the space: {large} hits");
}

#[test]
fn a_skewed_trace_is_served_better_than_chance() {
    let random = Random::seeded(1);
    let mut cache = Cache::new(100);
    let mut hits = 0;
    for _ in 0..20_000 {
        // The product of two uniform draws favours small names.
        let name = random.below(1000) * random.below(1000) / 1000;
        hits += u32::from(cache.read(name));
    }
    assert!(hits > 20_000 / 5, "caching a tenth of the names should give over 20% hits: {hits}");
}

#[test]
fn pinned_entries_are_never_victims() {
    let mut cache = Cache::new(8);
    for name in 0..8 {
        cache.read(name);
    }
    let only = cache.slots[&5];
    assert_eq!(cache.policy.victim(LANE, |slot| slot != only, &(0..0)), Some(only));
    assert_eq!(cache.policy.victim(LANE, |_| true, &(0..0)), None);
}

#[test]
fn growing_segment_is_evicted_last() {
    let mut cache = Cache::new(64);
    (0..64).for_each(|name| assert!(!cache.read(name)));
    let slots: Vec<NodeId> = cache.slots.values().copied().collect();
    for growing in &slots {
        let others = |slot: NodeId| slot != *growing;
        let grows = growing.0..growing.0 + 1;
        for _ in 0..3 {
            let victim = cache.policy.victim(LANE, |_| false, &grows);
            assert!(victim.is_some_and(others), "{victim:?}");
        }
        assert_eq!(cache.policy.victim(LANE, others, &grows), Some(*growing));
        assert_eq!(cache.policy.victim(LANE, |_| true, &grows), None);
    }
    assert_eq!(cache.policy.victim(LANE, |_| true, &(1000..1001)), None);
    let several = cache.policy.victim(LANE, |_| false, &(0..63));
    assert_eq!(several, Some(NodeId(63)), "the only entry that is not growing should be chosen");
}

#[test]
fn halved_simulation_matches_a_small_one() {
    let kept = |name: u64| name.is_multiple_of(2);
    let random = Random::seeded(8);
    let capacity = 400 * WEIGHT;
    let mut reads = move || hash(random.below(2_000) * random.below(2_000) / 2_000);
    let mut cut = CacheSimulation::new(capacity);
    let mut small = CacheSimulation::new(capacity / 2);
    for name in std::iter::repeat_with(&mut reads).take(40_000) {
        cut.read(name, 0..1, WEIGHT);
        if kept(name) {
            small.read(name, 0..1, WEIGHT);
        }
    }
    cut.halve(kept, capacity / 2);
    assert!(cut.segments() <= 200 && cut.segments() > 150, "{}", cut.segments());
    let mut missed = [0, 0];
    let mut of = 0;
    for name in std::iter::repeat_with(&mut reads).take(6_000).filter(|name| kept(*name)) {
        of += 1;
        missed[0] += cut.read(name, 0..1, WEIGHT);
        missed[1] += small.read(name, 0..1, WEIGHT);
    }
    assert!(missed[0].abs_diff(missed[1]) * 50 < of, "{missed:?} of {of}");
}

#[test]
fn hot_sections_outlive_cold_ones_in_a_segment() {
    const PAGE: u64 = 64 << 10;
    let mut simulation = CacheSimulation::new(64 * 256 * PAGE);
    // In each of 256 segments, one sixteenth is read repeatedly and the rest occasionally.
    let mut hits = 0;
    let mut reads = 0;
    for round in 0..60_u64 {
        for name in (0..256).map(hash) {
            reads += 1;
            hits += u32::from(simulation.read(name, 32..48, PAGE) == 0);
            let cold = 48 + (round % 13) as u32 * 16;
            simulation.read(name, cold..cold + 16, PAGE);
        }
    }
    assert!(
        hits * 10 > reads * 9,
        "{hits} hits in {reads} reads, although the hot set is a quarter of the capacity"
    );
    assert!(
        simulation.segments() > 250,
        "every segment should keep its hot section: {}",
        simulation.segments()
    );
}

#[test]
fn oversized_loop_gets_some_hits() {
    let mut cache = Cache::new(100);
    let mut hits = 0;
    for _round in 0..20 {
        for name in 0..200 {
            hits += u32::from(cache.read(name));
        }
    }
    assert!(hits > 20 * 200 / 3, "half of the loop fits, but there were only {hits} hits");
}

/// A reference LRU cache.
struct Lru(u64, Vec<u64>);

impl Lru {
    fn read(&mut self, name: u64) -> bool {
        let known = self.1.iter().position(|known| *known == name);
        if let Some(at) = known {
            self.1.remove(at);
        } else if self.1.len() as u64 == self.0 {
            self.1.remove(0);
        }
        self.1.push(name);
        known.is_some()
    }
}

/// Returns the miss counts of the policy and of LRU on `trace`.
fn misses(segments: u64, trace: impl Iterator<Item = u64>) -> (u64, u64) {
    let mut cache = Cache::new(segments);
    let mut lru = Lru(segments, Vec::new());
    trace.fold((0, 0), |(ours, lrus), name| {
        (ours + u64::from(!cache.read(name)), lrus + u64::from(!lru.read(name)))
    })
}

#[test]
fn policy_matches_lru_on_drifting_popularity() {
    let random = Random::seeded(3);
    let today = |at: u64| at / 20 + random.below(300) * random.below(300) / 300;
    let (ours, lrus) = misses(150, (0..60_000).map(today));
    assert!(ours * 100 < lrus * 106, "{ours} misses, compared with {lrus} for LRU");
}

#[test]
fn policy_adapts_between_workloads() {
    // First a loop larger than the cache, on which LRU gets no hits, then drifting popularity.
    let random = Random::seeded(4);
    let looped = (0..20).flat_map(|_| 100_000..100_300);
    let moving = (0..40_000).map(|at| at / 20 + random.below(300) * random.below(300) / 300);
    let mut cache = Cache::new(150);
    let hits = looped.filter(|name| cache.read(*name)).count();
    assert!(hits > 20 * 300 * 2 / 5, "half of the loop fits, but there were only {hits} hits");
    let mut lru = Lru(150, Vec::new());
    let mut ours = 0;
    let mut lrus = 0;
    for name in moving {
        ours += u64::from(!cache.read(name));
        lrus += u64::from(!lru.read(name));
    }
    assert!(ours * 10 < lrus * 12, "{ours} misses, compared with {lrus} for LRU");
}

/// Checks random operations against a model that tracks only the resident entries and their
/// weights.
#[test]
fn random_operations_keep_weights_and_victims_valid() {
    let random = Random::seeded(5);
    let mut policy = EvictionPolicy::new(&[200 * WEIGHT, 100 * WEIGHT]);
    let class = policy.add_class_lane(50 * WEIGHT);
    let lanes = [LaneIndex(0), LaneIndex(1), class];
    // Maps each slot to (name, lane, weight).
    let mut model: HashMap<u32, (u64, LaneIndex, u64)> = HashMap::new();
    let slots: Vec<NodeId> = (0..200).map(NodeId).chain((0..200).map(NodeId::small)).collect();
    for step in 0..200_000_u64 {
        let slot = slots[random.below(400) as usize];
        let lane = lanes[random.below(3) as usize];
        let weight = 512 * (1 + random.below(4_000));
        match (model.get(&slot.0).copied(), random.below(10)) {
            (None, draw) => {
                let name = random.below(2_000);
                let admission = Admission { lane, hash: hash(name), weight };
                match draw {
                    0 => policy.restore(slot, admission),
                    _ => policy.admit(slot, admission),
                }
                model.insert(slot.0, (name, lane, weight));
            }
            (Some((name, lane, _)), 0) => {
                policy.resize(slot, lane, hash(name), weight);
                model.insert(slot.0, (name, lane, weight));
            }
            (Some((_, lane, _)), 1) => {
                policy.remove(slot, lane);
                model.remove(&slot.0);
            }
            (Some((name, lane, _)), 2..8) => policy.touch(slot, lane, || hash(name)),
            (Some(_), _) => {
                let pinned = |slot: NodeId| (u64::from(slot.0) ^ step).is_multiple_of(3);
                let evictable =
                    |(at, of): (&u32, &(u64, LaneIndex, u64))| of.1 == lane && !pinned(NodeId(*at));
                let growing = slots[random.below(400) as usize];
                let evictable = model.iter().filter(|each| evictable(*each)).count();
                match policy.victim(lane, pinned, &(growing.0..growing.0 + 1)) {
                    None => assert_eq!(evictable, 0),
                    Some(victim) => {
                        assert!(
                            victim != growing || evictable == 1,
                            "the growing entry should be evicted last"
                        );
                        let (name, of, _) =
                            model.remove(&victim.0).expect("the victim is resident");
                        assert!(of == lane && !pinned(victim));
                        policy.evicted(victim, lane, hash(name));
                    }
                }
            }
        }
        if step % 1_000 == 0 {
            for lane in lanes {
                let weight = model.values().filter(|of| of.1 == lane).map(|of| of.2).sum::<u64>();
                assert_eq!(policy.weight(lane), weight, "step {step}");
            }
        }
    }
    for lane in lanes {
        while let Some(victim) = policy.victim(lane, |_| false, &(0..0)) {
            let (name, ..) = model.remove(&victim.0).expect("the victim is resident");
            policy.evicted(victim, lane, hash(name));
        }
    }
    assert!(model.is_empty(), "every entry should be evictable");
}
