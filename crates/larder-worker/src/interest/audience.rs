// SPDX-License-Identifier: Apache-2.0
//! Finds the nodes that must be told of a change.

use std::{sync::Arc, time::Duration};

use larder_protocol::{member::WorkerId, wire::interest::InterestReply};

use super::{
    registry::TOKEN_LIFETIME,
    state::{Interests, LastQuestion, Members, Phase, Requests, State},
    topics::{Need, Touched},
};
use crate::mount::Mount;

/// With more entries, the expired tokens are dropped.
const ASKED_MAX: usize = 4_096;

/// The nodes that must be told of a change. The default is all of them.
#[derive(Debug, Default)]
pub(crate) struct Audience(Option<Holders>);

#[derive(Debug)]
struct Holders {
    nodes: Vec<WorkerId>,
    /// The declarations that this rests on.
    declarations: u64,
}

impl Interests {
    /// Asks the registrars for the holders of the `touched` topics, and takes the leases of `needs`
    /// with the same requests. The change must have reached the store.
    pub(crate) async fn audience(
        &self,
        mount: &Mount,
        needs: &[Need<'_>],
        touched: impl FnOnce() -> Touched,
    ) -> Audience {
        if !self.applies_to(mount) || self.lock().phase == Phase::Open {
            return Audience::default();
        }
        Audience(Box::pin(self.holders(mount, needs, touched())).await)
    }

    async fn holders(
        &self,
        mount: &Mount,
        needs: &[Need<'_>],
        touched: Touched,
    ) -> Option<Holders> {
        let (requests, agreed) = {
            let mut state = self.lock();
            let mut requests = state.lease_requests(needs, self.clock.since_boot())?;
            let agreed = state.agreed().map(|(_, declarations)| declarations);
            if let Some(declarations) = agreed {
                state.add_questions(&mut requests, &touched, declarations);
            }
            (requests, agreed)
        };
        let replies = self.send(mount, &requests).await?;
        let declarations = agreed.filter(|own| replies.iter().all(|it| it.declarations == *own))?;
        let mut nodes = Vec::new();
        let mut state = self.lock();
        for InterestReply { holders, tokens, .. } in replies {
            nodes.extend(holders);
            let question = LastQuestion { sent: requests.sent, token: Some(declarations) };
            state.asked.extend(tokens.into_iter().map(|topic| (topic, question)));
        }
        nodes.sort_unstable();
        Some(Holders { nodes, declarations })
    }

    /// Returns those of `peers` that belong to an audience.
    pub(crate) fn select(&self, audience: &Audience, mut peers: Vec<WorkerId>) -> Vec<WorkerId> {
        if let Some(holders) = &audience.0
            && let Some((members, declarations)) = self.lock().agreed()
            && declarations == holders.declarations
        {
            let has = |nodes: &[WorkerId], node| nodes.binary_search(&node).is_ok();
            peers.retain(|node| has(&holders.nodes, *node) || !has(&members.nodes, *node));
        }
        peers
    }
}

impl State {
    /// Returns this node's members and the digest of their declarations, if all have declared them.
    fn agreed(&self) -> Option<(Arc<Members>, u64)> {
        let Phase::Registered(members) = &self.phase else { return None };
        let tally = self.registry.tally(members.digest);
        (tally.count == members.nodes.len()).then(|| (Arc::clone(members), tally.sum))
    }

    /// Adds a holder query for each topic that this node has no token for, and requests tokens for
    /// the ancestor directories that it changes frequently.
    fn add_questions(&mut self, requests: &mut Requests, touched: &Touched, declarations: u64) {
        let now = requests.sent;
        let is_recent = |asked: Duration| now < asked + TOKEN_LIFETIME;
        if self.asked.len() > ASKED_MAX {
            self.asked.retain(|_, last| is_recent(last.sent));
        }
        for topic in touched.near.union(&touched.above).copied() {
            let is_above = !touched.near.contains(&topic);
            let last = self.asked.get(&topic).copied().filter(|_| is_above);
            if last.is_some_and(|last| is_recent(last.sent) && last.token == Some(declarations)) {
                continue;
            }
            let request = requests.about(topic);
            request.topics.push(topic);
            request.changed = touched.changed;
            if is_above && touched.changed.is_some() {
                let is_frequent = last.is_some_and(|last| now < last.sent + 2 * TOKEN_LIFETIME);
                request.wants_tokens.extend(is_frequent.then_some(topic));
                self.asked.insert(topic, LastQuestion { sent: now, token: None });
            }
        }
    }
}
