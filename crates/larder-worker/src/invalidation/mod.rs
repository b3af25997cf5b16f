// SPDX-License-Identifier: Apache-2.0
//! Keeps cached metadata, listings and pages consistent with each other.
//!
//! - `answers` orders and caches what a store returns.
//! - `invalidator` handles versions that a store no longer has.
//! - `unlisted` handles cached files that are missing from a newer listing.
//! - `absences` outdates "not found" results when a newer file appears.
//! - `access_checks` finds the files that a store still lists, but has begun to deny.
//! - `latest_files` remembers the file below each directory that was confirmed last.
//! - `change` handles changes made through Larder.

mod absences;
mod access_checks;
mod answers;
mod change;
mod invalidator;
mod latest_files;
mod unlisted;

pub(crate) use change::NewFileState;
pub(crate) use invalidator::Invalidator;
