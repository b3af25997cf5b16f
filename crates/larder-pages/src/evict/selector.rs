// SPDX-License-Identifier: Apache-2.0
//! Adaptive rule selection: picks the eviction rule that misses least in a scaled-down simulation
//! of the lane.
//!
//! Sections are sampled by hash (SHARDS, Waldspurger et al., FAST 2015). For each rule, the sampled
//! reads run through a proportionally smaller simulated cache, called a *miniature*.
//!
//! For each pair of rules, a decaying counter tracks the reads on which one rule hits and the other
//! misses. A rule replaces the active rule when it wins significantly more of these reads
//! (McNemar's test). A switch does not flush the cache; the cached data adapts gradually.
//!
//! In `bench policy` it misses 8 % less than S3-FIFO or W-TinyLFU alone.
//!
//! The sample size is limited, which bounds memory and time. If the sample shrinks far below the
//! limit, the simulations restart at the full sampling rate.

use std::{collections::HashMap, ops::Range};

use super::{
    NameHasher,
    lists::Hour,
    nodes::{NodeId, QueueNodes},
    queues::LaneQueues,
    rule::{EvictionRule, RULES},
};

/// Maximum number of sections in each simulated cache. A section costs about 70 bytes per rule.
const SECTIONS_MAX: usize = 1024;
/// Time constant for the exponential decay of the rules' scores, in reads per section in the
/// simulated cache.
const DECAY_READS: f64 = 6.0;
/// A rule replaces the active rule when its score is higher by more than this many standard
/// deviations.
const SIGNIFICANCE: f64 = 2.5;
/// The simulations are not resized if the lane's capacity changes by at most `1 /
/// TOLERANCE_DIVISOR`.
const TOLERANCE_DIVISOR: u64 = 128;
/// Sampling restarts if every simulated cache holds fewer than `SECTIONS_MAX /
/// MINIATURE_MIN_DIVISOR` sections.
const MINIATURE_MIN_DIVISOR: usize = 4;
/// Sampling also restarts if fewer than `SECTIONS_MAX / SAMPLE_MIN_DIVISOR` of the lane's sections
/// are sampled, because the simulations might then never see a read.
const SAMPLE_MIN_DIVISOR: usize = 16;

/// Runs one miniature simulation per rule and tracks which rule performs best.
#[derive(Debug)]
pub(super) struct RuleSelector {
    miniatures: [MiniatureCache; RULES.len()],
    /// `won[a][b]` is the decayed count of reads that hit under rule `a` and missed under rule `b`.
    won: [[f64; RULES.len()]; RULES.len()],
    leader: usize,
    capacity: u64,
    /// The sampling rate is `1 / 2^halvings`.
    halvings: u32,
}

impl RuleSelector {
    /// Creates a selector for a lane of the given capacity.
    pub(super) fn new(capacity: u64) -> Self {
        Self {
            miniatures: RULES.map(|rule| MiniatureCache::new(rule, capacity, SECTIONS_MAX)),
            won: [[0.0; RULES.len()]; RULES.len()],
            leader: 0,
            capacity,
            halvings: 0,
        }
    }

    /// Returns whether the section with this hash is sampled.
    pub(super) fn samples(&self, hash: u64) -> bool {
        sampling_hash(hash) <= u64::MAX >> self.halvings
    }

    /// Adapts the simulated caches to the lane's actual size and section count, as observed at
    /// eviction time.
    pub(super) fn track_size(&mut self, capacity: u64, sections: usize) {
        if self.is_undersampled(sections) {
            return self.restart(capacity);
        }
        if capacity.abs_diff(self.capacity) <= self.capacity / TOLERANCE_DIVISOR {
            return;
        }
        self.capacity = capacity;
        for miniature in &mut self.miniatures {
            miniature.queues.rescale(capacity >> self.halvings);
        }
    }

    /// Simulates a read of a sampled section and returns the rule to apply from now on.
    pub(super) fn read(&mut self, hash: u64, weight: u16, hour: Hour) -> EvictionRule {
        self.miniatures.iter_mut().for_each(|miniature| miniature.queues.set_hour(hour));
        let capacity = self.capacity >> self.halvings;
        if u64::from(weight) > capacity {
            // Do not simulate a section that is larger than the simulated cache: it would miss
            // under every rule, and admitting it would evict all other entries.
            self.miniatures.iter_mut().for_each(|miniature| miniature.remove(hash));
            return RULES[self.leader];
        }
        let hits =
            self.miniatures.each_mut().map(|miniature| miniature.read(hash, weight, capacity));
        if self.miniatures.iter().all(|miniature| !miniature.queues.is_filling()) {
            self.score(hits);
        }
        if self.miniatures.iter().any(|miniature| miniature.slots.len() > SECTIONS_MAX) {
            self.halvings += 1;
            self.downsample(|hash, halvings| sampling_hash(hash) <= u64::MAX >> halvings);
        }
        RULES[self.leader]
    }

    /// Updates the weight of a sampled section.
    pub(super) fn resize(&mut self, hash: u64, weight: u16) {
        for MiniatureCache { queues, nodes, slots, .. } in &mut self.miniatures {
            if let Some(slot) = slots.get(&hash) {
                queues.resize(nodes, *slot, weight);
            }
        }
    }

    fn score(&mut self, hits: [bool; RULES.len()]) {
        let sections = self.miniatures[self.leader].slots.len().max(1) as f64;
        let decay = 1.0 - 1.0 / (DECAY_READS * sections).max(2.0);
        for (won, hit) in self.won.iter_mut().zip(hits) {
            for (won, other_hit) in won.iter_mut().zip(hits) {
                *won = *won * decay + f64::from(u8::from(hit && !other_hit));
            }
        }
        let leads = (0..RULES.len()).filter_map(|rule| {
            let won = self.won[rule][self.leader];
            let lost = self.won[self.leader][rule];
            (won - lost > SIGNIFICANCE * (won + lost).sqrt()).then_some((rule, won - lost))
        });
        if let Some((best, _)) = leads.max_by(|(_, one), (_, other)| one.total_cmp(other)) {
            self.leader = best;
        }
    }

    /// Shrinks the simulations to a lane of `capacity` after the caller halved its own sampling
    /// rate. `keep` returns whether a hash is still sampled.
    pub(super) fn halve(&mut self, keep: impl Fn(u64) -> bool, capacity: u64) {
        if self.halvings > 0 {
            // Restart, since the smaller workload may allow a higher sampling rate.
            self.restart(capacity);
        } else {
            self.capacity = capacity;
            self.downsample(|hash, _| keep(hash));
        }
    }

    /// Returns whether the sampling rate is too low for a lane with `sections` entries. Always
    /// `false` while a simulated cache is still filling.
    fn is_undersampled(&self, sections: usize) -> bool {
        let few = |held: usize, part: usize| held < SECTIONS_MAX / part;
        self.halvings > 0
            && self.miniatures.iter().all(|miniature| !miniature.queues.is_filling())
            && (few(sections >> self.halvings, SAMPLE_MIN_DIVISOR)
                || self
                    .miniatures
                    .iter()
                    .all(|miniature| few(miniature.slots.len(), MINIATURE_MIN_DIVISOR)))
    }

    /// Restarts at a sampling rate of 1, keeping the active rule.
    fn restart(&mut self, capacity: u64) {
        *self = Self { leader: self.leader, ..Self::new(capacity) };
    }

    fn downsample(&mut self, keep: impl Fn(u64, u32) -> bool) {
        let capacity = self.capacity >> self.halvings;
        let halvings = self.halvings;
        for miniature in &mut self.miniatures {
            miniature.downsample(|hash| keep(hash, halvings), capacity);
        }
    }
}

/// A scaled-down simulated cache that runs one rule.
#[derive(Debug)]
struct MiniatureCache {
    queues: LaneQueues,
    nodes: QueueNodes,
    slots: HashMap<u64, NodeId, NameHasher>,
    names: Vec<u64>,
    free: Vec<NodeId>,
}

impl MiniatureCache {
    fn new(rule: EvictionRule, capacity: u64, ghost_entries: usize) -> Self {
        Self {
            queues: LaneQueues::new(rule, capacity, ghost_entries),
            nodes: QueueNodes::default(),
            slots: HashMap::default(),
            names: Vec::new(),
            free: Vec::new(),
        }
    }

    /// Reads a section, admitting it on a miss, and returns whether it was a hit. `weight` must not
    /// exceed `capacity`.
    fn read(&mut self, hash: u64, weight: u16, capacity: u64) -> bool {
        let Self { queues, nodes, .. } = self;
        let known = self.slots.get(&hash).copied();
        let growing = known.map_or(0..0, |slot| slot.0..slot.0 + 1);
        if let Some(slot) = known {
            queues.touch(nodes, slot);
        }
        let more = if known.is_some() { 0 } else { u64::from(weight) };
        while self.queues.weight() + more > capacity {
            if !self.evict_one(&growing) {
                break;
            }
        }
        if known.is_none() {
            self.admit(hash, weight);
        }
        known.is_some()
    }

    fn admit(&mut self, hash: u64, weight: u16) {
        let slot = self.free.pop().unwrap_or_else(|| {
            self.names.push(hash);
            NodeId(u32::try_from(self.names.len() - 1).expect("a miniature is small"))
        });
        self.names[slot.0 as usize] = hash;
        self.slots.insert(hash, slot);
        self.queues.admit(&mut self.nodes, slot, hash, weight);
    }

    fn evict_one(&mut self, growing: &Range<u32>) -> bool {
        let Self { queues, nodes, .. } = self;
        let Some(slot) = queues.victim(nodes, |_| false, growing) else { return false };
        let hash = self.names[slot.0 as usize];
        queues.evicted(nodes, slot, hash);
        self.slots.remove(&hash);
        self.free.push(slot);
        true
    }

    fn remove(&mut self, hash: u64) {
        if let Some(slot) = self.slots.remove(&hash) {
            self.queues.remove(&mut self.nodes, slot);
            self.free.push(slot);
        }
    }

    fn downsample(&mut self, keep: impl Fn(u64) -> bool, capacity: u64) {
        let Self { queues, nodes, free, .. } = self;
        self.slots.retain(|hash, slot| {
            let kept = keep(*hash);
            if !kept {
                queues.remove(nodes, *slot);
                free.push(*slot);
            }
            kept
        });
        self.queues.rescale(capacity);
        while self.queues.weight() > capacity {
            if !self.evict_one(&(0..0)) {
                return;
            }
        }
    }
}

/// Hashes a section key for sampling, independently of the miss-ratio curve's sample.
fn sampling_hash(hash: u64) -> u64 {
    let mixed = (hash ^ hash >> 29).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    mixed ^ mixed >> 32
}

#[cfg(test)]
mod tests {
    use larder_core::Random;

    use super::*;
    use crate::evict::rule::Promotion;

    /// Reads the given sections, each of weight 1, and returns the selected rule.
    fn winner(selector: &mut RuleSelector, names: impl Iterator<Item = u64>) -> EvictionRule {
        let mut rule = RULES[0];
        for hash in names.map(|name| Random::seeded(name).next()) {
            if selector.samples(hash) {
                rule = selector.read(hash, 1, Hour::default());
            }
            let bound = |miniature: &MiniatureCache| miniature.slots.len() <= SECTIONS_MAX;
            assert!(selector.miniatures.iter().all(bound));
        }
        rule
    }

    #[test]
    fn selected_rule_follows_the_workload() {
        let drift = |from: u64| (from..from + 200_000).map(|at| at / 10 + at % 3_000);
        let mut selector = RuleSelector::new(10_000);
        let looped = (0..5).flat_map(|_| 1_000_000..1_015_000);
        let rule = winner(&mut selector, looped.clone());
        assert_ne!(
            rule.promotion,
            Promotion::ByRecency,
            "LRU should lose on a loop larger than the cache"
        );
        let rule = winner(&mut selector, drift(0).chain(drift(200_000)));
        assert!(selector.halvings > 0, "the sampling rate should be below 1");
        let lru = selector.won[2][0];
        let kept = selector.won[0][2];
        assert!(
            lru >= kept && rule != RULES[3],
            "recency should win on a drifting workload: {:?}",
            selector.won
        );
        let rule = winner(&mut selector, looped.clone().chain(looped));
        assert_ne!(rule.promotion, Promotion::ByRecency, "LRU should lose when the loop returns");
    }

    #[test]
    fn rule_is_stable_when_all_perform_equally() {
        let random = Random::seeded(5);
        let mut selector = RuleSelector::new(500);
        let mut takeovers = 0;
        for _ in 0..50_000 {
            let leader = selector.leader;
            let hash = Random::seeded(random.below(1_000)).next();
            selector.read(hash, 1, Hour::default());
            takeovers += u32::from(selector.leader != leader);
        }
        assert!(takeovers <= 5, "{takeovers} rule changes on a uniform workload");
    }

    /// Returns the number of sections in each miniature.
    fn held(selector: &RuleSelector) -> [usize; RULES.len()] {
        selector.miniatures.each_ref().map(|miniature| miniature.slots.len())
    }

    /// Reads each of `names` once, with the given weight.
    fn read_all(selector: &mut RuleSelector, names: std::ops::Range<u64>, weight: u16) {
        for hash in names.map(|name| Random::seeded(name).next()) {
            if selector.samples(hash) {
                selector.read(hash, weight, Hour::default());
            }
        }
    }

    #[test]
    fn sampling_rate_rises_when_sections_get_fewer() {
        let mut selector = RuleSelector::new(100_000);
        selector.leader = 3;
        read_all(&mut selector, 0..3_000, 1);
        let filling = selector.halvings;
        selector.track_size(100_000, 3);
        assert!(
            filling > 0 && selector.halvings == filling,
            "sampling should not restart while the miniatures fill"
        );
        read_all(&mut selector, 0..200_000, 1);
        let small = selector.halvings;
        selector.track_size(100_000, 100_000);
        assert_eq!(
            (small, selector.halvings),
            (7, 7),
            "an unchanged section count should keep the rate"
        );
        // Each section grows to eight units, so only an eighth as many fit.
        for hash in (0..200_000).map(|name| Random::seeded(name).next()) {
            selector.resize(hash, 8);
        }
        selector.track_size(100_000, 12_500);
        assert_eq!(
            selector.halvings,
            7,
            "the miniatures have not shrunk yet: {:?}",
            held(&selector)
        );
        read_all(&mut selector, 200_000..201_000, 8);
        selector.leader = 3;
        selector.track_size(100_000, 12_500);
        assert_eq!((selector.halvings, selector.leader), (0, 3), "{:?}", held(&selector));
        assert_eq!(held(&selector), [0; RULES.len()]);
        read_all(&mut selector, 200_000..300_000, 8);
        assert!((1..7).contains(&selector.halvings), "{}", selector.halvings);
    }

    #[test]
    fn sampling_restarts_when_the_sample_is_exhausted() {
        let mut selector = RuleSelector::new(100_000);
        read_all(&mut selector, 0..200_000, 1);
        let before = held(&selector);
        // Sections too large for a miniature do not affect it.
        read_all(&mut selector, 200_000..220_000, 2_000);
        assert_eq!(held(&selector), before);
        selector.track_size(100_000, 50);
        assert_eq!((selector.halvings, held(&selector)), (0, [0; RULES.len()]));
        read_all(&mut selector, 200_000..220_000, 2_000);
        assert_eq!((selector.halvings, held(&selector)), (0, [50; RULES.len()]));
    }

    #[test]
    fn oversized_section_does_not_evict_others() {
        let mut selector = RuleSelector::new(100);
        read_all(&mut selector, 0..100, 1);
        let hash = Random::seeded(7).next();
        assert_eq!(held(&selector), [100; RULES.len()]);
        selector.resize(hash, 200);
        selector.read(hash, 200, Hour::default());
        assert_eq!(held(&selector), [99; RULES.len()]);
        assert!(selector.miniatures.iter().all(|miniature| miniature.queues.weight() == 99));
    }

    #[test]
    fn halving_restarts_a_partial_sample() {
        let mut selector = RuleSelector::new(10_000);
        winner(&mut selector, (0..50_000).map(|at| at % 20_000));
        let before = selector.halvings;
        let leader = selector.leader;
        assert!(before > 0);
        selector.halve(|hash| hash.is_multiple_of(2), 5_000);
        assert_eq!((selector.halvings, selector.leader), (0, leader));
        let mut small = RuleSelector::new(100);
        winner(&mut small, 0..1_000);
        small.halve(|hash| hash.is_multiple_of(2), 50);
        let held = small.miniatures.each_ref().map(|miniature| miniature.slots.len());
        assert!(held.iter().all(|held| (20..=50).contains(held)), "{held:?}");
    }
}
