// SPDX-License-Identifier: Apache-2.0
//! What a store does not keep about directories: their times, and that an empty one exists.
//!
//! `times` finds a directory's time in the store. `local_times` holds what this mount has changed,
//! until `markers` has saved it. `keeping` gives a directory a marker before it loses its last
//! entry, and `emptied` stands in if that fails. `xattrs` reads extended attributes.

mod emptied;
mod keeping;
mod local_times;
mod markers;
mod queued;
mod times;
mod xattrs;

pub(crate) use markers::{CLOCK_SKEW_MAX, DirectoryChange, first_two};
pub(crate) use times::{Directories, SUBDIRECTORIES_MAX, TimeSource};
