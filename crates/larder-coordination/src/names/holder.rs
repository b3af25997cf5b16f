// SPDX-License-Identifier: Apache-2.0
//! Gets this node's claims and leases from the arbiter, and keeps them while they are in use.
//!
//! Locking: the table is never held across an await. Calls take turns to begin a session and to
//! get a lease, so that they share the result.

use std::{collections::BTreeSet, mem::replace, sync::Arc, time::Duration};

use futures::future::join_all;
use larder_client::ClaimOrder;
use larder_core::{Error, Result, background::spawn_service};
use parking_lot::Mutex;
use serde::de::DeserializeOwned;

use super::{
    claim::{Claim, ClaimKind},
    members::Members,
    messages::{ArbiterId, CallId, ClaimReply, Mandate, NameMessage, Renewal, Session},
    table::{NameTable, PROMISE, RemovalLease},
    witness::Witness,
};
use crate::protocol::Domain;

/// Longer than the arbiter waits for its own messages.
const CALL_TIMEOUT: Duration = Duration::from_secs(3);
/// How often a call that waits for the arbiter checks whether that is lost.
const LOSS_CHECK_INTERVAL: Duration = Duration::from_millis(100);
/// How long a lookup waits to learn who is creating a file.
const SEARCH_TIMEOUT: Duration = Duration::from_millis(500);
const RENEWAL_INTERVAL: Duration = Duration::from_secs(1);
/// How often a node that has used a witness checks whether it is still needed.
const DISMISSAL_INTERVAL: Duration = Duration::from_secs(5);

#[derive(Debug)]
pub(crate) struct Holder {
    table: Arc<Mutex<NameTable>>,
    members: Arc<Members>,
    pub(super) witness: Witness,
    session_turn: tokio::sync::Mutex<()>,
    lease_turn: tokio::sync::Mutex<()>,
    dismissal_turn: tokio::sync::Mutex<()>,
}

/// Keeps the other nodes out of a delegated directory, even after a recall, until it is dropped.
#[derive(derive_more::Debug)]
#[debug("{call:?}")]
pub(crate) struct PinnedDelegation {
    table: Arc<Mutex<NameTable>>,
    call: CallId,
}

/// What came of one attempt to get the claims of a call.
#[derive(Debug)]
pub(super) enum Attempt {
    Granted(Option<RemovalLease>),
    Blocked(ClaimKind),
}

impl Holder {
    pub(super) fn new(table: Arc<Mutex<NameTable>>, members: Arc<Members>) -> Self {
        // An arbiter may still recall the tickets of a previous process.
        table.lock().last_ticket.0 = members.environment.random.next() / 2;
        Self {
            table,
            witness: Witness::new(Arc::clone(&members.environment)),
            members,
            session_turn: tokio::sync::Mutex::default(),
            lease_turn: tokio::sync::Mutex::default(),
            dismissal_turn: tokio::sync::Mutex::default(),
        }
    }

    /// Tries to get the claims of a call, along with the lease of a store if one is named.
    ///
    /// Fails if a node or the witness leaves that undecided.
    pub(super) async fn attempt(
        self: &Arc<Self>,
        call: CallId,
        leased: Option<&Domain>,
    ) -> Result<Attempt> {
        let attempt = self.try_claim(call, leased).await;
        match attempt {
            Ok(Attempt::Granted(_)) => self.start_maintenance(),
            Ok(Attempt::Blocked(_)) | Err(_) => self.table.lock().withdraw(call),
        }
        attempt
    }

    /// Lets a call go on without an answer.
    pub(super) fn go_on(self: &Arc<Self>, call: CallId) {
        self.table.lock().hold_unconfirmed(call);
        self.start_maintenance();
    }

    /// Returns the other nodes that may be creating the file `uri`, or a file in that directory.
    /// Returns none if `may_ask` forbids a message to the arbiter, or that does not respond.
    pub(crate) async fn find_creators(
        &self,
        uri: &str,
        may_ask: impl FnOnce() -> bool,
    ) -> BTreeSet<u64> {
        let kind =
            if uri.ends_with('/') { ClaimKind::Delegation } else { ClaimKind::NewExclusiveFile };
        let claim = Claim { uri: uri.to_owned(), kind };
        if self.table.lock().is_delegated(&claim) || !may_ask() {
            return BTreeSet::new();
        }
        let node = self.members.environment.host.node();
        let arbiter = self.members.arbiter();
        if arbiter != node && !self.members.responding().contains(&arbiter) {
            return BTreeSet::new();
        }
        let message = NameMessage::FindCreators { node, claim };
        self.members.call(arbiter, &message, SEARCH_TIMEOUT).await.unwrap_or_default()
    }

    /// Pins the delegation of a directory, if this node has it.
    pub(crate) fn pin_delegation(&self, directory: &str) -> Option<PinnedDelegation> {
        let claim = Claim { uri: directory.to_owned(), kind: ClaimKind::Delegation };
        let call = self.table.lock().begin("write-back", vec![claim], ClaimOrder::Last);
        let pin = PinnedDelegation { table: Arc::clone(&self.table), call };
        let is_held = self.table.lock().hold_delegated(call, None, self.members.now());
        is_held.then_some(pin)
    }

    pub(super) fn vote(&self, candidate: ArbiterId) -> bool {
        let arbiter = self.members.arbiter();
        let mut table = self.table.lock();
        table.follow(arbiter, self.members.now());
        table.vote(candidate, self.members.now())
    }

    async fn try_claim(&self, call: CallId, leased: Option<&Domain>) -> Result<Attempt> {
        let session = self.session().await?;
        let lease = match leased {
            Some(domain) => Some(self.lease(session, domain).await?),
            None => None,
        };
        let requested = self.members.now();
        if self.table.lock().hold_delegated(call, lease.as_ref(), requested) {
            return Ok(Attempt::Granted(lease));
        }
        let request = self.table.lock().ask(call, session, lease.as_ref());
        match self.call_in(session, &NameMessage::ClaimNames(request)).await? {
            ClaimReply::Granted(delegated) => {
                let counts = self.table.lock().hold_granted(call, session, delegated, requested);
                counts.then_some(Attempt::Granted(lease)).ok_or_else(session_ended)
            }
            ClaimReply::Blocked(kind) => Ok(Attempt::Blocked(kind)),
            ClaimReply::Unanswered(node) => Err(no_response(node)),
        }
    }

    /// Returns the session with the current arbiter, and begins one if necessary.
    async fn session(&self) -> Result<Session> {
        let _turn = self.session_turn.lock().await;
        let arbiter = self.members.arbiter();
        let (generation, held) = {
            let mut table = self.table.lock();
            if let Some(session) = table.follow(arbiter, self.members.now()) {
                return Ok(session);
            }
            (table.generation(), table.report())
        };
        let node = self.members.environment.host.node();
        let session = self.call(arbiter, &NameMessage::BeginSession { node, held }).await?;
        self.table.lock().begin_session(session, generation).ok_or_else(session_ended)
    }

    async fn lease(&self, session: Session, domain: &Domain) -> Result<RemovalLease> {
        let usable = || self.table.lock().use_lease(domain, self.members.now());
        if let Some(lease) = usable() {
            return Ok(lease);
        }
        let _turn = self.lease_turn.lock().await;
        match usable() {
            Some(lease) => Ok(lease),
            None => self.renew_lease(session, domain).await,
        }
    }

    async fn renew_lease(&self, session: Session, domain: &Domain) -> Result<RemovalLease> {
        let environment = &self.members.environment;
        let requested = self.members.now();
        let mandate = self.request_mandate(session).await?;
        match mandate {
            Mandate::Unanimous => self.witness.dismiss(domain),
            Mandate::Undecided => return Err(Error::unavailable("a node does not respond")),
            Mandate::Majority | Mandate::Minority => {
                self.witness.confirm(domain, session.arbiter, mandate).await?;
                // The previous process may have voted too.
                if environment.has_restarted_within(PROMISE)
                    || self.table.lock().has_promised_other(session.arbiter, self.members.now())
                {
                    return Err(Error::unavailable("a lost node may still be renaming files"));
                }
            }
        }
        let mut table = self.table.lock();
        if !table.confirm(session, requested) {
            return Err(session_ended());
        }
        let lease = table.grant_lease(domain, requested, &environment.clock);
        lease.is_in_doubt = mandate != Mandate::Unanimous;
        if mandate != Mandate::Minority || self.witness.can_decide(domain) {
            lease.renew_exclusive(requested, &environment.clock);
        }
        Ok(lease.clone())
    }

    async fn request_mandate(&self, session: Session) -> Result<Mandate> {
        let renewal = Renewal { needs_lease: true, ..self.table.lock().renewal(session) };
        self.call_in(session, &NameMessage::RenewSession(renewal)).await
    }

    fn start_maintenance(self: &Arc<Self>) {
        if !replace(&mut self.table.lock().is_maintained, true) {
            spawn_service(Arc::clone(self).maintain());
        }
    }

    /// Renews the session and its leases, until the arbiter has been told that nothing is in use.
    async fn maintain(self: Arc<Self>) {
        let mut due = self.members.now() + RENEWAL_INTERVAL;
        loop {
            self.members.sleep(due.saturating_sub(self.members.now())).await;
            due = self.members.now() + RENEWAL_INTERVAL;
            let (leased, is_last) = {
                let mut table = self.table.lock();
                let leased = table.sweep(self.members.now());
                table.is_maintained = !leased.is_empty() || table.tickets().next().is_some();
                (leased, !table.is_maintained)
            };
            if let Err(error) = self.renew(&leased).await {
                tracing::debug!(%error, "cannot renew the claims on names");
            }
            if is_last {
                return self.dismiss_witnesses().await;
            }
        }
    }

    /// Waits until all members are back, and asks for the vote that ends each witness in use.
    async fn dismiss_witnesses(&self) {
        let Ok(_only_task) = self.dismissal_turn.try_lock() else { return };
        while !self.witness.domains_in_use().is_empty() {
            self.members.sleep(DISMISSAL_INTERVAL).await;
            if self.members.view().lost == 0
                && let Err(error) = self.dismiss_if_unanimous().await
            {
                tracing::debug!(%error, "the members have not agreed on an arbiter yet");
            }
        }
    }

    /// Takes no lease, which would keep the witness from a side that has files to rename.
    async fn dismiss_if_unanimous(&self) -> Result<()> {
        if self.request_mandate(self.session().await?).await? == Mandate::Unanimous {
            self.witness.domains_in_use().iter().for_each(|domain| self.witness.dismiss(domain));
        }
        Ok(())
    }

    async fn renew(&self, leased: &[Domain]) -> Result<()> {
        let session = self.session().await?;
        if !leased.is_empty() {
            let renewals = join_all(leased.iter().map(|it| self.renew_lease(session, it))).await;
            return renewals.into_iter().try_for_each(|it| it.map(drop));
        }
        let requested = self.members.now();
        let renewal = self.table.lock().renewal(session);
        self.call_in::<Mandate>(session, &NameMessage::RenewSession(renewal)).await?;
        self.table.lock().confirm(session, requested);
        Ok(())
    }

    /// Sends a message of `session`, and ends that if the arbiter no longer has it.
    async fn call_in<T: DeserializeOwned>(
        &self,
        session: Session,
        message: &NameMessage,
    ) -> Result<T> {
        let reply: Option<T> = self.call(session.arbiter.node, message).await?;
        let mut table = self.table.lock();
        if reply.is_none() && table.session() == Some(session) {
            table.end_session(self.members.now());
        }
        reply.ok_or_else(session_ended)
    }

    async fn call<T: DeserializeOwned>(&self, arbiter: u64, message: &NameMessage) -> Result<T> {
        let replaced = async {
            loop {
                self.members.sleep(LOSS_CHECK_INTERVAL).await;
                if self.members.arbiter() != arbiter {
                    return;
                }
            }
        };
        tokio::select! {
            biased;
            reply = self.members.call(arbiter, message, CALL_TIMEOUT) => {
                reply.map_err(|cause| no_response(arbiter).with_source(cause))
            }
            () = replaced => Err(no_response(arbiter)),
        }
    }
}

impl PinnedDelegation {
    /// Keeps the delegation from expiring. Returns `false` if it has been recalled.
    pub(crate) fn renew(&self, now: Duration) -> bool {
        self.table.lock().renew_delegation(self.call, now)
    }
}

impl Drop for PinnedDelegation {
    fn drop(&mut self) {
        self.table.lock().end(self.call);
    }
}

fn no_response(node: u64) -> Error {
    Error::unavailable(format!("node {node:016x} does not respond"))
}

fn session_ended() -> Error {
    Error::unavailable("the nodes have not agreed on an arbiter")
}
