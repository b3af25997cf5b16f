// SPDX-License-Identifier: Apache-2.0
//! Seeded simulations of one job on several nodes, with the real registry, leases and fences.
//!
//! `ranges` looks for lost or repeated work. `fencing` runs the nodes of `node` through crashes,
//! freezes, partitions and restored backups, and looks for a change that comes too late.

mod fencing;
mod node;
mod ranges;
mod work;
