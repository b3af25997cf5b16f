// SPDX-License-Identifier: Apache-2.0
//! The limits of a mount's requests, from its settings.

use larder_core::{Error, Result};

use crate::{layer::budget::MountLimits, settings::StoreConfig};

/// Requests that one mount has under way at most, unless it says otherwise.
pub const DEFAULT_MAX_CONCURRENT_REQUESTS: u32 = 128;
/// The least limit of body bytes a second that makes sense.
const BYTES_PER_SECOND_MIN: u64 = 64 << 10;

pub(crate) fn limits(config: &StoreConfig) -> Result<MountLimits> {
    let concurrent = config.max_concurrent_requests.unwrap_or(DEFAULT_MAX_CONCURRENT_REQUESTS);
    if concurrent == 0 {
        return Err(Error::invalid("max_concurrent_requests must be at least 1"));
    }
    if config.max_requests_per_second == Some(0) {
        return Err(Error::invalid("max_requests_per_second must be at least 1"));
    }
    if config.max_bytes_per_second.is_some_and(|rate| rate < BYTES_PER_SECOND_MIN) {
        return Err(Error::invalid("max_bytes_per_second must be at least 64KiB"));
    }
    Ok(MountLimits {
        concurrent_requests: concurrent,
        requests_per_second: config.max_requests_per_second,
        bytes_per_second: config.max_bytes_per_second,
    })
}

/// How many of `all` places writers may hold.
pub(crate) fn places_for_changes(all: u32) -> usize {
    (all / 2).max(1) as usize
}
