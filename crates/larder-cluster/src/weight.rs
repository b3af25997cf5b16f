// SPDX-License-Identifier: Apache-2.0
//! Derives this node's weight in the ring from its cache capacity.
//!
//! Every change of a weight moves pieces between nodes. So a new weight is announced only after it
//! has lasted for a few heartbeat rounds, and replacing one disk by another moves nothing. The
//! weight is part of every hello.

/// The number of consecutive rounds for which a new weight must last.
const SETTLE_ROUNDS: u32 = 5;

/// Returns the weight of a node with this capacity: its GiB, and at least 1.
pub fn weight_of(capacity_bytes: u64) -> u32 {
    u32::try_from(capacity_bytes >> 30).unwrap_or(u32::MAX).max(1)
}

/// Debounces changes of the weight. Holds the last weight, and for how many rounds it has lasted.
#[derive(Debug, Default)]
pub(crate) struct WeightDebouncer(Option<(u32, u32)>);

impl WeightDebouncer {
    /// Records the capacity in one round, and returns the weight if it has settled. The first one
    /// counts as settled.
    pub(crate) fn observe(&mut self, capacity_bytes: u64) -> Option<u32> {
        let weight = weight_of(capacity_bytes);
        let rounds = match self.0 {
            None => SETTLE_ROUNDS,
            Some((last, rounds)) if last == weight => rounds.saturating_add(1),
            Some(_) => 1,
        };
        self.0 = Some((weight, rounds));
        (rounds >= SETTLE_ROUNDS).then_some(weight)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_lasting_capacity_changes_the_weight() {
        let mut debouncer = WeightDebouncer::default();
        let mut settled = |gib: &[u64]| -> Vec<u32> {
            gib.iter().filter_map(|gib| debouncer.observe(gib << 30)).collect()
        };
        assert_eq!(settled(&[4]), [4]);
        assert!(settled(&[1, 4, 1, 1, 1, 1, 8, 8]).is_empty());
        assert_eq!(settled(&[0, 0, 0, 0, 0]), [1]);
    }
}
