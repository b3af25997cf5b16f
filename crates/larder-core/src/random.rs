// SPDX-License-Identifier: Apache-2.0
//! A seedable random number generator for jitter and sampling. It is not cryptographically secure:
//! code that creates keys or tokens uses the operating system's generator.

use std::sync::atomic::{AtomicU64, Ordering};

/// A small deterministic generator (SplitMix64; Steele, Lea and Flood 2014).
#[derive(Debug)]
pub struct Random(AtomicU64);

impl Random {
    /// Creates a generator whose sequence is determined by `seed`.
    pub fn seeded(seed: u64) -> Self {
        Self(AtomicU64::new(seed))
    }

    /// Creates a generator with a different seed in each process.
    pub fn new() -> Self {
        use std::hash::{BuildHasher, RandomState};
        Self::seeded(RandomState::new().hash_one(()))
    }

    /// Returns the next 64 random bits.
    pub fn next(&self) -> u64 {
        let state = self.0.fetch_add(0x9e37_79b9_7f4a_7c15, Ordering::Relaxed);
        let mut z = state.wrapping_add(0x9e37_79b9_7f4a_7c15);
        z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        z ^ (z >> 31)
    }

    /// Returns `length` random bytes.
    pub fn bytes(&self, length: usize) -> Vec<u8> {
        let mut bytes = vec![0; length.next_multiple_of(8)];
        bytes.as_chunks_mut().0.fill_with(|| self.next().to_le_bytes());
        bytes.truncate(length);
        bytes
    }

    /// Returns a number in `0..bound`. `bound` must not be zero.
    pub fn below(&self, bound: u64) -> u64 {
        assert!(bound > 0, "bound must be positive");
        let wide = u128::from(self.next()) * u128::from(bound);
        u64::try_from(wide >> 64).expect("the high half of a 128-bit product fits in 64 bits")
    }
}

impl Default for Random {
    fn default() -> Self {
        Self::new()
    }
}
