// SPDX-License-Identifier: Apache-2.0
//! Identifies the process that owns fcntl(2) locks.

use larder_coordination::Lock;

/// The kernel's id of a descriptor table, which it reuses, and the process that has that table.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) struct LockOwner {
    id: u64,
    process: u32,
}

impl LockOwner {
    pub(crate) fn of(lock: &Lock) -> Self {
        Self { id: lock.owner, process: lock.process }
    }
}
