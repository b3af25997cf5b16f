// SPDX-License-Identifier: Apache-2.0
//! A healthy cluster whose nodes run on one runtime and call each other directly.

use std::sync::{
    Arc, OnceLock,
    atomic::{AtomicU64, Ordering::Relaxed},
};

use larder_async_trait::async_trait;
use larder_core::Result;
use larder_protocol::{
    member::{Member, WorkerId},
    ring::{Ring, Slot},
    wire::peer::{
        NodeReport, PeerRequest, PeerResponse, PeerService, Peers, PieceReply, PieceRequest,
    },
};

use crate::network::{Endpoint, id, serve_piece};

/// What the nodes share.
pub(crate) struct Cluster {
    pub(crate) endpoints: OnceLock<Vec<Endpoint>>,
    ring: Ring,
    size: usize,
    pub(crate) messages: AtomicU64,
}

/// One node's connection to the others.
pub(crate) struct Link {
    cluster: Arc<Cluster>,
    id: WorkerId,
}

impl Cluster {
    pub(crate) fn new(size: usize) -> Arc<Self> {
        let member = |node| Member { id: id(node), weight: 1, ..Member::default() };
        let ring = Ring::new(&(0..size).map(member).collect::<Vec<_>>());
        Arc::new(Self { endpoints: OnceLock::new(), ring, size, messages: 0.into() })
    }

    pub(crate) fn link(self: &Arc<Self>, node: usize) -> Arc<Link> {
        Arc::new(Link { cluster: Arc::clone(self), id: id(node) })
    }
}

impl Link {
    fn send_to(&self, node: WorkerId) -> &Endpoint {
        self.cluster.messages.fetch_add(1, Relaxed);
        &self.cluster.endpoints.get().expect("all nodes have started")[node.0 as usize - 1]
    }
}

#[async_trait]
impl Peers for Link {
    fn owner(&self, slot: Slot) -> Option<WorkerId> {
        Some(self.cluster.ring.owners(slot)[0]).filter(|owner| *owner != self.id)
    }

    fn holders(&self, slot: Slot) -> Vec<WorkerId> {
        self.cluster.ring.owners(slot).iter().copied().filter(|it| *it != self.id).collect()
    }

    fn successor(&self, _slot: Slot) -> Option<WorkerId> {
        None
    }

    async fn read(&self, node: WorkerId, request: PieceRequest) -> Result<PieceReply> {
        serve_piece(self.send_to(node).clone(), request).await
    }

    async fn send_request(&self, node: WorkerId, request: PeerRequest) -> Result<PeerResponse> {
        self.send_to(node).worker.handle_request(request).await
    }

    fn others(&self) -> Vec<WorkerId> {
        (0..self.cluster.size).map(id).filter(|it| *it != self.id).collect()
    }

    fn reachable(&self) -> Vec<WorkerId> {
        self.others()
    }

    async fn leave(&self) {}

    fn report(&self) -> Vec<NodeReport> {
        Vec::new()
    }
}

impl std::fmt::Debug for Link {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}", self.id)
    }
}
