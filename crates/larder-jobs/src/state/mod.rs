// SPDX-License-Identifier: Apache-2.0
//! The state of jobs, in memory and on disk. Nothing here contacts a store or a peer.

pub(crate) mod lease;
pub(crate) mod ledger;
mod pin;
mod pin_room;
pub(crate) mod pins;
pub(crate) mod range_table;
pub(crate) mod rate;
pub(crate) mod registry;
pub(crate) mod rounds;
pub(crate) mod schedules;
#[cfg(test)]
mod simulation;
pub(crate) mod store;
pub(crate) mod tombstones;
pub(crate) mod tracked;
