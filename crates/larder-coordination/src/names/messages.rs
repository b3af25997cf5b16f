// SPDX-License-Identifier: Apache-2.0
//! The messages between holders and their arbiter, and the times on which both rely.

use std::{collections::BTreeSet, time::Duration};

use serde::{Deserialize, Serialize};

use super::claim::{Claim, ClaimKind};

/// How long a lease lasts, from the moment at which it was requested.
pub(super) const LEASE: Duration = Duration::from_secs(4);
/// How long a removal may take to reach the store. Its precondition covers a later arrival.
pub(super) const DELIVERY: Duration = Duration::from_secs(3);
/// How long after the request for a lease a change under it may take effect.
pub(super) const LEASE_EFFECT: Duration = LEASE.saturating_add(DELIVERY);
/// How long an arbiter grants leases on the strength of one vote.
pub(super) const VOTE_AGE_MAX: Duration = Duration::from_secs(1);

/// One process in its role as the arbiter.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) struct ArbiterId {
    pub(super) node: u64,
    pub(super) process: u64,
}

/// A holder's standing with one arbiter. A session that has ended never returns.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) struct SessionId(pub(super) u64);

/// Identifies a request, and what it was granted. It grows with each request of a process.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) struct Ticket(pub(super) u64);

/// Identifies a change that needs claims, across its requests.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) struct CallId(pub(super) u64);

#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum NameMessage {
    /// To the arbiter. The reply is a [`Session`].
    BeginSession { node: u64, held: Vec<HeldClaims> },
    /// To the arbiter. The reply is a [`ClaimReply`], or `null` if the session has ended.
    ClaimNames(ClaimRequest),
    /// To the arbiter. The reply is its [`Mandate`], or `null` if the session has ended.
    RenewSession(Renewal),
    /// To the arbiter. The reply has the other nodes whose new files may be in the way of `claim`.
    FindCreators { node: u64, claim: Claim },
    /// Takes back the delegations of a ticket. The reply has its claims that are in use.
    RecallTicket(Ticket),
    /// The reply has the [`HeldClaims`] of a node that has no session with this arbiter.
    ReportNames(ArbiterId),
    /// The reply is whether the node promises to rely on no other arbiter for a while.
    Vote(ArbiterId),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Session {
    pub(super) arbiter: ArbiterId,
    pub(super) id: SessionId,
}

/// The claims of one change in progress.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct HeldClaims {
    pub(super) ticket: Ticket,
    pub(super) claims: Vec<Claim>,
}

/// A request for several claims, which are granted together or not at all.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct ClaimRequest {
    pub(super) session: SessionId,
    pub(super) call: CallId,
    pub(super) ticket: Ticket,
    pub(super) claims: Vec<Claim>,
    /// Whether it must outwait the lease of a lost holder.
    pub(super) needs_lease: bool,
    /// Whether it waits only for holders, and not for earlier requests.
    pub(super) passes_queue: bool,
}

#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum ClaimReply {
    /// Has the directories that are delegated along with the claims.
    Granted(Vec<String>),
    /// Another node has a claim of this kind, or has asked for it earlier.
    Blocked(ClaimKind),
    /// This node has not answered a recall, and does not count as lost yet.
    Unanswered(u64),
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Renewal {
    pub(super) session: SessionId,
    /// The arbiter forgets all tickets up to `last`, except those that are `kept`.
    pub(super) last: Ticket,
    pub(super) kept: BTreeSet<Ticket>,
    pub(super) needs_lease: bool,
}

/// Which members rely on an arbiter.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Mandate {
    /// No other arbiter can grant a lease.
    Unanimous,
    /// The others may have an arbiter of their own, so the witness decides.
    Majority,
    /// Half of the members, or fewer. The witness decides here too, but prefers a majority.
    Minority,
    /// No lease was asked for, or a member may be about to agree.
    Undecided,
}
