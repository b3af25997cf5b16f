// SPDX-License-Identifier: Apache-2.0
//! Finds the node that owns a piece, skipping peers that recently timed out.

use std::{
    sync::{Arc, OnceLock},
    time::Duration,
};

use larder_core::{
    Cause, Clock, Error, Key, MountName, Result, Timestamp, UnixMillis, page::FILE_LENGTH_MAX,
};
use larder_protocol::{
    member::WorkerId,
    ring::Slot,
    wire::peer::{PIECE_SIZE, PeerOperation, PeerRequest, PeerResponse, Peers, Piece},
};
use parking_lot::Mutex;

use super::{batch::CallBatcher, relay::RelayTracker};
use crate::{mount::Mount, resources::Resources};

/// Timeout for a request to a reachable owner node. If the owner takes longer to get the first byte
/// from its store, it is treated as unresponsive.
const OWNER_WAIT_MAX: Duration = Duration::from_secs(10);
/// Timeout for a request that a peer answers without its store.
pub(crate) const TELL_WAIT_MAX: Duration = Duration::from_secs(1);
/// How long a process that has just started waits for the members to answer, and how often it
/// checks whether they have.
const DISCOVERY_MAX: Duration = Duration::from_millis(500);
const DISCOVERY_INTERVAL: Duration = Duration::from_millis(50);
/// The wall clock is read in milliseconds.
const CLOCK_JITTER_MAX: Duration = Duration::from_millis(3);

/// This node's view of its peers: finds the owners of pieces and sends requests to them.
#[derive(Debug)]
pub(crate) struct PeerRouter {
    peers: OnceLock<Arc<dyn Peers>>,
    pub(crate) id: WorkerId,
    pub(super) clock: Clock,
    clock_origin: Mutex<ClockOrigin>,
    pub(crate) batcher: Arc<CallBatcher>,
    pub(crate) relays: RelayTracker,
}

/// Relates the monotonic clock to the steady one, in order to detect steps.
#[derive(Debug)]
struct ClockOrigin {
    /// The steady time at which the monotonic clock began.
    time: UnixMillis,
    /// When a step of the clock last changed `time`.
    valid_since: Timestamp,
}

impl PeerRouter {
    pub(crate) fn new(resources: &Resources) -> Arc<Self> {
        let clock = resources.clock.clone();
        let batcher = CallBatcher::new(resources.clock.clone());
        let clock_origin =
            Mutex::new(ClockOrigin { time: origin_of(&clock), valid_since: Timestamp(0) });
        Arc::new(Self {
            peers: OnceLock::new(),
            id: resources.id,
            clock,
            clock_origin,
            batcher,
            relays: RelayTracker::default(),
        })
    }

    /// Returns a time after the last forward step of the clock. Peers report ages, which can't be
    /// compared with this node's times from before that.
    pub(crate) fn last_clock_step(&self) -> Timestamp {
        let mut known = self.clock_origin.lock();
        let origin = origin_of(&self.clock);
        if origin.since(known.time) > CLOCK_JITTER_MAX {
            *known = ClockOrigin { time: origin, valid_since: self.clock.timestamp() };
        }
        known.valid_since
    }

    /// Returns the peers if this node is in a cluster and the mount is shared.
    pub(crate) fn peers(&self, mount: &Mount) -> Option<&Arc<dyn Peers>> {
        self.peers.get().filter(|_| mount.record.is_shared)
    }

    /// Returns the reachable node that owns the first piece of a file.
    pub(crate) fn owner_of(&self, mount: &Mount, key: &Key) -> WorkerId {
        let slot = || Piece::at(0, 0).slot(mount.file_id(key));
        self.peers(mount).and_then(|all| all.owner(slot())).unwrap_or(self.id)
    }

    /// Returns the address of the owner of each piece of a file, or nothing if it has no owners.
    pub(crate) fn locate(&self, mount: &Mount, key: &Key, length: u64) -> Vec<String> {
        let Some(peers) = self.peers(mount) else { return Vec::new() };
        let owners = slots(mount, key, length).map(|slot| peers.owner_address(slot));
        owners.collect::<Option<_>>().unwrap_or_default()
    }

    /// Returns whether this node owns a piece of a file.
    pub(crate) fn owns(&self, mount: &Mount, key: &Key, length: u64) -> bool {
        let Some(peers) = self.peers(mount) else { return true };
        slots(mount, key, length).any(|slot| peers.owner(slot).is_none())
    }

    /// Returns the peer that owns a ring slot, unless that peer recently timed out for this mount.
    pub(crate) fn responsive_owner(
        &self,
        mount: &Mount,
        peers: &Arc<dyn Peers>,
        slot: Slot,
    ) -> Option<WorkerId> {
        let owner = peers.owner(slot)?;
        (!mount.unresponsive_peers.contains(owner, self.clock.elapsed())).then_some(owner)
    }

    /// Awaits the owner's response. On timeout, marks the owner as unresponsive and fails.
    pub(crate) async fn with_owner_timeout<T>(
        &self,
        mount: &Mount,
        owner: WorkerId,
        response: impl Future<Output = Result<T>>,
    ) -> Result<T> {
        tokio::select! {
            response = response => response,
            () = self.clock.sleep(OWNER_WAIT_MAX) => {
                mount.unresponsive_peers.record(owner, self.clock.elapsed());
                Err(Error::unavailable("timed out waiting for a peer to read from the store"))
            }
        }
    }

    /// Sends a request that the peer handles from memory. Times out after [`TELL_WAIT_MAX`].
    pub(crate) async fn tell(
        &self,
        mount: &Mount,
        node: WorkerId,
        operation: PeerOperation,
    ) -> Result<PeerResponse> {
        self.send(node, peer_request(mount, operation)).await
    }

    /// Like [`Self::tell`], for an operation that is about all mounts.
    pub(crate) async fn tell_node(
        &self,
        node: WorkerId,
        operation: PeerOperation,
    ) -> Result<PeerResponse> {
        let mount = MountName::new("any")?;
        let location_id = String::new();
        self.send(node, PeerRequest { mount, location_id, operation, cause: None, payer: None })
            .await
    }

    async fn send(&self, node: WorkerId, request: PeerRequest) -> Result<PeerResponse> {
        let peers = self.cluster().ok_or_else(|| Error::unavailable("this node has no peers"))?;
        let late = || Error::unavailable("a peer has timed out");
        self.clock
            .timeout(TELL_WAIT_MAX, self.batcher.tell(peers, node, request))
            .await
            .ok_or_else(late)?
    }

    /// Waits briefly until every member has answered this process. The wait counts from `began`, a
    /// time since boot.
    pub(crate) async fn wait_for_members(&self, began: Duration) {
        let Some(peers) = self.cluster() else { return };
        while !peers.absent().is_empty() && self.clock.since_boot() < began + DISCOVERY_MAX {
            self.clock.sleep(DISCOVERY_INTERVAL).await;
        }
    }

    /// Sets the peers. Only the first call has an effect.
    pub(crate) fn connect(&self, peers: Arc<dyn Peers>) {
        // A second call would be a bug in the caller, and is ignored.
        let _ = self.peers.set(peers);
    }

    /// Returns the peers if this node is in a cluster.
    pub(crate) fn cluster(&self) -> Option<&Arc<dyn Peers>> {
        self.peers.get()
    }
}

/// Returns the ring slot at each multiple of the piece size in a file. An empty file has one.
fn slots(mount: &Mount, key: &Key, length: u64) -> impl Iterator<Item = Slot> {
    let file = mount.file_id(key);
    let length = length.min(FILE_LENGTH_MAX);
    let pieces = 0..length.div_ceil(PIECE_SIZE).max(1);
    pieces.map(move |number| Piece::at(number * PIECE_SIZE, length).slot(file))
}

/// Builds a peer request for `mount`.
pub(crate) fn peer_request(mount: &Mount, request: PeerOperation) -> PeerRequest {
    let location_id = mount.record.location_id();
    let cause = Cause::current().map(|it| it.as_str().to_owned());
    let payer = larder_core::Payer::current().map(|it| it.name().to_owned());
    PeerRequest { mount: mount.record.name.clone(), location_id, operation: request, cause, payer }
}

fn origin_of(clock: &Clock) -> UnixMillis {
    let steady = clock.steady();
    UnixMillis(steady.0 - i64::try_from(clock.elapsed().as_millis()).unwrap_or(0))
}
