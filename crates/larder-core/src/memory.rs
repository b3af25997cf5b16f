// SPDX-License-Identifier: Apache-2.0
//! The process-wide memory budget.
//!
//! Code that buffers data for a reader or a fetch first acquires a [`MemoryLease`], and holds it
//! as long as the buffer. The budget allocates nothing; it only does accounting and applies
//! backpressure.
//!
//! Part of the budget is reserved for readers, to prevent a deadlock. A fetch holds its read-ahead
//! data until the reader consumes it. But the reader must first read the cached data that precedes
//! it, and needs memory of its own to do so.

use std::sync::Arc;

use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use crate::request::{Wait, waiting};

/// The granularity of leases, in bytes.
const UNIT: u64 = 4096;
/// `1 / READERS_PART` of the budget is reserved for readers and unavailable to fetches.
const READERS_PART: u32 = 4;

/// A limit on the total bytes held by all leases. Cheap to clone.
#[derive(Debug, Clone)]
pub struct MemoryBudget {
    units: Arc<Semaphore>,
    total_units: u32,
    /// Limits the share of the budget that fetches may hold.
    for_fetches: Arc<Semaphore>,
}

/// A reservation from the budget, released on drop.
#[derive(Debug)]
pub struct MemoryLease {
    _units: OwnedSemaphorePermit,
    _of_fetches: Option<OwnedSemaphorePermit>,
}

impl MemoryBudget {
    /// Creates a budget of `bytes`, with a minimum of 1 MiB.
    pub fn new(bytes: u64) -> Self {
        let units = (bytes.max(1 << 20) / UNIT).min(u64::from(u32::MAX >> 4));
        let total_units = u32::try_from(units).expect("clamped to 32 bits");
        let for_fetches = total_units - total_units / READERS_PART;
        let units = Arc::new(Semaphore::new(total_units as usize));
        Self { units, total_units, for_fetches: Arc::new(Semaphore::new(for_fetches as usize)) }
    }

    /// Waits until `bytes` are available. Waiters are served in FIFO order. A request larger than
    /// the budget is granted once all other leases are released.
    pub async fn acquire(&self, bytes: u64) -> MemoryLease {
        let units = self.units_for(bytes);
        let permit = waiting(Wait::Memory, Arc::clone(&self.units).acquire_many_owned(units)).await;
        MemoryLease { _units: permit.expect("the semaphore is never closed"), _of_fetches: None }
    }

    /// Waits until `bytes` are available for a fetch. The request is capped at the share that
    /// fetches may hold.
    pub async fn acquire_for_fetch(&self, bytes: u64) -> MemoryLease {
        let units = self.units_for_fetch(bytes);
        let permit =
            waiting(Wait::Memory, Arc::clone(&self.for_fetches).acquire_many_owned(units)).await;
        let of_fetches = Some(permit.expect("the semaphore is never closed"));
        MemoryLease { _of_fetches: of_fetches, ..self.acquire(u64::from(units) * UNIT).await }
    }

    /// Acquires `bytes` if they are available, without waiting.
    #[must_use]
    pub fn try_acquire(&self, bytes: u64) -> Option<MemoryLease> {
        let units = self.units_for(bytes);
        let permit = Arc::clone(&self.units).try_acquire_many_owned(units).ok()?;
        Some(MemoryLease { _units: permit, _of_fetches: None })
    }

    /// Acquires `bytes` for a fetch if they are available, without waiting.
    #[must_use]
    pub fn try_acquire_for_fetch(&self, bytes: u64) -> Option<MemoryLease> {
        let units = self.units_for_fetch(bytes);
        let permit = Arc::clone(&self.for_fetches).try_acquire_many_owned(units).ok()?;
        let lease = self.try_acquire(u64::from(units) * UNIT)?;
        Some(MemoryLease { _of_fetches: Some(permit), ..lease })
    }

    /// Returns the size of the budget in bytes.
    pub fn total(&self) -> u64 {
        u64::from(self.total_units) * UNIT
    }

    /// Returns the number of bytes currently leased.
    pub fn used(&self) -> u64 {
        self.total() - self.units.available_permits() as u64 * UNIT
    }

    fn units_for_fetch(&self, bytes: u64) -> u32 {
        self.units_for(bytes).min(self.total_units - self.total_units / READERS_PART)
    }

    fn units_for(&self, bytes: u64) -> u32 {
        let units = bytes.div_ceil(UNIT).min(u64::from(self.total_units));
        u32::try_from(units).expect("capped at the total, which fits in 32 bits")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn leases_are_counted_and_released() {
        let budget = MemoryBudget::new(1 << 20);
        let half = budget.try_acquire(1 << 19).expect("half is free");
        assert_eq!(budget.used(), 1 << 19);
        assert!(budget.try_acquire((1 << 19) + 1).is_none());
        drop(half);
        assert_eq!(budget.used(), 0);
        assert!(
            budget.try_acquire(1 << 30).is_some(),
            "an oversized request takes the entire budget"
        );
    }

    #[test]
    fn part_of_the_budget_is_reserved_for_readers() {
        let budget = MemoryBudget::new(1 << 20);
        let fetched = budget.try_acquire_for_fetch(3 << 18).expect("three quarters");
        assert!(budget.try_acquire_for_fetch(1).is_none());
        let read = budget.try_acquire(1 << 18).expect("the last quarter");
        drop(fetched);
        assert!(budget.try_acquire_for_fetch(3 << 18).is_some());
        drop(read);
        assert_eq!(budget.used(), 0);
    }
}
