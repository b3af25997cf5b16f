// SPDX-License-Identifier: Apache-2.0
//! Space accounting for one directory, without I/O. Bytes are reserved *before* they are written
//! and released *after* they are freed on disk.

/// A directory is unusable when its effective limit falls below `capacity / STARVED_DIVISOR`.
const STARVED_DIVISOR: u64 = 64;

/// The space accounting of one directory.
#[derive(Debug)]
pub(crate) struct Quota {
    capacity: u64,
    /// The effective size limit: the capacity, or less after a write failed because the file system
    /// was full.
    limit: u64,
    used: u64,
    /// Upper bound on the bytes that an earlier process may have left on disk without a segment
    /// record.
    unrecorded: u64,
    /// Bytes in unreadable slab files that were left on disk.
    stranded: u64,
}

impl Quota {
    pub(crate) fn new(capacity: u64, unrecorded: u64) -> Self {
        let unrecorded = unrecorded.min(capacity);
        Self { capacity, limit: capacity, used: 0, unrecorded, stranded: 0 }
    }

    pub(crate) fn capacity(&self) -> u64 {
        self.capacity
    }

    pub(crate) fn used(&self) -> u64 {
        self.used
    }

    /// Returns the effective size limit. It is lower than the capacity while other programs use up
    /// the file system's space.
    pub(crate) fn limit(&self) -> u64 {
        self.limit
    }

    /// Resets the limits after the directory was reopened, possibly on a different disk.
    pub(crate) fn reopen(&mut self, capacity: u64, unrecorded: u64) {
        self.capacity = capacity;
        self.limit = capacity;
        self.unrecorded = unrecorded.min(capacity);
        self.stranded = 0;
    }

    /// Changes the capacity. A limit that a full file system has lowered is not raised.
    pub(crate) fn resize(&mut self, capacity: u64) {
        self.limit = if self.limit < self.capacity { self.limit.min(capacity) } else { capacity };
        self.capacity = capacity;
        self.unrecorded = self.unrecorded.min(capacity);
    }

    /// Returns whether other programs have left almost no space on the file system.
    pub(crate) fn is_starved(&self) -> bool {
        self.limit < self.capacity / STARVED_DIVISOR
    }

    /// Reserves `bytes`. Returns `false` if they exceed the limit.
    pub(crate) fn try_reserve(&mut self, bytes: u64) -> bool {
        let fits = self.used + self.stranded + self.unrecorded + bytes <= self.limit;
        if fits {
            self.used += bytes;
        }
        fits
    }

    /// Charges bytes that are already on disk, ignoring the limit.
    pub(crate) fn charge(&mut self, bytes: u64) {
        self.used += bytes;
    }

    pub(crate) fn release(&mut self, bytes: u64) {
        debug_assert!(bytes <= self.used, "released more bytes than were charged");
        self.used = self.used.saturating_sub(bytes);
    }

    pub(crate) fn unrecorded(&self) -> u64 {
        self.unrecorded
    }

    /// Returns whether eviction can make space for `bytes`.
    ///
    /// After a crash, part of the limit is withheld for data that may be on disk without a record.
    /// While that part exceeds half of the limit, this returns `false`. Waiting for reconciliation
    /// to release the withheld space is then better than evicting valid data.
    pub(crate) fn can_make_space(&self, bytes: u64) -> bool {
        self.unrecorded <= self.limit / 2 && self.stranded + self.unrecorded + bytes <= self.limit
    }

    /// Accounts for an unreadable file that stays on disk until the next startup.
    pub(crate) fn add_stranded(&mut self, bytes: u64) {
        self.stranded += bytes;
    }

    /// Returns whether usage exceeds the limit, as after a restart with a smaller capacity.
    pub(crate) fn is_over(&self) -> bool {
        self.used + self.stranded > self.limit
    }

    /// Assumes that up to the entire capacity is on disk without records. Called when the records
    /// do not match the disk.
    pub(crate) fn distrust(&mut self) {
        self.unrecorded = self.capacity;
    }

    /// Records that every byte on disk is accounted for.
    pub(crate) fn reconciled(&mut self) {
        self.unrecorded = 0;
    }

    /// Returns the weight with which this directory is chosen for new contents. The weight is the
    /// free space, but has a small minimum because a full directory can make space by evicting.
    /// Returns zero while nothing can be written here.
    pub(crate) fn placement_weight(&self) -> u64 {
        if !self.can_make_space(0) {
            return 0;
        }
        self.limit.saturating_sub(self.used + self.stranded + self.unrecorded).max(self.limit / 64)
    }

    /// Lowers the limit after a write of `bytes` hit a full file system while within the quota.
    pub(crate) fn on_disk_full(&mut self, bytes: u64) {
        self.limit = self.used.saturating_sub(bytes).min(self.limit);
    }

    /// Sets the limit so that `reserve` bytes of the file system stay free, where `free` are now.
    /// A small cache remains in any case.
    pub(crate) fn leave_free(&mut self, reserve: u64, free: u64) {
        let room = (self.used + self.stranded + free).saturating_sub(reserve);
        self.limit = room.clamp(self.capacity / STARVED_DIVISOR, self.capacity);
    }

    /// Slowly raises a lowered limit after a successful write of `bytes`, so that a full disk fails
    /// only an occasional fill rather than every one.
    pub(crate) fn on_write_success(&mut self, bytes: u64) {
        if self.limit < self.capacity {
            self.limit = (self.limit + bytes / 16).min(self.capacity);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::Quota;

    #[test]
    fn never_above_the_limit() {
        let mut quota = Quota::new(100, 30);
        assert!(quota.try_reserve(70));
        assert!(!quota.try_reserve(1), "the remainder is withheld for unrecorded data");
        quota.reconciled();
        assert!(quota.try_reserve(30));
        quota.on_disk_full(30);
        quota.release(30);
        assert!(!quota.try_reserve(1));
        quota.release(16);
        assert!(quota.try_reserve(16));
        quota.on_write_success(160);
        assert!(quota.try_reserve(10) && !quota.try_reserve(1));
    }

    #[test]
    fn stranded_bytes_count_against_the_limit() {
        let mut quota = Quota::new(100, 0);
        quota.add_stranded(40);
        assert!(quota.try_reserve(60) && !quota.try_reserve(1) && !quota.is_over());
        assert!(quota.can_make_space(60) && !quota.can_make_space(61));
        quota.add_stranded(1);
        assert!(quota.is_over(), "exceeding the limit should trigger eviction");
        quota.reopen(100, 0);
        assert!(quota.try_reserve(40), "reopening should reset the stranded bytes");
    }
}
