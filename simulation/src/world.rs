// SPDX-License-Identifier: Apache-2.0
//! Simulated time, the queue of events, and the state of each node and link.
//!
//! Only one thread runs at a time. The mutex exists because the workers' traits require `Sync`.

use std::{
    collections::BTreeMap,
    fmt,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

use larder_core::{Random, UnixMillis};

use crate::{
    history::{Disruption, History, Moment, NodeIndex},
    network::{Endpoint, PeerView},
    run::Settings,
};

/// The wall-clock time at which a run starts.
pub(crate) const START: UnixMillis = UnixMillis(1_800_000_000_000);
pub(crate) const NODES_MAX: usize = 5;

/// Something that happens, and the node that may have work afterwards.
pub(crate) type Event = (Option<NodeIndex>, Box<dyn FnOnce() + Send>);

/// What other nodes can notice of a node.
#[derive(Default)]
pub(crate) struct NodeState {
    /// `None` while the node is down.
    pub(crate) endpoint: Option<Endpoint>,
    pub(crate) is_member: bool,
    pub(crate) frozen_until_ms: u64,
    /// Until when its requests to each other node, and their responses, are lost.
    pub(crate) cut_until_ms: [u64; NODES_MAX],
    pub(crate) views: [PeerView; NODES_MAX],
}

#[derive(Default)]
pub(crate) struct WorldState {
    pub(crate) now: Moment,
    events: BTreeMap<Moment, Event>,
    pub(crate) nodes: [NodeState; NODES_MAX],
    pub(crate) history: History,
}

/// Everything outside the nodes.
pub(crate) struct World {
    pub(crate) settings: Settings,
    pub(crate) random: Random,
    state: Mutex<WorldState>,
}

impl WorldState {
    /// Returns a new moment at the current time.
    pub(crate) fn moment(&mut self) -> Moment {
        self.now.sequence += 1;
        self.now
    }

    pub(crate) fn note(&mut self, key: &str, text: String) {
        let at = self.moment();
        self.history.notes.push((at, key.to_owned(), text));
    }

    /// Records that messages from one node to another are lost or late for the next `ms`.
    pub(crate) fn disrupt(&mut self, from: NodeIndex, to: NodeIndex, ms: u64) {
        let start_ms = self.now.ms;
        self.history.disruptions.push(Disruption { from, to, start_ms, end_ms: start_ms + ms });
    }

    pub(crate) fn is_frozen(&self, node: NodeIndex) -> bool {
        self.now.ms < self.nodes[node].frozen_until_ms
    }

    pub(crate) fn is_cut(&self, from: NodeIndex, to: NodeIndex) -> bool {
        self.now.ms < self.nodes[from].cut_until_ms[to]
    }

    /// Returns whether `to` would answer a heartbeat of `from`.
    pub(crate) fn answers(&self, from: NodeIndex, to: NodeIndex) -> bool {
        self.nodes[to].endpoint.is_some() && !self.is_frozen(to) && !self.is_cut(from, to)
    }
}

impl World {
    pub(crate) fn new(settings: Settings, random: Random) -> Arc<Self> {
        Arc::new(Self { settings, random, state: Mutex::default() })
    }

    pub(crate) fn lock(&self) -> MutexGuard<'_, WorldState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Schedules `action`, after which the node `wakes` gets to run.
    pub(crate) fn after(
        &self,
        ms: u64,
        wakes: Option<NodeIndex>,
        action: impl FnOnce() + Send + 'static,
    ) {
        let mut state = self.lock();
        let at = Moment { ms: state.now.ms + ms, ..state.moment() };
        state.events.insert(at, (wakes, Box::new(action)));
    }

    /// Moves the time to the next event and returns it, or to `limit_ms` if that comes first.
    pub(crate) fn next_event(&self, limit_ms: u64) -> Option<Event> {
        let mut state = self.lock();
        let due = state.events.first_entry().filter(|it| it.key().ms <= limit_ms);
        let due = due.map(|it| it.remove_entry());
        state.now.ms = due.as_ref().map_or(limit_ms, |(at, _)| at.ms);
        due.map(|(_, event)| event)
    }

    /// Returns `true` in `per_mille` of a thousand calls.
    pub(crate) fn chance(&self, per_mille: u64) -> bool {
        self.random.below(1_000) < per_mille
    }

    pub(crate) fn pick<T: Copy>(&self, choices: &[T]) -> T {
        pick(&self.random, choices)
    }

    /// Returns a delay of at most `max_ms`. Short ones are the most likely.
    pub(crate) fn delay(&self, max_ms: u64) -> u64 {
        let bound = (max_ms >> self.random.below(6)).max(1);
        self.random.below(bound + 1)
    }
}

pub(crate) fn pick<T: Copy>(random: &Random, choices: &[T]) -> T {
    choices[random.below(choices.len() as u64) as usize]
}

impl fmt::Debug for World {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("World")
    }
}
