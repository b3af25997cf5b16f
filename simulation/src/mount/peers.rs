// SPDX-License-Identifier: Apache-2.0
//! The network between the nodes. It is fast, and fails by crashes, cuts and freezes.

use std::{
    sync::{Arc, LazyLock, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use futures::{StreamExt, TryStreamExt, stream};
use larder_async_trait::async_trait;
use larder_client::{Caller, Filesystem, ReadOptions};
use larder_coordination::LockService;
use larder_core::{Clock, Error, RangeSpec, Result};
use larder_protocol::{
    member::{Member, WorkerId},
    ring::{Ring, Slot},
    wire::peer::{
        NodeReport, PeerRequest, PeerResponse, PeerService, Peers, PiecePart, PieceReply,
        PieceRequest,
    },
};
use larder_worker::Worker;
use tokio::runtime::Handle;

use crate::{
    cluster::{Activity, NODES_MAX, NodeIndex},
    store::Connection,
};

/// After this long without contact, a peer counts as silent, and requests to it fail.
const SILENCE: Duration = Duration::from_millis(400);
/// After this long, it counts as unreachable.
const PRESENCE_WINDOW: Duration = Duration::from_secs(10);

/// The ring of each cluster size, from one node up.
static RINGS: LazyLock<Vec<Ring>> = LazyLock::new(|| {
    let member = |node| Member { id: id(node), weight: 1, ..Member::default() };
    (1..=NODES_MAX).map(|size| Ring::new(&(0..size).map(member).collect::<Vec<_>>())).collect()
});

#[derive(Debug)]
pub(crate) struct Network {
    pub(crate) size: usize,
    pub(crate) activity: Arc<Activity>,
    clock: Clock,
    endpoints: Mutex<Vec<Option<Endpoint>>>,
    outage: Mutex<Option<Outage>>,
}

/// What keeps nodes from reaching each other. None of it affects their way to the store.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Disruption {
    /// The node's process stands still. Messages to it wait in its sockets.
    Freeze(NodeIndex),
    /// The node is cut off from all its peers.
    Isolation(NodeIndex),
    /// The link between two nodes is cut.
    Cut(NodeIndex, NodeIndex),
}

#[derive(Debug, Clone, Copy)]
struct Outage {
    disruption: Disruption,
    since: Duration,
}

/// Where a running node receives requests.
#[derive(Debug, Clone)]
pub(crate) struct Endpoint {
    pub(crate) runtime: Handle,
    pub(crate) worker: Arc<Worker>,
    pub(crate) files: Arc<Filesystem>,
    pub(crate) locks: Arc<LockService>,
}

/// One process's connection to its peers.
#[derive(Debug)]
pub(crate) struct Link {
    pub(crate) network: Arc<Network>,
    pub(crate) connection: Arc<Connection>,
}

impl Network {
    pub(crate) fn new(size: usize, activity: Arc<Activity>, clock: Clock) -> Self {
        let endpoints = Mutex::new(vec![None; size]);
        Self { size, activity, clock, endpoints, outage: Mutex::default() }
    }

    /// Begins a disruption, which ends the one before.
    pub(crate) fn disrupt(&self, disruption: Disruption) {
        *self.outage() = Some(Outage { disruption, since: self.clock.elapsed() });
    }

    pub(crate) fn heal(&self) {
        *self.outage() = None;
        self.activity.report_news();
    }

    pub(crate) fn is_disrupted(&self) -> bool {
        self.outage().is_some()
    }

    pub(crate) fn is_frozen(&self, node: NodeIndex) -> bool {
        self.outage().is_some_and(|it| it.disruption == Disruption::Freeze(node))
    }

    /// Returns for how long two nodes have been out of contact, if they are.
    fn separation(&self, one: NodeIndex, other: NodeIndex) -> Option<Duration> {
        let Outage { disruption, since } = (*self.outage())?;
        let is_end = |node| node == one || node == other;
        let is_separated = match disruption {
            Disruption::Freeze(node) | Disruption::Isolation(node) => is_end(node),
            Disruption::Cut(first, second) => is_end(first) && is_end(second),
        };
        (is_separated && one != other).then(|| self.clock.elapsed() - since)
    }

    fn outage(&self) -> MutexGuard<'_, Option<Outage>> {
        self.outage.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn endpoints(&self) -> MutexGuard<'_, Vec<Option<Endpoint>>> {
        self.endpoints.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Runs `handle` as a task of `node`, so that it ends with a crash.
    pub(crate) async fn call<T: Send + 'static, F: Future<Output = Result<T>> + Send + 'static>(
        &self,
        node: NodeIndex,
        handle: impl FnOnce(Endpoint) -> F,
    ) -> Result<T> {
        let endpoint = self.endpoints()[node].clone().ok_or_else(reset)?;
        let activity = Arc::clone(&self.activity);
        let runtime = endpoint.runtime.clone();
        let work = handle(endpoint);
        let task = runtime.spawn(async move {
            let result = work.await;
            activity.report_news();
            result
        });
        self.activity.report_news();
        match task.await {
            Err(error) if error.is_panic() => std::panic::resume_unwind(error.into_panic()),
            result => result.unwrap_or_else(|_| Err(reset())),
        }
    }
}

impl Link {
    pub(crate) async fn send<T: Send + 'static, F: Future<Output = Result<T>> + Send + 'static>(
        &self,
        to: WorkerId,
        handle: impl FnOnce(Endpoint) -> F,
    ) -> Result<T> {
        if self.is_silent(to) {
            return Err(reset());
        }
        let is_lost = self.separation(to).is_some() && !self.network.is_frozen(index(to));
        let silence = async {
            self.network.clock.sleep(SILENCE).await;
            while !is_lost && !self.is_silent(to) {
                self.network.clock.sleep(SILENCE).await;
            }
        };
        tokio::select! {
            biased;
            _ = self.connection.closed.wait() => Err(reset()),
            result = self.network.call(index(to), handle), if !is_lost => result,
            () = silence => Err(reset()),
        }
    }

    pub(crate) fn own_endpoint(&self) -> Option<Endpoint> {
        self.network.endpoints()[self.connection.node].clone()
    }

    fn separation(&self, node: WorkerId) -> Option<Duration> {
        self.network.separation(self.connection.node, index(node))
    }

    fn owners(&self, slot: Slot) -> impl Iterator<Item = WorkerId> {
        let owners = RINGS[self.network.size - 1].owners(slot);
        owners.iter().copied().filter(|node| !self.is_silent(*node))
    }

    fn is_other(&self, node: WorkerId) -> bool {
        node != id(self.connection.node)
    }
}

#[async_trait]
impl Peers for Link {
    fn owner(&self, slot: Slot) -> Option<WorkerId> {
        self.owners(slot).next().filter(|it| self.is_other(*it))
    }

    fn holders(&self, slot: Slot) -> Vec<WorkerId> {
        self.owners(slot).filter(|it| self.is_other(*it)).collect()
    }

    fn successor(&self, _slot: Slot) -> Option<WorkerId> {
        None
    }

    async fn read(&self, node: WorkerId, request: PieceRequest) -> Result<PieceReply> {
        self.send(node, |endpoint| serve_piece(endpoint, request)).await
    }

    async fn send_request(&self, node: WorkerId, request: PeerRequest) -> Result<PeerResponse> {
        self.send(node, async |it| it.worker.handle_request(request).await).await
    }

    fn others(&self) -> Vec<WorkerId> {
        (0..self.network.size).map(id).filter(|it| self.is_other(*it)).collect()
    }

    fn reachable(&self) -> Vec<WorkerId> {
        self.others()
            .into_iter()
            .filter(|it| self.separation(*it) < Some(PRESENCE_WINDOW))
            .collect()
    }

    fn was_heard_within(&self, node: WorkerId, time: Duration) -> bool {
        self.separation(node) < Some(time)
    }

    fn is_silent(&self, node: WorkerId) -> bool {
        self.separation(node) >= Some(SILENCE)
    }

    async fn leave(&self) {}

    fn report(&self) -> Vec<NodeReport> {
        Vec::new()
    }
}

pub(crate) fn id(node: NodeIndex) -> WorkerId {
    WorkerId(node as u64 + 1)
}

fn index(node: WorkerId) -> NodeIndex {
    node.0 as usize - 1
}

fn reset() -> Error {
    Error::unavailable("the connection was reset")
}

async fn serve_piece(endpoint: Endpoint, request: PieceRequest) -> Result<PieceReply> {
    let plan = endpoint.worker.plan_reply(&request)?;
    let mut chunks = Vec::new();
    if let Some(range) = plan.body() {
        let span = RangeSpec::Range(range);
        let pinned = Some(request.status());
        let options =
            ReadOptions { span, pinned, origin: request.origin(), ..ReadOptions::default() };
        let reading = endpoint.files.read(&Caller::node(), &request.path, options).await?;
        chunks = reading.into_stream().try_collect().await?;
    }
    let parts = stream::iter(chunks).map(|bytes| Ok(PiecePart::Bytes(bytes))).boxed();
    Ok(PieceReply { plan, parts })
}
