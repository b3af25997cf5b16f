// SPDX-License-Identifier: Apache-2.0
//! The cluster client: sends requests to peers.
//!
//! A task that waits for a peer also monitors its liveness (`failure_detector`), and gives up on a
//! dead peer within half a second, unless links are congested (`congestion`).
//!
//! Locking: one lock guards the membership state, and is held only for lookups and updates.

use std::{
    path::PathBuf,
    pin::pin,
    sync::{
        Arc, Weak,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::Duration,
};

use bytes::Bytes;
use futures::FutureExt;
use http::{Request, Response, StatusCode};
use http_body_util::{BodyExt, Full, Limited};
use hyper::body::Incoming;
use larder_async_trait::async_trait;
use larder_core::{
    Clock, Error, ErrorKind, Result, TaskKind,
    request::{self, TraceContext, Wait},
};
use larder_protocol::{
    member::{Member, WorkerId},
    ring::Slot,
    wire::{
        batch::{PeerAnswers, PeerCall},
        peer::{
            NodeReport, PeerOperation, PeerRequest, PeerResponse, Peers, PieceReply, PieceRequest,
        },
        zone::{CachingNode, Zone},
    },
};
use parking_lot::{RwLock, RwLockReadGuard, RwLockWriteGuard};
use serde::{Serialize, de::DeserializeOwned};
use tokio::sync::watch;

use crate::{
    congestion::Congestion,
    dedicated_runtime::DedicatedRuntime,
    disk_watchdog::DiskWatchdog,
    failure_detector::{FailureDetector, PROBE_DELAY, PROBE_TIMEOUT, RoundTrips},
    http_client::{HttpClient, TLS_READ_BUFFER, UNBUFFERED, client, is_timed_out},
    key::ClusterKey,
    members::Membership,
    piece_stream::PieceStream,
    protocol::{PROTOCOL, Refusal, TLS_MISMATCH, request_purpose},
    report::report,
    roster_file::RosterFile,
    tls::{ClusterTls, is_key_mismatch},
    wire::{ASK, NodeInfo, PIECE, PROOF, PROTOCOL_NUMBER, READERS, WAITS, number_in},
};

/// A peer heard from within this time still counts as present.
const PRESENCE_WINDOW: Duration = Duration::from_secs(10);
/// The longest pause between two rebuilds of the rings.
const REBUILD_PAUSE_MAX: Duration = Duration::from_secs(10);
/// Maximum size of a JSON response, in bytes.
const RESPONSE_BYTES_MAX: usize = 4 << 20;

/// This node's identity, and how it finds its peers.
#[derive(Debug)]
pub struct ClusterSettings {
    /// This node, with its advertised address.
    pub me: Member,
    /// Seed nodes, as `host:port`.
    pub join: Vec<String>,
    /// The file in which the roster is persisted.
    pub roster_file: PathBuf,
    /// The cluster key.
    pub key: ClusterKey,
    /// Whether requests are encrypted. Incoming requests of the other kind are refused.
    pub tls: bool,
    /// The time source.
    pub clock: Clock,
}

/// A handle to the cluster: its membership, and clients for requests to peers.
#[derive(derive_more::Debug)]
#[debug("Cluster({settings:?})")]
pub struct Cluster {
    pub(crate) this: Weak<Self>,
    pub(crate) settings: ClusterSettings,
    pub(crate) client: HttpClient,
    /// Heartbeats have their own runtime and their own connection pool.
    pub(crate) heartbeat_runtime: DedicatedRuntime,
    pub(crate) heartbeat_client: HttpClient,
    pub(crate) round_trips: RoundTrips,
    pub(crate) congestion: Congestion,
    members: RwLock<Membership>,
    pub(crate) roster_file: RosterFile,
    /// Whether the rings are being rebuilt.
    is_rebuilding_rings: AtomicBool,
    /// Whether a join failure has been logged since the last successful hello.
    pub(crate) has_warned: AtomicBool,
    /// Whether another process runs with this node's ID.
    pub(crate) has_twin: watch::Sender<bool>,
    /// Detects a hung local disk.
    pub(crate) watchdog: DiskWatchdog,
}

/// A handle to a peer that a request is sent to.
#[derive(Clone)]
pub(crate) struct PeerHandle {
    pub(crate) address: String,
    pub(crate) detector: Arc<FailureDetector>,
    pub(crate) read_bytes: Arc<AtomicU64>,
}

impl Cluster {
    /// Loads the persisted roster. Nothing is sent until [`Cluster::run`] is called.
    ///
    /// Fails with `Internal` if TLS cannot be set up.
    pub fn new(settings: ClusterSettings, about: NodeInfo) -> Result<Arc<Self>> {
        let tls = ClusterTls::new(&settings.key)?.client;
        let heartbeat_client = client::<UNBUFFERED>(tls.clone());
        let client =
            if settings.tls { client::<TLS_READ_BUFFER>(tls) } else { client::<UNBUFFERED>(tls) };
        let heartbeat_runtime = DedicatedRuntime::start("larder-hello")?;
        let (roster_file, roster) = RosterFile::open(settings.roster_file.clone());
        let members = Membership::restore(settings.me.clone(), about, roster, &settings.join);
        Ok(Arc::new_cyclic(|this| Self {
            this: Weak::clone(this),
            settings,
            client,
            heartbeat_runtime,
            heartbeat_client,
            round_trips: RoundTrips::default(),
            congestion: Congestion::default(),
            members: RwLock::new(members),
            roster_file,
            is_rebuilding_rings: AtomicBool::new(false),
            has_warned: AtomicBool::new(false),
            has_twin: watch::Sender::new(false),
            watchdog: DiskWatchdog::default(),
        }))
    }

    /// Rebuilds the rings in the background if the members have changed. The old rings apply until
    /// then.
    pub(crate) fn rebuild_rings(&self) {
        let is_due = self.members().pending_ring_update().is_some();
        let Some(this) = self.this.upgrade().filter(|_| is_due) else { return };
        if !self.is_rebuilding_rings.swap(true, Ordering::AcqRel) {
            std::thread::spawn(TaskKind::Maintenance.track_blocking(move || {
                loop {
                    let due = this.members().pending_ring_update();
                    let Some((change, members)) = due else { break };
                    let clock = &this.settings.clock;
                    let began = this.settings.clock.elapsed();
                    let before = this.members().rings();
                    let rings = before.with_members(&members);
                    this.members_mut().set_rings(change, rings);
                    // Overload makes peers come and go, so rebuilding must not add to it.
                    let took = clock.elapsed().saturating_sub(began);
                    let pause = took
                        * u32::try_from(members.len() * members.len() / 50).unwrap_or(u32::MAX);
                    std::thread::park_timeout(pause.min(REBUILD_PAUSE_MAX));
                }
                this.is_rebuilding_rings.store(false, Ordering::Release);
            }));
        }
    }

    /// Sends a signed JSON request, checks the reply's proof, and parses its body.
    pub(crate) async fn send<T: DeserializeOwned>(
        &self,
        client: &HttpClient,
        address: &str,
        path: &str,
        body: &impl Serialize,
    ) -> Result<T> {
        let body = self.post_json(client, address, path, body).await?.into_body();
        let body =
            request::waiting(Wait::Peer, Limited::new(body, RESPONSE_BYTES_MAX).collect()).await;
        let body = body.map_err(|error| {
            Error::unavailable("failed to read the response").with_source(error)
        })?;
        let response = serde_json::from_slice(&body.to_bytes());
        let unknown = |error| {
            Error::unsupported("cannot parse the response; the node may run a different version")
                .with_source(error)
        };
        response.map_err(unknown)
    }

    /// Sends a signed JSON request and checks the reply's proof, without reading the body.
    pub(crate) async fn post_json(
        &self,
        client: &HttpClient,
        address: &str,
        path: &str,
        body: &impl Serialize,
    ) -> Result<Response<Incoming>> {
        let unwritable =
            |error| Error::internal("failed to serialize the request").with_source(error);
        let body = serde_json::to_vec(body).map_err(unwritable)?;
        self.post(client, address, path, body.into()).await
    }

    /// Like [`Cluster::post_json`], for a body that is already encoded.
    pub(crate) async fn post(
        &self,
        client: &HttpClient,
        address: &str,
        path: &str,
        body: Bytes,
    ) -> Result<Response<Incoming>> {
        let key = &self.settings.key;
        let proof = key.sign(&request_purpose(path), &body);
        let scheme = if self.settings.tls { "https" } else { "http" };
        let mut head = Request::post(format!("{scheme}://{address}{path}"))
            .header(PROOF, &proof)
            .header(PROTOCOL_NUMBER, PROTOCOL);
        if let Some(span) = request::trace_context() {
            head = head.header(TraceContext::HEADER, span.to_string());
        }
        request::note_peer(address);
        let _waiting = request::wait(Wait::Peer);
        let request = head
            .body(Full::from(body))
            .map_err(|error| Error::invalid("invalid node address").with_source(error))?;
        let reply = self.exchange(client, address, request).await?;
        let protocol = number_in(reply.headers(), PROTOCOL_NUMBER);
        if protocol != Some(PROTOCOL) {
            self.mark_away(address);
            return Err(Refusal::Protocol(protocol).into());
        }
        if reply.status() == TLS_MISMATCH {
            self.mark_away(address);
            return Err(Refusal::Tls(!self.settings.tls).into());
        }
        let reply_proof =
            reply.headers().get(PROOF).and_then(|reply_proof| reply_proof.to_str().ok());
        if !reply_proof
            .is_some_and(|reply_proof| key.verify("reply", proof.as_bytes(), reply_proof))
        {
            return Err(Refusal::Key.into());
        }
        if let Some(readers) = number_in(reply.headers(), READERS) {
            self.congestion.record(readers, self.settings.clock.elapsed());
        }
        if reply.status() == StatusCode::OK {
            if let Some(waits) = reply.headers().get(WAITS).and_then(|it| it.to_str().ok()) {
                request::adopt_waits(waits);
            }
            return Ok(reply);
        }
        Err(Error::unavailable(format!("it returned HTTP {}", reply.status())))
    }

    /// Sends a request, and returns the head of the reply. A congested link may drop the first
    /// packet of a connection, so that is then tried again.
    async fn exchange(
        &self,
        client: &HttpClient,
        address: &str,
        request: Request<Full<Bytes>>,
    ) -> Result<Response<Incoming>> {
        let mut attempts = 0;
        loop {
            let error = match client.request(request.clone()).await {
                Ok(reply) => return Ok(reply),
                Err(error) => error,
            };
            attempts += 1;
            if error.is_connect() {
                let attempts_max = self.congestion.stretch(self.settings.clock.elapsed());
                if is_timed_out(&error) && attempts < attempts_max {
                    continue;
                }
                self.mark_away(address);
            }
            if is_key_mismatch(&error) {
                return Err(Refusal::Key.into());
            }
            return Err(Error::unavailable("no response").with_source(error));
        }
    }

    /// Marks the node at `address` as away. Returns whether the address is known.
    pub(crate) fn mark_away(&self, address: &str) -> bool {
        let (is_known, newly_away) = self.members_mut().mark_away(address);
        if let Some(node) = newly_away {
            tracing::info!(%node, address, "node is unreachable");
        }
        is_known
    }

    pub(crate) fn peer(&self, node: WorkerId) -> Result<PeerHandle> {
        let members = self.members();
        let other = members.peers.get(&node);
        let other = other.ok_or_else(|| Error::unavailable("the node has left the cluster"))?;
        let detector = Arc::clone(&other.detector);
        let read_bytes = Arc::clone(&other.read_bytes);
        Ok(PeerHandle { address: other.member.address.clone(), detector, read_bytes })
    }

    /// Returns once the peer has stopped sending data and does not answer probes either.
    pub(crate) async fn wait_for_failure(&self, peer: &PeerHandle) {
        let clock = &self.settings.clock;
        let mut delay = PROBE_DELAY;
        loop {
            clock.sleep(delay).await;
            delay = self.stretched(PROBE_DELAY);
            if peer.detector.is_dead() {
                return;
            }
            let Some(_permit) = peer.detector.try_probe(clock.elapsed(), delay) else { continue };
            let probe = self.send_hello(&peer.address, self.stretched(PROBE_TIMEOUT)).await;
            let is_missed = probe.is_err_and(|error| error.kind() != ErrorKind::Exhausted);
            if is_missed && peer.detector.record_miss() {
                self.mark_away(&peer.address);
                return;
            }
        }
    }

    /// Awaits `response`, but fails as soon as the peer is detected as dead.
    pub(crate) async fn while_alive<T>(
        &self,
        peer: &PeerHandle,
        response: impl Future<Output = Result<T>>,
    ) -> Result<T> {
        tokio::select! {
            biased;
            response = response => response,
            () = self.wait_for_failure(peer) => {
                Err(Error::unavailable(format!("the node at {} stopped responding", peer.address)))
            }
        }
    }

    pub(crate) fn members(&self) -> RwLockReadGuard<'_, Membership> {
        self.members.read()
    }

    pub(crate) fn members_mut(&self) -> RwLockWriteGuard<'_, Membership> {
        self.members.write()
    }

    /// Keeps these nodes from being forgotten unasked, because they may have queued changes.
    pub fn set_queue_holders(&self, nodes: impl Iterator<Item = WorkerId>) {
        self.members_mut().queue_holders = nodes.collect();
    }
}

#[async_trait]
impl Peers for Cluster {
    fn owner(&self, slot: Slot) -> Option<WorkerId> {
        self.members().owner(slot)
    }

    async fn settled_owner(&self, slot: Slot) -> Option<WorkerId> {
        let first = self.members().first_owner(slot)?;
        while self.members().may_return(first) {
            self.settings.clock.sleep(PROBE_DELAY).await;
        }
        self.owner(slot)
    }

    fn zones(&self) -> Vec<Zone> {
        self.members().zones()
    }

    async fn settled_owner_in(&self, zone: &str, slot: Slot) -> Option<WorkerId> {
        let first = self.members().first_owner_in(zone, slot)?;
        while self.members().may_return(first) {
            self.settings.clock.sleep(PROBE_DELAY).await;
        }
        self.members().owner_in(zone, slot)
    }

    fn holders_in(&self, zone: &str, slot: Slot) -> Vec<WorkerId> {
        self.members().holders_in(zone, slot)
    }

    fn nodes_in(&self, zone: Option<&str>) -> Vec<CachingNode> {
        self.members().nodes_in(zone)
    }

    fn address(&self, node: WorkerId) -> Option<String> {
        self.members().peers.get(&node).map(|peer| peer.member.address.clone())
    }

    fn owner_address(&self, slot: Slot) -> Option<String> {
        Some(self.members().owner_address(slot))
    }

    fn holders(&self, slot: Slot) -> Vec<WorkerId> {
        self.members().holders(slot)
    }

    fn successor(&self, slot: Slot) -> Option<WorkerId> {
        self.members().successor(slot)
    }

    async fn read(&self, node: WorkerId, request: PieceRequest) -> Result<PieceReply> {
        let peer = self.peer(node)?;
        let reply = self.post_json(&self.client, &peer.address, PIECE, &request);
        let reply = self.while_alive(&peer, reply).await?;
        let nodes = self.this.upgrade();
        let nodes = nodes.ok_or_else(|| Error::unavailable("this node is shutting down"))?;
        PieceStream::open(nodes, peer, &request, reply)
    }

    async fn send_request(&self, node: WorkerId, request: PeerRequest) -> Result<PeerResponse> {
        let peer = self.peer(node)?;
        let is_load = matches!(
            request.operation,
            PeerOperation::Load { .. } | PeerOperation::LoadFirst { .. }
        );
        let mut response = pin!(self.send(&self.client, &peer.address, ASK, &request).map(Ok));
        loop {
            match self.while_alive(&peer, &mut response).await {
                Err(_) if is_load && self.members().may_return(node) => {}
                ended => return ended?,
            }
        }
    }

    fn sends_batches(&self) -> bool {
        true
    }

    async fn send_batch(&self, node: WorkerId, calls: Vec<PeerCall>) -> Result<PeerAnswers> {
        let this = self.this.upgrade();
        let this = this.ok_or_else(|| Error::unavailable("this node is shutting down"))?;
        this.request_batch(node, calls).await
    }

    fn others(&self) -> Vec<WorkerId> {
        self.members().current().map(|other| other.member.id).collect()
    }

    fn absent(&self) -> Vec<WorkerId> {
        let members = self.members();
        // A request by ID reaches only one of the processes that share it.
        let twins = members.confirmed_twins(self.settings.clock.elapsed()).map(|(id, _)| id);
        members.absent().map(|record| record.id).chain(twins).collect()
    }

    fn reachable(&self) -> Vec<WorkerId> {
        let since = self.settings.clock.elapsed().saturating_sub(PRESENCE_WINDOW);
        self.members().present(since)
    }

    fn was_heard_within(&self, node: WorkerId, time: Duration) -> bool {
        let since = self.settings.clock.elapsed().saturating_sub(time);
        self.members().present(since).contains(&node)
    }

    fn is_silent(&self, node: WorkerId) -> bool {
        self.members().peers.get(&node).is_some_and(|peer| peer.detector.is_dead())
    }

    fn record_contact(&self, node: WorkerId) {
        let now = self.settings.clock.elapsed();
        if let Some(peer) = self.members_mut().peers.get_mut(&node) {
            peer.contacted_at = Some(now);
            peer.detector.record_activity(now);
        }
    }

    async fn leave(&self) {
        self.members_mut().leave();
        self.members_mut().record_own_leave();
        let (saved, ()) = tokio::join!(self.save_roster(), self.round(1));
        if let Err(error) = saved {
            tracing::warn!(%error, "cannot record that this node has left its cluster");
        }
        while self.members().pending_ring_update().is_some() {
            self.settings.clock.sleep(PROBE_DELAY).await;
        }
    }

    fn report(&self) -> Vec<NodeReport> {
        report(&self.members(), self.settings.clock.elapsed(), self.settings.clock.now())
    }
}
