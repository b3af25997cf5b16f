// SPDX-License-Identifier: Apache-2.0
//! The network between the nodes: it delays, reorders and drops messages.
//!
//! Membership is a model of `larder-cluster`, which has a simulation of its own. It has the same
//! timeouts, so each node has its own opinion of who is alive.

use std::sync::Arc;

use futures::{StreamExt, TryStreamExt, future::BoxFuture, stream};
use larder_async_trait::async_trait;
use larder_client::{Caller, Filesystem, ReadOptions};
use larder_core::{Error, RangeSpec, Result, crc32c};
use larder_protocol::{
    member::WorkerId,
    ring::Slot,
    wire::peer::{
        NodeReport, PeerRequest, PeerResponse, PeerService, Peers, PiecePart, PieceReply,
        PieceRequest,
    },
};
use larder_worker::Worker;
use tokio::{runtime::Handle, sync::mpsc};

use crate::{
    history::NodeIndex,
    world::{NODES_MAX, World, WorldState},
};

/// The longest delay of a message on a healthy link.
const DELAY_MAX_MS: u64 = 20;
/// How long a request waits for a silent peer that counts as dead already, and as alive.
const PROBE_DELAY_MS: u64 = 50;
const DETECTION_MS: u64 = 350;
/// A peer that was heard from within this time counts as present.
const PRESENCE_MS: u64 = 10_000;
/// A peer that was not heard from for this long, or since the process started, counts as absent.
const GRACE_MS: u64 = 600_000;
/// When a request fails whose connection is broken.
const TIMEOUT_MS: u64 = 2_000;

/// Where a running node receives requests.
#[derive(Clone)]
pub(crate) struct Endpoint {
    pub(crate) runtime: Handle,
    pub(crate) worker: Arc<Worker>,
    pub(crate) files: Arc<Filesystem>,
}

/// What a node believes about a peer.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct PeerView {
    is_dead: bool,
    heard_ms: Option<u64>,
}

impl PeerView {
    /// Returns whether the peer is alive, or was heard from within the last `ms`.
    fn is_recent(self, now_ms: u64, ms: u64) -> bool {
        !self.is_dead || self.heard_ms.is_some_and(|at| now_ms < at + ms)
    }
}

/// One node's connection to its peers.
#[derive(Debug)]
pub(crate) struct Network {
    pub(crate) world: Arc<World>,
    pub(crate) node: NodeIndex,
}

type Responder<T> = mpsc::UnboundedSender<Result<T>>;

/// Exchanges a heartbeat between `from` and each other node.
pub(crate) fn heartbeat(state: &mut WorldState, from: NodeIndex) {
    for to in 0..NODES_MAX {
        // The answer is only late.
        if state.is_frozen(to) && state.nodes[to].frozen_until_ms < state.now.ms + DETECTION_MS {
            continue;
        }
        let is_dead = !state.answers(from, to);
        state.nodes[from].views[to].is_dead = is_dead;
        if !is_dead {
            state.nodes[from].views[to].heard_ms = Some(state.now.ms);
            state.nodes[to].views[from].heard_ms = Some(state.now.ms);
        }
    }
}

/// Sends the first heartbeats of a process. A peer that gets one forgets the probes that the
/// previous process has missed.
pub(crate) fn greet(state: &mut WorldState, from: NodeIndex) {
    state.nodes[from].views.iter_mut().for_each(|view| view.heard_ms = None);
    heartbeat(state, from);
    for to in 0..NODES_MAX {
        let is_greeted = state.answers(from, to);
        state.nodes[to].views[from].is_dead &= !is_greeted;
    }
}

impl Network {
    /// Runs `handle` on the node `to`, and returns its result.
    async fn call<T: Send + 'static>(
        &self,
        to: WorkerId,
        handle: impl FnOnce(Endpoint) -> BoxFuture<'static, Result<T>> + Send + 'static,
    ) -> Result<T> {
        let world = Arc::clone(&self.world);
        let from = self.node;
        let to = to.0 as usize - 1;
        let (respond, mut responses) = mpsc::unbounded_channel();
        let is_dead = world.lock().nodes[from].views[to].is_dead;
        watch(&world, from, to, if is_dead { PROBE_DELAY_MS } else { DETECTION_MS }, &respond);
        transmit(&self.world, from, to, to, respond, move |respond| {
            let Some(endpoint) = world.lock().nodes[to].endpoint.clone() else {
                return fail(&world, 1, from, respond);
            };
            let mut connection = Connection { world, ends: (from, to), respond: Some(respond) };
            endpoint.runtime.clone().spawn(async move { connection.reply(handle(endpoint).await) });
        });
        responses.recv().await.unwrap_or_else(|| Err(Error::unavailable("the run has ended")))
    }

    /// Returns the members that this node believes to be alive, by their rank for `slot`.
    fn ranking(&self, slot: Slot) -> Vec<WorkerId> {
        let mut alive = self.members(|view, _| !view.is_dead);
        alive.push(id(self.node));
        alive
            .sort_by_key(|id| crc32c(format!("{slot:?}{id}").as_bytes()).wrapping_mul(0x9e37_79b9));
        alive
    }

    fn members(&self, is_wanted: impl Fn(PeerView, u64) -> bool) -> Vec<WorkerId> {
        let state = self.world.lock();
        let others = (0..NODES_MAX).filter(|it| *it != self.node && state.nodes[*it].is_member);
        let views = state.nodes[self.node].views;
        others.filter(|it| is_wanted(views[*it], state.now.ms)).map(id).collect()
    }
}

pub(crate) fn id(node: NodeIndex) -> WorkerId {
    WorkerId(node as u64 + 1)
}

/// The serving end of a request. If it is dropped by a crash, the requester gets an error.
struct Connection<T: Send + 'static> {
    world: Arc<World>,
    /// The requester, and the node that serves.
    ends: (NodeIndex, NodeIndex),
    respond: Option<Responder<T>>,
}

impl<T: Send + 'static> Connection<T> {
    fn reply(&mut self, result: Result<T>) {
        if let Some(respond) = self.respond.take() {
            let deliver = move |respond: Responder<T>| _ = respond.send(result);
            let (requester, _) = self.ends;
            let (from, to) = self.ends;
            transmit(&self.world, from, to, requester, respond, deliver);
        }
    }
}

impl<T: Send + 'static> Drop for Connection<T> {
    fn drop(&mut self) {
        self.reply(Err(Error::unavailable("the connection was reset")));
    }
}

/// Carries one message on a connection of `from`, and calls `deliver` unless it is lost.
fn transmit<T: Send + 'static>(
    world: &Arc<World>,
    from: NodeIndex,
    to: NodeIndex,
    receiver: NodeIndex,
    respond: Responder<T>,
    deliver: impl FnOnce(Responder<T>) + Send + 'static,
) {
    let mut state = world.lock();
    if state.is_cut(from, to) {
        drop(state);
        return fail(world, TIMEOUT_MS, from, respond);
    }
    let is_lost = world.chance(world.settings.message_faults);
    let is_late = world.chance(world.settings.message_faults);
    let delay = if is_late { world.delay(3_000) } else { world.delay(DELAY_MAX_MS) };
    if is_lost || is_late {
        state.disrupt(from, to, delay);
        state.disrupt(to, from, delay);
        state.note("", format!("a message of n{from}'s request to n{to} is lost or late"));
    }
    // A frozen node reads its sockets after it resumes, in any order with its clients' requests.
    let frozen = state.nodes[receiver].frozen_until_ms.saturating_sub(state.now.ms);
    drop(state);
    match is_lost {
        true => fail(world, TIMEOUT_MS, from, respond),
        false => world.after(frozen + delay, Some(receiver), move || deliver(respond)),
    }
}

fn fail<T: Send + 'static>(world: &World, ms: u64, node: NodeIndex, respond: Responder<T>) {
    world.after(ms, Some(node), move || _ = respond.send(Err(Error::unavailable("no response"))));
}

/// The failure detector: fails a request once its peer has been silent for `ms`.
fn watch<T: Send + 'static>(
    world: &Arc<World>,
    from: NodeIndex,
    to: NodeIndex,
    ms: u64,
    respond: &Responder<T>,
) {
    let later = Arc::clone(world);
    let respond = respond.clone();
    let was_silent = !world.lock().answers(from, to);
    world.after(ms, None, move || {
        if respond.is_closed() {
            return;
        }
        let mut state = later.lock();
        let is_dead = state.nodes[from].views[to].is_dead
            || (was_silent && !state.answers(from, to) && !state.is_frozen(from));
        state.nodes[from].views[to].is_dead = is_dead;
        drop(state);
        match is_dead {
            true => fail(&later, 0, from, respond),
            false => watch(&later, from, to, DETECTION_MS, &respond),
        }
    });
}

#[async_trait]
impl Peers for Network {
    fn owner(&self, slot: Slot) -> Option<WorkerId> {
        Some(self.ranking(slot)[0]).filter(|owner| *owner != id(self.node))
    }

    fn holders(&self, slot: Slot) -> Vec<WorkerId> {
        self.ranking(slot).into_iter().take(2).filter(|it| *it != id(self.node)).collect()
    }

    fn successor(&self, _slot: Slot) -> Option<WorkerId> {
        None
    }

    async fn read(&self, node: WorkerId, request: PieceRequest) -> Result<PieceReply> {
        self.call(node, |endpoint| Box::pin(serve_piece(endpoint, request))).await
    }

    async fn send_request(&self, node: WorkerId, request: PeerRequest) -> Result<PeerResponse> {
        let text = format!("  n{} asks n{}: {:.100}", self.node, node.0 - 1, summary(&request));
        self.world.lock().note("*", text);
        self.call(node, |it| Box::pin(async move { it.worker.handle_request(request).await })).await
    }

    fn others(&self) -> Vec<WorkerId> {
        self.members(|it, now| it.is_recent(now, GRACE_MS))
    }

    fn absent(&self) -> Vec<WorkerId> {
        self.members(|it, now| !it.is_recent(now, GRACE_MS))
    }

    fn reachable(&self) -> Vec<WorkerId> {
        self.members(|it, now| it.is_recent(now, PRESENCE_MS))
    }

    fn is_silent(&self, node: WorkerId) -> bool {
        self.world.lock().nodes[self.node].views[node.0 as usize - 1].is_dead
    }

    fn broadcast_max(&self) -> usize {
        self.world.settings.broadcast_max
    }

    fn record_contact(&self, node: WorkerId) {
        let mut state = self.world.lock();
        let view = PeerView { is_dead: false, heard_ms: Some(state.now.ms) };
        state.nodes[self.node].views[node.0 as usize - 1] = view;
    }

    async fn leave(&self) {}

    fn report(&self) -> Vec<NodeReport> {
        Vec::new()
    }
}

fn summary(request: &PeerRequest) -> String {
    format!("{:?}", request.operation)
}

pub(crate) async fn serve_piece(endpoint: Endpoint, request: PieceRequest) -> Result<PieceReply> {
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
    let unread = plan.body().map(|range| endpoint.worker.claim(&request, range));
    let unread = unread.unwrap_or_default().into_iter().map(PiecePart::Unread);
    let parts = unread.chain(chunks.into_iter().map(PiecePart::Bytes));
    let parts = stream::iter(parts.map(Ok)).boxed();
    Ok(PieceReply { plan, parts })
}
