// SPDX-License-Identifier: Apache-2.0
//! The arbiter's record of sessions, their claims, and the requests that wait. No I/O; the caller
//! supplies the time.
//!
//! The ledger has at least the claims that are in use. A holder sends no message when a change
//! ends, so only a recall tells whether a recorded claim still counts.

use std::{
    collections::{BTreeMap, BTreeSet, HashMap},
    time::Duration,
};

use super::{
    claim::{Claim, ClaimKind, find_blocker},
    messages::{CallId, ClaimRequest, HeldClaims, LEASE_EFFECT, Renewal, SessionId, Ticket},
};

/// How long a directory is not delegated after two nodes have used it.
const CONTENTION_TTL: Duration = Duration::from_secs(10);
/// How long a request keeps its place in the queue without being repeated.
const QUEUE_TTL: Duration = Duration::from_secs(1);
/// How long a session lasts without a message, if it has claims and if it has none.
const SILENCE_MAX: Duration = Duration::from_secs(60);
const IDLE_MAX: Duration = Duration::from_secs(3_600);

#[derive(Debug, Default)]
pub(super) struct ClaimLedger {
    sessions: BTreeMap<SessionId, SessionRecord>,
    /// The claims of all sessions, by URI.
    by_uri: BTreeMap<String, Vec<Grant>>,
    /// Oldest first.
    queue: Vec<Waiter>,
    /// When two nodes last used each directory.
    contended: HashMap<String, Duration>,
}

#[derive(Debug)]
struct SessionRecord {
    node: u64,
    began: Duration,
    heard: Duration,
    /// Until when a change under its last lease may take effect.
    effect_end: Duration,
    /// Its claims then block only the requests that need a lease, until `effect_end`.
    is_revoked: bool,
    /// The URIs that each ticket has in `by_uri`.
    tickets: BTreeMap<Ticket, Vec<String>>,
}

#[derive(Debug)]
struct Grant {
    id: GrantId,
    claim: Claim,
}

/// What a recall takes back, and from whom.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct GrantId {
    pub(super) node: u64,
    pub(super) session: SessionId,
    pub(super) ticket: Ticket,
}

#[derive(Debug)]
struct Waiter {
    node: u64,
    call: CallId,
    claims: Vec<Claim>,
    asked: Duration,
}

#[derive(Debug)]
pub(super) enum Decision {
    /// Has the directories that are delegated too.
    Granted(Vec<String>),
    Blocked {
        by: ClaimKind,
        recalls: BTreeSet<GrantId>,
    },
}

impl ClaimLedger {
    /// Begins a session, with the claims that its node has from an earlier one.
    pub(super) fn admit(
        &mut self,
        node: u64,
        session: SessionId,
        held: Vec<HeldClaims>,
        now: Duration,
    ) {
        let record = SessionRecord {
            node,
            began: now,
            heard: now,
            effect_end: Duration::ZERO,
            is_revoked: false,
            tickets: BTreeMap::new(),
        };
        self.sessions.insert(session, record);
        for HeldClaims { ticket, claims } in held {
            self.insert(GrantId { node, session, ticket }, claims);
        }
    }

    /// Forgets the tickets that a session has given up, and returns when the session began.
    /// Returns `None` if it has ended.
    pub(super) fn renew(&mut self, renewal: &Renewal, now: Duration) -> Option<Duration> {
        self.prune(now);
        let Renewal { session, last, ref kept, needs_lease } = *renewal;
        let record = self.hear(session, now)?;
        if needs_lease {
            record.effect_end = now + LEASE_EFFECT;
        }
        let SessionRecord { node, began, .. } = *record;
        let tickets = record.tickets.keys().copied();
        let unused: Vec<_> = tickets.filter(|it| *it <= last && !kept.contains(it)).collect();
        for ticket in unused {
            self.remove(GrantId { node, session, ticket });
        }
        Some(began)
    }

    /// Grants a request, unless something blocks it. Returns `None` if its session has ended.
    pub(super) fn decide(&mut self, request: &ClaimRequest, now: Duration) -> Option<Decision> {
        let node = self.hear(request.session, now)?.node;
        self.queue.retain(|it| now < it.asked + QUEUE_TTL);
        if let Some(blocked) = self.find_obstacle(node, request, now) {
            self.contended.extend(request.claims.iter().map(|it| (it.directory().into(), now)));
            self.enqueue(node, request, now);
            return Some(blocked);
        }
        self.queue.retain(|it| (it.node, it.call) != (node, request.call));
        let names = request.claims.iter().filter(|it| it.kind != ClaimKind::Tree);
        let mut delegations: Vec<_> = names
            .map(|it| Claim { uri: it.directory().into(), kind: ClaimKind::Delegation })
            .collect();
        delegations.dedup();
        delegations.retain(|it| self.may_delegate(node, it, now));
        let delegated = delegations.iter().map(|it| it.uri.clone()).collect();
        let id = GrantId { node, session: request.session, ticket: request.ticket };
        self.insert(id, request.claims.clone());
        self.insert(id, delegations);
        Some(Decision::Granted(delegated))
    }

    /// Returns the nodes other than `node` whose new files may be in the way of `claim`.
    pub(super) fn creators(&self, node: u64, claim: &Claim) -> BTreeSet<u64> {
        let may_create = |grant: &&Grant| {
            grant.claim.kind.is_unsaved_file() || grant.claim.kind == ClaimKind::Delegation
        };
        self.blockers(node, claim).filter(may_create).map(|grant| grant.id.node).collect()
    }

    /// Takes in the reply to a recall.
    pub(super) fn narrow(&mut self, id: GrantId, kept: Vec<Claim>) {
        if self.remove(id) {
            self.insert(id, kept);
        }
    }

    /// Ends the session of a lost node.
    pub(super) fn revoke(&mut self, session: SessionId) {
        if let Some(record) = self.sessions.get_mut(&session) {
            record.is_revoked = true;
        }
    }

    fn hear(&mut self, session: SessionId, now: Duration) -> Option<&mut SessionRecord> {
        let record = self.sessions.get_mut(&session).filter(|it| !it.is_revoked)?;
        record.heard = now;
        Some(record)
    }

    fn find_obstacle(&self, node: u64, request: &ClaimRequest, now: Duration) -> Option<Decision> {
        let mut recalls = BTreeSet::new();
        if let Some(by) = self.find_earlier_waiter(node, request) {
            return Some(Decision::Blocked { by, recalls });
        }
        let mut kinds = BTreeSet::new();
        for grant in request.claims.iter().flat_map(|it| self.blockers(node, it)) {
            let holder = &self.sessions[&grant.id.session];
            if !holder.is_revoked {
                recalls.insert(grant.id);
            } else if !request.needs_lease || holder.effect_end <= now {
                continue;
            }
            kinds.insert(grant.claim.kind);
        }
        kinds.pop_first().map(|by| Decision::Blocked { by, recalls })
    }

    fn find_earlier_waiter(&self, node: u64, request: &ClaimRequest) -> Option<ClaimKind> {
        if request.passes_queue {
            return None;
        }
        let earlier = self.queue.iter().take_while(|it| (it.node, it.call) != (node, request.call));
        let mut rivals = earlier.filter(|it| it.node != node);
        rivals.find_map(|it| find_blocker(&it.claims, &request.claims))
    }

    fn enqueue(&mut self, node: u64, request: &ClaimRequest, now: Duration) {
        let ClaimRequest { call, ref claims, .. } = *request;
        if let Some(known) = self.queue.iter_mut().find(|it| (it.node, it.call) == (node, call)) {
            known.asked = now;
        } else if !claims.iter().any(|it| it.kind.is_creation()) {
            self.queue.push(Waiter { node, call, claims: claims.clone(), asked: now });
        }
    }

    fn may_delegate(&mut self, node: u64, delegation: &Claim, now: Duration) -> bool {
        if self.contended.get(&delegation.uri).is_some_and(|at| now < *at + CONTENTION_TTL) {
            return false;
        }
        let mut awaited = self.queue.iter().flat_map(|it| &it.claims);
        let is_free = !awaited.any(|it| it.blocks(delegation))
            && self.blockers(node, delegation).next().is_none();
        if !is_free {
            self.contended.insert(delegation.uri.clone(), now);
        }
        is_free
    }

    /// Returns the grants to other nodes that block `wanted`. They are above, at or below its name.
    fn blockers(&self, node: u64, wanted: &Claim) -> impl Iterator<Item = &Grant> {
        let uri = &wanted.uri;
        let above = uri.match_indices('/').filter_map(|(slash, _)| self.by_uri.get(&uri[..=slash]));
        let is_wide =
            matches!(wanted.kind, ClaimKind::Tree | ClaimKind::Entries | ClaimKind::Delegation);
        let is_inside = move |other: &String| other == uri || (is_wide && other.starts_with(uri));
        let following = self.by_uri.range(uri.clone()..);
        let inside = following.map_while(move |(other, all)| is_inside(other).then_some(all));
        above
            .chain(inside)
            .flatten()
            .filter(move |it| it.id.node != node && it.claim.blocks(wanted))
    }

    fn insert(&mut self, id: GrantId, claims: Vec<Claim>) {
        let Some(record) = self.sessions.get_mut(&id.session) else { return };
        for claim in claims {
            record.tickets.entry(id.ticket).or_default().push(claim.uri.clone());
            self.by_uri.entry(claim.uri.clone()).or_default().push(Grant { id, claim });
        }
    }

    /// Returns whether the ticket had any claims.
    fn remove(&mut self, id: GrantId) -> bool {
        let record = self.sessions.get_mut(&id.session);
        let Some(uris) = record.and_then(|it| it.tickets.remove(&id.ticket)) else { return false };
        for uri in uris {
            let Some(grants) = self.by_uri.get_mut(&uri) else { continue };
            grants.retain(|it| it.id != id);
            if grants.is_empty() {
                self.by_uri.remove(&uri);
            }
        }
        true
    }

    fn prune(&mut self, now: Duration) {
        self.contended.retain(|_, at| now < *at + CONTENTION_TTL);
        let mut grants = Vec::new();
        for (&session, record) in self.sessions.iter_mut().filter(|(_, it)| it.is_over(now)) {
            record.is_revoked = true;
            let node = record.node;
            grants.extend(record.tickets.keys().map(|&ticket| GrantId { node, session, ticket }));
        }
        for id in grants {
            self.remove(id);
        }
        self.sessions.retain(|_, it| !it.is_over(now));
    }
}

impl SessionRecord {
    fn is_over(&self, now: Duration) -> bool {
        let silence_max = if self.tickets.is_empty() { IDLE_MAX } else { SILENCE_MAX };
        self.effect_end <= now && (self.is_revoked || self.heard + silence_max <= now)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_index_finds_exactly_the_claims_that_block() {
        use ClaimKind::{
            Delegation, Entries, NewDirectory, NewExclusiveFile, NewFile, Overwrite, Tree, Update,
        };
        let mut claims = Vec::new();
        for name in ["d", "d/e", "d/e/f", "dd"] {
            let claim = |kind, end| Claim { uri: format!("s3://lake/{name}{end}"), kind };
            let of_files = [NewFile, NewExclusiveFile, NewDirectory, Overwrite, Update];
            claims.extend(of_files.map(|kind| claim(kind, "")));
            claims.extend([Update, Entries, Tree, Delegation].map(|kind| claim(kind, "/")));
        }
        let mut ledger = ClaimLedger::default();
        let held = HeldClaims { ticket: Ticket(1), claims: claims.clone() };
        ledger.admit(1, SessionId(1), vec![held], Duration::ZERO);
        for wanted in &claims {
            let found = BTreeSet::from_iter(ledger.blockers(2, wanted).map(|it| &it.claim));
            let blocking = BTreeSet::from_iter(claims.iter().filter(|it| it.blocks(wanted)));
            assert_eq!(found, blocking, "{wanted:?}");
        }
    }
}
