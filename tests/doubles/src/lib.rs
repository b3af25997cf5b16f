// SPDX-License-Identifier: Apache-2.0
//! Test doubles for backing stores: one in memory, and a layer that injects faults.

pub mod fault;
mod memory;

pub use memory::MemoryStore;
