// SPDX-License-Identifier: Apache-2.0
//! The changes of this node that have claims or wait for them, and its session, delegations and
//! leases. No I/O; the caller supplies the time.

use std::{
    collections::{BTreeMap, HashMap},
    time::Duration,
};

use larder_client::ClaimOrder;
use larder_core::{Clock, Fence};

use super::{
    claim::{Claim, ClaimKind, find_blocker},
    messages::{
        ArbiterId, CallId, ClaimRequest, DELIVERY, HeldClaims, LEASE, LEASE_EFFECT, Renewal,
        Session, Ticket, VOTE_AGE_MAX,
    },
};
use crate::protocol::Domain;

/// How long an unused delegation is kept, and an unused lease renewed.
const UNUSED_MAX: Duration = Duration::from_secs(3);
/// The age up to which a change begins under a lease, or under the arbiter's last reply.
const USABLE_AGE_MAX: Duration = Duration::from_secs(2);
/// How long a vote binds this node.
pub(super) const PROMISE: Duration = VOTE_AGE_MAX.saturating_add(LEASE_EFFECT);
/// The size of a report, which must fit in one message, and that of a claim without its URI.
const REPORT_BYTES_MAX: usize = 256 << 10;
const CLAIM_BYTES: usize = 80;

#[derive(Debug, Default)]
pub(super) struct NameTable {
    /// Oldest first.
    calls: BTreeMap<CallId, Call>,
    last_call: CallId,
    pub(super) last_ticket: Ticket,
    /// The node that this one has last chosen as its arbiter.
    arbiter: Option<u64>,
    session: Option<Session>,
    /// Grows whenever the arbiter changes or a session ends.
    generation: u64,
    /// When the last request was sent that has shown the session to exist.
    confirmed: Duration,
    /// By the URI of the directory.
    delegations: HashMap<String, Delegation>,
    leases: Vec<StoreLease>,
    /// Until when a removal under the leases of the previous session may take effect.
    effect_end: Duration,
    /// Until when each arbiter relies on this node's vote.
    promises: BTreeMap<ArbiterId, Duration>,
    /// Whether a task renews the session.
    pub(super) is_maintained: bool,
}

/// A change that needs claims.
#[derive(Debug)]
pub(super) struct Call {
    pub(super) claims: Vec<Claim>,
    /// What `larder locks` calls it.
    pub(super) action: &'static str,
    order: ClaimOrder,
    state: CallState,
    /// The lease under which it runs, if it needs one.
    lease: Option<RemovalLease>,
}

#[derive(Debug)]
enum CallState {
    Waiting,
    /// A recall can overtake the grant. The claims then count as used, and no delegation does.
    Asking {
        ticket: Ticket,
        is_recalled: bool,
    },
    /// The arbiter has its claims under these tickets. A call that needs no arbiter has none.
    Holding(Vec<Ticket>),
}

#[derive(Debug)]
struct Delegation {
    ticket: Ticket,
    used: Duration,
}

/// The assurance that no node under another arbiter removes files from a store.
#[derive(Debug, Clone)]
pub(super) struct RemovalLease {
    pub(super) fence: Fence,
    /// Whether a member may be changing files without this arbiter's knowledge.
    pub(super) is_in_doubt: bool,
    /// Like `fence`, but a minority without a witness has none.
    pub(super) exclusive: Option<Fence>,
}

#[derive(Debug)]
struct StoreLease {
    domain: Domain,
    lease: RemovalLease,
    requested: Duration,
    used: Duration,
}

impl RemovalLease {
    /// Extends or replaces the exclusive fence, after a renewal that was sent at `requested`.
    pub(super) fn renew_exclusive(&mut self, requested: Duration, clock: &Clock) {
        self.exclusive.iter().for_each(|it| it.extend(requested + LEASE));
        if !self.exclusive.as_ref().is_some_and(Fence::is_valid) {
            self.exclusive = Some(Fence::new(clock.clone(), requested + LEASE));
        }
    }
}

impl Call {
    pub(super) fn is_holding(&self) -> bool {
        matches!(self.state, CallState::Holding(_))
    }

    fn tickets(&self) -> &[Ticket] {
        match &self.state {
            CallState::Waiting => &[],
            CallState::Asking { ticket, .. } => std::slice::from_ref(ticket),
            CallState::Holding(tickets) => tickets,
        }
    }

    fn is_creation(&self) -> bool {
        self.claims.iter().any(|it| it.kind.is_creation())
    }
}

/// The calls.
impl NameTable {
    pub(super) fn begin(
        &mut self,
        action: &'static str,
        claims: Vec<Claim>,
        order: ClaimOrder,
    ) -> CallId {
        self.last_call.0 += 1;
        let call = Call { claims, action, order, state: CallState::Waiting, lease: None };
        self.calls.insert(self.last_call, call);
        self.last_call
    }

    pub(super) fn end(&mut self, id: CallId) {
        self.calls.remove(&id);
    }

    pub(super) fn calls(&self) -> impl Iterator<Item = &Call> {
        self.calls.values()
    }

    /// Returns the kind of claim by which an earlier call on this node blocks the call `id`.
    pub(super) fn find_earlier_call(&self, id: CallId) -> Option<ClaimKind> {
        let call =
            self.calls.get(&id).filter(|it| it.order == ClaimOrder::Last && !it.is_creation())?;
        let earlier = self.calls.range(..id).map(|(_, it)| it);
        let is_pin = |it: &Call| it.claims.iter().any(|it| it.kind == ClaimKind::Delegation);
        earlier
            .filter(|it| !it.is_creation() && !is_pin(it))
            .find_map(|it| find_blocker(&it.claims, &call.claims))
    }

    /// Lets a call go on without an arbiter.
    pub(super) fn hold_locally(&mut self, id: CallId) {
        self.call(id).state = CallState::Holding(Vec::new());
    }

    /// Lets a call go on although its arbiter has not answered. The next session reports it.
    pub(super) fn hold_unconfirmed(&mut self, id: CallId) {
        let ticket = self.next_ticket();
        self.call(id).state = CallState::Holding(vec![ticket]);
    }

    /// Returns whether this node has the delegation of the directory that `claim` is in.
    pub(super) fn is_delegated(&self, claim: &Claim) -> bool {
        self.delegations.contains_key(claim.directory())
    }

    /// Lets a call go on if delegations cover it, and returns whether they do.
    pub(super) fn hold_delegated(
        &mut self,
        id: CallId,
        lease: Option<&RemovalLease>,
        now: Duration,
    ) -> bool {
        if self.confirmed + USABLE_AGE_MAX <= now || has_lapsed(lease) {
            return false;
        }
        let call = self.calls.get_mut(&id).expect("a call ends only with its guard");
        let tickets = call.claims.iter().map(|claim| {
            let delegation = self.delegations.get_mut(claim.directory())?;
            delegation.used = now;
            (claim.kind != ClaimKind::Tree).then_some(delegation.ticket)
        });
        let Some(tickets) = tickets.collect() else { return false };
        call.state = CallState::Holding(tickets);
        call.lease = lease.cloned();
        true
    }

    /// Marks the delegation that a call runs under as used. Returns `false` if the delegation has
    /// ended.
    pub(super) fn renew_delegation(&mut self, id: CallId, now: Duration) -> bool {
        let call = &self.calls[&id];
        let delegation = self.delegations.get_mut(call.claims[0].directory());
        let own = delegation.filter(|it| call.tickets().contains(&it.ticket));
        own.map(|it| it.used = now).is_some()
    }

    /// Builds the request with which a call asks `session` for its claims. The request has a new
    /// ticket, so the replies to earlier requests of the call no longer count.
    pub(super) fn ask(
        &mut self,
        id: CallId,
        session: Session,
        lease: Option<&RemovalLease>,
    ) -> ClaimRequest {
        let ticket = self.next_ticket();
        let call = self.call(id);
        call.state = CallState::Asking { ticket, is_recalled: false };
        call.lease = lease.cloned();
        // The caller of a creation or a tree may have another claim that a waiter needs.
        let is_tree = call.claims.iter().any(|it| it.kind == ClaimKind::Tree);
        ClaimRequest {
            session: session.id,
            call: id,
            ticket,
            claims: call.claims.clone(),
            needs_lease: lease.is_some(),
            passes_queue: call.order == ClaimOrder::First || call.is_creation() || is_tree,
        }
    }

    /// Takes in the grant of a request that was sent at `requested`. Returns whether it counts.
    pub(super) fn hold_granted(
        &mut self,
        id: CallId,
        session: Session,
        delegated: Vec<String>,
        requested: Duration,
    ) -> bool {
        let is_current = self.confirm(session, requested);
        let call = self.call(id);
        let CallState::Asking { ticket, is_recalled } = call.state else { return false };
        if !is_current || has_lapsed(call.lease.as_ref()) {
            return false;
        }
        call.state = CallState::Holding(vec![ticket]);
        if !is_recalled {
            let delegate = |directory| (directory, Delegation { ticket, used: requested });
            self.delegations.extend(delegated.into_iter().map(delegate));
        }
        true
    }

    /// Gives up the last request of a call, whether or not it was granted.
    pub(super) fn withdraw(&mut self, id: CallId) {
        let call = self.call(id);
        call.state = CallState::Waiting;
        call.lease = None;
    }

    /// Drops the delegations of a ticket, and returns its claims that are in use.
    pub(super) fn recall(&mut self, ticket: Ticket) -> Vec<Claim> {
        self.delegations.retain(|_, it| it.ticket != ticket);
        let mut kept = Vec::new();
        for call in self.calls.values_mut().filter(|it| it.tickets().contains(&ticket)) {
            if let CallState::Asking { is_recalled, .. } = &mut call.state {
                *is_recalled = true;
            }
            kept.extend_from_slice(&call.claims);
        }
        kept
    }

    /// Answers the recovery of an arbiter. Drops the delegations, if that does not know of them.
    pub(super) fn report_to(&mut self, arbiter: ArbiterId) -> Vec<HeldClaims> {
        if self.session.is_some_and(|it| it.arbiter == arbiter) {
            return Vec::new();
        }
        self.delegations.clear();
        self.report()
    }

    /// Returns the claims that are in use, for a new arbiter. No lease depends on this report.
    pub(super) fn report(&self) -> Vec<HeldClaims> {
        let mut bytes = 0;
        let newest_first = self.calls.values().rev().filter(|it| it.is_holding());
        let held = newest_first.filter_map(|call| {
            Some(HeldClaims { ticket: *call.tickets().first()?, claims: call.claims.clone() })
        });
        let fitting = held.take_while(|held| {
            bytes += held.claims.iter().map(|it| CLAIM_BYTES + it.uri.len()).sum::<usize>();
            bytes <= REPORT_BYTES_MAX
        });
        fitting.collect()
    }

    fn call(&mut self, id: CallId) -> &mut Call {
        self.calls.get_mut(&id).expect("a call ends only with its guard")
    }

    fn next_ticket(&mut self) -> Ticket {
        self.last_ticket.0 += 1;
        self.last_ticket
    }
}

/// The session and its leases.
impl NameTable {
    /// Makes `arbiter` this node's choice, and returns the session with it, if there is one.
    pub(super) fn follow(&mut self, arbiter: u64, now: Duration) -> Option<Session> {
        if self.arbiter.replace(arbiter) != Some(arbiter) {
            self.end_session(now);
        }
        self.session
    }

    pub(super) fn session(&self) -> Option<Session> {
        self.session
    }

    pub(super) fn generation(&self) -> u64 {
        self.generation
    }

    /// Accepts a new session, unless this node has chosen another arbiter since `generation`.
    pub(super) fn begin_session(&mut self, session: Session, generation: u64) -> Option<Session> {
        (self.generation == generation).then(|| *self.session.insert(session))
    }

    /// Gives up all delegations and leases. The calls keep their claims for the next arbiter.
    pub(super) fn end_session(&mut self, now: Duration) {
        self.session = None;
        self.generation += 1;
        self.delegations.clear();
        for StoreLease { lease, .. } in self.leases.drain(..) {
            lease.fence.revoke();
            lease.exclusive.iter().for_each(Fence::revoke);
            self.effect_end = now + DELIVERY;
        }
    }

    /// Records that `session` has existed since `requested`. Returns whether it is the current one.
    pub(super) fn confirm(&mut self, session: Session, requested: Duration) -> bool {
        let is_current = self.session == Some(session);
        if is_current {
            self.confirmed = self.confirmed.max(requested);
        }
        is_current
    }

    /// Returns whether this node promises to rely on no other arbiter.
    pub(super) fn vote(&mut self, candidate: ArbiterId, now: Duration) -> bool {
        if self.arbiter != Some(candidate.node) {
            return false;
        }
        if self.session.is_some_and(|it| it.arbiter != candidate) {
            self.end_session(now);
        }
        let may_be_removing = |it: &Call| it.is_holding() && has_lapsed(it.lease.as_ref());
        if now < self.effect_end && self.calls.values().any(may_be_removing) {
            return false;
        }
        self.promises.retain(|_, end| now < *end);
        self.promises.insert(candidate, now + PROMISE);
        true
    }

    /// Returns whether another arbiter than `own` may have granted a lease on this node's vote.
    pub(super) fn has_promised_other(&self, own: ArbiterId, now: Duration) -> bool {
        self.promises.iter().any(|(arbiter, end)| *arbiter != own && now < *end)
    }

    /// Returns the lease of a store, if enough of it is left for a change.
    pub(super) fn use_lease(&mut self, domain: &Domain, now: Duration) -> Option<RemovalLease> {
        let found = self.leases.iter_mut().find(|it| it.domain == *domain)?;
        found.used = now;
        (now < found.requested + USABLE_AGE_MAX).then(|| found.lease.clone())
    }

    /// Extends the lease of a store, or replaces one that has lapsed.
    pub(super) fn grant_lease(
        &mut self,
        domain: &Domain,
        requested: Duration,
        clock: &Clock,
    ) -> &mut RemovalLease {
        let new = RemovalLease {
            fence: Fence::new(clock.clone(), requested + LEASE),
            is_in_doubt: false,
            exclusive: None,
        };
        let at = self.leases.iter().position(|it| it.domain == *domain).unwrap_or_else(|| {
            let lease = new.clone();
            self.leases.push(StoreLease {
                domain: domain.clone(),
                lease,
                requested,
                used: requested,
            });
            self.leases.len() - 1
        });
        let known = &mut self.leases[at];
        known.requested = known.requested.max(requested);
        known.lease.fence.extend(requested + LEASE);
        if !known.lease.fence.is_valid() {
            known.lease = new;
        }
        &mut known.lease
    }

    /// Drops the unused delegations, and returns the stores whose leases are in use.
    pub(super) fn sweep(&mut self, now: Duration) -> Vec<Domain> {
        self.delegations.retain(|_, it| now < it.used + UNUSED_MAX);
        let is_used = |known: &&StoreLease| {
            let fence = known.lease.fence.downgrade();
            let mut held = self.calls.values().filter_map(|it| it.lease.as_ref());
            now < known.used + UNUSED_MAX || held.any(|it| fence.is(&it.fence))
        };
        let valid = self.leases.iter().filter(|it| it.lease.fence.is_valid());
        valid.filter(is_used).map(|it| it.domain.clone()).collect()
    }

    /// Returns the message that keeps the tickets that are in use, and gives up the others.
    pub(super) fn renewal(&self, session: Session) -> Renewal {
        let kept = self.tickets().collect();
        Renewal { session: session.id, last: self.last_ticket, kept, needs_lease: false }
    }

    pub(super) fn tickets(&self) -> impl Iterator<Item = Ticket> {
        let used = self.calls.values().flat_map(Call::tickets).copied();
        used.chain(self.delegations.values().map(|it| it.ticket))
    }
}

fn has_lapsed(lease: Option<&RemovalLease>) -> bool {
    lease.is_some_and(|it| !it.fence.is_valid())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_vote_binds_this_node_although_it_votes_again() {
        let mut table = NameTable::default();
        let [first, second] = [1, 2].map(|node| ArbiterId { node, process: 0 });
        for candidate in [first, second] {
            table.follow(candidate.node, Duration::ZERO);
            assert!(table.vote(candidate, Duration::ZERO));
        }
        assert!(table.has_promised_other(second, PROMISE / 2));
        assert!(!table.has_promised_other(second, PROMISE));
    }

    #[test]
    fn a_request_that_was_not_granted_is_not_reported_as_held() {
        let mut table = NameTable::default();
        let claim = Claim { uri: "s3://lake/f".into(), kind: ClaimKind::Update };
        let call = table.begin("update", vec![claim], ClaimOrder::Last);
        let arbiter = ArbiterId { node: 1, process: 0 };
        table.ask(call, Session { arbiter, id: crate::names::messages::SessionId(1) }, None);
        assert!(table.report().is_empty());
        table.hold_unconfirmed(call);
        assert_eq!(table.report().len(), 1);
    }

    #[test]
    fn a_delegation_ends_with_its_session() {
        let mut table = NameTable::default();
        let claim = Claim { uri: "s3://lake/f".into(), kind: ClaimKind::Update };
        let arbiter = ArbiterId { node: 1, process: 0 };
        let session = Session { arbiter, id: crate::names::messages::SessionId(1) };
        table.begin_session(session, table.generation());
        let call = table.begin("update", vec![claim.clone()], ClaimOrder::Last);
        table.ask(call, session, None);
        assert!(table.hold_granted(call, session, vec![claim.directory().into()], Duration::ZERO));
        assert!(table.is_delegated(&claim));
        table.end_session(Duration::ZERO);
        assert!(!table.is_delegated(&claim));
    }

    #[test]
    fn a_grant_that_a_recall_has_overtaken_delegates_nothing() {
        let mut table = NameTable::default();
        let claim = Claim { uri: "s3://lake/f".into(), kind: ClaimKind::Update };
        let arbiter = ArbiterId { node: 1, process: 0 };
        let session = Session { arbiter, id: crate::names::messages::SessionId(1) };
        table.begin_session(session, table.generation());
        let call = table.begin("update", vec![claim.clone()], ClaimOrder::Last);
        let request = table.ask(call, session, None);
        assert_eq!(table.recall(request.ticket), request.claims);
        assert!(table.hold_granted(call, session, vec![claim.directory().into()], Duration::ZERO));
        assert!(!table.is_delegated(&claim));
    }
}
