// SPDX-License-Identifier: Apache-2.0
//! Grants the claims of the nodes that have chosen this one, and asks the members for a mandate.
//!
//! Locking: the ledger is never held across an await. Recoveries take turns, and so do votes, so
//! that many requests share one round of messages.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use futures::future::join_all;
use parking_lot::Mutex;

use super::{
    claim::Claim,
    ledger::{ClaimLedger, Decision, GrantId},
    members::Members,
    messages::{
        ArbiterId, ClaimReply, ClaimRequest, DELIVERY, HeldClaims, Mandate, NameMessage, Renewal,
        Session, SessionId, VOTE_AGE_MAX,
    },
};

const CALL_TIMEOUT: Duration = Duration::from_secs(1);
/// How long a blocked request stays here before its sender must repeat it.
const WAIT_MAX: Duration = Duration::from_millis(500);
const RECALL_INTERVAL: Duration = Duration::from_millis(10);
/// The sessions that begin within this time share a recovery.
const RECOVERY_AGE_MAX: Duration = Duration::from_secs(1);
/// How long the witness is not used after a vote has failed. A new process may not have met all
/// members yet, and a member that has changed its arbiter abstains until its removals are over.
const LOSS_PATIENCE: Duration = Duration::from_secs(1);
const DISSENT_PATIENCE: Duration = DELIVERY.saturating_add(LOSS_PATIENCE);

#[derive(Debug)]
pub(super) struct NameArbiter {
    id: ArbiterId,
    members: Arc<Members>,
    ledger: Mutex<ClaimLedger>,
    /// The recalls of the last moments, which other requests need not repeat.
    recalled: Mutex<BTreeMap<GrantId, Duration>>,
    /// When the last recovery ended.
    recovered: tokio::sync::Mutex<Option<Duration>>,
    last_vote: tokio::sync::Mutex<Option<Vote>>,
}

#[derive(Debug, Clone, Copy)]
struct Vote {
    began: Duration,
    mandate: Mandate,
    /// Since when no vote has been unanimous.
    contested: Option<Duration>,
}

impl NameArbiter {
    pub(super) fn new(members: Arc<Members>) -> Self {
        let environment = &members.environment;
        Self {
            id: ArbiterId { node: environment.host.node(), process: environment.random.next() },
            members,
            ledger: Mutex::default(),
            recalled: Mutex::default(),
            recovered: tokio::sync::Mutex::default(),
            last_vote: tokio::sync::Mutex::default(),
        }
    }

    pub(super) async fn begin_session(&self, node: u64, held: Vec<HeldClaims>) -> Session {
        self.recover().await;
        Session { arbiter: self.id, id: self.admit(node, held) }
    }

    /// Returns `None` if the session has ended.
    pub(super) async fn claim(&self, request: &ClaimRequest) -> Option<ClaimReply> {
        let deadline = self.members.now() + WAIT_MAX;
        let mut has_recalled = false;
        loop {
            let decision = self.ledger.lock().decide(request, self.members.now())?;
            let (by, recalls) = match decision {
                Decision::Granted(delegated) => return Some(ClaimReply::Granted(delegated)),
                Decision::Blocked { by, recalls } => (by, recalls),
            };
            if has_recalled {
                if deadline <= self.members.now() {
                    return Some(ClaimReply::Blocked(by));
                }
                self.members.sleep(RECALL_INTERVAL).await;
            }
            if let Some(node) = self.recall(recalls).await {
                return Some(ClaimReply::Unanswered(node));
            }
            has_recalled = true;
        }
    }

    /// Returns `None` if the session has ended.
    pub(super) async fn renew(&self, renewal: &Renewal) -> Option<Mandate> {
        let arrived = self.members.now();
        let session_began = self.ledger.lock().renew(renewal, arrived)?;
        if !renewal.needs_lease {
            return Some(Mandate::Undecided);
        }
        // Between two sessions, its node may have voted for another arbiter.
        let is_usable = |it: &Vote| session_began < it.began && arrived < it.began + VOTE_AGE_MAX;
        let mut last_vote = self.last_vote.lock().await;
        let vote = match last_vote.filter(is_usable) {
            Some(vote) => vote,
            None => self.vote(last_vote.and_then(|it| it.contested)).await,
        };
        Some(last_vote.insert(vote).mandate)
    }

    pub(super) async fn creators(&self, node: u64, claim: &Claim) -> BTreeSet<u64> {
        // The members may still be creating files under the delegations of a previous process.
        if self.recovered.try_lock().is_ok_and(|at| at.is_none()) {
            self.recover().await;
        }
        self.ledger.lock().creators(node, claim)
    }

    /// Learns of the claims that the members have from other arbiters.
    async fn recover(&self) {
        let mut recovered = self.recovered.lock().await;
        if recovered.is_some_and(|at| self.members.now() < at + RECOVERY_AGE_MAX) {
            return;
        }
        let message = &NameMessage::ReportNames(self.id);
        let reports = self.members.view().live.into_iter().map(|node| async move {
            let report = self.members.call::<Vec<HeldClaims>>(node, message, CALL_TIMEOUT).await;
            if let Some(held) = report.ok().filter(|it| !it.is_empty()) {
                self.admit(node, held);
            }
        });
        join_all(reports).await;
        *recovered = Some(self.members.now());
    }

    fn admit(&self, node: u64, held: Vec<HeldClaims>) -> SessionId {
        let session = SessionId(self.members.environment.random.next());
        self.ledger.lock().admit(node, session, held, self.members.now());
        session
    }

    /// Takes back what is unused, and all that lost nodes have. Returns a node that did not answer.
    async fn recall(&self, grants: BTreeSet<GrantId>) -> Option<u64> {
        let grants = self.select_due(grants);
        if grants.is_empty() {
            return None;
        }
        let live = &self.members.view().live;
        let recalls = grants.into_iter().map(|grant| async move {
            if !live.contains(&grant.node) {
                self.ledger.lock().revoke(grant.session);
                return None;
            }
            let message = NameMessage::RecallTicket(grant.ticket);
            let Ok(kept) = self.members.call(grant.node, &message, CALL_TIMEOUT).await else {
                return Some(grant.node);
            };
            self.ledger.lock().narrow(grant, kept);
            None
        });
        join_all(recalls).await.into_iter().flatten().next()
    }

    fn select_due(&self, mut grants: BTreeSet<GrantId>) -> BTreeSet<GrantId> {
        let now = self.members.now();
        let mut recalled = self.recalled.lock();
        recalled.retain(|_, at| now < *at + RECALL_INTERVAL);
        grants.retain(|grant| !recalled.contains_key(grant));
        recalled.extend(grants.iter().map(|grant| (*grant, now)));
        grants
    }

    /// Asks the members for their promise, unless one is lost.
    async fn vote(&self, contested: Option<Duration>) -> Vote {
        let began = self.members.now();
        let view = self.members.view();
        let all = view.live.len() + view.lost;
        let mut supporters = view.live.len();
        if view.lost == 0 {
            let message = &NameMessage::Vote(self.id);
            let votes =
                view.live.iter().map(|node| self.members.call(*node, message, CALL_TIMEOUT));
            supporters = join_all(votes).await.iter().filter(|it| matches!(it, Ok(true))).count();
        }
        let contested = (supporters < all).then(|| contested.unwrap_or(began));
        let patience = if view.lost == 0 { DISSENT_PATIENCE } else { LOSS_PATIENCE };
        let mandate = match contested {
            None => Mandate::Unanimous,
            Some(since) if began < since + patience => Mandate::Undecided,
            Some(_) if 2 * supporters > all => Mandate::Majority,
            Some(_) => Mandate::Minority,
        };
        Vote { began, mandate, contested }
    }
}
