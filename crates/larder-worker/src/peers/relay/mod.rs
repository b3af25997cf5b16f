// SPDX-License-Identifier: Apache-2.0
//! Readers pass hot data on, so that its owner sends it about once however many nodes read it.
//!
//! The owner remembers who has asked for each range. A busy owner answers a further reader with a
//! *referral* to the latest of these readers, the *relay*. The relay sends what it has cached or is
//! still receiving. The readers of a range thus form a chain in which each link carries one copy. A
//! tree would be shallower, but would divide a node's link among its children.
//!
//! A referral is only a hint. The reader names the version and verifies every frame, and if the
//! relay fails, it asks the owner again (`miss/peers.rs`).
//!
//! | module | responsibility |
//! |---|---|
//! | `chains` | who has asked for which range, and whom the next reader follows |
//! | `uplink` | how busy this node is with sending |
//!
//! Locking: each of the two has a mutex, and neither is held while the other is taken.

mod chains;
#[cfg(test)]
mod tests;
mod uplink;

use std::time::Duration;

use larder_protocol::member::WorkerId;
use parking_lot::Mutex;

pub(crate) use self::chains::{Route, RouteRequest};
use self::{
    chains::Chains,
    uplink::{Uplink, UplinkLoad},
};

/// Decides whether this node sends a range itself or names a relay.
#[derive(Debug, Default)]
pub(crate) struct RelayTracker {
    chains: Mutex<Chains>,
    uplink: Mutex<Uplink>,
}

impl RelayTracker {
    /// Returns where the reader gets the start of its range, and records that it will have it.
    pub(crate) fn route(&self, request: RouteRequest<'_>, now: Duration) -> Route {
        let load = self.uplink.lock().load_beside(request.reader, now);
        let copies_max = match load {
            UplinkLoad::Idle => usize::MAX,
            // The first reader may be what is slow. A second copy lets its followers overtake it.
            UplinkLoad::Light => 2,
            UplinkLoad::Busy => 0,
        };
        let route = self.chains.lock().join(request, copies_max, now);
        match route.relay {
            Some(_) => self.uplink.lock().record_referral(request.reader, now),
            None => self.record_sent(request.reader, 0, now),
        }
        route
    }

    /// Records that `bytes` were sent to a reader, as their owner or as a relay.
    pub(crate) fn record_sent(&self, reader: WorkerId, bytes: u64, now: Duration) {
        self.uplink.lock().record_sent(reader, bytes, now);
    }

    /// Returns the number of nodes that have lately been sent data or referred to a relay.
    pub(crate) fn reading_nodes(&self, now: Duration) -> usize {
        self.uplink.lock().reading_nodes(now)
    }
}
