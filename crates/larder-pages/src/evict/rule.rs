// SPDX-License-Identifier: Apache-2.0
//! The eviction rules that the selector chooses from. All use the same queues, so the rule can
//! change at any time and the cached data adapts gradually.

use super::lists::Rereads;

/// The condition for promotion from the window to the main area.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Promotion {
    /// Promote entries read more often than the entry they would displace (W-TinyLFU).
    ByFrequency,
    /// Promote entries that were reread in at least this many logical clock ticks while in the
    /// window (S3-FIFO).
    AfterHits(Rereads),
    /// Evict the least recently used entry (LRU). Entries that were reread are protected, and give
    /// way only while new entries are being reread too.
    ByRecency,
}

/// The parameters of one eviction rule.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct EvictionRule {
    /// The window's share of the total weight, in percent.
    pub(super) window_percent: u64,
    pub(super) promotion: Promotion,
    /// Whether an entry recently evicted from the window is readmitted directly to the main area.
    pub(super) readmits_to_main: bool,
    /// The protected list's share of the main area, in percent. With 0, the main area is a plain
    /// LRU.
    pub(super) protected_percent: u64,
}

/// The rule for workloads with stable popularity, looping scans, or shuffled training epochs.
const STEADY: EvictionRule = EvictionRule {
    window_percent: 1,
    promotion: Promotion::ByFrequency,
    readmits_to_main: false,
    protected_percent: 80,
};

/// The candidate rules, each best for some workload. The first is used until the selector finds a
/// better one.
pub(super) const RULES: [EvictionRule; 6] = [
    STEADY,
    // Typical mixed workloads.
    EvictionRule {
        window_percent: 5,
        promotion: Promotion::AfterHits(Rereads::Several),
        readmits_to_main: true,
        ..STEADY
    },
    // Recency-dominated workloads: old data is never read again.
    EvictionRule {
        window_percent: 5,
        promotion: Promotion::ByRecency,
        protected_percent: 100,
        ..STEADY
    },
    // Looping scans mixed with other reads: favours the data that is already cached.
    EvictionRule { promotion: Promotion::AfterHits(Rereads::Several), ..STEADY },
    // Slowly changing popularity.
    EvictionRule { window_percent: 10, readmits_to_main: true, ..STEADY },
    // Short bursts of popularity.
    EvictionRule {
        window_percent: 30,
        promotion: Promotion::AfterHits(Rereads::One),
        readmits_to_main: true,
        protected_percent: 0,
    },
];
