// SPDX-License-Identifier: Apache-2.0
//! Declares to all peers whether this node registers its interests.
//!
//! It registers once the members have been the same for a while, and withdraws as soon as they
//! change or a registrar fails. A peer that misses a withdrawal may withhold changes; when it gets
//! the withdrawal at last, it sends them.

use std::{
    collections::{BTreeMap, HashMap, HashSet},
    sync::Arc,
    time::Duration,
};

use futures::{StreamExt, stream};
use larder_protocol::{
    member::WorkerId,
    wire::{
        interest::{Declaration, digest},
        peer::{PeerOperation, Peers},
    },
};

use super::state::{Interests, Members, Phase, RESOLUTION};

const TICK: Duration = Duration::from_millis(50);
/// How often the size of a small cluster is looked at.
const MEMBERS_INTERVAL: Duration = Duration::from_millis(250);
/// How long the members must have been the same: this time, plus a tick for each member. A round of
/// declarations costs a message for each pair of nodes, so a rolling restart should need only one.
const STABLE_MIN: Duration = Duration::from_secs(1);
/// Declarations in flight. All nodes declare at about the same time.
const CONCURRENCY: usize = 8;
/// The pause before a withdrawal is sent again.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// Many failures indicate overload, so the retry delay grows with their number, up to a limit.
const FAILURES_PER_PAUSE: usize = 4;
const PAUSES_MAX: usize = 20;

/// What the peers know of this node's declaration.
struct Declarer<'a> {
    interests: &'a Interests,
    peers: &'a Arc<dyn Peers>,
    /// The reachable nodes in order, this one included.
    members: Vec<WorkerId>,
    /// Since when nothing has disturbed `members`.
    stable_since: Duration,
    /// The peers that have the current declaration.
    told: HashSet<WorkerId>,
    /// Until when each other peer had the current declaration.
    told_until: HashMap<WorkerId, Duration>,
    /// Takes the place of `told_until` for the peers that were never told, which may know a
    /// previous process.
    began: Duration,
    retry_at: Duration,
}

impl Interests {
    /// Keeps this node's declaration up to date. Never returns.
    pub(crate) async fn keep_declared(self: Arc<Self>) {
        let (peers, began) = loop {
            // With few nodes it is cheaper to tell all than to ask registrars.
            let is_large =
                |it: &&Arc<dyn Peers>| it.others().len() + it.absent().len() > it.broadcast_max();
            let began = self.clock.since_boot().saturating_sub(MEMBERS_INTERVAL);
            match self.router.cluster().filter(is_large) {
                Some(peers) => break (peers, began),
                None => self.clock.tick(MEMBERS_INTERVAL).await,
            }
        };
        // Peers may still rely on a declaration of the previous process.
        {
            let mut state = self.lock();
            (state.phase, state.floor) = (Phase::Changing, self.started + RESOLUTION);
        }
        self.router.wait_for_members(self.started).await;
        let mut declarer = Declarer {
            interests: &self,
            peers,
            members: Vec::new(),
            stable_since: began,
            told: HashSet::new(),
            told_until: HashMap::new(),
            began,
            retry_at: began,
        };
        loop {
            declarer.step().await;
            self.clock.tick(TICK).await;
        }
    }

    /// Handles a peer's declaration, and returns whether it withdraws an earlier one.
    pub(crate) fn on_declaration(&self, declaration: &Declaration) -> bool {
        let mut state = self.lock();
        let node = declaration.id.node;
        if !declaration.has_yours && !state.lacking.contains(&node) {
            state.lacking.push(node);
        }
        state.registry.declare(declaration, self.clock.since_boot())
    }
}

impl Declarer<'_> {
    async fn step(&mut self) {
        let now = self.interests.clock.since_boot();
        let id = self.interests.id;
        let mut members = self.peers.reachable();
        members.push(id);
        members.sort_unstable();
        let before = std::mem::replace(&mut self.members, members);
        if before != self.members {
            self.stable_since = now;
            let known = [self.peers.others(), self.peers.absent(), vec![id]];
            let known: HashSet<_> = known.into_iter().flatten().collect();
            self.told_until.retain(|node, _| known.contains(node));
            self.interests.lock().registry.retain(&known);
        }
        let (phase, lacking) = {
            let mut state = self.interests.lock();
            (state.phase.clone(), std::mem::take(&mut state.lacking))
        };
        for node in lacking.into_iter().filter(|node| self.told.remove(node)) {
            self.told_until.insert(node, now);
        }
        let members = &self.members;
        let untold: Vec<_> =
            members.iter().copied().filter(|it| *it != id && !self.told.contains(it)).collect();
        let stable_min = STABLE_MIN + TICK * u32::try_from(members.len()).unwrap_or(u32::MAX);
        match phase {
            Phase::Registered(it) if it.nodes == *members && untold.is_empty() => {}
            Phase::Registered(_) | Phase::Changing => self.declare(None).await,
            Phase::Open if !untold.is_empty() => {
                let is_due = |it: &WorkerId| now >= self.retry_at || !before.contains(it);
                let due: Vec<_> = untold.into_iter().filter(is_due).collect();
                if !due.is_empty() {
                    self.tell(due, None).await;
                }
            }
            Phase::Open => {
                if members.len() > 1 + self.peers.broadcast_max()
                    && now > self.stable_since + stable_min
                {
                    let digest = digest(members.iter().map(|node| node.0));
                    self.declare(Some(Members { nodes: members.clone(), digest })).await;
                }
            }
        }
    }

    /// Declares that this node registers with `members`, or withdraws the declaration.
    async fn declare(&mut self, members: Option<Members>) {
        let Interests { clock, id, settled, .. } = self.interests;
        let declaration = {
            let mut state = self.interests.lock();
            state.phase = Phase::Changing;
            state.declaration.number += 1;
            state.declaration
        };
        let nodes = self.members.clone();
        let began = clock.since_boot();
        let is_complete = self.tell(nodes, members.as_ref()).await;
        self.told.remove(id);
        let mut state = self.interests.lock();
        match members {
            Some(members) if is_complete && state.declaration == declaration => {
                state.phase = Phase::Registered(Arc::new(members))
            }
            // The next step withdraws it.
            Some(_) => return,
            None => (state.phase, state.floor) = (Phase::Open, clock.since_boot() + RESOLUTION),
        }
        self.stable_since = began;
        settled.notify_waiters();
    }

    /// Sends the current declaration to `nodes`, and returns whether all have accepted it.
    async fn tell(&mut self, nodes: Vec<WorkerId>, members: Option<&Members>) -> bool {
        let interests = self.interests;
        let now = self.interests.clock.since_boot();
        let declarations = self.declarations(&nodes, members, now);
        if nodes.contains(&interests.id) {
            self.told_until.extend(self.told.drain().map(|node| (node, now)));
        }
        let sent = nodes.iter().zip(declarations).map(|(node, declaration)| async move {
            if *node == interests.id {
                interests.lock().registry.declare(&declaration, now);
                return Some(*node);
            }
            let sent = interests.router.tell_node(*node, PeerOperation::Declare(declaration));
            sent.await.ok().map(|_| *node)
        });
        let sent = stream::iter(sent.collect::<Vec<_>>()).buffer_unordered(CONCURRENCY);
        let accepted: Vec<_> = sent.filter_map(std::future::ready).collect().await;
        accepted.iter().for_each(|node| _ = self.told_until.remove(node));
        self.told.extend(&accepted);
        let pauses = ((nodes.len() - accepted.len()) / FAILURES_PER_PAUSE).min(PAUSES_MAX);
        let retry_at = interests.clock.since_boot() + RETRY_INTERVAL * pauses as u32;
        self.retry_at = self.retry_at.max(retry_at).max(now + RETRY_INTERVAL);
        accepted.len() == nodes.len()
    }

    fn declarations(
        &self,
        nodes: &[WorkerId],
        members: Option<&Members>,
        now: Duration,
    ) -> Vec<Declaration> {
        let state = self.interests.lock();
        let mut holds = BTreeMap::<_, Vec<_>>::new();
        if let Some(members) = members {
            for (topic, lease) in state.leases.remaining(now) {
                holds.entry(topic.registrar(&members.nodes)).or_default().push((topic, lease));
            }
        }
        let late_by = |node| now.saturating_sub(*self.told_until.get(node).unwrap_or(&self.began));
        let declaration = |node| Declaration {
            id: state.declaration,
            members: members.map(|it| it.digest),
            holds: holds.remove(node).unwrap_or_default(),
            has_yours: state.registry.has_declaration_of(*node),
            late_by: (!self.told.contains(node)).then(|| late_by(node)),
        };
        nodes.iter().map(declaration).collect()
    }
}
