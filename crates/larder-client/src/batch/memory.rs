// SPDX-License-Identifier: Apache-2.0
//! The shares of the memory budget that batches may hold.
//!
//! A batch is sent in order, so its later entries keep their buffers until the first one is done.
//! If they could take the entire budget, that first entry would wait forever. Every entry but the
//! first therefore needs a *slot*, and slots are limited to a part of the budget. Nothing ever
//! waits for a slot: a batch without slots reads one entry at a time.
//!
//! A waiting entry can still pin more than its slot: a fetch whose pages are not cached keeps them
//! for its slowest reader. Waiting entries therefore give up their reads when memory runs out.

use std::{sync::Arc, time::Duration};

use larder_core::{Clock, Error, MemoryBudget, MemoryLease, Result};

use crate::buffer::BUFFER_SIZE;

/// The bytes that an entry may buffer before its turn.
pub const ENTRY_BUFFER_MAX: u64 = BUFFER_SIZE as u64;
/// The requests of all batches may hold the memory budget divided by this value.
const REQUESTS_DIVISOR: u64 = 8;
/// The slots of all batches may hold the memory budget divided by this value.
const SLOTS_DIVISOR: u64 = 4;
/// How often a waiting entry checks whether memory has run out.
const PRESSURE_POLL_INTERVAL: Duration = Duration::from_millis(250);

/// Admits batches and their entries.
#[derive(Debug)]
pub(crate) struct BatchMemory {
    budget: MemoryBudget,
    requests: MemoryBudget,
    slots: MemoryBudget,
    clock: Clock,
}

/// The memory for the request of a batch, released on drop.
#[derive(Debug)]
pub struct BatchPermit {
    _leases: [MemoryLease; 2],
}

impl BatchMemory {
    pub(crate) fn new(budget: &MemoryBudget, clock: &Clock) -> Arc<Self> {
        Arc::new(Self {
            budget: budget.clone(),
            requests: MemoryBudget::new(budget.total() / REQUESTS_DIVISOR),
            slots: MemoryBudget::new(budget.total() / SLOTS_DIVISOR),
            clock: clock.clone(),
        })
    }

    /// Leases `bytes` for a request, without waiting.
    pub(crate) fn admit(&self, bytes: u64) -> Result<BatchPermit> {
        let leases = self.requests.try_acquire(bytes).zip(self.budget.try_acquire(bytes));
        let (share, lease) = leases.ok_or_else(|| {
            Error::exhausted(
                "not enough memory for another batch; retry, send fewer or smaller batches, or \
                 raise memory_budget",
            )
        })?;
        Ok(BatchPermit { _leases: [share, lease] })
    }

    /// Returns once five eighths of the budget are in use. Fetches stall at three quarters.
    pub(super) async fn pressure(&self) {
        loop {
            self.clock.sleep(PRESSURE_POLL_INTERVAL).await;
            if self.budget.used() > self.budget.total() / 8 * 5 {
                return;
            }
        }
    }

    /// Returns another slot for a batch that has `held` of them. A batch gets at most as many as
    /// it leaves to others, and none while over half of the budget is in use.
    pub(super) fn try_slot(&self, held: usize) -> Option<MemoryLease> {
        let free = (self.slots.total() - self.slots.used()) / ENTRY_BUFFER_MAX;
        let is_plentiful = self.budget.used() <= self.budget.total() / 2;
        (is_plentiful && (held as u64) < free).then(|| self.slots.try_acquire(ENTRY_BUFFER_MAX))?
    }
}
