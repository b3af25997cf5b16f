// SPDX-License-Identifier: Apache-2.0
//! The network between the nodes. It is fast, and fails only if one of its ends crashes.

use std::sync::{Arc, LazyLock, Mutex, MutexGuard, PoisonError};

use futures::{StreamExt, TryStreamExt, stream};
use larder_async_trait::async_trait;
use larder_client::{Caller, Filesystem, ReadOptions};
use larder_core::{ByteRange, Error, RangeSpec, Result};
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

static RING: LazyLock<Ring> = LazyLock::new(|| {
    let member = |node| Member { id: id(node), weight: 1, ..Member::default() };
    Ring::new(&(0..NODES_MAX).map(member).collect::<Vec<_>>())
});

#[derive(Debug)]
pub(crate) struct Network {
    pub(crate) size: usize,
    pub(crate) activity: Arc<Activity>,
    endpoints: Mutex<Vec<Option<Endpoint>>>,
}

/// Where a running node receives requests.
#[derive(Debug, Clone)]
pub(crate) struct Endpoint {
    pub(crate) runtime: Handle,
    pub(crate) worker: Arc<Worker>,
    pub(crate) files: Arc<Filesystem>,
}

/// One process's connection to its peers.
#[derive(Debug)]
pub(crate) struct Link {
    pub(crate) network: Arc<Network>,
    pub(crate) connection: Arc<Connection>,
}

impl Network {
    pub(crate) fn new(size: usize, activity: Arc<Activity>) -> Self {
        Self { size, activity, endpoints: Mutex::new(vec![None; size]) }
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
        let (runtime, work) = (endpoint.runtime.clone(), handle(endpoint));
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
    async fn call<T: Send + 'static, F: Future<Output = Result<T>> + Send + 'static>(
        &self,
        to: WorkerId,
        handle: impl FnOnce(Endpoint) -> F,
    ) -> Result<T> {
        tokio::select! {
            biased;
            _ = self.connection.closed.wait() => Err(reset()),
            result = self.network.call(to.0 as usize - 1, handle) => result,
        }
    }

    fn is_other(&self, node: WorkerId) -> bool {
        node != id(self.connection.node)
    }
}

#[async_trait]
impl Peers for Link {
    fn owner(&self, slot: Slot) -> Option<WorkerId> {
        Some(RING.owners(slot)[0]).filter(|it| self.is_other(*it))
    }

    fn holders(&self, slot: Slot) -> Vec<WorkerId> {
        RING.owners(slot).iter().copied().filter(|it| self.is_other(*it)).collect()
    }

    fn successor(&self, _slot: Slot) -> Option<WorkerId> {
        None
    }

    async fn read(&self, node: WorkerId, request: PieceRequest) -> Result<PieceReply> {
        self.call(node, |endpoint| serve_piece(endpoint, request)).await
    }

    async fn send_request(&self, node: WorkerId, request: PeerRequest) -> Result<PeerResponse> {
        self.call(node, async |it| it.worker.handle_request(request).await).await
    }

    fn others(&self) -> Vec<WorkerId> {
        (0..self.network.size).map(id).filter(|it| self.is_other(*it)).collect()
    }

    fn reachable(&self) -> Vec<WorkerId> {
        self.others()
    }

    async fn leave(&self) {}

    fn report(&self) -> Vec<NodeReport> {
        Vec::new()
    }
}

pub(crate) fn id(node: NodeIndex) -> WorkerId {
    WorkerId(node as u64 + 1)
}

fn reset() -> Error {
    Error::unavailable("the connection was reset")
}

async fn serve_piece(endpoint: Endpoint, request: PieceRequest) -> Result<PieceReply> {
    let (cached, missing) = endpoint.worker.cached_prefix(&request)?;
    let ByteRange { start, end } = request.range;
    let range = ByteRange::new(start, if request.cached_only { start + cached } else { end });
    let mut chunks = Vec::new();
    if !range.is_empty() {
        let (span, pinned) = (RangeSpec::Range(range), Some(request.status()));
        let options = ReadOptions { span, pinned, for_peer: true, ..ReadOptions::default() };
        let reading = endpoint.files.read(&Caller::node(), &request.path, options).await?;
        chunks = reading.into_stream().try_collect().await?;
    }
    let parts = stream::iter(chunks).map(|bytes| Ok(PiecePart::Bytes(bytes))).boxed();
    Ok(PieceReply { length: range.length(), cached, missing, parts })
}
