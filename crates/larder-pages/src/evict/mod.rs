// SPDX-License-Identifier: Apache-2.0
//! The eviction policy. New entries enter a small admission queue (the *window*) and may be
//! promoted from there to the *main area*. Entries are weighted by size, and the promotion rule
//! adapts to the workload.
//!
//! The policy uses no I/O or lock, and is told the time, so a simulator can drive it with a
//! trace. Each directory has its own set of queues, called a *lane*.
//!
//! - `policy` is the entry point.
//! - `queues` moves entries between the `lists` of one lane, and states what holds under all rules.
//! - `rule` defines when an entry moves from the window to the main area.
//! - `selector` picks the best rule by running scaled-down cache simulations.
//! - `ghost` remembers evicted entries.
//!
//! The queue entries are small files and the 1 MiB *sections* of segments (`sections`), each
//! weighted by its size.
//!
//! Only reuse counts. The caller marks the first read of prefetched bytes as such, so that a scan
//! with read-ahead looks like one. Bursts of reads count once for each *tick* of a logical clock,
//! which ticks whenever 1/128 of the lane's capacity has been admitted.

mod frequency;
mod ghost;
mod lists;
mod name_hasher;
mod nodes;
mod policy;
mod queues;
mod rule;
mod sections;
mod selector;
mod simulation;
#[cfg(test)]
mod tests;

pub use lists::{Confidence, LoadKind};
use name_hasher::NameHasher;
pub(crate) use nodes::{GROUP, NodeId};
pub(crate) use policy::{Admission, EvictionPolicy, LaneIndex};
pub(crate) use sections::{NodeRange, NodeRanges, SECTION_PAGES, SegmentHandle};
pub use simulation::CacheSimulation;
pub(crate) use simulation::SimulatedRead;
