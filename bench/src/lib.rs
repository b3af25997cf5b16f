// SPDX-License-Identifier: Apache-2.0
//! The benchmark harness and test tools for Larder.
//!
//! `proxy` sits between Larder and a backing store. It counts and delays requests and injects
//! faults, so that tests need not trust Larder's own metrics. `measure` has one module per
//! benchmark; each starts servers with `process`, drives them with `load`, and returns rows for
//! `report`. `policy` replays traces through the page store's eviction policy and through published
//! policies. `generated` is a bucket of any size.

pub mod generated;
pub mod load;
pub mod measure;
pub mod policy;
pub mod process;
pub mod proxy;
pub mod quantity;
pub mod report;
