// SPDX-License-Identifier: Apache-2.0
//! Maps for readers that keep nothing from one read to the next, as those of the S3 face.
//!
//! A region is 4 MiB of a local file. It is mapped when somebody reads again where it was first
//! read: what is read once costs more page faults than a map saves copies. A node that gives warm
//! objects of 1 MiB by S3 gives a third more of them for each CPU second by it (`bench s3-get`).

use std::{
    ops::Range,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
};

use larder_core::{MemoryBudget, OpenFile};
use quick_cache::sync::Cache;

use super::{Map, Mappable};

/// Bytes of a region.
pub(crate) const REGION: u64 = 4 << 20;
/// What a region takes once all of it was read: a page table of the kernel's, and what is here.
const COST: u64 = 8 << 10;
/// Regions take at most one part in so many of the memory budget.
const SHARE: u64 = 64;
/// The fewest regions remembered.
const REGIONS_MIN: u64 = 64;

/// A region that was read.
#[derive(Debug)]
struct Region {
    mappable: Mappable,
    /// Where it was first read.
    first: u64,
    is_read_again: AtomicBool,
}

/// The regions that were read lately, by file and number. An entry keeps the file's address from
/// being used for another.
#[derive(Debug)]
pub(crate) struct Again(Cache<(usize, u64), Arc<Region>>);

impl Again {
    pub(crate) fn new(budget: &MemoryBudget) -> Self {
        let regions = (budget.total() / SHARE / COST).max(REGIONS_MIN);
        Self(Cache::new(usize::try_from(regions).unwrap_or(usize::MAX)))
    }

    /// The map of these bytes; `None` when they lie in two regions, are read for the first time or
    /// can't be mapped.
    pub(crate) fn map(&self, file: &Arc<OpenFile>, bytes: &Range<u64>) -> Option<Arc<Map>> {
        let number = bytes.start / REGION;
        if bytes.end > (number + 1) * REGION {
            return None;
        }
        let place = (Arc::as_ptr(file) as usize, number);
        if let Some(region) = self.0.get(&place) {
            if !region.is_read_again.load(Ordering::Relaxed) {
                if bytes.start > region.first {
                    return None;
                }
                region.is_read_again.store(true, Ordering::Relaxed);
            }
            return region.mappable.map();
        }
        let mappable = Mappable::new(Arc::downgrade(file), number * REGION..(number + 1) * REGION);
        let is_read_again = AtomicBool::new(false);
        let region = Region { mappable, first: bytes.start, is_read_again };
        self.0.insert(place, Arc::new(region));
        None
    }
}
