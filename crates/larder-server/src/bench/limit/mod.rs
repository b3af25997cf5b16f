// SPDX-License-Identifier: Apache-2.0
//! Derives what limited a row from its measurements. No I/O.
//!
//! A wait alone proves little: requests queue at `max_concurrent_requests` whenever there are more
//! readers than that, and they seem to wait for the store when the link or the CPU is saturated. So
//! resources with a known capacity are examined first, and the number of connections is blamed only
//! if fewer of them were slower.

mod rate_limits;
mod rules;
#[cfg(test)]
mod tests;

pub(super) use rate_limits::RateLimits;
pub(super) use rules::{of_cold, of_direct, of_warm, of_warm_miss};
