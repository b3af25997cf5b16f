// SPDX-License-Identifier: Apache-2.0
//! Statistics of reads, store traffic and savings over a period.

use larder_client::message::MountReport;
use serde::{Deserialize, Serialize};

/// Statistics that can be summed over periods, mounts and nodes.
#[derive(Debug, Clone, Copy, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct TrafficStats {
    /// Reads by clients.
    pub reads: u64,
    /// Reads served from the cache of this node or a peer.
    pub hits: u64,
    /// Store requests avoided by the cache.
    pub saved_requests: u64,
    /// Bytes served from the cache instead of a store.
    pub saved_bytes: u64,
    /// The cost of the avoided requests and bytes, less the cache's own, for mounts with prices.
    pub saved_cost: f64,
    /// Requests to stores.
    pub store_requests: u64,
    /// Bytes from stores.
    pub store_bytes: u64,
    /// The cost of the store requests and bytes.
    pub cost: f64,
    /// Throttling responses from stores.
    pub throttled: u64,
    /// Requests denied for a missing permission or an invalid signature.
    pub refusals: u64,
}

impl TrafficStats {
    /// Returns a mount's totals since the process started.
    pub(crate) fn of(mount: &MountReport, throttled: u64) -> Self {
        Self {
            reads: mount.reads,
            hits: mount.reads_hit,
            saved_requests: mount.avoided_requests,
            saved_bytes: mount.cache_read_bytes,
            saved_cost: mount.cost_avoided.unwrap_or(0.0),
            store_requests: mount.store_requests,
            store_bytes: mount.store_read_bytes,
            cost: mount.cost.unwrap_or(0.0),
            throttled,
            refusals: 0,
        }
    }

    /// Returns the hit ratio, or `None` before the first read. Capped at 1, since saved history
    /// can have more hits than reads.
    pub fn hit_ratio(&self) -> Option<f64> {
        (self.reads > 0).then(|| (self.hits as f64 / self.reads as f64).min(1.0))
    }

    pub(crate) fn add(&mut self, more: Self) {
        *self = self.with(more, u64::saturating_add, |one, other| one + other);
    }

    pub(crate) fn since(self, earlier: Self) -> Self {
        let change = self.with(earlier, u64::saturating_sub, |one, other| one - other);
        // Savings can shrink. A cost does only if a mount is removed, along with its savings.
        if change.cost < 0.0 { Self { cost: 0.0, saved_cost: 0.0, ..change } } else { change }
    }

    fn with(self, other: Self, count: fn(u64, u64) -> u64, money: fn(f64, f64) -> f64) -> Self {
        Self {
            reads: count(self.reads, other.reads),
            hits: count(self.hits, other.hits),
            saved_requests: count(self.saved_requests, other.saved_requests),
            saved_bytes: count(self.saved_bytes, other.saved_bytes),
            saved_cost: money(self.saved_cost, other.saved_cost),
            store_requests: count(self.store_requests, other.store_requests),
            store_bytes: count(self.store_bytes, other.store_bytes),
            cost: money(self.cost, other.cost),
            throttled: count(self.throttled, other.throttled),
            refusals: count(self.refusals, other.refusals),
        }
    }
}
