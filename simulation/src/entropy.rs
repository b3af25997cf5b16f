// SPDX-License-Identifier: Apache-2.0
//! Replaces the C library's `getrandom`, from which hash tables and Tokio take their seeds.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use larder_core::Random;

static SEED: AtomicU64 = AtomicU64::new(0);

/// Sets the randomness of the threads that start later.
pub(crate) fn set_seed(seed: u64) {
    SEED.store(seed, Relaxed);
}

/// Every call gets the same bytes, so the order in which threads call does not matter.
///
/// # Safety
/// `buffer` must be valid for writing `length` bytes.
#[expect(
    unsafe_code,
    reason = "the standard library looks this symbol up so that it can be replaced"
)]
#[unsafe(no_mangle)]
unsafe extern "C" fn getrandom(buffer: *mut u8, length: usize, _flags: u32) -> isize {
    let bytes = Random::seeded(SEED.load(Relaxed)).bytes(length);
    // SAFETY: the caller provides `length` bytes, and `bytes` is a new allocation of that length.
    unsafe { buffer.copy_from_nonoverlapping(bytes.as_ptr(), length) };
    length.cast_signed()
}
