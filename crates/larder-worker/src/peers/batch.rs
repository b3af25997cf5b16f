// SPDX-License-Identifier: Apache-2.0
//! Combines the opens and small reads of batch entries, and notifications under load, into one
//! request for each peer.
//!
//! A call waits a moment for others to the same peer. If the combined request fails, each call is
//! sent by itself and fails over like any other.
//!
//! Locking: each lock guards one table, and is held only to add or take an entry.

use std::{collections::HashMap, sync::Arc, time::Duration};

use futures::{StreamExt, stream};
use larder_core::{
    Clock, Error, Result, TaskKind, Version,
    background::InFlightCounter,
    request::{Wait, note_peer, waiting},
};
use larder_protocol::{
    member::WorkerId,
    wire::{
        batch::{BatchScope, CALLS_MAX, INLINE_MAX, InlineData, PeerAnswer, PeerCall},
        peer::{PeerRequest, PeerResponse, Peers, PiecePart, PieceReply, PieceRequest, ReplyPlan},
    },
};
use parking_lot::Mutex;
use tokio::sync::oneshot;

/// Calls are sent once no other has joined them for this long.
const LINGER: Duration = Duration::from_millis(1);
/// Maximum number of times that calls wait for [`LINGER`].
const LINGERS_MAX: u32 = 5;
/// Maximum number of notifications to one peer that are in flight by themselves.
const ALONE_MAX: usize = 4;
/// Timeout for all answers of one request. Their callers give up earlier.
const ANSWERS_WAIT_MAX: Duration = Duration::from_secs(30);

type WaitingCall = (PeerCall, oneshot::Sender<Result<PeerAnswer>>);

/// Sends opens and reads to peers, combined if they belong to a batch.
#[derive(Debug)]
pub(crate) struct CallBatcher {
    waiting: Mutex<HashMap<WorkerId, Vec<WaitingCall>>>,
    /// The notifications in flight to each peer.
    telling: Mutex<HashMap<WorkerId, InFlightCounter>>,
    clock: Clock,
}

impl CallBatcher {
    pub(crate) fn new(clock: Clock) -> Arc<Self> {
        Arc::new(Self { waiting: Mutex::default(), telling: Mutex::default(), clock })
    }

    /// Sends an open request. `describe` returns the file's id, and the version whose data this
    /// node already has.
    pub(crate) async fn open(
        self: &Arc<Self>,
        peers: &Arc<dyn Peers>,
        node: WorkerId,
        request: PeerRequest,
        describe: impl FnOnce() -> (String, Option<Version>),
    ) -> Result<PeerResponse> {
        if let Some(scope) = BatchScope::current().filter(|_| peers.sends_batches()) {
            let (file, cached) = describe();
            let call = PeerCall::Open { request: request.clone(), file, cached };
            if let Some(answer) = self.call(peers, node, call).await {
                let PeerAnswer { response, data } = answer?;
                scope.put(data);
                return response.ok_or_else(incomplete_answer);
            }
        }
        peers.send_request(node, request).await
    }

    /// Sends a request whose answer has no file data.
    pub(crate) async fn ask(
        self: &Arc<Self>,
        peers: &Arc<dyn Peers>,
        node: WorkerId,
        request: PeerRequest,
    ) -> Result<PeerResponse> {
        if BatchScope::current().is_some()
            && peers.sends_batches()
            && let Some(answer) = self.call(peers, node, PeerCall::Ask(request.clone())).await
        {
            return answer?.response.ok_or_else(incomplete_answer);
        }
        peers.send_request(node, request).await
    }

    /// Sends a notification, combined with others if many to that peer are in flight.
    pub(crate) async fn tell(
        self: &Arc<Self>,
        peers: &Arc<dyn Peers>,
        node: WorkerId,
        request: PeerRequest,
    ) -> Result<PeerResponse> {
        let in_flight = self.telling.lock().entry(node).or_default().enter();
        if in_flight.count() > ALONE_MAX
            && peers.sends_batches()
            && let Some(answer) = self.call(peers, node, PeerCall::Ask(request.clone())).await
        {
            return answer?.response.ok_or_else(incomplete_answer);
        }
        peers.send_request(node, request).await
    }

    /// Reads a range from its owner, unless it came with the open.
    pub(crate) async fn read(
        self: &Arc<Self>,
        peers: &Arc<dyn Peers>,
        node: WorkerId,
        request: PieceRequest,
    ) -> Result<PieceReply> {
        if let Some(scope) = BatchScope::current() {
            if let Some(reply) = scope.take().and_then(|data| reply_from(data, &request)) {
                return Ok(reply);
            }
            if request.range.length() <= INLINE_MAX
                && peers.sends_batches()
                && let Some(answer) = self.call(peers, node, PeerCall::Read(request.clone())).await
            {
                let reply = answer?.data.and_then(|data| reply_from(data, &request));
                return reply.ok_or_else(incomplete_answer);
            }
        }
        peers.read(node, request).await
    }

    /// Returns the peer's answer, or `None` if the combined request failed before it arrived.
    async fn call(
        self: &Arc<Self>,
        peers: &Arc<dyn Peers>,
        node: WorkerId,
        call: PeerCall,
    ) -> Option<Result<PeerAnswer>> {
        // Another task sends the combined request, so it can't record the peer for this one.
        if let Some(address) = peers.address(node) {
            note_peer(&address);
        }
        let (sender, answer) = oneshot::channel();
        let is_first = {
            let mut all = self.waiting.lock();
            let calls = all.entry(node).or_default();
            calls.push((call, sender));
            calls.len() == 1
        };
        if is_first {
            TaskKind::Request.spawn(Arc::clone(self).flush(Arc::clone(peers), node));
        }
        waiting(Wait::Peer, answer).await.ok()
    }

    /// Waits for more calls to `node`, then sends them all.
    async fn flush(self: Arc<Self>, peers: Arc<dyn Peers>, node: WorkerId) {
        let count = || self.waiting.lock().get(&node).map_or(0, Vec::len);
        for _ in 0..LINGERS_MAX {
            let before = count();
            self.clock.sleep(LINGER).await;
            if count() == before || count() >= CALLS_MAX {
                break;
            }
        }
        let mut calls = self.waiting.lock().remove(&node).unwrap_or_default();
        while !calls.is_empty() {
            let group: Vec<_> = calls.drain(..calls.len().min(CALLS_MAX)).collect();
            let peers = Arc::clone(&peers);
            let clock = self.clock.clone();
            TaskKind::Request.spawn(async move {
                tokio::select! {
                    sent = send(&*peers, node, group) => if let Err(error) = sent {
                        tracing::debug!(%node, %error, "batched peer request failed");
                    },
                    () = clock.sleep(ANSWERS_WAIT_MAX) => {}
                }
            });
        }
    }
}

/// Sends one request, and passes each answer to its caller as it arrives.
async fn send(peers: &dyn Peers, node: WorkerId, group: Vec<WaitingCall>) -> Result<()> {
    let (calls, mut callers): (Vec<_>, Vec<_>) =
        group.into_iter().map(|(call, caller)| (call, Some(caller))).unzip();
    let mut answers = peers.send_batch(node, calls).await?;
    while let Some(next) = answers.next().await {
        let (index, answer) = next?;
        if let Some(caller) = callers.get_mut(index).and_then(Option::take) {
            let _caller_has_left = caller.send(answer);
        }
    }
    Ok(())
}

/// Builds the reply to `request`, if `data` contains its range of its version.
fn reply_from(data: InlineData, request: &PieceRequest) -> Option<PieceReply> {
    let range = request.range;
    if data.version != request.version || !data.range.contains(range) {
        return None;
    }
    let offset = |position: u64| usize::try_from(position - data.range.start).ok();
    let bytes = data.bytes.slice(offset(range.start)?..offset(range.end)?);
    let unread = data.unread.into_iter().filter_map(move |it| it.overlap(range));
    let parts = unread.map(PiecePart::Unread).chain([PiecePart::Bytes(bytes)]);
    let parts = stream::iter(parts.map(Ok)).boxed();
    let plan = ReplyPlan { range, cached: range.length(), missing: 0, relay: None };
    Some(PieceReply { plan, parts })
}

fn incomplete_answer() -> Error {
    Error::unavailable("a peer's answer lacks what was requested")
}
