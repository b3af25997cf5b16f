// SPDX-License-Identifier: Apache-2.0
//! What a store does not keep about directories: their times, and that an empty one exists.
//!
//! `times` finds a directory's time in the store. `local_times` and `emptied` hold what this mount
//! has changed, until `markers` has saved it.

mod emptied;
mod local_times;
mod markers;
mod queued;
mod times;

pub(crate) use markers::{CLOCK_SKEW_MAX, first_two};
pub(crate) use times::{Directories, SUBDIRECTORIES_MAX, TimeSource};
