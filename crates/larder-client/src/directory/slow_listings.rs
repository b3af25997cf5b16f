// SPDX-License-Identifier: Apache-2.0
//! Tracks which listings have recently been slow or failing.
//!
//! Locking: one lock guards the map, and is held only for a single lookup or update.

use std::{collections::HashMap, time::Duration};

use larder_core::MountName;
use parking_lot::Mutex;

/// The kind of listing that has recently been slow or failing.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(super) enum ListingSize {
    /// Pages of a directory.
    Page,
    /// Listings limited to one key.
    OneKey,
}

/// For each mount and listing size, the time until which lookups avoid such listings.
pub(super) type SlowListings = Mutex<HashMap<(MountName, ListingSize), Duration>>;
