// SPDX-License-Identifier: Apache-2.0
//! Weighted rendezvous hashing: each member has a cost for each slot, and the cheapest member owns
//! the slot.
//!
//! The cost is `-log2(u) / weight`, where `u` in (0, 1] is a hash of the slot and the member. A
//! member's chance of winning is then exactly its share of the total weight (an exponential race).
//! Only 64-bit integer arithmetic is used, so implementations in any language get identical
//! results.

use std::cmp::Ordering;

use crate::member::WorkerId;

/// Fractional bits of a cost.
const FRACTION_BITS: u32 = 32;
/// Weights are clamped to this value (16 PiB, in GiB), which keeps `cost * weight` below 2^63.
const WEIGHT_MAX: u32 = 1 << 24;

/// A member competing for slots, with its precomputed hash seed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct RingCandidate {
    /// The member's id.
    pub(super) id: WorkerId,
    seed: u64,
    weight: u64,
}

/// One member's cost for one slot.
#[derive(Debug, Clone, Copy)]
pub(super) struct Cost {
    /// The cost before division by the weight; at most 2^38.
    bits: u64,
    weight: u64,
    id: WorkerId,
}

impl RingCandidate {
    pub(super) fn new(id: WorkerId, weight: u32) -> Self {
        let seed = mix(id.0.wrapping_add(GOLDEN));
        Self { id, seed, weight: u64::from(weight.clamp(1, WEIGHT_MAX)) }
    }

    /// Returns this member's cost for the slot with `slot_seed`, or `None` if it is not below
    /// `bound`.
    pub(super) fn cost_below(&self, slot_seed: u64, bound: Option<&Cost>) -> Option<Cost> {
        let draw = mix(self.seed ^ slot_seed);
        if let Some(bound) = bound {
            // Check the lower bound `1 - u` first, because it is much cheaper to compute than
            // `-log2(u)`. In a large cluster it rules out almost every member.
            let lower_bound = u64::from(!((draw >> 32) as u32));
            if lower_bound * bound.weight > bound.bits * self.weight {
                return None;
            }
        }
        let cost = Cost { bits: negative_log2(draw), weight: self.weight, id: self.id };
        bound.is_none_or(|bound| cost < *bound).then_some(cost)
    }
}

impl Cost {
    /// Returns the id of the member that this cost belongs to.
    pub(super) fn id(&self) -> WorkerId {
        self.id
    }
}

/// Returns the hash seed of a slot.
pub(super) fn slot_seed(slot: u64) -> u64 {
    mix(slot.wrapping_mul(GOLDEN))
}

const GOLDEN: u64 = 0x9e37_79b9_7f4a_7c15;

/// The finaliser of SplitMix64.
fn mix(mut z: u64) -> u64 {
    z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    z ^ (z >> 31)
}

/// Computes `-log2((draw | 1) / 2^64)` with 32 fractional bits, rounded up. Repeatedly squares a
/// 32-bit mantissa: squaring doubles the logarithm, so the next bit is set if the square is at
/// least 2.
fn negative_log2(draw: u64) -> u64 {
    let draw = draw | 1;
    let shift = draw.leading_zeros();
    let mut mantissa = (draw << shift) >> 32;
    let mut log = u64::from(63 - shift);
    for _ in 0..FRACTION_BITS {
        mantissa = (mantissa * mantissa) >> 31;
        let bit = mantissa >> 32;
        mantissa >>= bit;
        log = log << 1 | bit;
    }
    (64 << FRACTION_BITS) - log
}

impl Ord for Cost {
    /// Compares `bits / weight` without dividing. Ties go to the lower id.
    fn cmp(&self, other: &Self) -> Ordering {
        let left = self.bits * other.weight;
        let right = other.bits * self.weight;
        left.cmp(&right).then(self.id.cmp(&other.id))
    }
}

impl PartialOrd for Cost {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for Cost {
    fn eq(&self, other: &Self) -> bool {
        self.cmp(other).is_eq()
    }
}

impl Eq for Cost {}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn logarithm_is_accurate_to_thirty_bits() {
        let random = larder_core::Random::seeded(1);
        let near = |draw: u64| {
            let exact = -((draw | 1) as f64 / 2f64.powi(64)).log2();
            let got = negative_log2(draw) as f64 / 2f64.powi(32);
            assert!((got - exact).abs() < 3e-9, "{draw:#x}: got {got}, expected {exact}");
        };
        (0..10_000).for_each(|_| near(random.next()));
        [0, 1, 2, 3, 1 << 32, 1 << 63, u64::MAX - 1].into_iter().for_each(near);
    }

    #[test]
    fn lower_bound_shortcut_does_not_change_the_result() {
        let random = larder_core::Random::seeded(2);
        for _ in 0..100_000 {
            let weight = || 1 << random.below(25);
            let first = RingCandidate::new(WorkerId(random.next()), weight());
            let second = RingCandidate::new(WorkerId(random.next()), weight());
            let slot = slot_seed(random.below(1 << 16));
            let bound = first.cost_below(slot, None).expect("no bound was given");
            let free = second.cost_below(slot, None).expect("no bound was given");
            assert_eq!(second.cost_below(slot, Some(&bound)).is_some(), free < bound);
        }
    }
}
