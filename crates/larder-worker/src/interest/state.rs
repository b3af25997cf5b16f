// SPDX-License-Identifier: Apache-2.0
//! The state of this node's interests, and its requests to registrars.
//!
//! Locking: one mutex guards the state, and is held only to read or update it in memory. It may be
//! taken while a mount's `learning` lock is held.

use std::{
    collections::{BTreeMap, HashMap},
    sync::Arc,
    time::Duration,
};

use futures::future::join_all;
use larder_core::{Clock, Error, Random, Result};
use larder_protocol::{
    member::WorkerId,
    wire::{
        interest::{DeclarationId, InterestReply, InterestRequest, Topic, TopicKind},
        peer::{PeerOperation, PeerResponse},
    },
};
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::Notify;

use super::{
    leases::{Leases, RESPONSE_AGE_MAX},
    registry::Registry,
};
use crate::{
    listing_cache::{ListingCache, ListingState},
    mount::Mount,
    peers::PeerRouter,
    resources::Resources,
};

/// Two clocks that are compared may be read this far apart.
pub(super) const RESOLUTION: Duration = Duration::from_millis(1);

/// Keeps this node told of the changes to what it caches, and finds out whom a writer must tell.
#[derive(Debug)]
pub(crate) struct Interests {
    state: Mutex<State>,
    /// Signals the end of [`Phase::Changing`].
    pub(super) settled: Notify,
    pub(super) id: WorkerId,
    pub(super) clock: Clock,
    pub(super) started: Duration,
    pub(super) listings: Arc<ListingCache>,
    pub(crate) router: Arc<PeerRouter>,
}

/// How this node learns of changes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Phase {
    /// It is told of all of them.
    Open,
    /// It registers its interests with these members.
    Registered(Arc<Members>),
    /// A registrar has failed, or the peers are being told. No lease can begin.
    Changing,
}

/// The nodes that share the work of registrars, in order, and their digest.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Members {
    pub(super) nodes: Vec<WorkerId>,
    pub(super) digest: u64,
}

#[derive(Debug)]
pub(super) struct State {
    pub(super) phase: Phase,
    pub(super) declaration: DeclarationId,
    /// Changes from before this time may have been withheld, unless a lease was held.
    pub(super) floor: Duration,
    pub(super) sequence: u64,
    pub(super) leases: Leases,
    pub(super) registry: Registry,
    /// The last question about each directory above recent changes.
    pub(super) asked: HashMap<Topic, LastQuestion>,
    /// The peers that have said that they lack this node's declaration.
    pub(super) lacking: Vec<WorkerId>,
}

/// The last time that a writer asked a registrar for the holders of a topic.
#[derive(Debug, Clone, Copy)]
pub(super) struct LastQuestion {
    pub(super) sent: Duration,
    /// The declarations under which the registrar has given a token, if it has given one.
    pub(super) token: Option<u64>,
}

/// The requests of one operation, by registrar.
pub(super) struct Requests {
    members: Arc<Members>,
    empty: InterestRequest,
    by_registrar: BTreeMap<WorkerId, InterestRequest>,
    pub(super) sent: Duration,
}

impl State {
    /// Begins the requests of an operation, if this node is registered.
    pub(super) fn requests(&mut self, now: Duration) -> Option<Requests> {
        let Phase::Registered(members) = &self.phase else { return None };
        self.sequence += 1;
        let empty = InterestRequest {
            declaration: self.declaration,
            sequence: self.sequence,
            holds: Vec::new(),
            topics: Vec::new(),
            changed: None,
            wants_tokens: Vec::new(),
        };
        let members = Arc::clone(members);
        Some(Requests { members, empty, by_registrar: BTreeMap::new(), sent: now })
    }
}

impl Requests {
    /// Returns the request to the registrar of `topic`.
    pub(super) fn about(&mut self, topic: Topic) -> &mut InterestRequest {
        let registrar = topic.registrar(&self.members.nodes);
        self.by_registrar.entry(registrar).or_insert_with(|| self.empty.clone())
    }

    pub(super) fn is_empty(&self) -> bool {
        self.by_registrar.is_empty()
    }
}

impl Interests {
    pub(crate) fn new(
        resources: &Resources,
        listing: &ListingState,
        router: &Arc<PeerRouter>,
    ) -> Arc<Self> {
        let state = State {
            phase: Phase::Open,
            declaration: DeclarationId {
                node: resources.id,
                instance: Random::new().next(),
                number: 0,
            },
            floor: Duration::ZERO,
            sequence: 0,
            leases: Leases::default(),
            registry: Registry::default(),
            asked: HashMap::new(),
            lacking: Vec::new(),
        };
        Arc::new(Self {
            state: Mutex::new(state),
            settled: Notify::new(),
            id: resources.id,
            clock: resources.clock.clone(),
            started: resources.clock.since_boot(),
            listings: Arc::clone(&listing.listings),
            router: Arc::clone(router),
        })
    }

    /// Returns whether other nodes may change the files of a mount.
    pub(super) fn applies_to(&self, mount: &Mount) -> bool {
        self.router.peers(mount).is_some() && !mount.has_index()
    }

    /// Handles a request to this node as a registrar.
    pub(crate) fn serve(&self, request: &InterestRequest) -> Result<InterestReply> {
        self.lock().registry.serve(request, self.clock.since_boot())
    }

    /// Sends requests, and records the leases that they are granted. Returns `None` if one fails.
    pub(super) async fn send(
        &self,
        mount: &Mount,
        requests: &Requests,
    ) -> Option<Vec<InterestReply>> {
        let sent = requests.by_registrar.iter().map(|(node, request)| async move {
            let reply = self.ask(*node, request).await;
            let mut state = self.lock();
            let is_current =
                state.declaration == request.declaration && state.phase != Phase::Changing;
            match &reply {
                Ok(reply) if is_current => {
                    self.grant(mount, &mut state, request, requests.sent, reply)
                }
                Err(error) if is_current => {
                    tracing::debug!(%node, %error, "a registrar has failed");
                    state.phase = Phase::Changing;
                }
                _ => {}
            }
            reply.ok()
        });
        join_all(sent).await.into_iter().collect()
    }

    async fn ask(&self, node: WorkerId, request: &InterestRequest) -> Result<InterestReply> {
        if node == self.id {
            return self.serve(request);
        }
        match self.router.tell_node(node, PeerOperation::Interest(request.clone())).await? {
            PeerResponse::Interest(reply) => Ok(reply),
            _ => Err(Error::unsupported("unexpected response type from a registrar")),
        }
    }

    fn grant(
        &self,
        mount: &Mount,
        state: &mut State,
        request: &InterestRequest,
        sent: Duration,
        reply: &InterestReply,
    ) {
        let now = self.clock.since_boot();
        for ((topic, lease), last_change) in request.holds.iter().zip(&reply.last_changes) {
            if lease.is_zero() || now > sent + RESPONSE_AGE_MAX {
                continue;
            }
            let micros = |it: i64| Duration::from_micros(it.max(0).unsigned_abs());
            let mut since = state.floor;
            match last_change.map(|it| (micros(it), micros(it.saturating_neg()))) {
                Some((_, age)) if topic.is(TopicKind::Absences) => {
                    mount.history.watermark.raise(age, &self.clock);
                }
                Some((ahead, age)) => {
                    since = since.max((now + ahead).saturating_sub(age) + RESOLUTION)
                }
                None => {}
            }
            state.leases.grant(*topic, request.sequence, since, sent + *lease, now);
        }
    }

    pub(super) fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }
}
