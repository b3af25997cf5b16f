// SPDX-License-Identifier: Apache-2.0
//! On-disk layout: the cache directories with their formats and locks, and the files in them.

pub(crate) mod backing;
pub(crate) mod disk;
pub(crate) mod dry_run;
pub(crate) mod state_file;
pub(crate) mod table;

/// Maximum number of cache directories over the lifetime of a store.
pub const DIRECTORIES_MAX: usize = 64;
