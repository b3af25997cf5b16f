// SPDX-License-Identifier: Apache-2.0
//! Orders a queued change and another client's write by their times. A version can't, because equal
//! content has equal versions.

use std::time::{Duration, SystemTime};

use larder_core::FileStatus;

/// The age from which a queued change no longer relies on its permit. If its node has been out of
/// reach, the others are about to use its name.
pub(super) const PERMIT_AGE_MAX: Duration = Duration::from_secs(5);
/// How far the store's clock may be ahead. Beyond that, a change can be taken for a conflict.
pub(super) const CLOCK_SKEW_MAX: Duration = Duration::from_secs(3);
/// The precision of a store's modification times.
const STORE_TIME_PRECISION: Duration = Duration::from_secs(1);

pub(super) fn is_written_before(found: &FileStatus, time: SystemTime) -> bool {
    found.modified.to_system_time() + STORE_TIME_PRECISION <= time
}

pub(super) fn is_written_after(found: &FileStatus, time: SystemTime) -> bool {
    found.modified.to_system_time() > time + CLOCK_SKEW_MAX
}
