// SPDX-License-Identifier: Apache-2.0
//! Source selection for a fetch: peers first, falling back to the store.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};

use larder_pages::Ownership;
use larder_protocol::{member::WorkerId, wire::peer::RelayOffer};
use parking_lot::Mutex;

use crate::mount::{Mount, StreamController};

/// Maximum number of source changes before a fetch falls back to the store.
const FAILOVERS_MAX: u32 = 4;
/// After this many relays have failed a fetch, it reads from the owner itself.
const FAILED_RELAYS_MAX: usize = 4;

/// Where a fetch gets its data.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum FetchSource {
    /// The peer that owns the piece.
    Peer(WorkerId),
    /// This node owns the piece: try peers that may still have it cached, then the store.
    Holders,
    /// The backing store.
    Store,
}

impl FetchSource {
    /// Returns whether the source is the owning peer, which may itself wait on other nodes.
    pub(crate) fn is_owner(self) -> bool {
        matches!(self, Self::Peer(_))
    }

    /// Returns the controller of the streams from this source.
    pub(crate) fn streams(self, mount: &Mount) -> &Arc<StreamController> {
        if self.is_owner() { &mount.peer_streams } else { &mount.streams }
    }

    /// Returns whether pages from this source are cached as owned pages or as replicas.
    pub(crate) fn host(self) -> Ownership {
        if self.is_owner() { Ownership::Replica } else { Ownership::Owned }
    }
}

/// The current source of a fetch and its failover state.
#[derive(Debug)]
pub(crate) struct SourceSelector {
    selection: Mutex<Selection>,
    failed_relays: Mutex<Vec<WorkerId>>,
    /// A peer has returned corrupt data.
    saw_corruption: AtomicBool,
    /// The first offset that the owner has reported as not cached.
    pub(crate) missing_at_owner: OnceLock<u64>,
}

/// The source that a fetch is using.
#[derive(Debug)]
struct Selection {
    source: FetchSource,
    /// How often the fetch has switched its source so far.
    failovers: u32,
}

impl SourceSelector {
    pub(crate) fn new(source: FetchSource) -> Self {
        Self {
            selection: Mutex::new(Selection { source, failovers: 0 }),
            failed_relays: Mutex::default(),
            saw_corruption: AtomicBool::new(false),
            missing_at_owner: OnceLock::new(),
        }
    }

    pub(crate) fn source(&self) -> FetchSource {
        self.selection.lock().source
    }

    /// Switches to `next`, or to the store after too many failovers.
    pub(crate) fn fail_over(&self, next: FetchSource) {
        let mut selection = self.selection.lock();
        selection.failovers += 1;
        selection.source =
            if selection.failovers > FAILOVERS_MAX { FetchSource::Store } else { next };
    }

    /// Returns the terms on which the fetch accepts a relay, unless too many have failed it.
    pub(crate) fn relay_offer(&self) -> Option<RelayOffer> {
        let failed = self.failed_relays.lock().clone();
        (failed.len() < FAILED_RELAYS_MAX).then_some(RelayOffer { failed })
    }

    pub(crate) fn record_failed_relay(&self, relay: WorkerId) {
        self.failed_relays.lock().push(relay);
    }

    pub(crate) fn saw_corruption(&self) -> bool {
        self.saw_corruption.load(Ordering::Relaxed)
    }

    /// Records that a peer returned corrupt data. Returns `true` the first time.
    pub(crate) fn record_corruption(&self) -> bool {
        !self.saw_corruption.swap(true, Ordering::Relaxed)
    }
}
