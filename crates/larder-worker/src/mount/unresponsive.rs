// SPDX-License-Identifier: Apache-2.0
//! Tracks peers that are alive but get no response from a store, for example because their route to
//! it is broken. After one timeout, this node reads from the store directly for a while.

use std::{collections::BTreeMap, time::Duration};

use larder_protocol::member::WorkerId;
use parking_lot::Mutex;

/// How long a peer is skipped after a timeout.
const SKIP_DURATION: Duration = Duration::from_secs(60);

/// Peers that timed out on requests for one mount, with the time of the last timeout.
#[derive(Debug, Default)]
pub(crate) struct UnresponsivePeers(Mutex<BTreeMap<WorkerId, Duration>>);

impl UnresponsivePeers {
    pub(crate) fn record(&self, node: WorkerId, now: Duration) {
        self.0.lock().insert(node, now);
    }

    pub(crate) fn remove(&self, node: WorkerId) {
        self.0.lock().remove(&node);
    }

    pub(crate) fn contains(&self, node: WorkerId, now: Duration) -> bool {
        self.0.lock().get(&node).is_some_and(|since| now.saturating_sub(*since) < SKIP_DURATION)
    }
}
